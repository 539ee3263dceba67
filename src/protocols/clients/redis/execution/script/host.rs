//! Runs the commands that a script calls, on drafts of its keys.

use std::collections::{BTreeMap, BTreeSet};

use super::known::{DELETES_AT_ONCE, Known, Name, STAND_IN};
use crate::auth::Scope;
use crate::clients::keyspace::keys;
use crate::clients::redis::execution::across::{self, Drafts, Procedure};
use crate::clients::redis::execution::combined::Combined;
use crate::clients::redis::execution::command::{Combine, Run};
use crate::clients::redis::execution::draft::BeforeScript;
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::transaction::slot;
use crate::clients::redis::execution::{Command, Table};
use crate::clients::redis::lua::{self, Host};
use crate::clients::redis::messaging::channels::{self, Publisher};
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::reply::{Error, Resp, push_bulk, push_integer, push_word};
use crate::clients::redis::time::push_time;
use crate::clients::redis::unsupported;
use crate::cluster::pubsub::Messages;
use crate::runtime::corrected_wall_micros;
use crate::settings::Scripts;
use crate::slot::slot_of;
use crate::telemetry::refusals::Refusal;

/// What a command without a key is charged, so that a loop of them ends like any other.
const KEYLESS_BYTES: usize = 256;

/// What the delete of a key without a draft is charged, besides the key.
const DELETE_BYTES: usize = 64;

/// A script that deletes more keys without reading them runs as a stream.
const DELETES_MAX: usize = 5000;

/// A stream pauses at its next command once it has used this part of a run's CPU time or work.
const STEP_DIVISOR: u32 = 4;

/// A stored time that is further ahead means that the clocks were set back. TIME then follows them,
/// as in Redis: otherwise it would stand still until they had caught up.
const TIME_LEAD_MICROS_MAX: u64 = 10_000_000;

/// The keys that a run has drafts of.
#[derive(Clone, Copy)]
pub enum Reach<'a> {
    FirstKey,
    /// The keys of one slot, which commit together. It guesses those that are not known yet.
    Slot(&'a Known, u16),
    /// It takes other keys for missing, and for present if it only deletes them.
    Guessing(&'a Known),
    /// It pauses for other keys. The reply is that of the listing for which it has paused.
    Stream(&'a Known, Option<&'a [u8]>),
}

/// How a script has to start over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    InSlot,
    OnSeveralKeys,
    AsStream,
}

impl Restart {
    /// The inverse of `as u8`.
    pub fn of_number(number: u8) -> Self {
        match number {
            0 => Self::InSlot,
            1 => Self::OnSeveralKeys,
            _ => Self::AsStream,
        }
    }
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
    /// The SCAN or KEYS that it waits for.
    pub to_list: Option<OwnedArgs>,
    /// What TIME replies. The first one sets it.
    pub time: Option<u64>,
    /// What it replied in an earlier run, or 0.
    pub earlier_time: u64,
    /// What it has published. They are sent only if this run is committed.
    pub messages: Messages,
}

/// The [`Host`] of one run.
pub struct Commands<'a, 'd> {
    table: &'a Table,
    keys: Args<'a>,
    reach: Reach<'a>,
    /// That of the first key, or one for each position of [`Known`].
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
    matches!(
        command.name,
        "time" | "ping" | "echo" | "publish" | "spublish"
    )
}

/// Whether a script that calls the command runs as a stream.
pub fn lists_keys(command: &Command) -> bool {
    matches!(command.name, "scan" | "keys")
}

