//! Runs the commands that a script calls, on drafts of its keys.

use crate::clients::redis::execution::across::{self, Drafts, Procedure};
use crate::clients::redis::execution::combined::Combined;
use crate::clients::redis::execution::command::{Combine, Run};
use crate::clients::redis::execution::draft::Draft;
use crate::clients::redis::execution::{Command, Table};
use crate::clients::redis::lua::Host;
use crate::clients::redis::messaging::channels::{self, Publisher};
use crate::clients::redis::parser::Args;
use crate::clients::redis::reply::{Error, Resp, push_bulk, push_integer, push_word};
use crate::clients::redis::time::{Moment, push_time};
use crate::clients::redis::unsupported;
use crate::cluster::pubsub::Messages;
use crate::runtime::wall_micros;
use crate::settings::Scripts;
use crate::telemetry::refusals::Refusal;

/// What a command without a key is charged, so that a loop of them ends like any other.
const KEYLESS_BYTES: usize = 256;

/// A stored time that is further ahead means that the clocks were set back. TIME then follows them,
/// as in Redis: otherwise it would stand still until they had caught up.
const TIME_LEAD_MICROS_MAX: u64 = 10_000_000;

/// What a run did besides changing its drafts.
#[derive(Debug, Default)]
pub struct Effects {
    /// The position of the key that it wrote first.
    pub first_written: Option<usize>,
    /// Whether it ended at a declared key that has no draft.
    pub wants_other_keys: bool,
    /// What it has published. They are sent only if this run is committed.
    pub messages: Messages,
}

/// The [`Host`] of one run.
pub struct Commands<'a, 'd> {
    table: &'a Table,
    keys: Args<'a>,
    /// By position in `keys`. A key that is declared twice uses its first position.
    drafts: &'a mut [Draft<'d>],
    /// The draft that has the budget which all of them share.
    current: usize,
    may_write: bool,
    publisher: &'a Publisher,
    /// The latest [`Draft::script_time`] when the run began.
    stored_time: Option<u64>,
    /// Set by the first TIME.
    time: Option<u64>,
    effects: &'a mut Effects,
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

/// What TIME replies in a script, in Unix microseconds: the wall clock, but later than `stored`, the
/// time that the key's last script saw. That one may have run on a machine whose clock is ahead.
fn time_after(stored: Option<u64>, moment: &Moment) -> u64 {
    let skew_micros = moment.calendar.skew_ms.saturating_mul(1000);
    let wall = wall_micros().saturating_add_signed(skew_micros.saturating_neg());
    let stored = stored.filter(|stored| stored.saturating_sub(wall) <= TIME_LEAD_MICROS_MAX);
    stored.map_or(wall, |stored| wall.max(stored + 1))
}

impl<'a, 'd> Commands<'a, 'd> {
    pub fn new(
        table: &'a Table,
        keys: Args<'a>,
        drafts: &'a mut [Draft<'d>],
        may_write: bool,
        publisher: &'a Publisher,
        effects: &'a mut Effects,
    ) -> Self {
        Self {
            table,
            keys,
            stored_time: drafts.iter().filter_map(Draft::script_time).max(),
            drafts,
            current: 0,
            may_write,
            publisher,
            time: None,
            effects,
        }
    }

    /// Judges what the script has left in its keys. Call it once the script has succeeded.
    pub fn finish(&mut self) {
        if self.effects.first_written.is_none() {
            return;
        }
        for draft in self.drafts.iter_mut() {
            draft.protect_lock();
            if let Some(time) = self.time.or(self.stored_time) {
                draft.note_script_time(time);
            }
        }
    }

    fn run(&mut self, args: Args<'_>, resp: Resp, reply: &mut Vec<u8>) -> Result<(), Failure> {
        let command = match (self.table.find)(args.get(0)) {
            Ok(command) if !runs_without_key(command) => command,
            found => return self.run_without_key(found.ok(), args, reply),
        };
        check(command, args)?;
        if command.check_part().is_err() {
            Refusal::ScriptUnsupported.report(Some(self.table.counted(command)));
            return Err(Error::new("This Redis command is not allowed from script").into());
        }
        if command.writes() {
            self.check_may_write()?;
        }
        match command.run {
            Run::OnEachKey(_, combine) => self.run_on_each(command, args, combine, resp, reply),
            Run::Across(procedure) => self.run_across(command, procedure, args, resp, reply),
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
                    let moment = self.drafts[0].moment();
                    let first = || time_after(self.stored_time, &moment);
                    push_time(*self.time.get_or_insert_with(first), reply);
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
        // A key without a draft ends the script before the first step.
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
        let draft = self.draft_of(command.key(args))?;
        draft.set_resp(resp);
        let applied = apply(draft)?;
        if command.writes() && draft.is_changed() {
            self.effects.first_written.get_or_insert(self.current);
        }
        Ok(applied)
    }

    /// Makes a key's draft the current one.
    fn draft_of(&mut self, key: &[u8]) -> Result<&mut Draft<'d>, Failure> {
        let position = self.keys.from(0).position(|declared| declared == key);
        let Some(position) = position.filter(|&position| position < self.drafts.len()) else {
            self.effects.wants_other_keys = position.is_some();
            return Err(Failure::Fatal(self.refusal(position.is_some())));
        };
        if let Ok([from, to]) = self.drafts.get_disjoint_mut([self.current, position]) {
            to.take_budget_of(from);
        }
        self.current = position;
        Ok(&mut self.drafts[position])
    }

    #[cold]
    fn refusal(&self, is_declared: bool) -> Error {
        let refusal = match (is_declared, self.drafts[0].moment().scripts) {
            (false, _) => Refusal::ScriptUnsupported,
            (true, Scripts::MultiKey) => Refusal::WatchedKeys,
            (true, _) => Refusal::ScriptKeys,
        };
        Error::new(match (is_declared, self.drafts[0].moment().scripts) {
            (false, _) if self.keys.len() == 1 => "a script may access only KEYS[1]",
            (false, _) => "a script may access only keys that it declares in KEYS",
            (true, Scripts::MultiKey) => "after WATCH, a script may access only KEYS[1]",
            (true, _) => {
                "a script may access only KEYS[1]; HYPERCACHE_SCRIPTS=multi-key allows all its declared \
                 keys, but gives up atomicity: each key is committed on its own, so other clients can \
                 see some of its writes without the others"
            }
        }).refused(refusal)
    }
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

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.drafts[self.current].charge(bytes)
    }
}
