//! Applies several commands to a working copy of one key, so that they commit as one write.
//!
//! The total work is limited, because it blocks the key's core. Each command on a flat collection
//! searches or copies all of it. Once that has cost as much as another copy, the draft holds the
//! collection as a [`Rope`]. Of one that is stored as a rope, it makes a [`patch`].

mod procedures;
mod strings;

pub use procedures::{Drafts, run_on};

use super::command::{Combine, Run};
use super::procedure::Item;
use super::{Command, Effect, Lookup};
use crate::clock::{UnixMs, Version};
use crate::collections::{Entry, Kind, Rope, patch};
use crate::commands::Action;
use crate::commands::change::{Decide, LOCK_BYTES_MAX, Made, Present};
use crate::hash::splitmix64;
use crate::lookups::Lookups;
use crate::redis::parser::Args;
use crate::redis::render::{RedisFormat, Reply};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::store::Attributes;
use crate::telemetry::refusals::Refusal;

/// The fixed cost charged per request, even if it fails.
const REQUEST_BYTES: usize = 1 << 10;
/// The same for a request on one key that a client has queued. Unlike a script's, its bytes were paid for as they came.
const QUEUED_REQUEST_BYTES: usize = 128;

/// Commands on a collection may search and copy this much before it becomes a rope, however small.
const FLAT_BYTES_MIN: usize = 16 << 10;

/// A search reads a collection's lengths and some of its names, so it is charged this part of it.
const SEARCH_DIVISOR: usize = 8;

/// So many commands on a rope fit into the budget, however much each searches or removes.
const ROPE_COMMANDS_MIN: usize = 4;

/// A longer patch is replaced by its result, if that is smaller. Each owner's frame has a copy.
const LONG_PATCH_BYTES: usize = 4 << 20;

/// A working copy of a key. Nothing is committed until all requests have run.
pub struct Draft<'a> {
    /// The stored item.
    present: Option<Present<'a>>,
    /// The pending write, if a request has changed the key.
    made: Option<Made<'static>>,
    /// The item's collection. If it has changed, `made` has the head of a patch in its place.
    rope: Option<Box<Edited>>,
    /// The steps of all patches so far.
    steps: Vec<u8>,
    is_in_script: bool,
    lookups: Lookups,
    /// What commands were charged for the flat collection, since there last was a rope.
    flat_bytes: usize,
    /// Why the key cannot exist. It is then missing, and takes no value.
    bad_key: Option<Error>,
    /// How many bytes may still be copied.
    bytes_left: usize,
    /// For commands that pick at random. Each request advances it.
    seed: u64,
    moment: Moment,
    resp: Resp,
}

#[derive(Clone, Debug)]
struct Edited {
    rope: Rope,
    /// How many bytes of the draft's steps it has taken. The last command's wait for a next one.
    applied: usize,
    /// Whether it began as the stored rope, and not as a flat value.
    is_stored: bool,
}

/// A draft as it was before a script.
#[derive(Debug)]
pub struct BeforeScript {
    made: Option<Made<'static>>,
    rope: Option<Box<Edited>>,
    steps: usize,
    moment: Moment,
    resp: Resp,
}

impl<'a> Draft<'a> {
    /// Time stands still at `moment` for all requests on this draft.
    pub fn new(present: Option<Present<'a>>, moment: Moment, resp: Resp) -> Self {
        // The core that found it may have read the clock a little earlier.
        let present = present.filter(|known| known.expires_at.is_none_or(|at| at > moment.now));
        let rope = present.and_then(|known| known.rope).map(|rope| {
            Box::new(Edited {
                rope: rope.clone(),
                applied: 0,
                is_stored: true,
            })
        });
        Self {
            present,
            made: None,
            rope,
            steps: Vec::new(),
            is_in_script: false,
            lookups: Lookups::default(),
            flat_bytes: 0,
            bad_key: None,
            bytes_left: moment.work_bytes_max(),
            seed: moment.now.0 ^ splitmix64(present.map_or(0, |it| it.version.get())),
            moment,
            resp,
        }
    }

    /// Makes this the draft of a key that cannot exist, if there is a reason.
    #[must_use]
    pub fn with_bad_key(self, bad_key: Option<Error>) -> Self {
        Self { bad_key, ..self }
    }

