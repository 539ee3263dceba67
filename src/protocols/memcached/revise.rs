//! Updates that return item data: `gat`, `gats`, `mg` with a new TTL, `ma` that returns or sets
//! the TTL, and the binary `touch`.

use std::sync::Arc;

use super::cas::{self, Touch};
use super::render::MemcachedFormat;
use super::request::Verb;
use super::stats;
use super::style::Style;
use crate::clock::{Origin, UnixMs};
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commands::{Addition, Change, Condition, Found, Outcome};
use crate::lookups::Lookups;
use crate::server::pipeline::Format;
use crate::server::{Context, Responses};
use crate::store::{SHARED_VALUE_BYTES, ValueIn, ValueView};
use crate::update::Shared;
use crate::update::ahead::RunAhead;
use crate::update::queued::Request;

/// An update whose reply includes item data.
#[derive(Debug)]
pub struct Revise {
    revision: Revision,
    /// The new expiry. `None` keeps the current one.
    expires_at: Option<Option<UnixMs>>,
    /// How to reply.
    pub format: MemcachedFormat,
    decided: Shared<Option<Revised>>,
}

/// What a [`Revise`] does to its item.
#[derive(Clone, Copy, Debug)]
pub enum Revision {
    Touch(Touch),
    /// An increment or decrement.
    Add(Condition, Addition),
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
        revision: Revision,
        expires_at: Option<Option<UnixMs>>,
        format: MemcachedFormat,
    ) -> Self {
        Self {
            revision,
            expires_at,
            format,
            decided: Shared::default(),
        }
    }
}

impl Decide for Revise {
    fn inputs(&self) -> Inputs {
        Inputs::STRING
    }

    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        let mut decided = self.decided.get();
        *decided = None;
        let (mut made, old_expires_at) = match self.revision {
            Revision::Touch(touch) => (
                touch.decide(present, now)?,
                present.and_then(|known| known.expires_at),
            ),
            Revision::Add(condition, addition) => {
                let change = Change::<ValueIn<'_>>::Add(addition);
                let made = change.make(cas::resolve(condition, present), present, now)?;
                let expires_at = made.expires_at;
                (made.into_owned(), expires_at)
            }
        };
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

impl RunAhead for Revise {
    fn reply_bytes(&self) -> usize {
        self.decided.get().as_ref().map_or(0, |it| it.value.len())
    }

    fn drop_reply(&self) {
        *self.decided.get() = None;
    }
}

impl Request for Revise {
    type Format = MemcachedFormat;

    fn respond(
        self: &Arc<Self>,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        let verb = match self.revision {
            Revision::Touch(_) => Verb::Touch,
            Revision::Add(..) => self.format.verb,
        };
        stats::count(verb, &outcome, responses);
        if self.format.verb == Verb::Get
            && matches!(outcome, Outcome::Stored(_) | Outcome::Unmet { .. })
        {
            Lookups::one(matches!(outcome, Outcome::Stored(_))).note(key);
        }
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
            (_, Outcome::Unmet { .. }) if matches!(self.revision, Revision::Touch(_)) => {
                Outcome::Missing
            }
            (_, outcome) => outcome,
        };
        self.format.write(key, outcome, responses, context);
    }
}
