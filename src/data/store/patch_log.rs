//! The latest patches of a rope or a string, for owners that have missed them. Without them, the copy of
//! a busy key would never catch up.

use std::collections::VecDeque;

use super::attributes::Attributes;
use super::memory::malloc_charge;
use crate::clock::{Origin, UnixMs, Version};
use crate::collections::patch::Head;

/// A write whose value was a patch.
#[derive(Debug)]
pub struct LoggedPatch {
    pub stamp: (Version, Origin),
    pub expires_at: Option<UnixMs>,
    attributes_len: u8,
    /// The attributes, then the patch.
    bytes: Box<[u8]>,
}

impl LoggedPatch {
    pub(super) fn new(
        stamp: (Version, Origin),
        expires_at: Option<UnixMs>,
        attributes: Attributes<'_>,
        patch: &[u8],
    ) -> Self {
        Self {
            stamp,
            expires_at,
            attributes_len: attributes.bytes().len() as u8,
            bytes: [attributes.bytes(), patch].concat().into(),
        }
    }

    pub fn attributes(&self) -> Attributes<'_> {
        Attributes::of(&self.bytes[..self.attributes_len.into()])
    }

    pub fn patch(&self) -> &[u8] {
        &self.bytes[self.attributes_len.into()..]
    }
}

/// Each patch applies to the result of the one before, and the last has made the current item.
#[derive(Debug, Default)]
pub(super) struct PatchLog {
    patches: VecDeque<LoggedPatch>,
    bytes: usize,
}

impl PatchLog {
    /// Adds the latest patch, and forgets the oldest ones beyond `bytes_max`.
    pub(super) fn push(&mut self, patch: LoggedPatch, bytes_max: usize) {
        self.bytes += malloc_charge(patch.bytes.len());
        self.patches.push_back(patch);
        while self.bytes + self.patches.len() * size_of::<LoggedPatch>() > bytes_max
            && let Some(oldest) = self.patches.pop_front()
        {
            self.bytes -= malloc_charge(oldest.bytes.len());
        }
        if self.patches.len() < self.patches.capacity() / 4 {
            self.patches.shrink_to(2 * self.patches.len());
        }
    }

    /// The patches that lead from this item to the current one; `None` if the log has no such way.
    pub(super) fn since(
        &self,
        base: (Version, Origin),
    ) -> Option<impl Iterator<Item = &LoggedPatch>> {
        let first = self.patches.partition_point(|patch| patch.stamp <= base);
        let head = Head::of(self.patches.get(first)?.patch())?;
        (head.base == base).then(|| self.patches.range(first..))
    }

    /// Memory use in bytes.
    pub(super) fn charge(&self) -> usize {
        self.bytes + malloc_charge(self.patches.capacity() * size_of::<LoggedPatch>())
    }
}
