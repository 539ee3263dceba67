//! Runs the commands that a script calls, on drafts of its keys.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::deletes::{DELETES_AT_ONCE, Deletes};
use super::questions::{Answer, Question, is_scan, listing_options};
use super::read_ahead;
use super::read_set::{Name, ReadSet, STAND_IN};
use super::request::Request;
use super::trace::Trace;
use crate::auth::Scope;
use crate::cluster::pubsub::Messages;
use crate::collections::type_name;
use crate::hash::KeyHash;
use crate::keyspace::glob::matches_redis;
use crate::keyspace::keys;
use crate::keyspace::scan::check_pattern;
use crate::namespace::{Namespace, split};
use crate::redis::execution::Command;
use crate::redis::execution::command::{InScripts, ScanOptions, database};
use crate::redis::execution::dispatch;
use crate::redis::execution::draft::BeforeScript;
use crate::redis::execution::draft::Draft;
use crate::redis::execution::draft::Drafts;
use crate::redis::execution::hash_tag;
use crate::redis::execution::listing::push_page;
use crate::redis::lua::{self, Host};
use crate::redis::messaging::channels;
use crate::redis::messaging::script_reads::{Fingerprint, KeyUse};
use crate::redis::parser::{Args, ArgsBuffer, OwnedArgs};
use crate::redis::reply::{Error, OK, Resp, push_array, push_bulk, push_integer, push_word};
use crate::redis::time::push_time;
use crate::redis::unsupported;
use crate::runtime::corrected_wall_micros;
use crate::store::Position;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::refusals::Refusal;

/// What a command without a key is charged, so that a loop of them ends like any other.
const KEYLESS_BYTES: usize = 256;

/// What the delete of a key without a draft is charged, besides the key.
const DELETE_BYTES: usize = 64;

/// A script in a slot reads ahead once it has so many keys, and then as many again.
const READ_AHEAD_FROM: usize = 8;

/// A script without drafts pauses at its next command once it has used this part of a run's CPU time or work.
const STEP_DIVISOR: u32 = 4;

/// A stored time that is further ahead means that the clocks were set back. TIME then follows them,
/// as in Redis: otherwise it would stand still until they had caught up.
const TIME_LEAD_MICROS_MAX: u64 = 10_000_000;

/// The keys that a run has drafts of.
#[derive(Clone, Copy)]
pub enum Reach<'a> {
    FirstKey,
    /// Keys that commit together. It guesses those that are not known yet.
    Slot(&'a ReadSet),
    /// None: the trace has the replies of its commands, and the set has its answers.
    Trace(&'a ReadSet, &'a RefCell<Trace>),
    /// None: it pauses for each command but a delete. The reply is that of the request for which it has paused.
    Incremental(&'a Deletes, Option<&'a [u8]>),
}

/// How a script has to start over. The numbers are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    InSlot = 0,
    /// It is too large for one record.
    InParts = 2,
    /// After the large runs of other cores. An owner never tells this to another node.
    Later = 3,
}

impl Restart {
    /// The inverse of `as u8`.
    pub fn of_number(number: u8) -> Self {
        match number {
            0 => Self::InSlot,
            _ => Self::InParts,
        }
    }
}

/// What a run did besides changing its drafts.
#[derive(Debug, Default)]
pub struct Effects {
    pub has_written: bool,
    /// Set if it ended at a command beyond its [`Reach`].
    pub restart: Option<Restart>,
    /// The keys that it deletes without a draft.
    pub deletes: BTreeSet<Name>,
    /// The keys whose values it has guessed.
    pub to_read: BTreeSet<Name>,
    /// The keys of which it only needs to know whether they exist.
    pub to_look_for: Vec<Name>,
    /// What it has asked of all nodes, and guessed.
    pub questions: Vec<Question>,
    pub has_listed: bool,
    /// The request that it waits for.
    pub awaited: Option<(OwnedArgs, Resp)>,
    /// The database that it has selected, unless that is its request's.
    pub selected: Option<Namespace>,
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
    request: &'a Request,
    keys: Args<'a>,
    reach: Reach<'a>,
    /// That of the first key, or one for each position of [`ReadSet`].
    drafts: &'a mut [Draft<'d>],
    /// The draft that has the budget which all of them share.
    current: usize,
    /// The latest [`Draft::script_time`] when the run began.
    stored_time: Option<u64>,
    effects: &'a mut Effects,
    /// In a slot: the drafts that it has used, each with its position.
    entered: Vec<(usize, BeforeScript)>,
    /// In a slot: its longest reply that is an array, for [`read_ahead`].
    names: Vec<u8>,
    /// For a tracking client: how it has used each key so far.
    uses: BTreeMap<Name, LastUse>,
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
    matches!(command.in_scripts, InScripts::Keyless | InScripts::Selects)
}

