//! Changes parts of a draft's string. A large stored one gets a [patch](pages). Any other is copied once,
//! and then changed in place.

use super::Draft;
use crate::collections::pages;
use crate::commands::change::{LOCK_BYTES_MAX, Made, Present};
use crate::commands::{Action, Change};
use crate::redis::execution::Effect;
use crate::redis::execution::command::{Command, Group};
use crate::redis::execution::effect::Edit;
use crate::redis::render::Reply;
use crate::redis::reply::Error;
use crate::store::Attributes;

/// A string whose patch would exceed this size, or half of its own, is written whole. Each new page
/// moves those behind it.
const PATCH_BYTES_MAX: usize = 128 << 10;

/// Whether a command needs a string in one piece, and cannot do with its patch.
pub(super) fn needs_flat(command: &Command, effect: &Effect<'_>) -> bool {
    match effect {
        // A GETEX without an option is this too.
        Effect::Action(Action::Get, Reply::Value) => true,
        _ if command.takes_patches() => false,
        Effect::Action(Action::Get, Reply::IsThere) => false,
        Effect::Action(Action::Put { .. } | Action::Change(_, Change::Delete), _) => false,
        _ => true,
    }
}

impl Draft<'_> {
    /// A flat copy of the item, if it is a patched string. The draft keeps its patch.
    #[inline]
    pub(super) fn flat_string(&mut self) -> Result<Option<Made<'static>>, Error> {
        if self.present.is_none_or(|stored| stored.base.is_none()) {
            return Ok(None);
        }
        let patched = self.present().filter(|it| it.attributes.is_string_patch());
        let Some(size) = patched.map(|it| it.size()) else {
            return Ok(None);
        };
        self.charge(size)?;
        Ok(self.present().and_then(Present::flat_copy))
    }

    /// The item, or its `flat` copy if there is one.
    #[inline]
    pub(super) fn present_or<'p>(&'p self, flat: Option<&'p Made<'_>>) -> Option<Present<'p>> {
        let present = self.present()?;
        match flat {
            Some(flat) => flat.present(present.version, self.moment.now),
            None => Some(present),
        }
    }

    /// Applies a command's edit to the string, or to an empty one if the key is missing.
    pub(super) fn edit(
        &mut self,
        command: &Command,
        edit: Edit,
        reply_bytes: usize,
    ) -> Result<(), Error> {
        let present = self.present();
        let old_size = present.map_or(0, |it| it.size());
        if edit.writes.is_empty() && edit.size <= old_size {
            return self.charge(reply_bytes);
        }
        let lengths = edit.writes.iter().map(|(_, bytes)| bytes.len());
        let growth: usize = lengths.map(pages::growth_max).sum();
        let patch = present.filter(|it| it.attributes.is_string_patch());
        let (is_patched, patch_bytes) = (patch.is_some(), patch.map_or(0, |it| it.value.len()));
        let takes_patch = present.is_some_and(|it| it.base.is_some())
            && patch_bytes + growth <= PATCH_BYTES_MAX.min(edit.size / 2);
        let is_in_place = self.made.is_some() && present.is_some() && is_patched == takes_patch;
        let copied = match (takes_patch, is_in_place) {
            (true, _) => 0,
            (false, true) => edit.size - old_size,
            (false, false) => edit.size,
        };
        self.check_value(edit.size, false)?;
        self.charge(reply_bytes + growth + copied)?;
        if !is_in_place {
            let copy = |it: Present<'_>| {
                if takes_patch {
                    it.as_patch()
                } else {
                    it.flat_copy()
                }
            };
            self.replace_made(self.present().and_then(copy).unwrap_or_default());
            self.rope = None;
        }

        let base = self.present.and_then(|stored| stored.base);
        let made = self.made.get_or_insert_default();
        command
            .event
            .into_iter()
            .for_each(|it| made.events.push(it));
        let value = made.value.get_or_insert_default().to_mut();
        match base.filter(|_| takes_patch) {
            Some(base) => {
                base.grow(value, edit.size);
                (edit.writes.iter()).for_each(|(offset, bytes)| base.write(value, *offset, bytes));
            }
            None => {
                value.resize(edit.size, 0);
                for (offset, bytes) in &edit.writes {
                    value[*offset..][..bytes.len()].copy_from_slice(bytes);
                }
            }
        }
        let attributes = Attributes::of(&made.attributes).for_another_value();
        let has_grown = old_size <= LOCK_BYTES_MAX && edit.size > LOCK_BYTES_MAX;
        // A bitmap may begin as small as a lock, and must not take their room once it has grown.
        made.attributes = match has_grown && command.group == Group::Bitmaps {
            true => Attributes::of(&attributes.get().for_backup()).with_kept(false),
            false => attributes.get().bytes().to_vec(),
        }
        .into();
        Ok(())
    }
}
