//! Applies several commands to a working copy of one key, so that they commit as one write.
//!
//! The total work is limited, because it blocks the key's core. Each command on a flat collection
//! searches or copies all of it. Once that has cost as much as another copy, the draft holds the
//! collection as a [`Rope`].

use super::across::{self, Item};
use super::command::{Combine, Run};
use super::{Command, Effect, Lookup};
use crate::clients::collections::{Entry, Kind, Rope};
use crate::clients::redis::parser::Args;
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::change::{Change, Condition, Decide, LOCK_BYTES_MAX, Made, Present};
use crate::commands::{Action, Found, Outcome};
use crate::hash::splitmix64;
use crate::server::ApiError;
use crate::store::{Attributes, TooLarge, ValueView};
use crate::telemetry::refusals::Refusal;

/// The fixed cost charged per request, even if it fails.
const REQUEST_BYTES: usize = 1 << 10;

/// Commands on a collection may search and copy this much before it becomes a rope, however small.
const FLAT_BYTES_MIN: usize = 16 << 10;

/// A search reads a collection's lengths and some of its names, so it is charged this part of it.
const SEARCH_DIVISOR: usize = 8;

/// A working copy of a key. Nothing is committed until all requests have run.
pub struct Draft<'a> {
    /// The stored item.
    present: Option<Present<'a>>,
    /// The pending write, if a request has changed the key.
    made: Option<Made<'static>>,
    /// The item's collection. If it has changed, `made` has an empty value in its place.
    rope: Option<Box<Rope>>,
    /// What commands were charged for the flat collection, since there last was a rope.
    flat_bytes: usize,
    /// Why the key cannot exist. It is then missing, and takes no value.
    bad_key: Option<Error>,
    /// How many bytes may still be copied.
    bytes_left: usize,
    moment: Moment,
    resp: Resp,
}

impl<'a> Draft<'a> {
    /// Time stands still at `moment` for all requests on this draft.
    pub fn new(present: Option<Present<'a>>, moment: Moment, resp: Resp) -> Self {
        Self {
            // The core that found it may have read the clock a little earlier.
            present: present.filter(|known| known.expires_at.is_none_or(|at| at > moment.now)),
            made: None,
            rope: None,
            flat_bytes: 0,
            bad_key: None,
            bytes_left: moment.work_bytes_max(),
            moment,
            resp,
        }
    }

    /// Makes this the draft of a key that cannot exist, if there is a reason.
    #[must_use]
    pub fn with_bad_key(self, bad_key: Option<Error>) -> Self {
        Self { bad_key, ..self }
    }