/// Whether it is SCAN or KEYS.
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
        request: &'a Request,
        keys: Args<'a>,
        reach: Reach<'a>,
        drafts: &'a mut [Draft<'d>],
        effects: &'a mut Effects,
    ) -> Self {
        let stored_time = match reach {
            // A transaction may have many scripts, and many keys besides theirs.
            Reach::Slot(known) => keys
                .from(0)
                .filter_map(|key| {
                    drafts[known.position(&request.database?.stored(key))?].script_time()
                })
                .max(),
            _ => drafts.iter().filter_map(Draft::script_time).max(),
        };
        Self {
            request,
            keys,
            reach,
            stored_time,
            drafts,
            current: 0,
            effects,
            entered: Vec::new(),
            names: Vec::new(),
            uses: BTreeMap::new(),
        }
    }

    /// The database of the next command.
    fn selected(&self) -> &Namespace {
        let selected = (self.effects.selected.as_ref()).or(self.request.database.as_ref());
        selected.unwrap_or(&Namespace::DEFAULT)
    }

    /// A key of that database in stored form.
    fn stored<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.selected().stored(key)
    }

    fn note_use(&mut self, command: &Command, args: Args<'_>) {
        if !self.request.reads.is_enabled() {
            return;
        }
        for key in command.stored_keys(args, &{ *self.selected() }) {
            let last = self.uses.entry(key.into()).or_insert(LastUse::Write);
            *last = match *last {
                _ if !command.writes() => LastUse::Read,
                LastUse::Write => LastUse::Write,
                LastUse::Read | LastUse::WriteAfterRead => LastUse::WriteAfterRead,
            };
        }
    }

    fn report_uses(&mut self) {
        for (key, last) in std::mem::take(&mut self.uses) {
            let position = match self.reach {
                // Any other key would have ended the run.
                Reach::FirstKey => Some(0),
                Reach::Slot(known) => known.position(&key),
                Reach::Trace(..) | Reach::Incremental(..) => None,
            };
            let Some(draft) = position.map(|at| &self.drafts[at]) else {
                if last != LastUse::Write {
                    self.request.reads.note_delegated(&key);
                }
                continue;
            };
            let is_current = last == LastUse::Read || !draft.is_changed();
            let used = KeyUse {
                is_read: last != LastUse::Write,
                is_written: draft.is_changed(),
                seen: is_current.then(|| Fingerprint::of(draft.present())),
            };
            self.request.reads.note(&key, used);
        }
    }

    /// Ends a run in a slot, and undoes it if it `has_failed`. The stand-in gets the budget back.
    pub fn leave_slot(self, has_failed: bool) {
        if has_failed
            && let Reach::Slot(known) = self.reach
            && let Some(key) = self.effects.to_read.first()
        {
            let room =
                hash_tag::KEYS_MAX.saturating_sub(known.count() + self.effects.to_read.len());
            let next =
                read_ahead::following(split(key).1, &self.names, known.count().min(room / 2));
            let database = *self.selected();
            let next = next
                .iter()
                .filter_map(|key| keys::stored(&database, key).ok());
            self.effects.to_read.extend(next.map(Name::from));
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
        if !self.effects.has_written {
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
        let command = match (self.request.table.find)(args.get(0)) {
            Ok(command) if !runs_without_key(command) => command,
            found => return self.run_without_key(found.ok(), args, reply),
        };
        check(command, args)?;
        if command.check_part().is_err() {
            if lists_keys(command) {
                return self.list(args, reply);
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
        match self.reach {
            Reach::Trace(_, trace) => return self.replay(trace, (command, args), resp, reply),
            _ if only_deletes(command) => return self.delete(command, args, reply),
            Reach::Incremental(..) if command.stores() => return Err(stores_too_late()),
            Reach::Incremental(..) => return self.take_awaited(reply),
            Reach::FirstKey | Reach::Slot(_) => {}
        }
        let table = self.request.table;
        if command.has_one_key(args) {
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
        self.visit_drafts(command, args, |_| ())?;
        let result = dispatch::run(self, table, (command, args), resp, reply);
        // A move that has failed may have written its source too, to restore it.
        self.visit_drafts(command, args, |it| it.note_write(command))?;
        Ok(result?)
    }

    fn replay(
        &mut self,
        trace: &RefCell<Trace>,
        request: (&'static Command, Args<'_>),
        resp: Resp,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.charge(KEYLESS_BYTES + request.1.size())?;
        let start = reply.len();
        (trace.borrow_mut()).call(self.selected(), request, resp, reply)?;
        Ok(self.charge(reply.len() - start)?)
    }

    /// Makes the draft of each key of a request the current one.
    fn visit_drafts(
        &mut self,
        command: &Command,
        args: Args<'_>,
        visit: impl Fn(&mut Self),
    ) -> Result<(), Failure> {
        let destination = command.concerns_elsewhere(args).last();
        for key in (command.concerns(args)).take(destination.map_or(usize::MAX, |_| 1)) {
            self.draft_of(key)?;
            visit(self);
        }
        if let Some((database, key)) = destination {
            let selected = self.effects.selected;
            self.select(database);
            let found = self.draft_of(key).map(drop);
            self.effects.selected = selected;
            found?;
            visit(self);
        }
        Ok(())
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
                _ if command.selects() => {
                    self.select(database(args.get(1))?);
                    reply.extend_from_slice(OK);
                }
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

    fn may_write(&self) -> bool {
        self.request.command.writes() && !self.request.script.is_read_only
    }

    fn check_may_write(&self) -> Result<(), Error> {
        let refusal = || Error::new("Write commands are not allowed from read-only scripts.");
        self.may_write().then_some(()).ok_or_else(refusal)
    }

    /// Whether the caller has the scopes for a command's keys. The connection has checked the first key.
    fn is_authorized(&self, command: &Command, args: Args<'_>) -> bool {
        let caller = self.request.publisher.restricted();
        let Some(caller) = caller.filter(|_| !matches!(self.reach, Reach::FirstKey)) else {
            return true;
        };
        let may_use = |database: &Namespace, key| {
            let may = |scope| caller.may(scope, database, key);
            (only_deletes(command) || may(Scope::Read)) && (!command.writes() || may(Scope::Write))
        };
        command
            .concerns(args)
            .all(|key| may_use(self.selected(), key))
            && (command.concerns_elsewhere(args)).all(|(other, key)| may_use(&other, key))
    }

    /// SCAN and KEYS
    fn list(&mut self, args: Args<'_>, reply: &mut Vec<u8>) -> Result<(), Failure> {
        match self.reach {
            Reach::FirstKey => Err(self.restart(Restart::InSlot)),
            Reach::Slot(known) | Reach::Trace(known, _) if self.drafts[0].moment().may_ask => {
                self.list_answer(known, args, reply)
            }
            _ => self.take_awaited(reply),
        }
    }

    /// Replies with the listing that the job has fetched, as the run's own writes have changed it.
    fn list_answer(
        &mut self,
        known: &ReadSet,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let database = *self.selected();
        self.request
            .check_may_list(&database)
            .map_err(Failure::Fatal)?;
        let options = listing_options(args, self.request.table)?;
        check_pattern(options.pattern).map_err(Error::from)?;
        self.effects.has_listed = true;
        let (question, guess) = (Question::new(&database, args), Answer::default());
        let answer = known.answers.get(&question).unwrap_or_else(|| {
            self.effects.questions.push(question);
            &guess
        });
        let next = match answer.number {
            0 => Position::END,
            cursor => Position::of_cursor(cursor as usize),
        };
        let (listed, page) = (answer.keys.iter(), options.next..next);
        let keys = match self.reach {
            Reach::Trace(_, trace) => {
                self.as_traced(&mut trace.borrow_mut(), listed, page, &options)?
            }
            _ => self.as_drafted(known, listed, page, &options),
        };
        let start = reply.len();
        if is_scan(args) {
            push_page(reply, next, &keys);
        } else {
            push_array(reply, keys.len());
            keys.iter().for_each(|key| push_bulk(reply, key));
        }
        Ok(self.charge(KEYLESS_BYTES + known.count() + reply.len() - start)?)
    }

    /// The `listed` keys of a page, after the writes of the drafts.
    fn as_drafted<'k>(
        &self,
        known: &ReadSet,
        listed: impl Iterator<Item = &'k Name>,
        page: Range<Position>,
        options: &ScanOptions<'_>,
    ) -> Vec<Name> {
        let database = self.selected();
        let is_untouched = |key: &&Name| {
            let stored = database.stored(key);
            let draft = known.position(&stored).map(|at| &self.drafts[at]);
            !self.effects.deletes.contains(&*stored)
                && draft.is_none_or(|it| !it.is_changed() && it.present().is_some())
        };
        let drafts = known.keys.iter().zip(&*self.drafts).skip(STAND_IN + 1);
        let written = drafts
            .filter(|it| it.1.is_changed())
            .filter_map(|(key, draft)| {
                let (name, item) = (database.key(&key.name)?, draft.present()?);
                let is_listed = page.contains(&Position::of(KeyHash::of(&key.name)))
                    && matches_redis(options.pattern, name)
                    && options
                        .only
                        .is_none_or(|it| it == type_name(item.attributes, item.value));
                is_listed.then(|| name.into())
            });
        (listed.filter(is_untouched).cloned().chain(written)).collect()
    }

    /// The same after the writes of a trace, which asks for the type of each key that it has written.
    fn as_traced<'k>(
        &self,
        trace: &mut Trace,
        listed: impl Iterator<Item = &'k Name>,
        page: Range<Position>,
        options: &ScanOptions<'_>,
    ) -> Result<Vec<Name>, Error> {
        let (database, command) = (self.selected(), (self.request.table.find)(b"type")?);
        let untouched = listed.filter(|key| !trace.has_written(&database.stored(key)));
        let mut keys = Vec::from_iter(untouched.cloned());
        for stored in trace.written_in(page) {
            let Some(name) =
                (database.key(&stored)).filter(|it| matches_redis(options.pattern, it))
            else {
                continue;
            };
            let (mut args, mut reply) = (ArgsBuffer::default(), Vec::new());
            [&b"type"[..], name].iter().for_each(|word| args.push(word));
            trace.call(database, (command, args.get()), Resp::V2, &mut reply)?;
            let kind = reply[1..].trim_ascii_end();
            let is_listed = kind != b"none" && options.only.is_none_or(|it| it.as_bytes() == kind);
            keys.extend(is_listed.then(|| name.into()));
        }
        Ok(keys)
    }

    /// Appends the reply for which an incremental script has paused.
    fn take_awaited(&mut self, reply: &mut Vec<u8>) -> Result<(), Failure> {
        match &mut self.reach {
            Reach::Incremental(_, awaited) => {
                reply.extend_from_slice(awaited.take().ok_or_else(cannot_pause)?)
            }
            _ => return Err(self.restart(Restart::InParts)),
        }
        Ok(())
    }

    /// Whether one more key is too many for a record.
    fn is_full(&self, known: &ReadSet) -> bool {
        known.count() + self.effects.deletes.len() + self.effects.to_read.len()
            >= hash_tag::KEYS_MAX
    }

    /// Deletes a key that has no draft, and returns whether it existed.
    fn delete_unread(&mut self, key: &[u8]) -> Result<bool, Failure> {
        self.charge(DELETE_BYTES + key.len())?;
        let key = &*self.stored(key);
        if self.effects.deletes.contains(key) {
            return Ok(false);
        }
        let existed = match self.reach {
            Reach::FirstKey => return Err(self.restart(Restart::InSlot)),
            Reach::Slot(_) if !keys::is_valid(key) => return Ok(false),
            Reach::Slot(known) if self.is_full(known) => return Err(self.restart(Restart::InParts)),
            Reach::Slot(_) | Reach::Trace(..) => {
                self.effects.to_look_for.push(key.into());
                true
            }
            Reach::Incremental(deletes, _) => deletes.exists(key).ok_or_else(cannot_pause)?,
        };
        self.effects.deletes.insert(key.into());
        Ok(existed)
    }

    fn publish(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.check_may_write()?;
        let message = channels::message(command.name, args)?;
        self.request.publisher.check(message.channel)?;
        self.effects.messages.push(message);
        push_integer(reply, self.receivers(args)? as i64);
        Ok(())
    }

    /// How many clients listen. The message is sent only after the commit, so that takes a question to all nodes.
    fn receivers(&mut self, args: Args<'_>) -> Result<u64, Failure> {
        let known = match self.reach {
            _ if !self.drafts[0].moment().may_ask || !self.request.script.counts_receivers() => {
                return Ok(0);
            }
            Reach::FirstKey => return Err(self.restart(Restart::InSlot)),
            Reach::Slot(known) | Reach::Trace(known, _) => known,
            Reach::Incremental(..) => return Ok(0),
        };
        let question = Question::new(&Namespace::DEFAULT, args.first(2));
        let number = known.answers.get(&question).map(|it| it.number);
        self.effects
            .questions
            .extend(number.is_none().then_some(question));
        Ok(number.unwrap_or(0))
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
            if self.position(args.get(1)).is_none() {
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

    /// Call it after a command on the current draft.
    fn note_write(&mut self, command: &Command) {
        if command.writes() && self.drafts[self.current].is_changed() {
            self.effects.has_written = true;
        }
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        match self.reach {
            Reach::FirstKey => self.is_first(key).then_some(0),
            Reach::Slot(known) => known.position(&self.stored(key)),
            Reach::Trace(..) | Reach::Incremental(..) => None,
        }
    }

    fn is_first(&self, key: &[u8]) -> bool {
        self.effects.selected.is_none() && self.keys.len() > 0 && self.keys.get(0) == key
    }

    /// Makes a key's draft the current one.
    fn draft_of(&mut self, key: &[u8]) -> Result<&mut Draft<'d>, Failure> {
        self.draft_for(key, true)
    }

    /// Unless it is to be `read`, the draft need not have the key's value.
    fn draft_for(&mut self, key: &[u8], read: bool) -> Result<&mut Draft<'d>, Failure> {
        let position = match (self.position(key), self.reach) {
            (Some(at), Reach::Slot(known)) if read && !known.keys[at].is_read => self.guess(key)?,
            (Some(position), _) => position,
            (None, _) => self.guess(key)?,
        };
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, position]) {
            to.take_budget_of(from);
        }
        self.current = position;
        let draft = &mut self.drafts[position];
        if matches!(self.reach, Reach::Slot(..)) && position != STAND_IN && !draft.is_in_script() {
            self.entered.push((position, draft.enter_script()?));
        }
        Ok(draft)
    }

    /// The position of an empty draft for a key that is not read yet. The run then only finds keys.
    #[cold]
    fn guess(&mut self, key: &[u8]) -> Result<usize, Failure> {
        let bad_key = match self.reach {
            Reach::Slot(known) if self.is_full(known) => return Err(self.restart(Restart::InParts)),
            Reach::Slot(_) => keys::check(self.selected(), key).err(),
            _ => return Err(self.restart(Restart::InSlot)),
        };
        if bad_key.is_none() {
            self.effects.to_read.insert(self.stored(key).into());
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
        let message = "after WATCH, or in a transaction that uses a key or a hash tag twice, a script may access only KEYS[1]";
        Failure::Fatal(match restart {
            Restart::InParts => too_many_keys(),
            _ => Error::new(message).refused(Refusal::ScriptUnsupported),
        })
    }

    /// Whether a script without drafts should let the core serve others.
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

/// The error of a script that would have to commit in parts, where it cannot.
pub fn too_many_keys() -> Error {
    Error::new("after WATCH, a script may use or list at most 10000 keys; nothing was changed")
        .refused(Refusal::ScriptUnsupported)
}

#[cold]
fn stores_too_late() -> Failure {
    let message = "a script that is too large for a transaction may only read and delete";
    Failure::Fatal(Error::new(message).refused(Refusal::ScriptUnsupported))
}

fn cannot_pause() -> Failure {
    Failure::Fatal(Error::new(
        "a script that lists or deletes this many keys cannot wait for a command inside a metamethod, or inside a function \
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

    fn database(&self) -> Option<Namespace> {
        self.effects.selected.or(self.request.database)
    }

    fn select(&mut self, database: Namespace) {
        self.effects.selected = Some(database).filter(|&it| Some(it) != self.request.database);
    }
}

impl Host for Commands<'_, '_> {
    fn call(&mut self, request: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Error> {
        let start = reply.len();
        match self.run(request, resp, reply) {
            Ok(()) => {
                if matches!(self.reach, Reach::Slot(known) if known.count() >= READ_AHEAD_FROM)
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
                    let table = self.request.table;
                    let known = (table.find)(request.get(0)).map(|it| table.counted(it));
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

    fn waits(&mut self, request: Args<'_>, resp: Resp) -> bool {
        let deletes = match self.reach {
            Reach::Trace(_, trace) => return self.is_step_full() || trace.borrow().is_full(),
            Reach::Incremental(deletes, None) => deletes,
            _ => return false,
        };
        if self.is_step_full() {
            return true;
        }
        // A command that will be refused waits for nothing.
        let command = (self.request.table.find)(request.get(0)).ok();
        let Some(command) = command.filter(|command| check(command, request).is_ok()) else {
            return false;
        };
        let is_allowed = command.check_part().is_ok()
            && (!command.writes() || self.may_write() && command.removes())
            && self.is_authorized(command, request);
        if is_allowed && only_deletes(command) {
            let database = *self.selected();
            let keys = command.stored_keys(request, &database);
            let unseen = keys.filter(|key| deletes.exists(key).is_none());
            self.effects.to_look_for.extend(unseen.map(Name::from));
        } else if is_allowed || lists_keys(command) {
            self.effects.awaited = Some((OwnedArgs::new(request), resp));
        }
        !self.effects.to_look_for.is_empty() || self.effects.awaited.is_some()
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.drafts[self.current].charge(bytes)
    }
}
