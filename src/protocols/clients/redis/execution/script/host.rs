//! Runs the commands that a script calls, on drafts of its keys.

use std::collections::{BTreeMap, BTreeSet};

use super::index::{self, IndexUpdate};
use super::read_set::{DELETES_AT_ONCE, Name, ReadSet, STAND_IN};
use super::{FurtherKeys, further_keys, read_ahead};
use crate::auth::Scope;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::command::InScripts;
use crate::clients::redis::execution::dispatch;
use crate::clients::redis::execution::draft::BeforeScript;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::draft::Drafts;
use crate::clients::redis::execution::hash_tag;
use crate::clients::redis::execution::hash_tag::Span;
use crate::clients::redis::execution::{Command, Table};
use crate::clients::redis::lua::{self, Host, Script};
use crate::clients::redis::messaging::channels::{self, Publisher};
use crate::clients::redis::messaging::script_reads::ScriptReads;
use crate::clients::redis::messaging::script_reads::{Fingerprint, KeyUse};
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::reply::{Error, Resp, push_bulk, push_integer, push_word};
use crate::clients::redis::time::push_time;
use crate::clients::redis::unsupported;
use crate::cluster::pubsub::Messages;
use crate::runtime::corrected_wall_micros;
use crate::settings::Scripts;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::refusals::Refusal;

/// What a command without a key is charged, so that a loop of them ends like any other.
const KEYLESS_BYTES: usize = 256;

/// What the delete of a key without a draft is charged, besides the key.
const DELETE_BYTES: usize = 64;

/// A script that deletes more keys without reading them runs incrementally.
const DELETES_MAX: usize = 5000;

/// A script in a slot reads ahead once it has so many keys, and then as many again.
const READ_AHEAD_FROM: usize = 8;

/// An incremental script pauses at its next command once it has used this part of a run's CPU time or work.
const STEP_DIVISOR: u32 = 4;

/// A stored time that is further ahead means that the clocks were set back. TIME then follows them,
/// as in Redis: otherwise it would stand still until they had caught up.
const TIME_LEAD_MICROS_MAX: u64 = 10_000_000;

/// The keys that a run has drafts of.
#[derive(Clone, Copy)]
pub enum Reach<'a> {
    FirstKey,
    /// Keys that commit together. It guesses those that are not known yet.
    Slot(&'a ReadSet, Span),
    /// It takes other keys for missing, and for present if it only deletes them.
    Guessing(&'a ReadSet),
    /// It pauses for other keys. The reply is that of the request for which it has paused.
    Incremental(&'a ReadSet, Option<&'a [u8]>),
}

/// How a script has to start over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    InSlot,
    OnSeveralKeys,
    Incrementally,
    /// After the large runs of other cores. An owner never tells this to another node.
    Later,
}

impl Restart {
    /// The inverse of `as u8`.
    pub fn of_number(number: u8) -> Self {
        match number {
            0 => Self::InSlot,
            1 => Self::OnSeveralKeys,
            _ => Self::Incrementally,
        }
    }
}

/// What a run with [`Reach::Guessing`] is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// To be committed. Index updates that are not sent yet reply 1.
    #[default]
    Commit,
    /// To see what the script would do if they replied 0.
    Counterfactual,
    /// To find the keys that an incremental script will delete.
    Preview,
}