    /// Makes every run of a script pick the same members, so that it finds the same keys.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    pub fn set_bad_key(&mut self, bad_key: Option<Error>) {
        self.bad_key = bad_key;
    }

    /// The item as modified so far.  Its rope lacks the last command until [`Draft::catch_up`].
    pub fn present(&self) -> Option<Present<'_>> {
        let present = match &self.made {
            Some(made) => Present {
                base: (self.present).and_then(|it| it.base.filter(|_| made.is_string_patch())),
                // The version is a placeholder: no reply includes it.
                ..made.present(Version::ZERO, self.moment.now)?
            },
            None => self.present?,
        };
        Some(match &self.rope {
            Some(edited) => Present {
                value: edited.rope.stub(),
                rope: Some(&edited.rope),
                ..present
            },
            None => present,
        })
    }

    #[inline]
    fn catch_up(&mut self) {
        if let Some(edited) = self
            .rope
            .as_mut()
            .filter(|it| it.applied < self.steps.len())
        {
            edited.rope.apply(&self.steps[edited.applied..]);
            edited.applied = self.steps.len();
        }
    }

    /// Turns the collection into a rope if that pays. The commands before have paid for making it,
    /// and for flattening it.
    fn make_rope(&mut self) {
        let paid = self.flat_bytes;
        let present = self
            .present()
            .filter(|known| paid >= known.value.len() && known.rope.is_none());
        let rope = present.and_then(|known| {
            Rope::of(
                Kind::of_number(known.attributes.collection()?)?,
                known.value,
            )
        });
        if let Some(rope) = rope {
            let (applied, is_stored) = (self.steps.len(), false);
            (self.rope, self.flat_bytes) = (
                Some(Box::new(Edited {
                    rope,
                    applied,
                    is_stored,
                })),
                0,
            );
        }
    }

    /// Charges `bytes` to the copy budget.
    ///
    /// # Errors
    ///
    /// If the budget is exceeded.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or(0);
        left.map(drop)
            .ok_or_else(|| Error::new("the script or transaction runs too many commands or copies too much data; nothing was changed").refused(Refusal::WorkLimit))
    }

    /// How many bytes may still be copied.
    pub fn bytes_left(&self) -> usize {
        self.bytes_left
    }

    /// Whether the copy budget has run out.
    pub fn is_exhausted(&self) -> bool {
        self.bytes_left == 0
    }

    /// The write to commit, or `None` if the key is unchanged.
    pub fn finish(mut self) -> Option<Made<'static>> {
        if let Some(is_stored) = self.rope.as_ref().map(|edited| edited.is_stored)
            && let Some(head) = self.made.as_ref().and_then(Made::patch)
        {
            let size = patch::Head::of(head).map_or(0, |head| head.size);
            let is_flat_smaller = self.steps.len() > size.max(LONG_PATCH_BYTES)
                && size as u64 <= self.moment.collection_bytes_max;
            let value = match is_stored && !is_flat_smaller {
                true => {
                    self.steps.splice(..0, head.iter().copied());
                    self.steps
                }
                false => {
                    // On the flat value, the last command needs no index.
                    let Edited { rope, applied, .. } = *self.rope?;
                    self.steps.splice(..applied, head.iter().copied());
                    patch::apply_flat(rope.kind(), &rope.flatten(), &self.steps)?
                }
            };
            self.made.as_mut()?.value = Some(value.into());
        }
        self.made
    }

    pub fn moment(&self) -> Moment {
        self.moment
    }

    /// Sets the protocol version of the next replies.
    pub fn set_resp(&mut self, resp: Resp) {
        self.resp = resp;
    }

    pub fn lookups(&self) -> Lookups {
        self.lookups
    }

    /// Counts a hit or a miss before a client's request runs, if that [reads](Command::looks_up).
    #[inline]
    pub fn look_up(&mut self, command: &Command, args: Args<'_>) {
        if command.looks_up(args) && self.bad_key.is_none() {
            self.lookups = self.lookups.and(self.present().is_some());
        }
    }

    /// Whether a request has written the key.
    pub fn is_changed(&self) -> bool {
        self.made.is_some()
    }

    /// Continues with what is left of another draft's budget.
    pub fn take_budget_of(&mut self, other: &Self) {
        self.bytes_left = other.bytes_left;
    }

    /// See [`Attributes::script_time`].
    pub fn script_time(&self) -> Option<u64> {
        let made = self.made.as_ref();
        let made = made.and_then(|made| Attributes::of(&made.attributes).script_time());
        made.or_else(|| self.present?.attributes.script_time())
    }

    /// Notes a script's TIME in the value that it has written, if any.
    pub fn note_script_time(&mut self, unix_micros: u64) {
        if let Some(made) = self.made.as_mut().filter(|made| made.value.is_some()) {
            let noted = Attributes::of(&made.attributes).with_script_time(unix_micros);
            made.attributes = noted.get().bytes().to_vec().into();
        }
    }

    /// Protects a script's result from eviction if it looks like a lock: it is short and expires. No
    /// single command can tell, as a lock may get its expiry from a second one.
    pub fn protect_lock(&mut self) {
        let Some(made) = &mut self.made else { return };
        let is_lock = |value: &[u8], expires_at: Option<UnixMs>| {
            // Entries of .NET's cache are written by scripts too.
            expires_at.is_some() && value.len() <= LOCK_BYTES_MAX && Entry::of(value).is_none()
        };
        let value = made.value.as_deref();
        let is_long =
            value.is_some_and(|it| Attributes::of(&made.attributes).size_of(it) > LOCK_BYTES_MAX);
        let is = !is_long && value.is_some_and(|value| is_lock(value, made.expires_at));
        let was = (self.present).is_some_and(|known| {
            known.size() <= LOCK_BYTES_MAX && is_lock(known.value, known.expires_at)
        });
        // A sliding window starts as small as a lock, and must not take their room once it has grown.
        let has_grown = was && is_long;
        let attributes = Attributes::of(&made.attributes);
        if has_grown {
            made.attributes = attributes.with_protection(Attributes::NONE);
        } else if is && !attributes.asks_to_be_kept() {
            made.attributes = attributes.with_protection(Attributes::PRESUMED_LOCK);
        }
    }

    /// Runs a script's commands, and undoes them all if it fails.
    ///
    /// # Errors
    ///
    /// The script's.
    pub fn as_script(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let before = self.enter_script()?;
        let result = run(self);
        self.leave_script(before, result.is_err());
        result
    }

    /// Begins a script's commands.
    ///
    /// # Errors
    ///
    /// If what it takes to undo them exceeds the copy budget.
    #[inline]
    pub fn enter_script(&mut self) -> Result<BeforeScript, Error> {
        self.catch_up();
        let value = self.made.as_ref().and_then(|made| made.value.as_ref());
        let rope_bytes = self.rope.as_ref().map_or(0, |it| it.rope.clone_bytes());
        self.charge(value.map_or(0, |value| value.len()) + rope_bytes)?;
        let (made, rope, moment) = (self.made.clone(), self.rope.clone(), self.moment);
        (self.moment, self.is_in_script) = (moment.in_script(), true);
        // Scripts read replies in RESP2, whatever their client speaks.
        let resp = std::mem::replace(&mut self.resp, Resp::V2);
        Ok(BeforeScript {
            made,
            rope,
            steps: self.steps.len(),
            moment,
            resp,
        })
    }

    pub fn is_in_script(&self) -> bool {
        self.is_in_script
    }

    /// Ends a script's commands, and undoes them if it `has_failed`.
    #[inline]
    pub fn leave_script(&mut self, before: BeforeScript, has_failed: bool) {
        (self.resp, self.moment, self.is_in_script) = (before.resp, before.moment, false);
        if has_failed {
            (self.made, self.rope) = (before.made, before.rope);
            self.steps.truncate(before.steps);
        }
    }

    /// Applies a command to the draft and appends its reply. For a command on each of several keys
    /// that is the reply for one key.
    ///
    /// # Errors
    ///
    /// If the command fails, exceeds the copy budget, or is not a single-key command. The draft is
    /// then unchanged.
    pub fn request(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        if let Run::Across(procedure) = command.run
            && command.has_one_key(args)
        {
            command.check(args.len())?;
            self.charge(REQUEST_BYTES)?;
            let (moment, resp) = (self.moment, self.resp);
            let written = run_on(self, (command, procedure), args, moment, resp)?;
            reply.extend_from_slice(&written);
            return Ok(());
        }
        self.catch_up();
        if self.flat_bytes >= FLAT_BYTES_MIN {
            self.make_rope();
        }
        let searched = self.flat_collection_bytes() / SEARCH_DIVISOR;
        let fixed = match self.is_in_script {
            true => REQUEST_BYTES,
            false => QUEUED_REQUEST_BYTES,
        };
        self.charge(fixed + searched)?;
        self.flat_bytes += searched;
        self.seed = splitmix64(self.seed);
        let before = reply.len();
        let effect = command.part(args, &self.moment)?;
        let flat = match strings::needs_flat(command, &effect) {
            true => self.flat_string()?,
            false => None,
        };
        let lookup = self.lookup(args, flat.as_ref());
        let made = match effect {
            Effect::Action(action, returns) => {
                self.act(lookup.present, (action, returns), command.key(args), reply)?
            }
            Effect::Decided(decide) => decide(&lookup, reply)?.map(|made| {
                made.or_announcing(command.event, self.moment.now)
                    .into_owned()
            }),
            Effect::Queried(query) => query(&lookup, reply).map(|()| None)?,
            Effect::Edited(edit) => {
                let edit = edit(&lookup, reply)?;
                return self.edit(command, edit, reply.len() - before);
            }
        };
        self.adopt(made, reply.len() - before)
    }

    /// Applies a command on each of several keys to this one, and returns whether it existed. Only an
    /// element of an array is appended: [`Combined`](super::combined::Combined) writes the rest.
    ///
    /// # Errors
    ///
    /// As [`Draft::request`].
    pub fn request_for_key(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        let (existed, start) = (self.present().is_some(), reply.len());
        self.request(command, args, reply)?;
        if !matches!(command.run, Run::OnEachKey(_, Combine::Array)) {
            reply.truncate(start);
        }
        Ok(existed)
    }

    /// A copy of the item as modified so far; unless `is_whole`, without the elements of a rope.
    ///
    /// # Errors
    ///
    /// If it exceeds the copy budget.
    pub fn copy(&mut self, is_whole: bool) -> Result<Option<Item>, Error> {
        self.catch_up();
        let size = |known: Present<'_>| {
            if is_whole {
                known.size()
            } else {
                known.value.len()
            }
        };
        self.charge(REQUEST_BYTES + self.present().map_or(0, size))?;
        let copy = |known| match is_whole {
            true => Item::within(known, usize::MAX),
            false => Ok(Item::of(Present {
                rope: None,
                ..known
            })),
        };
        let flat = self.flat_string()?;
        self.present_or(flat.as_ref()).map(copy).transpose()
    }

    /// Applies one step of a command [across](super::procedure) keys.
    ///
    /// # Errors
    ///
    /// As [`Draft::request`].
    pub fn change(&mut self, change: &dyn Decide) -> Result<(), Error> {
        self.charge(REQUEST_BYTES)?;
        self.catch_up();
        let flat = self.flat_string()?;
        let made = change.decide(self.present_or(flat.as_ref()), self.moment.now);
        self.adopt(made.ok(), 0)
    }

    fn lookup<'d>(&'d self, args: Args<'d>, flat: Option<&'d Made<'_>>) -> Lookup<'d> {
        Lookup {
            args,
            present: self.present_or(flat),

            moment: self.moment,
            resp: self.resp,
            seed: self.seed,
            reply_end: None,
        }
    }

    /// The size of the item, if it is a flat collection.
    fn flat_collection_bytes(&self) -> usize {
        let collection = self
            .present()
            .filter(|it| it.attributes.is_collection() && it.rope.is_none() && it.base.is_none());
        collection.map_or(0, |known| known.value.len())
    }

    /// Makes a request's write, if it has one, the state of the draft.
    fn adopt(&mut self, made: Option<Made<'static>>, reply_bytes: usize) -> Result<(), Error> {
        match self.rope {
            Some(_) => self.adopt_into_rope(made, reply_bytes),
            None => self.adopt_flat(made, reply_bytes),
        }
    }

    /// A collection that a command makes of a rope is a patch.
    fn adopt_into_rope(
        &mut self,
        made: Option<Made<'static>>,
        reply_bytes: usize,
    ) -> Result<(), Error> {
        let rope = self.rope.as_ref().map(|edited| &edited.rope);
        let bytes_max = self.moment.work_bytes_max() / ROPE_COMMANDS_MIN;
        let scanned = rope.map_or(0, Rope::take_scanned_bytes) / SEARCH_DIVISOR;
        let bytes = reply_bytes + scanned.min(bytes_max);
        let Some(mut made) = made else {
            return self.charge(bytes);
        };
        let Some((rope, value)) = rope.zip(made.patch()) else {
            self.adopt_flat(Some(made), bytes)?;
            self.rope = None;
            return Ok(());
        };
        // It is charged no more than the flat value would be.
        let size = Attributes::of(&made.attributes).size_of(value);
        let applied = rope.bytes_to_apply(patch::steps(value)).min(size);
        self.charge(reply_bytes + (scanned + applied).min(bytes_max))?;
        let head = value[..patch::HEAD_BYTES].to_vec();
        let mut steps = made
            .value
            .replace(head.into())
            .unwrap_or_default()
            .into_owned();
        steps.drain(..patch::HEAD_BYTES);
        match self.steps.is_empty() {
            true => self.steps = steps,
            false => self.steps.append(&mut steps),
        }
        self.replace_made(made);
        Ok(())
    }

    /// The write that is committed has the events of all requests.
    #[inline]
    fn replace_made(&mut self, mut made: Made<'static>) {
        if let Some(earlier) = &mut self.made {
            made.events.iter().for_each(|it| earlier.events.push(it));
            made.events = std::mem::take(&mut earlier.events);
        }
        self.made = Some(made);
    }

    /// Checks that the key can take a value of this size. Otherwise the store would refuse the work of
    /// other commands with it.
    ///
    /// # Errors
    ///
    /// If it cannot.
    #[inline]
    pub fn check_value(&self, bytes: usize, is_collection: bool) -> Result<(), Error> {
        if let Some(bad_key) = &self.bad_key {
            return Err(bad_key.clone());
        }
        let bytes_max = match is_collection {
            true => self.moment.collection_bytes_max,
            false => self.moment.value_bytes_max,
        } as usize;
        let may_stay = |old: Present<'_>| {
            is_collection && old.attributes.is_collection() && bytes <= old.size()
        };
        if bytes > bytes_max && !self.present().is_some_and(may_stay) {
            return Err(Error::too_large(bytes, bytes_max));
        }
        Ok(())
    }

    fn adopt_flat(&mut self, made: Option<Made<'static>>, reply_bytes: usize) -> Result<(), Error> {
        let value = made.as_ref().and_then(|made| made.value.as_ref());
        let is_collection = made
            .as_ref()
            .is_some_and(|it| Attributes::of(&it.attributes).is_collection());
        let bytes = value.map_or(0, |value| value.len());
        match value {
            Some(_) => self.check_value(bytes, is_collection)?,
            None if self.bad_key.is_some() => return self.charge(reply_bytes),
            None => {}
        }
        self.charge(reply_bytes + bytes)?;
        if let Some(made) = made {
            self.flat_bytes += bytes * usize::from(is_collection);
            self.replace_made(made);
        }
        Ok(())
    }

    /// Evaluates an action and appends its reply. Returns the resulting write, if any.
    fn act(
        &self,
        present: Option<Present<'_>>,
        (action, returns): (Action<'_>, Reply),
        key: &[u8],
        reply: &mut Vec<u8>,
    ) -> Result<Option<Made<'static>>, Error> {
        let format = RedisFormat {
            reply: returns,
            resp: self.resp,
        };
        let Some((condition, change)) = action.into_change() else {
            format.push_read(key, present, &self.moment, reply);
            return Ok(None);
        };
        let made = change.make(condition, present, self.moment.now);
        let outcome = match &made {
            Ok(made) => change.outcome(Version::ZERO, made.number),
            Err(unchanged) => unchanged.outcome(present.map(|known| known.version)),
        };
        if let Some(error) = Error::of(&outcome, false) {
            return Err(error);
        }
        format.push(key, outcome, &self.moment, reply);
        Ok(made.ok().map(Made::into_owned))
    }
}

#[cfg(test)]
mod tests;