fn only_deletes(command: &Command) -> bool {
    matches!(command.name, "del" | "unlink")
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
            keys,
            reach,
            stored_time,
            drafts,
            current: 0,
            may_write,
            publisher,
            effects,
            entered: Vec::new(),
        }
    }

    /// Ends a run in a slot, and undoes it if it `has_failed`. The stand-in gets the budget back.
    pub fn leave_slot(self, has_failed: bool) {
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, STAND_IN]) {
            to.take_budget_of(from);
        }
        for (position, before) in self.entered {
            self.drafts[position].leave_script(before, has_failed);
        }
    }

    /// Judges what the script has left in its keys. Call it once the script has succeeded.
    pub fn finish(&mut self) {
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
        if command.check_part().is_err() {
            if lists_keys(command) {
                return self.list(reply);
            }
            Refusal::ScriptUnsupported.report(Some(self.table.counted(command)));
            return Err(Error::new("This Redis command is not allowed from script").into());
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
        match command.run {
            Run::OnEachKey(_, combine) => self.run_on_each(command, args, combine, resp, reply),
            Run::Across(procedure) => self.run_across(command, procedure, args, resp, reply),
            _ if slot::is_all_or_none(command, args)
                && command.concerns(args).all(|key| self.is_in_slot(key)) =>
            {
                command
                    .concerns(args)
                    .try_for_each(|key| self.draft_of(key).map(drop))?;
                self.effects.first_written.get_or_insert(self.current);
                let table = self.table;
                Ok(slot::set_all_or_none(self, table, command, args, reply)?)
            }
            _ => self.run_on_key(command, args, resp, |it| it.request(command, args, reply)),
        }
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
            Refusal::UnsupportedCommand.report(unsupported::find(name));
            let name = name[..name.len().min(64)].escape_ascii();
            let message = format!("Unknown Redis command called from script ('{name}')");
            return Err(Error::new(message).into());
        }
        Ok(())
    }

    fn check_may_write(&self) -> Result<(), Error> {
        let refusal = || Error::new("Write commands are not allowed from read-only scripts.");
        self.may_write.then_some(()).ok_or_else(refusal)
    }

    fn known(&self) -> Option<&'a Known> {
        match self.reach {
            Reach::FirstKey => None,
            Reach::Slot(known, _) | Reach::Guessing(known) | Reach::Stream(known, _) => Some(known),
        }
    }

    fn scripts(&self) -> Scripts {
        self.drafts[0].moment().scripts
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
        match &mut self.reach {
            Reach::Stream(_, listed) => {
                reply.extend_from_slice(listed.take().ok_or_else(cannot_pause)?)
            }
            _ => return Err(self.restart(Restart::AsStream)),
        }
        Ok(())
    }

    /// Deletes a key that has no draft, and returns whether it existed.
    fn delete_unread(&mut self, key: &[u8]) -> Result<bool, Failure> {
        self.charge(DELETE_BYTES + key.len())?;
        if self.effects.deletes.contains_key(key) {
            return Ok(false);
        }
        let existed = match self.reach {
            Reach::FirstKey if self.is_in_slot(key) => return Err(self.restart(Restart::InSlot)),
            Reach::Slot(known, _)
                if self.is_in_slot(key) && keys::check(&known.database, key).is_err() =>
            {
                return Ok(false);
            }
            Reach::Guessing(_) | Reach::Slot(..) if self.effects.deletes.len() == DELETES_MAX => {
                return Err(self.restart(Restart::AsStream));
            }
            Reach::Slot(..) if self.is_in_slot(key) => {
                self.effects.to_look_for.push(key.into());
                true
            }
            Reach::FirstKey | Reach::Slot(..) => return Err(self.restart(Restart::OnSeveralKeys)),
            Reach::Guessing(known) => known.exists(key).unwrap_or_else(|| {
                self.effects.to_look_for.push(key.into());
                true
            }),
            Reach::Stream(known, _) => known.exists(key).ok_or_else(cannot_pause)?,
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

    fn run_on_each(
        &mut self,
        command: &Command,
        args: Args<'_>,
        combine: Combine,
        resp: Resp,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let keys = command.key_count(args)?;
        let mut combined = Combined::begin(combine, keys, reply);
        for args in (0..keys).map(|index| command.for_key(args, index)) {
            let is_unread = only_deletes(command) && self.position(args.get(1)).is_none();
            if is_unread && self.scripts() != Scripts::SingleKey {
                combined.add(self.delete_unread(args.get(1))?);
                continue;
            }
            let apply = |draft: &mut Draft<'d>| draft.request_for_key(command, args, reply);
            combined.add(self.run_on_key(command, args, resp, apply)?);
        }
        Ok(combined.end(command, args, reply)?)
    }

    fn run_across(
        &mut self,
        command: &Command,
        procedure: Procedure,
        args: Args<'_>,
        resp: Resp,
        reply: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.charge(KEYLESS_BYTES + args.size())?;
        // A key that the script must not use ends it before the first step.
        for key in command.concerns(args) {
            self.draft_of(key)?;
        }
        let moment = self.drafts[0].moment();
        let result = across::run_on(self, procedure, args, moment, resp);
        // A move that has failed may have written its source too, to restore it.
        for key in command.concerns(args) {
            if self.draft_of(key)?.is_changed() && command.writes() {
                self.effects.first_written.get_or_insert(self.current);
            }
        }
        reply.extend_from_slice(&result?);
        Ok(())
    }

    fn run_on_key<T>(
        &mut self,
        command: &Command,
        args: Args<'_>,
        resp: Resp,
        apply: impl FnOnce(&mut Draft<'d>) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let draft = self.draft_for(command.key(args), !only_deletes(command))?;
        draft.set_resp(resp);
        let applied = apply(draft)?;
        if command.writes() && draft.is_changed() {
            self.effects.first_written.get_or_insert(self.current);
        }
        Ok(applied)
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
    fn may_read(&self, key: &[u8]) -> bool {
        self.scripts() == Scripts::MultiKey || self.is_first(key) || self.is_in_slot(key)
    }

    /// Whether a key can be committed together with the first.
    fn is_in_slot(&self, key: &[u8]) -> bool {
        self.scripts() != Scripts::SingleKey
            && match self.reach {
                Reach::FirstKey => {
                    self.keys.len() > 0 && slot::of([self.keys.get(0), key]).is_some()
                }
                Reach::Slot(_, slot) => slot_of(key) == slot,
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
                if !self.may_read(key) || read && !known.keys[at].is_read =>
            {
                self.guess(key)?
            }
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
        let mut bad_key = None;
        match self.reach {
            _ if !self.may_read(key) => return Err(Failure::Fatal(self.refusal())),
            Reach::FirstKey if self.is_in_slot(key) => return Err(self.restart(Restart::InSlot)),
            Reach::Slot(known, _) if self.is_in_slot(key) => {
                bad_key = keys::check(&known.database, key).err()
            }
            Reach::FirstKey | Reach::Slot(..) => return Err(self.restart(Restart::OnSeveralKeys)),
            Reach::Stream(..) => return Err(cannot_pause()),
            Reach::Guessing(_) => {}
        };
        if bad_key.is_none() {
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
            Reach::Slot(..) => {
                "in a transaction on one hash tag, a script may access only keys with that tag"
            }
            _ => {
                "after WATCH, or in a transaction that uses a key or a hash tag twice, a script may access only KEYS[1]"
            }
        };
        Failure::Fatal(Error::new(message).refused(Refusal::ScriptUnsupported))
    }

    /// The error for a key that the operator does not allow.
    #[cold]
    fn refusal(&self) -> Error {
        let but = match self.scripts() {
            Scripts::SingleKey => "; HYPERCACHE_SCRIPTS=auto lets it delete other keys",
            _ => ", and delete other keys",
        };
        let refusal = format!(
            "a script may access only KEYS[1]{but}; HYPERCACHE_SCRIPTS=multi-key allows all keys, but \
             gives up atomicity: each key is committed on its own, so other clients can see some of its \
             writes without the others"
        );
        let error = match self.scripts() {
            Scripts::SingleKey => Error::new(refusal),
            _ => slot::refusal(refusal),
        };
        error.refused(Refusal::ScriptKeys)
    }

    /// Whether a stream should commit what it has done, and let the core serve others.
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
            Ok(()) => Ok(()),
            Err(Failure::Reply(error)) if !self.drafts[self.current].is_exhausted() => {
                reply.truncate(start);
                error.write(reply);
                Ok(())
            }
            Err(Failure::Reply(error) | Failure::Fatal(error)) => Err(error),
        }
    }

    fn waits(&mut self, request: Args<'_>) -> bool {
        let Reach::Stream(known, listed) = self.reach else {
            return false;
        };
        if listed.is_some() {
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
            self.effects.to_list = Some(OwnedArgs::new(request));
            return true;
        }
        let is_allowed = command.check_part().is_ok() && (self.may_write || !command.writes());
        if !is_allowed || !self.is_authorized(command, request) {
            return false;
        }
        let mut unread = command
            .concerns(request)
            .filter(|key| known.position(key).is_none());
        if only_deletes(command) {
            let unseen = unread.filter(|key| known.exists(key).is_none());
            self.effects.to_look_for.extend(unseen.map(Name::from));
        } else if unread.next().is_some() && command.concerns(request).all(|key| self.may_read(key))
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