/// What a run did besides changing its drafts.
#[derive(Debug, Default)]
pub struct Effects {
    /// The position of the key that it wrote first.
    pub first_written: Option<usize>,
    /// Set if it ended at a command beyond its [`Reach`] that the operator allows.
    pub restart: Option<Restart>,
    /// The keys that it deletes without a draft, and whether it was told that they existed.
    pub deletes: BTreeMap<Name, bool>,
    /// The keys whose values it has guessed, or waits for.
    pub to_read: BTreeSet<Name>,
    /// The same for keys of which it only needs to know whether they exist.
    pub to_look_for: Vec<Name>,
    /// The keys that it has deleted without reading them, and then used without a draft.
    pub to_replace: BTreeSet<Name>,
    /// Set if it ended at a key that may become its [only one](ReadSet::only_key).
    pub only_key: Option<Name>,
    pub index_updates: Vec<IndexUpdate>,
    pub purpose: Purpose,
    /// The SCAN, KEYS or index update that it waits for.
    pub awaited: Option<OwnedArgs>,
    /// What TIME replies. The first one sets it.
    pub time: Option<u64>,
    /// What it replied in an earlier run, or 0.
    pub earlier_time: u64,
    /// What it has published. They are sent only if this run is committed.
    pub messages: Messages,
    /// See [`Host::take_refusal`].
    pub refusal: Option<(Refusal, CommandIndex)>,
}

/// The [`Host`] of one run.
pub struct Commands<'a, 'd> {
    table: &'a Table,
    /// Until it has used a draft: the script, which may then still choose its only key.
    unbound: Option<&'a Script>,
    keys: Args<'a>,
    reach: Reach<'a>,
    /// That of the first key, or one for each position of [`ReadSet`].
    drafts: &'a mut [Draft<'d>],
    /// The draft that has the budget which all of them share.
    current: usize,
    may_write: bool,
    publisher: &'a Publisher,
    /// The latest [`Draft::script_time`] when the run began.
    stored_time: Option<u64>,
    effects: &'a mut Effects,
    /// In a slot: the drafts that it has used, each with its position.
    entered: Vec<(usize, BeforeScript)>,
    /// In a slot: its longest reply that is an array, for [`read_ahead`].
    names: Vec<u8>,
    /// For a tracking client: where its keys go, and how it has used each so far.
    tracked: Option<(&'a ScriptReads, BTreeMap<Name, LastUse>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastUse {
    Read,
    Write,
    WriteAfterRead,
}

enum Failure {
    /// The command's reply, which `redis.pcall` returns.
    Reply(Error),
    /// Ends the script, which must not go on as if the command could never work.
    Fatal(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Reply(error)
    }
}

/// Whether scripts can call a command that otherwise needs a connection.
pub fn runs_without_key(command: &Command) -> bool {
    command.in_scripts == InScripts::Keyless
}

/// Whether a script that calls the command runs incrementally.
pub fn lists_keys(command: &Command) -> bool {
    command.in_scripts == InScripts::Lists
}

fn only_deletes(command: &Command) -> bool {
    command.in_scripts == InScripts::Deletes
}

/// What TIME replies in a script, in Unix microseconds: the wall clock, but later than `stored`, the
/// time that the key's last script saw. That one may have run on a machine whose clock is ahead.
fn time_after(stored: Option<u64>) -> u64 {
    let wall = corrected_wall_micros();
    let stored = stored.filter(|stored| stored.saturating_sub(wall) <= TIME_LEAD_MICROS_MAX);
    stored.map_or(wall, |stored| wall.max(stored + 1))
}

