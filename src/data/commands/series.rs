//! Changes of one key that share a write, each made of the result of the one before.

use super::change::{Made, Present};
use crate::clock::{UnixMs, Version};
use crate::collections::pages::Base;
use crate::collections::{Rope, patch};

/// The write so far. Patches of a rope add up to one.
#[derive(Debug)]
pub struct Series<'a> {
    pub made: Made<'a>,
    /// The patch's base if this core has it, and how many bytes of the steps it has taken.
    rope: Option<(Rope, usize)>,
}

impl<'a> Series<'a> {
    /// `rope` is that of the item from which the first change has `made` its write.
    pub fn new(made: Made<'a>, rope: Option<&Rope>) -> Self {
        let rope = rope.filter(|_| made.patch().is_some());
        let rope = rope.map(|rope| (rope.clone(), 0));
        Self { made, rope }
    }

    /// Call it before [`Series::present`]. The last change of a series is never applied here.
    pub fn catch_up(&mut self) {
        if let (Some((rope, applied)), Some(patch)) = (&mut self.rope, self.made.patch()) {
            let steps = patch::steps(patch);
            rope.apply(&steps[*applied..]);
            *applied = steps.len();
        }
    }

    /// The input of the next change. `base` is that of the first change's item.
    pub fn present<'s>(
        &'s self,
        base: Option<Base<'s>>,
        version: Version,
        now: UnixMs,
    ) -> Option<Present<'s>> {
        let mut present = self.made.present(version, now)?;
        if self.made.is_string_patch() {
            present.base = base;
        } else if self.made.patch().is_some() {
            present.value = &present.value[..patch::HEAD_BYTES];
            present.rope = self.rope.as_ref().map(|(rope, _)| rope);
        }
        Some(present)
    }

    /// Adds the next change's write.
    pub fn push(&mut self, mut next: Made<'a>) {
        match (next.patch(), self.made.value.take()) {
            // The patch of a string has all pages so far.
            (Some(more), Some(mut so_far)) if !next.is_string_patch() => {
                patch::append(so_far.to_mut(), more);
                next.value = Some(so_far);
            }
            _ => self.rope = None,
        }
        self.made = next;
    }
}
