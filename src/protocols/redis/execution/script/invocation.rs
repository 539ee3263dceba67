//! A script with its arguments, as one atomic change of its first key.

use std::borrow::Cow;
use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::Place;
use super::host::{Commands, Effects, Reach, Restart};
use super::read_set::{ReadSet, STAND_IN};
use super::request::Request;
use super::{declared_keys, names_command_on_parts};
use crate::auth::Scope;
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::UnixMs;
use crate::cluster::pubsub::Messages;
use crate::commands::Outcome;
use crate::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use crate::commit_order::Ticket;
use crate::hash::splitmix64;
use crate::lookups::Lookups;
use crate::namespace::Namespace;
use crate::redis::execution::delegation::{self, Delegated};
use crate::redis::execution::draft::Draft;
use crate::redis::execution::{Steps, Table};
use crate::redis::lua::{self, Coroutine, Input, Progress};
use crate::redis::messaging::channels::Publisher;
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::reply::{Error, Resp, push_reply};
use crate::redis::time::Moment;
use crate::server::pipeline::Replier;
use crate::server::{Context, Responses};
use crate::store::ValueView;
use crate::telemetry::refusals::Refusal;
use crate::update::Shared;
use crate::update::ahead::RunAhead;

/// Room for the usual reply, so that it is allocated once.
const REPLY_BYTES: usize = 64;

/// A seed that no other request has.
pub fn fresh_seed() -> u64 {
    thread_local! {
        static COUNT: Cell<u64> = Cell::new(RandomState::new().hash_one(()));
    }
    COUNT.set(COUNT.get().wrapping_add(1));
    splitmix64(COUNT.get())
}