impl<'a, 'd> Commands<'a, 'd> {
    pub fn new(
        table: &'a Table,
        keys: Args<'a>,
        reach: Reach<'a>,
        drafts: &'a mut [Draft<'d>],
        may_write: bool,
        publisher: &'a Publisher,
        effects: &'a mut Effects,
    ) -> Self {
        let stored_time = match reach {
            // A transaction may have many scripts, and many keys besides theirs.
            Reach::Slot(known, _) => keys
                .from(0)
                .filter_map(|key| drafts[known.position(key)?].script_time())
                .max(),
            _ => drafts.iter().filter_map(Draft::script_time).max(),
        };
        Self {
            table,
            unbound: None,
            keys,
            reach,
            stored_time,
            drafts,
            current: 0,
            may_write,
            publisher,
            effects,
            entered: Vec::new(),
            names: Vec::new(),
            tracked: None,
        }
    }

    #[inline]
    pub fn of_script(mut self, script: &'a Script) -> Self {
        self.unbound = Some(script);
        self
    }

    #[inline]
    pub fn tracking(mut self, reads: &'a ScriptReads) -> Self {
        self.tracked = reads.is_enabled().then(|| (reads, BTreeMap::new()));
        self
    }

    fn note_use(&mut self, command: &Command, args: Args<'_>) {
        let Some((_, uses)) = &mut self.tracked else {
            return;
        };
        for key in command.concerns(args) {
            let last = uses.entry(key.into()).or_insert(LastUse::Write);
            *last = match *last {
                _ if !command.writes() => LastUse::Read,
                LastUse::Write => LastUse::Write,
                LastUse::Read | LastUse::WriteAfterRead => LastUse::WriteAfterRead,
            };
        }
    }

    fn report_uses(&mut self) {
        let Some((reads, uses)) = self.tracked.take() else {
            return;
        };
        for (key, last) in uses {
            let Some(draft) = self.position(&key).map(|at| &self.drafts[at]) else {
                continue;
            };
            let is_current = last == LastUse::Read || !draft.is_changed();
            let used = KeyUse {
                is_read: last != LastUse::Write,
                is_written: draft.is_changed(),
                seen: is_current.then(|| Fingerprint::of(draft.present())),
            };
            reads.note(&key, used);
        }
    }

    /// Ends a run in a slot, and undoes it if it `has_failed`. The stand-in gets the budget back.
    pub fn leave_slot(self, has_failed: bool) {
        if has_failed
            && let Reach::Slot(known, slot) = self.reach
            && let Some(key) = self.effects.to_read.first()
        {
            let room =
                hash_tag::KEYS_MAX.saturating_sub(known.count() + self.effects.to_read.len());
            let next = read_ahead::following(key, &self.names, known.count().min(room / 2));
            let is_valid = |key: &Name| slot.has(key) && keys::check(&known.database, key).is_ok();
            self.effects
                .to_read
                .extend(next.into_iter().filter(is_valid));
        }
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, STAND_IN]) {
            to.take_budget_of(from);
        }
        for (position, before) in self.entered {
            self.drafts[position].leave_script(before, has_failed);
        }
    }

    /// Judges what the script has left in its keys. Call it once the script has succeeded.
    pub fn finish(&mut self) {
        self.report_uses();
        if self.effects.first_written.is_none() {
            return;
        }
        let time = self.effects.time.or(self.stored_time);
        let judge = |draft: &mut Draft<'_>| {
            draft.protect_lock();
            time.into_iter()
                .for_each(|time| draft.note_script_time(time));
        };
        match self.reach {
            Reach::Slot(..) => self
                .entered
                .iter()
                .for_each(|(at, _)| judge(&mut self.drafts[*at])),
            _ => self.drafts.iter_mut().for_each(judge),
        }
    }

    fn run(&mut self, args: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Failure> {
        let command = match (self.table.find)(args.get(0)) {
            Ok(command) if !runs_without_key(command) => command,
            found => return self.run_without_key(found.ok(), args, reply),
        };
        check(command, args)?;
        if let Some(only) = self.known().and_then(|known| known.only_key.as_deref())
            && command.concerns(args).any(|key| key != only)
        {
            return Err(Failure::Fatal(refusal(self.scripts())));
        }
        if command.check_part().is_err() {
            if lists_keys(command) {
                return self.list(reply);
            }
            return Err(Error::new("This Redis command is not allowed from script")
                .refused(Refusal::ScriptUnsupported)
                .into());
        }
        if command.writes() {
            self.check_may_write()?;
        }
        if !self.is_authorized(command, args) {
            return Err(Failure::Fatal(
                Error::coded(
                    "NOPERM",
                    "this identity may not access every key that the script uses",
                )
                .refused(Refusal::ForbiddenWrite),
            ));
        }
        self.note_use(command, args);
        if only_deletes(command) && self.scripts() != Scripts::SingleKey {
            return self.delete(command, args, reply);
        }
        if self.is_index_update(command, args) {
            return self.update_index(command, args, reply);
        }
        let table = self.table;
        // On one draft, the dispatcher refuses an MSETNX whose keys do not commit together.
        if command.has_one_key(args)
            || command.is_all_or_none(args)
                && !command
                    .concerns(args)
                    .all(|key| self.commits_with_first(key))
        {
            dispatch::run(
                self.draft_of(command.key(args))?,
                table,
                (command, args),
                resp,
                reply,
            )?;
            self.note_write(command);
            return Ok(());
        }
        self.charge(KEYLESS_BYTES)?;
        // A key that the script must not use ends it before the first step.
        command
            .concerns(args)
            .try_for_each(|key| self.draft_of(key).map(drop))?;
        let result = dispatch::run(self, table, (command, args), resp, reply);
        // A move that has failed may have written its source too, to restore it.
        for key in command.concerns(args) {
            self.draft_of(key)?;
            self.note_write(command);
        }
        Ok(result?)
    }

    fn run_without_key(
        &mut self,
        command: Option<&Command>,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.charge(KEYLESS_BYTES + args.size())?;
        let name = args.get(0);
        if let Some(command) = command {
            check(command, args)?;
            match (command.name, args.len()) {
                _ if command.writes() => self.publish(command, args, reply)?,
                ("time", _) => {
                    let earlier = Some(self.effects.earlier_time)
                        .filter(|&it| it > self.stored_time.unwrap_or(0));
                    let first = || earlier.unwrap_or_else(|| time_after(self.stored_time));
                    push_time(*self.effects.time.get_or_insert_with(first), reply);
                }
                (_, 1) => push_word(reply, "PONG"),
                _ => push_bulk(reply, args.get(1)),
            }
        } else {
            let name = name[..name.len().min(64)].escape_ascii();
            let message = format!("Unknown Redis command called from script ('{name}')");
            return Err(Error::new(message)
                .refused(Refusal::UnsupportedCommand)
                .into());
        }
        Ok(())
    }

    fn check_may_write(&self) -> Result<(), Error> {
        let refusal = || Error::new("Write commands are not allowed from read-only scripts.");
        self.may_write.then_some(()).ok_or_else(refusal)
    }

    fn known(&self) -> Option<&'a ReadSet> {
        match self.reach {
            Reach::FirstKey => None,
            Reach::Slot(known, _) | Reach::Guessing(known) | Reach::Incremental(known, _) => {
                Some(known)
            }
        }
    }

    fn scripts(&self) -> Scripts {
        self.drafts[0].moment().scripts
    }

    fn spans_slots(&self) -> bool {
        self.drafts[0].moment().spans_slots
    }

    /// Whether the caller has the scopes for a command's keys. The connection has checked the first key.
    fn is_authorized(&self, command: &Command, args: Args<'_>) -> bool {
        let (Some(known), Some(caller)) = (self.known(), self.publisher.restricted()) else {
            return true;
        };
        command.concerns(args).all(|key| {
            let may = |scope| caller.may(scope, &known.database, key);
            (only_deletes(command) || may(Scope::Read)) && (!command.writes() || may(Scope::Write))
        })
    }

    /// SCAN and KEYS
    fn list(&mut self, reply: &mut Vec<u8>) -> Result<(), Failure> {
        if self.scripts() == Scripts::SingleKey {
            return Err(Failure::Reply(Error::new(
                "This Redis command is not allowed from script; HYPERCACHE_SCRIPTS=auto allows it",
            ).refused(Refusal::ScriptKeys)));
        }
        self.take_awaited(reply)
    }

    /// Appends the reply for which an incremental script has paused.
    fn take_awaited(&mut self, reply: &mut Vec<u8>) -> Result<(), Failure> {
        match &mut self.reach {
            Reach::Incremental(_, awaited) => {
                reply.extend_from_slice(awaited.take().ok_or_else(cannot_pause)?)
            }
            _ => return Err(self.restart(Restart::Incrementally)),
        }
        Ok(())
    }

    /// Whether one more key makes the script incremental.
    fn has_too_many_deletes(&self) -> bool {
        let deletes = self.effects.deletes.len();
        match self.reach {
            Reach::Slot(known, _) => {
                deletes > 0
                    && known.count() + deletes + self.effects.to_read.len() >= hash_tag::KEYS_MAX
            }
            Reach::Guessing(_) => {
                deletes == DELETES_MAX && self.effects.purpose != Purpose::Preview
            }
            Reach::FirstKey | Reach::Incremental(..) => false,
        }
    }

    /// Deletes a key that has no draft, and returns whether it existed.
    fn delete_unread(&mut self, key: &[u8]) -> Result<bool, Failure> {
        self.charge(DELETE_BYTES + key.len())?;
        if self.effects.deletes.contains_key(key) {
            return Ok(false);
        }
        let existed = match self.reach {
            Reach::FirstKey if self.commits_with_first(key) => {
                return Err(self.restart(Restart::InSlot));
            }
            Reach::Slot(known, _)
                if self.commits_with_first(key) && keys::check(&known.database, key).is_err() =>
            {
                return Ok(false);
            }
            _ if self.has_too_many_deletes() => {
                return Err(self.restart(Restart::Incrementally));
            }
            Reach::Slot(..) if self.commits_with_first(key) => {
                self.effects.to_look_for.push(key.into());
                true
            }
            Reach::FirstKey | Reach::Slot(..) => return Err(self.restart(Restart::OnSeveralKeys)),
            Reach::Guessing(known) => known.exists(key).unwrap_or_else(|| {
                self.effects.to_look_for.push(key.into());
                true
            }),
            Reach::Incremental(known, _) => known.exists(key).ok_or_else(cannot_pause)?,
        };
        self.effects.deletes.insert(key.into(), existed);
        Ok(existed)
    }

    fn publish(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        self.check_may_write()?;
        let message = channels::message(command.name, args)?;
        self.publisher.check(message.channel)?;
        self.effects.messages.push(message);
        // Nobody has received it yet.
        push_integer(reply, 0);
        Ok(())
    }

    /// DEL and UNLINK
    fn delete(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut count = 0;
        for args in (0..command.key_count(args)?).map(|index| command.for_key(args, index)) {
            if self.position(args.get(1)).is_none() || self.awaits_delete(args.get(1)) {
                count += i64::from(self.delete_unread(args.get(1))?);
                continue;
            }
            let draft = self.draft_for(args.get(1), false)?;
            count += i64::from(draft.request_for_key(command, args, reply)?);
            self.note_write(command);
        }
        push_integer(reply, count);
        Ok(())
    }

    fn is_index_update(&self, command: &Command, args: Args<'_>) -> bool {
        let key = args.get(1);
        index::is_update(command, args)
            && match self.scripts() {
                Scripts::Off | Scripts::SingleKey => false,
                // In the steps of an incremental script, it cannot conflict with other writers.
                _ if self.spans_slots() => {
                    !self.commits_with_first(key)
                        && !self.is_first(key)
                        && self.position(key).is_none()
                }
                scripts => scripts == Scripts::Auto && !self.may_access(key),
            }
    }

    /// Whether the run has deleted a key without reading it. It then knows all that the key holds.
    fn has_emptied(&self, key: &[u8]) -> bool {
        matches!(self.reach, Reach::Guessing(_))
            && self.effects.purpose != Purpose::Preview
            && self.effects.deletes.contains_key(key)
    }

    /// Whether a key has a draft only because an earlier run replaced it, and this one has yet to.
    fn awaits_delete(&self, key: &[u8]) -> bool {
        matches!(self.reach, Reach::Guessing(known) if known.is_unread(key))
            && !self.has_emptied(key)
    }

    /// Whether a key may take the place of the first, because the run has used no other. Later requests of
    /// the connection must be waiting for it.
    fn may_be_only_key(&self, key: &[u8]) -> bool {
        let is_awaited = |script: &Script| {
            let moment = self.drafts[0].moment();
            self.keys.from(0).any(|declared| declared == key)
                || further_keys(script, self.keys.get(0), &moment, self.table) == FurtherKeys::Any
        };
        let has_sent = self.known().is_some_and(|it| !it.index_replies.is_empty());
        self.scripts() == Scripts::Auto
            && !matches!(self.reach, Reach::Incremental(..))
            && !has_sent
            && self.effects.deletes.is_empty()
            && self.effects.index_updates.iter().all(|it| it.key() == key)
            && self.unbound.is_some_and(is_awaited)
    }

    /// Ends a run at a key that it may not access as it is.
    #[cold]
    fn refuse_key(&mut self, key: &[u8]) -> Failure {
        match self.reach {
            _ if !self.may_be_only_key(key) => {}
            Reach::Guessing(_) => self.effects.only_key = Some(key.into()),
            _ => return self.restart(Restart::OnSeveralKeys),
        }
        Failure::Fatal(refusal(self.scripts()))
    }

    fn update_index(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let known = match self.reach {
            Reach::FirstKey | Reach::Slot(..) => return Err(self.restart(Restart::OnSeveralKeys)),
            Reach::Incremental(..) => return self.take_awaited(reply),
            Reach::Guessing(known) => known,
        };
        self.charge(KEYLESS_BYTES + args.size())?;
        keys::check(&known.database, args.get(1)).map_err(Error::from)?;
        // An empty key shows mistakes in the arguments, before anything is changed.
        Draft::new(None, self.drafts[0].moment(), Resp::V2).request(
            command,
            args,
            &mut Vec::new(),
        )?;
        match known.index_replies.get(self.effects.index_updates.len()) {
            Some(sent) => reply.extend_from_slice(sent),
            None => push_integer(
                reply,
                (self.effects.purpose != Purpose::Counterfactual).into(),
            ),
        }
        self.effects.index_updates.push(IndexUpdate::new(args));
        Ok(())
    }

    /// Call it after a command on the current draft.
    fn note_write(&mut self, command: &Command) {
        if command.writes() && self.drafts[self.current].is_changed() {
            self.effects.first_written.get_or_insert(self.current);
        }
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        match self.known() {
            None => self.is_first(key).then_some(0),
            Some(known) => known.position(key),
        }
    }

    fn is_first(&self, key: &[u8]) -> bool {
        self.keys.len() > 0 && self.keys.get(0) == key
    }

    /// Whether the operator lets the script do more with a key than delete it.
    fn may_access(&self, key: &[u8]) -> bool {
        self.scripts() == Scripts::MultiKey
            || self.scripts() == Scripts::Auto && self.spans_slots()
            || self.is_first(key)
            || self.commits_with_first(key)
            || self.has_emptied(key)
            || self
                .known()
                .is_some_and(|it| it.only_key.as_deref() == Some(key))
            || (matches!(self.reach, Reach::Incremental(..))
                || self.effects.purpose == Purpose::Preview)
                && self.has_first_slot(key)
    }

    fn has_first_slot(&self, key: &[u8]) -> bool {
        self.keys.len() > 0 && hash_tag::common_slot([self.keys.get(0), key]).is_some()
    }

    /// Whether a key can be committed together with the first.
    fn commits_with_first(&self, key: &[u8]) -> bool {
        self.scripts() != Scripts::SingleKey
            && match self.reach {
                Reach::FirstKey => self.spans_slots() || self.has_first_slot(key),
                Reach::Slot(_, span) => span.has(key),
                _ => false,
            }
    }

    /// Makes a key's draft the current one.
    fn draft_of(&mut self, key: &[u8]) -> Result<&mut Draft<'d>, Failure> {
        self.draft_for(key, true)
    }

    /// Unless it is to be `read`, the draft need not have the key's value.
    fn draft_for(&mut self, key: &[u8], read: bool) -> Result<&mut Draft<'d>, Failure> {
        let position = match (self.position(key), self.reach) {
            (Some(at), Reach::Slot(known, _))
                if !self.may_access(key) || read && !known.keys[at].is_read =>
            {
                self.guess(key)?
            }
            (Some(_), _) if self.awaits_delete(key) => return Err(self.refuse_key(key)),
            (Some(position), _) => position,
            (None, _) => self.guess(key)?,
        };
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, position]) {
            to.take_budget_of(from);
        }
        (self.current, self.unbound) = (position, None);
        let draft = &mut self.drafts[position];
        if matches!(self.reach, Reach::Slot(..)) && position != STAND_IN && !draft.is_in_script() {
            self.entered.push((position, draft.enter_script()?));
        }
        Ok(draft)
    }

    /// The position of an empty draft for a key that is not read yet. The run then only finds keys.
    #[cold]
    fn guess(&mut self, key: &[u8]) -> Result<usize, Failure> {
        let mut bad_key = None;
        match self.reach {
            _ if !self.may_access(key) => return Err(self.refuse_key(key)),
            Reach::FirstKey if self.commits_with_first(key) => {
                return Err(self.restart(Restart::InSlot));
            }
            Reach::Slot(..) if self.has_too_many_deletes() => {
                return Err(self.restart(Restart::Incrementally));
            }
            Reach::Slot(known, _) if self.commits_with_first(key) => {
                bad_key = keys::check(&known.database, key).err()
            }
            Reach::FirstKey | Reach::Slot(..) => return Err(self.restart(Restart::OnSeveralKeys)),
            Reach::Incremental(..) => return Err(cannot_pause()),
            Reach::Guessing(_) => {}
        };
        if self.has_emptied(key) && self.scripts() == Scripts::Auto && !self.is_first(key) {
            self.effects.to_replace.insert(key.into());
        } else if bad_key.is_none() {
            self.effects.to_read.insert(key.into());
        }
        let missing = Draft::new(None, self.drafts[0].moment(), Resp::V2);
        let mut missing = missing.with_bad_key(bad_key.map(Error::from));
        missing.take_budget_of(&self.drafts[self.current]);
        self.drafts[STAND_IN] = missing;
        Ok(STAND_IN)
    }

    /// Ends the run. The error is the reply where the script cannot start over.
    #[cold]
    fn restart(&mut self, restart: Restart) -> Failure {
        self.effects.restart = Some(restart);
        let message = match self.reach {
            _ if restart == Restart::Incrementally => {
                "in this transaction, a script may neither list keys nor delete more than 10000"
            }
            Reach::Slot(..) => {
                "in a transaction on one hash tag, a script may access only keys with that tag"
            }
            _ => {
                "after WATCH, or in a transaction that uses a key or a hash tag twice, a script may access only KEYS[1]"
            }
        };
        Failure::Fatal(Error::new(message).refused(Refusal::ScriptUnsupported))
    }

    /// Whether an incremental script should commit what it has done, and let the core serve others.
    fn is_step_full(&self) -> bool {
        let draft = &self.drafts[self.current];
        let (work, limit) = (
            draft.moment().work_bytes_max(),
            draft.moment().script_cpu_limit,
        );
        self.effects.deletes.len() >= DELETES_AT_ONCE
            || work - draft.bytes_left() > work / STEP_DIVISOR as usize
            || lua::last_cpu_time().is_some_and(|took| took > limit.run() / STEP_DIVISOR)
    }
}

