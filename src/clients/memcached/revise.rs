//! Updates that return item data: `gat`, `gats`, `mg` with a new TTL, and `ma` that returns or sets
//! the TTL.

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
    decided: Shared<Option<Revised>>,
}

/// The item that the most recent decision made, saved for the reply.
#[derive(Debug)]
struct Revised {
    value: Arc<[u8]>,
    attributes: Box<[u8]>,
    /// The expiry to report, which may be the one before the change.
    expires_at: Option<UnixMs>,
}

impl Revise {
    pub fn new(
        condition: Condition,
        addition: Option<Addition>,
        expires_at: Option<Option<UnixMs>>,
        format: MemcachedFormat,
    ) -> Self {
        Self {
            condition,
            addition,
            expires_at,
            format,
            decided: Shared::default(),
        }
    }
}

impl Decide for Revise {
    fn decide(&self, present: Option<Present<'_>>) -> Result<Made<'static>, Unchanged> {
        let mut decided = self.decided.get();
        *decided = None;
        let mut made = match (self.addition, present) {
            (None, None) => return Err(Unchanged::Unmet),
            (None, Some(known)) => known.touched(known.expires_at),
            (Some(addition), _) => {
                let change = Change::<ValueIn<'_>>::Add(addition);
                change.make(self.condition, present)?.into_owned()
            }
        };
        let old_expires_at = made.expires_at;
        made.expires_at = self.expires_at.unwrap_or(old_expires_at);
        // Without a number the outcome is `Stored`, which `reply` turns into the item.
        made.number = None;
        *decided = Some(Revised {
            value: made.value.as_deref().unwrap_or_default().into(),
            attributes: Box::from(&*made.attributes),
            expires_at: match self.format.style {
                Style::Meta(meta) if meta.with_old_ttl => old_expires_at,
                _ => made.expires_at,
            },
        });
        Ok(made)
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
            (Some(item), Outcome::Stored(version)) => Outcome::Found(Found {
                value: match item.value.len() {
                    SHARED_VALUE_BYTES.. => ValueView::Shared(&item.value),
                    _ => ValueView::Bytes(&item.value),
                },
                attributes: Some(ValueView::Bytes(&item.attributes)),
                version,
                // A placeholder: no reply includes the origin.
                origin: Origin(0),
                expires_at: item.expires_at,
            }),
            // Touching an absent key is an ordinary miss.
            (_, Outcome::Unmet { .. }) if self.addition.is_none() => Outcome::Missing,
            (_, outcome) => outcome,
        };
        self.format.write(key, outcome, responses, context);
    }
}