impl Request {
    /// Its first key in stored form, if it declares one.
    pub fn first_key<'a>(&self, args: Args<'a>) -> Option<Cow<'a, [u8]>> {
        let key = declared_keys(args).ok()?.from(0).next()?;
        Some(self.database?.stored(key))
    }

    /// # Errors
    ///
    /// As outside a script, a right to some keys is none to learn their names.
    pub fn check_may_list(&self, database: &Namespace) -> Result<(), Error> {
        match self.publisher.restricted() {
            Some(caller) if !caller.may(Scope::Read, database, b"") => {
                let message = "this identity may not list the keys of the database";
                Err(Error::coded("NOPERM", message).refused(Refusal::ForbiddenWrite))
            }
            _ => Ok(()),
        }
    }

    /// See [`Inputs::parts`].
    pub fn works_on_parts(&self) -> bool {
        let examine = || names_command_on_parts(&self.script.text, self.table);
        *self.script.works_on_parts.get_or_init(examine)
    }

    /// Runs the script as a part of a transaction, and appends its reply. `args` is the whole request.
    /// Returns the messages to publish once the draft is committed.
    ///
    /// # Errors
    ///
    /// If the script fails or exceeds a limit. The draft is then unchanged.
    pub fn run(
        &self,
        args: Args<'_>,
        draft: &mut Draft<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<Messages, Error> {
        let mut effects = Effects::default();
        let ran = self.run_on_first(args, draft, &mut effects, reply);
        charge_cpu_time(draft);
        ran.map(|()| effects.messages)
    }

    /// Like [`Request::run`], on the drafts of a slot's `known` keys. The first has the budget, before
    /// and after.
    pub fn run_in_slot(
        &self,
        args: Args<'_>,
        (known, earlier_time): (&ReadSet, u64),
        drafts: &mut [Draft<'_>],
        reply: &mut Vec<u8>,
    ) -> (Result<(), Error>, Effects) {
        let mut effects = Effects {
            earlier_time,
            ..Effects::default()
        };
        let before = match drafts[STAND_IN].enter_script() {
            Ok(before) => before,
            Err(error) => return (Err(error), effects),
        };
        let prepared = self.prepare(args, Reach::Slot(known), drafts, &mut effects);
        let ran = prepared.and_then(|(input, mut commands)| {
            let ran =
                lua::run(&self.script, input, &mut commands, reply).map(|()| commands.finish());
            commands.leave_slot(ran.is_err());
            ran
        });
        drafts[STAND_IN].leave_script(before, true);
        charge_cpu_time(&mut drafts[STAND_IN]);
        if ran.is_err() && self.was_put_off() {
            effects.restart = Some(Restart::Later);
        }
        (ran, effects)
    }

    fn was_put_off(&self) -> bool {
        self.may_be_put_off && lua::was_put_off()
    }

    fn run_on_first(
        &self,
        args: Args<'_>,
        draft: &mut Draft<'_>,
        effects: &mut Effects,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        draft.as_script(|draft| {
            let drafts = std::slice::from_mut(draft);
            let (input, mut commands) = self.prepare(args, Reach::FirstKey, drafts, effects)?;
            lua::run(&self.script, input, &mut commands, reply).map(|()| commands.finish())
        })
    }

    /// Runs the next step of a script that has no drafts, and appends its reply if it is the last.
    ///
    /// # Errors
    ///
    /// If the script fails or exceeds a limit.
    pub fn resume(
        &self,
        coroutine: &mut Coroutine,
        (args, moment): (Args<'_>, Moment),
        reach: Reach<'_>,
        effects: &mut Effects,
        reply: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let mut budget = [Draft::new(None, moment.in_script(), Resp::V2)];
        let (input, mut commands) = self.prepare(args, reach, &mut budget, effects)?;
        let resumed = coroutine.resume(input, &mut commands, reply);
        commands.finish();
        resumed
    }

    /// What the interpreter needs for a run, or for a step of one.
    #[inline]
    fn prepare<'a, 'd>(
        &'a self,
        args: Args<'a>,
        reach: Reach<'a>,
        drafts: &'a mut [Draft<'d>],
        effects: &'a mut Effects,
    ) -> Result<(Input<'a>, Commands<'a, 'd>), Error> {
        let (keys, moment) = (declared_keys(args)?, drafts[0].moment());
        let input = Input {
            keys,
            arguments: args.without(3 + keys.len()),
            resp: self.resp,
            seed: self.seed,
            cpu_limit: moment.script_cpu_limit,
            value_bytes_max: moment.value_bytes_max as usize,
            may_be_put_off: self.may_be_put_off
                && matches!(reach, Reach::FirstKey | Reach::Slot(..)),
        };
        Ok((input, Commands::new(self, keys, reach, drafts, effects)))
    }
}

/// Charges a transaction's budget for the script that has just run.
fn charge_cpu_time(draft: &mut Draft<'_>) {
    if let Some(took) = lua::last_cpu_time() {
        let moment = draft.moment();
        let share = took.div_duration_f64(moment.script_cpu_limit.commands());
        // If this uses up the budget, the next request fails to begin.
        let _ = draft.charge((share * moment.work_bytes_max() as f64) as usize);
    }
}

/// A request that runs alone, and the result of its last run.
#[derive(Debug)]
pub struct Invocation {
    pub request: Request,
    pub args: OwnedArgs,
    moment: Moment,
    /// Why its first key cannot exist.
    bad_key: Option<Error>,
    /// Whether its job goes on if the script needs more than its first key.
    may_go_on: bool,
    /// Where it then does.
    pub place: Option<Place>,
    /// Set while a lookup has yet to show that the script of an EVALSHA is still stored.
    pub is_unconfirmed: AtomicBool,
    ended: Shared<Ended>,
    /// Those of the last decision.
    lookups: Shared<Lookups>,
}

#[derive(Debug)]
enum Ended {
    /// With the messages that it has published, and their place among those of its key.
    Replied(Vec<u8>, Messages, Option<Ticket>),
    Failed(Error),
    /// It exceeded a limit. That is final: another run would hold the core as long again.
    Stopped(Error),
    Restarts(Restart),
}

impl Invocation {
    pub fn new(request: Request, args: OwnedArgs, moment: Moment, bad_key: Option<Error>) -> Self {
        Self {
            request,
            args,
            moment,
            bad_key,
            may_go_on: false,
            place: None,
            is_unconfirmed: AtomicBool::new(false),
            ended: Ended::Replied(Vec::new(), Messages::default(), None).into(),
            lookups: Shared::default(),
        }
    }

    /// The inverse of [`Decide::delegate`].
    pub fn read(
        table: &'static Table,
        moment: Moment,
        resp: Resp,
        reader: &mut Reader<'_>,
    ) -> Result<Self, Malformed> {
        let (may_go_on, seed, publisher) =
            (reader.u8()? != 0, reader.u64()?, Publisher::read(reader)?);
        let script = lua::compile(reader.array()?, reader.part()?).map_err(|_| Malformed)?;
        let (command, args) = delegation::read_command(table, reader)?;
        let request = Request {
            script,
            command,
            database: None,
            table,
            resp,
            publisher,
            reads: ScriptReads::default(),
            seed,
            may_be_put_off: false,
        };
        Ok(Self::new(request, OwnedArgs::new(args.get()), moment, None).going_on_if(may_go_on))
    }

    /// The same request for its run after it was put off, which happens only once.
    pub fn again(&self) -> Self {
        let (mut request, args) = (self.request.clone(), OwnedArgs::new(self.args.get()));
        request.may_be_put_off = false;
        Self::new(request, args, self.moment, self.bad_key.clone()).going_on_if(true)
    }

    pub fn moment(&self) -> Moment {
        self.moment
    }

    /// The inverse of [`Decide::report`].
    fn read_report(&self, reader: &mut Reader<'_>) -> Result<Ended, Malformed> {
        Ok(match reader.u8()? {
            0 => {
                let (reply, messages) = (reader.part()?.to_vec(), Messages::read(reader)?);
                let ticket = self.ticket_for(&messages);
                Ended::Replied(reply, messages, ticket)
            }
            1 => Ended::Failed(Error::read(reader)?),
            2 => Ended::Stopped(Error::read(reader)?),
            restart => Ended::Restarts(Restart::of_number(restart - 3)),
        })
    }

    /// Leaves the reply to the job, if the script needs more than its first key.
    #[must_use]
    pub fn going_on_if(self, may_go_on: bool) -> Self {
        Self { may_go_on, ..self }
    }

    /// `Some` if it has done nothing and not replied, because it needs more than its first key.
    pub fn restart(&self) -> Option<Restart> {
        match *self.ended.get() {
            Ended::Restarts(restart) => Some(restart),
            _ => None,
        }
    }

    /// Takes the messages of the last run. Call it after the reply: a failed write drops them.
    pub fn take_messages(&self) -> Messages {
        match &mut *self.ended.get() {
            Ended::Replied(_, messages, _) => std::mem::take(messages),
            Ended::Failed(_) | Ended::Stopped(_) | Ended::Restarts(_) => Messages::default(),
        }
    }

    /// Takes the ticket for those messages.
    pub fn take_ticket(&self) -> Option<Ticket> {
        match &mut *self.ended.get() {
            Ended::Replied(.., ticket) => ticket.take(),
            _ => None,
        }
    }

    /// Gives that ticket the outcome of the write.
    pub fn settle_ticket(&self, outcome: &Outcome<ValueView<'_>>) {
        if let Ended::Replied(.., Some(ticket)) = &mut *self.ended.get() {
            ticket.settle(outcome);
        }
    }

    /// A ticket for the messages of a run. Without a key there is no commit to follow.
    fn ticket_for(&self, messages: &Messages) -> Option<Ticket> {
        let (command, args) = (self.request.command, self.args.get());
        let has_key = || self.bad_key.is_none() && !command.is_script_without_keys(args);
        (!messages.is_empty() && has_key()).then(|| Ticket::take(command.key(args)))
    }

    /// Runs a script that declares no key, or a first one that cannot exist, and writes its reply.
    pub fn run_without_keys(&self, responses: &mut Responses) {
        let _unchanged = self.decide(None, self.moment.now);
        self.answer(responses);
    }

    /// The same in a job, which can wait for the memory of the reply.
    ///
    /// # Errors
    ///
    /// If memory is stuck.
    pub async fn run_without_keys_in_job(&self, steps: &mut Steps<'_>) -> Result<(), Error> {
        let decided = steps.decide(steps.weight, async |steps, mut memory| {
            let _unchanged = self.decide(None, self.moment.now);
            memory
                .admit(self.reply_bytes())
                .inspect_err(|_| self.drop_reply())?;
            self.answer(&mut steps.pipeline.responses);
            Ok(())
        });
        Ok(decided.await?)
    }

    /// Counts the last run's reads of its first key, unless the script starts over.
    pub fn note_lookups(&self, key: &[u8]) {
        let lookups = std::mem::take(&mut *self.lookups.get());
        if !lookups.is_empty() && self.restart().is_none() {
            lookups.note(key);
        }
    }

    /// Writes the reply of the last run.
    pub fn answer(&self, responses: &mut Responses) {
        match &*self.ended.get() {
            Ended::Replied(reply, ..) => push_reply(responses, reply),
            Ended::Failed(error) | Ended::Stopped(error) => error.answer(responses),
            Ended::Restarts(_) => {}
        }
    }
}

impl Decide for Invocation {
    fn inputs(&self) -> Inputs {
        Inputs {
            elements: !matches!(*self.ended.get(), Ended::Stopped(_)),
            ..Inputs::on_parts(self.request.works_on_parts())
        }
    }

    fn was_slow(&self) -> bool {
        lua::last_cpu_time().is_some()
    }

    fn delegate(&self, out: &mut Vec<u8>) -> bool {
        let Request {
            script,
            publisher,
            seed,
            resp,
            ..
        } = &self.request;
        delegation::begin(out, Delegated::Script, *resp, &self.moment);
        out.push(self.may_go_on.into());
        out.extend(seed.to_le_bytes());
        publisher.put(out);
        out.extend(script.hash);
        put_part(out, &script.text);
        delegation::put_args(out, self.args.get());
        true
    }

    fn report(&self, out: &mut Vec<u8>) {
        match &*self.ended.get() {
            Ended::Replied(reply, messages, _) => {
                out.push(0);
                put_part(out, reply);
                messages.write(out);
            }
            ended @ (Ended::Failed(error) | Ended::Stopped(error)) => {
                out.push(if matches!(ended, Ended::Failed(_)) {
                    1
                } else {
                    2
                });
                error.put(out);
            }
            Ended::Restarts(restart) => out.push(3 + *restart as u8),
        }
        self.lookups.get().put(out);
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        if let Some(key) = self.request.first_key(self.args.get()) {
            self.request.reads.note_delegated(&key);
        }
        let reader = &mut Reader(report);
        let ended = self.read_report(reader);
        *self.lookups.get() = Lookups::read(reader).unwrap_or_default();
        let is_read = ended.is_ok();
        *self.ended.get() = ended.unwrap_or_else(|_| Ended::Failed(delegation::unreadable()));
        is_read.then_some(()).ok_or(Unchanged::Unmet)
    }

    fn decide(
        &self,
        present: Option<Present<'_>>,
        now: UnixMs,
    ) -> Result<Made<'static>, Unchanged> {
        if matches!(*self.ended.get(), Ended::Stopped(_)) {
            return Err(Unchanged::Unmet);
        }
        let draft = Draft::new(present, self.moment.at(now), self.request.resp);
        let mut draft = draft.with_bad_key(self.bad_key.clone());
        let (mut effects, mut reply) = (Effects::default(), Vec::with_capacity(REPLY_BYTES));
        let args = self.args.get();
        let ran = (self.request).run_on_first(args, &mut draft, &mut effects, &mut reply);
        *self.lookups.get() = draft.lookups();
        let takes_turns = self.was_slow() || !effects.messages.is_empty();
        if self.request.script.takes_turns.load(Relaxed) != takes_turns {
            self.request.script.takes_turns.store(takes_turns, Relaxed);
        }
        *self.ended.get() = match (ran, effects.restart) {
            (Ok(()), _) => {
                let ticket = self.ticket_for(&effects.messages);
                Ended::Replied(reply, effects.messages, ticket)
            }
            (Err(_), _) if self.request.was_put_off() => Ended::Restarts(Restart::Later),
            (Err(_), Some(restart)) if self.may_go_on => Ended::Restarts(restart),
            (Err(error), _) if lua::exceeded_limit() || draft.is_exhausted() => {
                Ended::Stopped(error)
            }
            (Err(error), _) => Ended::Failed(error),
        };
        draft.finish().ok_or(Unchanged::Unmet)
    }
}

impl RunAhead for Invocation {
    const IS_SCRIPT: bool = true;

    fn reply_bytes(&self) -> usize {
        match &*self.ended.get() {
            Ended::Replied(reply, ..) => reply.len(),
            Ended::Failed(_) | Ended::Stopped(_) | Ended::Restarts(_) => 0,
        }
    }

    fn drop_reply(&self) {
        let mut ended = self.ended.get();
        if matches!(*ended, Ended::Replied(..)) {
            *ended = Ended::Replied(Vec::new(), Messages::default(), None);
        }
    }

    fn is_final(&self) -> bool {
        self.restart().is_none() && !self.is_unconfirmed.load(Relaxed)
    }

    fn goes_on(&self) -> bool {
        match &*self.ended.get() {
            Ended::Replied(_, messages, _) => !messages.is_empty(),
            ended => matches!(ended, Ended::Restarts(_)),
        }
    }
}

impl Replier for Invocation {
    fn reply(
        &self,
        key: &[u8],
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        if let Some(error) = Error::of(&outcome, false) {
            *self.ended.get() = Ended::Failed(error);
        } else {
            self.note_lookups(key);
        }
        self.settle_ticket(&outcome);
        self.answer(responses);
    }
}