/// The error for a key that the operator does not allow.
#[cold]
pub fn refusal(scripts: Scripts) -> Error {
    let error = match scripts {
        Scripts::SingleKey => {
            Error::new("a script may access only KEYS[1]; HYPERCACHE_SCRIPTS=auto allows all keys")
        }
        _ => hash_tag::refusal(
            "a script may access only KEYS[1] and its slot, and delete other keys,",
        ),
    };
    error.refused(Refusal::ScriptKeys)
}

fn cannot_pause() -> Failure {
    Failure::Fatal(Error::new(
        "a script that lists keys cannot wait for a command inside a metamethod, or inside a function \
         that table.foreach, table.sort, string.gsub or a failed xpcall calls; use a loop",
    ).refused(Refusal::ScriptUnsupported))
}

fn check(command: &Command, args: Args<'_>) -> Result<(), Error> {
    let wrong = |_| Error::new("Wrong number of args calling Redis command from script");
    command.check(args.len()).map_err(wrong)
}

impl<'d> Drafts<'d> for Commands<'_, 'd> {
    fn draft(&mut self, key: &[u8]) -> Result<&mut Draft<'d>, Error> {
        self.draft_of(key)
            .map_err(|(Failure::Reply(error) | Failure::Fatal(error))| error)
    }
}

