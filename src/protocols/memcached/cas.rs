//! CAS values. In memcached a `touch` does not change an item's CAS value, but here every write
//! takes a new version. So a touch notes in the item which version wrote its value, and that
//! version remains the CAS value until the value changes.

use std::borrow::Cow;
use std::sync::Arc;

use crate::clock::UnixMs;
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commands::{Action, Change, Condition, Found};
use crate::store::{Attributes, ValueIn, ValueView};

/// An item's CAS value.
#[inline]
pub fn of(found: &Found<ValueView<'_>>) -> u64 {
    let noted = found.attributes().value_version(found.value.bytes());
    noted.unwrap_or(found.version).get()
}

/// Turns a condition on a CAS value into one on the version of `present`.
pub fn resolve(condition: Condition, present: Option<Present<'_>>) -> Condition {
    match (condition, present) {
        (Condition::Version(cas), Some(known))
            if known.attributes.value_version(known.value) == Some(cas) =>
        {
            Condition::Version(known.version)
        }
        _ => condition,
    }
}

/// The action for a change whose condition may be a CAS value.
pub fn action(condition: Condition, change: Change<ValueIn<'_>>) -> Action<'_> {
    let Condition::Version(_) = condition else {
        return Action::Change(condition, change);
    };
    let change = change.map(ValueIn::to_shared);
    Action::Change(
        Condition::Any,
        Change::Decided(Arc::new(IfCas { condition, change })),
    )
}

/// A change that requires a CAS value. Unlike a condition, it sees the item's attributes.
#[derive(Debug)]
struct IfCas {
    condition: Condition,
    change: Change<Arc<[u8]>>,
}

impl Decide for IfCas {
    fn inputs(&self) -> Inputs {
        Inputs::STRING
    }

    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        let change = self.change.map(|value| ValueIn::Bytes(value));
        let made = change.make(resolve(self.condition, present), present, now);
        made.map(Made::into_owned)
    }
}

/// Changes an item's expiry, and keeps its CAS value.
#[derive(Clone, Copy, Debug)]
pub struct Touch {
    pub expires_at: Option<UnixMs>,
}

impl Decide for Touch {
    fn inputs(&self) -> Inputs {
        Inputs::STRING
    }

    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        let known = present.ok_or(Unchanged::Unmet)?;
        let mut made = known.touched(self.expires_at);
        let cas = known
            .attributes
            .value_version(known.value)
            .unwrap_or(known.version);
        let noted = Attributes::of(&made.attributes).with_value_version(cas, known.value);
        made.attributes = Cow::Owned(noted.get().bytes().to_vec());
        Ok(made)
    }
}
