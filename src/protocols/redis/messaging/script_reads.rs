//! The keys that the scripts of a tracking client have read.
//!
//! A key must be tracked before it is read, but a script's keys are known only afterwards. And the
//! owners report its own writes only after it has read them back. So the connection tracks such a key
//! behind the reply, reads it once more, and invalidates it unless it is as the script saw it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::commands::change::Present;
use crate::hash::{checksum, splitmix64};
use crate::update::Shared;

/// Stands for an item's value and expiry. A version would not do: the changes of a group share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn of(item: Option<Present<'_>>) -> Self {
        Self(item.map_or(0, |item| {
            checksum(item.value) ^ splitmix64(item.expires_at.map_or(0, |at| at.0))
        }))
    }
}

/// What a script has done with a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyUse {
    pub is_read: bool,
    pub is_written: bool,
    /// The item that it has left, if its last read saw that and it ran on this node.
    pub seen: Option<Fingerprint>,
}

/// By their stored keys.
pub type KeyUses = BTreeMap<Box<[u8]>, KeyUse>;

/// Collects uses from the cores that run the scripts. The default one ignores them.
#[derive(Clone, Debug, Default)]
pub struct ScriptReads(Option<Arc<Shared<KeyUses>>>);

impl ScriptReads {
    pub(super) fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// A later run overrides an earlier one, except that a key stays read.
    pub fn note(&self, key: &[u8], mut used: KeyUse) {
        if let Some(mut uses) = self.0.as_ref().map(|it| it.get()) {
            used.is_read |= uses.get(key).is_some_and(|it| it.is_read);
            uses.insert(key.into(), used);
        }
    }

    /// Notes a key of a script that an owner has run for this node.
    pub fn note_delegated(&self, key: &[u8]) {
        self.note(
            key,
            KeyUse {
                is_read: true,
                ..KeyUse::default()
            },
        );
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|it| it.get().is_empty())
    }

    pub(super) fn take(&self) -> KeyUses {
        self.0
            .as_ref()
            .map(|it| std::mem::take(&mut *it.get()))
            .unwrap_or_default()
    }
}