impl Host for Commands<'_, '_> {
    fn call(&mut self, request: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Error> {
        let start = reply.len();
        match self.run(request, resp, reply) {
            Ok(()) => {
                if matches!(self.reach, Reach::Slot(known, _) if known.count() >= READ_AHEAD_FROM)
                    && reply.len() - start > self.names.len()
                    && reply[start] == b'*'
                {
                    reply[start..].clone_into(&mut self.names);
                }
                Ok(())
            }
            Err(Failure::Reply(error)) if !self.drafts[self.current].is_exhausted() => {
                reply.truncate(start);
                error.write_unreported(reply);
                if let Some(refusal) = error.refusal() {
                    let known = (self.table.find)(request.get(0)).map(|it| self.table.counted(it));
                    let called = known.ok().or_else(|| unsupported::find(request.get(0)));
                    self.effects.refusal = Some((refusal, called.unwrap_or_default().0));
                }
                Ok(())
            }
            Err(Failure::Reply(error) | Failure::Fatal(error)) => Err(error),
        }
    }

    fn take_refusal(&mut self) -> Option<(Refusal, CommandIndex)> {
        self.effects.refusal.take()
    }

    fn waits(&mut self, request: Args<'_>) -> bool {
        let Reach::Incremental(known, awaited) = self.reach else {
            return false;
        };
        if awaited.is_some() {
            return false;
        }
        if self.is_step_full() {
            return true;
        }
        // A command that will be refused waits for nothing.
        let command = (self.table.find)(request.get(0)).ok();
        let Some(command) = command.filter(|command| check(command, request).is_ok()) else {
            return false;
        };
        if lists_keys(command) {
            self.effects.awaited = Some(OwnedArgs::new(request));
            return true;
        }
        let is_allowed = command.check_part().is_ok() && (self.may_write || !command.writes());
        if !is_allowed || !self.is_authorized(command, request) {
            return false;
        }
        if self.is_index_update(command, request) {
            self.effects.awaited = Some(OwnedArgs::new(request));
            return true;
        }
        let mut unread = command
            .concerns(request)
            .filter(|key| known.position(key).is_none());
        if only_deletes(command) {
            let unseen = unread.filter(|key| known.exists(key).is_none());
            self.effects.to_look_for.extend(unseen.map(Name::from));
        } else if unread.next().is_some()
            && command.concerns(request).all(|key| self.may_access(key))
        {
            // All of them, because the job may forget some to make room for the others.
            self.effects
                .to_read
                .extend(command.concerns(request).map(Name::from));
        }
        !self.effects.to_look_for.is_empty() || !self.effects.to_read.is_empty()
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.drafts[self.current].charge(bytes)
    }
}