    /// The item as modified so far. Its value is empty while there is a rope.
    fn present(&self) -> Option<Present<'_>> {
        let present = match &self.made {
            // The version is a placeholder: no reply includes it.
            Some(made) => made.present(Version::ZERO, self.moment.now),
            None => self.present,
        }?;
        let value = if self.rope.is_some() {
            &[]
        } else {
            present.value
        };
        Some(Present { value, ..present })
    }

    /// Turns the collection into a rope if that pays. The commands before have paid for making it,
    /// and for flattening it.
    fn make_rope(&mut self) {
        let paid = self.flat_bytes;
        let present = self.present().filter(|known| paid >= known.value.len());
        let rope = present.and_then(|known| {
            Rope::of(
                Kind::of_number(known.attributes.collection()?)?,
                known.value,
            )
        });
        if let Some(rope) = rope {
            (self.rope, self.flat_bytes) = (Some(Box::new(rope)), 0);
        }
    }

    /// Gives the item its flat value back.
    fn flatten(&mut self) {
        let value = self.made.as_mut().and_then(|made| made.value.as_mut());
        if let (Some(rope), Some(value)) = (self.rope.take(), value)
            && value.is_empty()
        {
            *value = rope.flatten().into();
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
        self.flatten();
        self.made
    }

    pub fn moment(&self) -> Moment {
        self.moment
    }

    /// Sets the protocol version of the next replies.
    pub fn set_resp(&mut self, resp: Resp) {
        self.resp = resp;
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
        if (self.rope.as_ref()).is_some_and(|rope| rope.size() <= LOCK_BYTES_MAX) {
            self.flatten();
        }
        let Some(made) = &mut self.made else { return };
        let is_lock = |value: &[u8], expires_at: Option<UnixMs>| {
            // Entries of .NET's cache are written by scripts too.
            expires_at.is_some() && value.len() <= LOCK_BYTES_MAX && Entry::of(value).is_none()
        };
        let value = made.value.as_deref();
        let is_long = self.rope.is_some() || value.is_some_and(|it| it.len() > LOCK_BYTES_MAX);
        let is = !is_long && value.is_some_and(|value| is_lock(value, made.expires_at));
        let was = (self.present).is_some_and(|known| is_lock(known.value, known.expires_at));
        // A sliding window starts as small as a lock, and must not take their room once it has grown.
        let has_grown = was && is_long;
        let attributes = Attributes::of(&made.attributes);
        if (is || has_grown) && attributes.is_kept() != is {
            made.attributes = attributes.with_kept(is).into();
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
        let value = self.made.as_ref().and_then(|made| made.value.as_ref());
        let leaves_bytes = (self.rope.as_ref()).map_or(0, |rope| rope.leaves().clone_bytes());
        self.charge(value.map_or(0, |value| value.len()) + leaves_bytes)?;
        let before = self.made.clone();
        let leaves = self.rope.as_ref().map(|rope| rope.leaves().clone());
        // Scripts read replies in RESP2, whatever their client speaks.
        let resp = std::mem::replace(&mut self.resp, Resp::V2);
        let moment = self.moment;
        self.moment = moment.in_script();
        let result = run(self);
        (self.resp, self.moment) = (resp, moment);
        if result.is_err() {
            self.made = before;
            self.rope = leaves.map(|leaves| Box::new(leaves.into()));
        }
        result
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
            let written = across::run_on(self, procedure, args, moment, resp)?;
            reply.extend_from_slice(&written);
            return Ok(());
        }
        if self.flat_bytes >= FLAT_BYTES_MIN {
            self.make_rope();
        }
        let searched = self.flat_collection_bytes() / SEARCH_DIVISOR;
        self.charge(REQUEST_BYTES + searched)?;
        self.flat_bytes += searched;
        let before = reply.len();
        let made = match command.part(args, &self.moment)? {
            Effect::Action(action, returns) => {
                // MEMORY USAGE is the only action that looks at the value of a collection.
                if returns == Reply::Memory {
                    self.flatten();
                }
                self.act(action, returns, command.key(args), reply)?
            }
            Effect::Decided(decide) => decide(&self.lookup(args), reply)?.map(Made::into_owned),
            Effect::Queried(query) => query(&self.lookup(args), reply).map(|()| None)?,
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

    /// A copy of the item as modified so far.
    ///
    /// # Errors
    ///
    /// If it exceeds the copy budget.
    pub fn copy(&mut self) -> Result<Option<Item>, Error> {
        self.flatten();
        let bytes = self.present().map_or(0, |known| known.value.len());
        self.charge(REQUEST_BYTES + bytes)?;
        Ok(self.present().map(Item::of))
    }

    /// Applies one step of a command [across] keys.
    ///
    /// # Errors
    ///
    /// As [`Draft::request`].
    pub fn change(&mut self, change: &dyn Decide) -> Result<(), Error> {
        self.charge(REQUEST_BYTES)?;
        self.flatten();
        self.adopt(change.decide(self.present(), self.moment.now).ok(), 0)
    }

    fn lookup<'d>(&'d self, args: Args<'d>) -> Lookup<'d> {
        let version = self.present.map_or(0, |stored| stored.version.get());
        Lookup {
            args,
            present: self.present(),
            rope: self.rope.as_deref(),
            moment: self.moment,
            resp: self.resp,
            // The version differs after each write, and the budget after each request.
            seed: self.moment.now.0 ^ splitmix64(version) ^ (self.bytes_left as u64) << 32,
        }
    }

    /// The size of the item, if it is a flat collection.
    fn flat_collection_bytes(&self) -> usize {
        let collection = self.present().filter(|it| it.attributes.is_collection());
        collection.map_or(0, |known| known.value.len())
    }

    /// Makes a request's write, if it has one, the state of the draft.
    fn adopt(&mut self, made: Option<Made<'static>>, reply_bytes: usize) -> Result<(), Error> {
        match self.rope {
            Some(_) => self.adopt_into_rope(made, reply_bytes),
            None => self.adopt_flat(made, reply_bytes),
        }
    }

    /// A collection that a command makes of a rope is a [patch](crate::clients::collections::patch).
    fn adopt_into_rope(
        &mut self,
        made: Option<Made<'static>>,
        reply_bytes: usize,
    ) -> Result<(), Error> {
        let scanned = self
            .rope
            .as_ref()
            .map_or(0, |rope| rope.take_scanned_bytes());
        let bytes = reply_bytes + scanned / SEARCH_DIVISOR;
        let Some(mut made) = made else {
            return self.charge(bytes);
        };
        let is_patch = Attributes::of(&made.attributes).is_collection();
        let Some(patch) = made.value.as_mut().filter(|_| is_patch).map(std::mem::take) else {
            self.adopt_flat(Some(made), bytes)?;
            self.rope = None;
            return Ok(());
        };
        self.charge(bytes + (self.rope.as_ref()).map_or(0, |rope| rope.bytes_to_apply(&patch)))?;
        self.rope.iter_mut().for_each(|rope| rope.apply(&patch));
        self.made = Some(made);
        // It has expired, so the next command begins a new collection.
        if self.present().is_none() {
            self.flatten();
        }
        Ok(())
    }

    fn adopt_flat(&mut self, made: Option<Made<'static>>, reply_bytes: usize) -> Result<(), Error> {
        let value = made.as_ref().and_then(|made| made.value.as_ref());
        if let Some(bad_key) = &self.bad_key {
            return match value {
                Some(_) => Err(bad_key.clone()),
                None => self.charge(reply_bytes),
            };
        }
        let (bytes, bytes_max) = (
            value.map_or(0, |value| value.len()),
            self.moment.value_bytes_max as usize,
        );
        if bytes > bytes_max {
            // Fail this command now, or the store would refuse its neighbours' work with it.
            let error = ApiError::of(&Outcome::TooLarge(TooLarge { bytes, bytes_max }), false);
            return Err(Error::from(error).refused(Refusal::ValueLimit));
        }
        self.charge(reply_bytes + bytes)?;
        if let Some(made) = made {
            self.flat_bytes +=
                bytes * usize::from(Attributes::of(&made.attributes).is_collection());
            self.made = Some(made);
        }
        Ok(())
    }

    /// Evaluates an action and appends its reply. Returns the resulting write, if any.
    fn act(
        &self,
        action: Action<'_>,
        returns: Reply,
        key: &[u8],
        reply: &mut Vec<u8>,
    ) -> Result<Option<Made<'static>>, Error> {
        let present = self.present();
        let format = RedisFormat {
            reply: returns,
            resp: self.resp,
        };
        let (condition, change) = match action {
            Action::Get | Action::Query(_) | Action::Lease(_) => {
                let outcome = present.map_or(Outcome::Missing, found);
                format.push(key, outcome, &self.moment, reply);
                return Ok(None);
            }
            Action::Delete => (Condition::Any, Change::Delete),
            Action::Change(condition, change) => (condition, change),
            Action::Put {
                value,
                attributes,
                expires_at,
            } => {
                let put = Change::Put {
                    value,
                    attributes,
                    expires_at,
                };
                (Condition::Any, put)
            }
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

fn found(present: Present<'_>) -> Outcome<ValueView<'_>> {
    Outcome::Found(Found {
        value: ValueView::Bytes(present.value),
        attributes: Some(ValueView::Bytes(present.attributes.bytes())),
        version: present.version,
        // A placeholder: no reply includes the origin.
        origin: Origin(0),
        expires_at: present.expires_at,
    })
}

#[cfg(test)]
mod tests;
