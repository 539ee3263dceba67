//! Updates that return item data: `gat`, `gats`, `mg` with a new TTL, and `ma` that returns or sets
//! the TTL.

use std::borrow::Cow;
use std::sync::Arc;

use super::render::MemcachedFormat;
use super::style::Style;
use crate::clients::update::{self, Shared};
use crate::clock::{Origin, UnixMs};
use crate::commands::change::{Decide, Made, Present, Unchanged};
use crate::commands::{Addition, Change, Condition, Found, Outcome};
use crate::server::pipeline::Format;
use crate::server::{Context, Responses};
use crate::store::{SHARED_VALUE_BYTES, ValueIn, ValueView};

/// An update whose reply includes item data.
#[derive(Debug)]
pub struct Revise {
    condition: Condition,
    /// The increment or decrement. `None` keeps the value.
    addition: Option<Addition>,
    /// The new expiry. `None` keeps the current one.
    expires_at: Option<Option<UnixMs>>,
    /// How to reply.
    pub format: MemcachedFormat,
    decided: Shared<Decided>,
}

/// The most recent decision, saved for the reply.
#[derive(Debug, Default)]
enum Decided {
    /// Not decided yet.
    #[default]
    Nothing,
    /// The new item.
    Made {
        value: Arc<[u8]>,
        attributes: Box<[u8]>,
        expires_at: Option<UnixMs>,
        old_expires_at: Option<UnixMs>,
    },
    /// The item is unchanged.
    Not(Unchanged),
}

impl Revise {
    /// Changes an item's expiry.
    pub fn touch(expires_at: Option<UnixMs>, format: MemcachedFormat) -> Self {
        Self {
            condition: Condition::Present,
            addition: None,
            expires_at: Some(expires_at),
            format,
            decided: Shared::default(),
        }
    }

    /// Adds to a counter, and optionally changes its expiry.
    pub fn add(
        condition: Condition,
        addition: Addition,
        expires_at: Option<Option<UnixMs>>,
        format: MemcachedFormat,
    ) -> Self {
        Self {
            condition,
            addition: Some(addition),
            expires_at,
            ..Self::touch(None, format)
        }
    }

    fn make(&self, present: Option<Present<'_>>) -> Decided {
        let (value, attributes, expires_at) = match (self.addition, present) {
            (None, None) => return Decided::Not(Unchanged::Unmet),
            (None, Some(known)) => {
                let attributes = known.attributes.for_another_life().get().bytes().into();
                (Arc::from(known.value), attributes, known.expires_at)
            }
            (Some(addition), _) => {
                let change = Change::<ValueIn<'_>>::Add(addition);
                match change.make(self.condition, present) {
                    Ok(made) => {
                        let value = Arc::from(made.value.unwrap_or_default());
                        (value, made.attributes.into(), made.expires_at)
                    }
                    Err(why) => return Decided::Not(why),
                }
            }
        };
        Decided::Made {
            value,
            attributes,
            expires_at: self.expires_at.unwrap_or(expires_at),
            old_expires_at: expires_at,
        }
    }
}

impl Decide for Revise {
    fn decide(&self, present: Option<Present<'_>>) -> Result<Made<'static>, Unchanged> {
        let decided = self.make(present);
        let made = match &decided {
            Decided::Made {
                value,
                attributes,
                expires_at,
                ..
            } => Ok(Made {
                value: Some(Cow::Owned(value.to_vec())),
                attributes: Cow::Owned(attributes.to_vec()),
                expires_at: *expires_at,
                number: None,
            }),
            Decided::Not(why) => Err(*why),
            Decided::Nothing => Err(Unchanged::Unmet),
        };
        *self.decided.get() = decided;
        made
    }
}

impl update::Decide for Revise {
    fn reply(
        &self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        let decided = self.decided.get();
        let outcome = match (&*decided, outcome) {
            (
                Decided::Made {
                    value,
                    attributes,
                    expires_at,
                    old_expires_at,
                },
                Outcome::Stored(version),
            ) => Outcome::Found(Found {
                value: match value.len() {
                    SHARED_VALUE_BYTES.. => ValueView::Shared(value),
                    _ => ValueView::Bytes(value),
                },
                attributes: Some(ValueView::Bytes(attributes)),
                version,
                // A placeholder: no reply includes the origin.
                origin: Origin(0),
                expires_at: match self.format.style {
                    Style::Meta(meta) if meta.with_old_ttl => *old_expires_at,
                    _ => *expires_at,
                },
            }),
            // Touching an absent key is an ordinary miss.
            (_, Outcome::Unmet { .. }) if self.addition.is_none() => Outcome::Missing,
            (_, outcome) => outcome,
        };
        self.format.write(key, outcome, responses, context);
    }
}
