//! A request that is not part of a script, and its actions on one key.

use std::sync::Arc;
use std::time::Duration;

use super::draft::Draft;
use super::job::read_level;
use super::listing::Listing;
use super::plan::{Plan, Work};
use super::requests::Requests;
use super::transaction::{SHARED_BYTES_MAX, Waiting, slot};
use super::{Called, Command, Job, Session, Steps, Table, job};
use crate::budget::ConnectionBudget;
use crate::cluster::Coordinator;
use crate::commands::schedule::{Access, Footprint, Order};
use crate::commands::{Action, Command as KeyCommand, Consistency};
use crate::hash::KeyHash;
use crate::job::Awaited;
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::partition_set::PartitionSet;
use crate::keyspace::scan;
use crate::redis::cluster::Routing;
use crate::redis::messaging::{Endpoint, Messaging};
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::render::{RedisFormat, Reply};
use crate::redis::reply::{Error, OK};
use crate::redis::time::Moment;
use crate::server::{Context, Pipeline};
use crate::service::Usage;
use crate::store::Position;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;
use crate::update::queued::Queued;
use crate::{execute, update, write_level};

/// A request with more arguments runs alone. Its keys would fill the connection's pipeline anyway.
const OVERLAPPED_ARGUMENTS_MAX: usize = 4096;

/// A request and everything that its handler needs.
pub struct Call<'a, 'c> {
    pub command: &'static Command,
    pub table: &'static Table,
    /// The arguments, starting with the command name.
    pub args: Args<'a>,
    pub session: &'a mut Session,
    /// This core's coordinator.
    pub cluster: &'a mut Coordinator,
    /// Where the reply goes.
    pub pipeline: &'a mut Pipeline<RedisFormat>,
    pub context: &'a Context<'c>,
    /// The connection's memory budget.
    pub budget: &'a ConnectionBudget,
    /// How long the node has been running.
    pub uptime: &'a dyn Fn() -> Duration,
    /// What the process uses.
    pub usage: &'a dyn Fn() -> Usage,
    /// What the connection needs to get pushes.
    pub endpoint: &'a dyn Fn() -> Endpoint,
    /// The counters of every core on this node.
    pub counters: &'a [Arc<CoreCounters>],
}

/// The function of a command that needs the connection or the node.
pub type Respond = fn(Call<'_, '_>) -> Called;

impl Call<'_, '_> {
    /// The time of the request. In a transaction that is the time of its EXEC.
    #[inline]
    pub fn moment(&self) -> Moment {
        match &self.session.exec {
            None => Moment::of(self.context),
            Some(exec) => exec.moment,
        }
    }

    /// The connection's state for pushes, which is made when first needed.
    pub fn messaging(&mut self) -> &mut Messaging {
        let (endpoint, profile) = (self.endpoint, &self.session.profile);
        (self.session.messaging)
            .get_or_insert_with(|| Box::new(Messaging::new(endpoint(), profile)))
    }

    /// Has the pushes that name keys heed the caller's scopes and the connection's port.
    pub fn set_audience(&mut self) {
        let (caller, shard) = (self.context.caller, self.session.routing.as_ref());
        let shard = shard.map(|routing| routing.at_same_port());
        self.messaging().set_audience(caller, shard);
    }

    /// Begins a listing at `next`, with about `keys` keys in each round. `function` takes the rounds.
    pub fn list(
        &self,
        scope: fn(&Routing) -> Option<PartitionSet>,
        pattern: &[u8],
        next: Position,
        keys: usize,
        function: impl AsyncFnOnce(Listing, &mut Steps<'_>) -> Result<(), Error> + 'static,
    ) -> Called {
        let sought = (self.session.database, scan::check_pattern(pattern)?.into());
        let scope = self.session.routing.as_ref().and_then(scope);
        let mut listing = Listing::at(sought, scope, (next, keys), self.cluster, self.context.view);
        listing.awaited = Awaited::at(self.read_level());
        let weight = scan::weight(keys, self.context.settings);
        job(Operation::List, weight, async |steps| {
            function(listing, steps).await
        })
    }

    /// Replies `OK`. Never fails.
    pub fn ok(self) -> Called {
        self.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(None)
    }

    /// The consistency level for reads.
    #[inline]
    pub fn read_level(&self) -> Consistency {
        match self.session.watched.is_empty() {
            true => read_level(self.context, self.session.is_tracked()),
            // A read after WATCH must not be older than the version that EXEC checks.
            false => Consistency::Linearizable,
        }
    }

    /// The consistency level for writes.
    #[inline]
    pub fn write_level(&self) -> Consistency {
        write_level(self.context.settings.redis_consistency, self.context)
    }

    /// Runs an action on the key.
    ///
    /// # Errors
    ///
    /// For a write to a key that cannot exist.
    #[inline(always)]
    pub fn run(self, action: Action<'_>, reply: Reply) -> Called {
        let key = match self.session.stored(self.command.key(self.args)) {
            Ok(key) => key,
            Err(error) => return self.miss(error),
        };
        let consistency = match action.reads() {
            true => self.read_level(),
            false => self.write_level(),
        };
        let command = KeyCommand::new(&key, action, consistency);
        let resp = self.session.resp;
        let format = RedisFormat { reply, resp };
        execute(&command, format, self.cluster, self.pipeline, self.context);
        Ok(None)
    }

    /// [`Call::run`] for a plain read. With a constant action, none is copied or examined.
    #[inline(always)]
    pub(super) fn read(self, reply: Reply) -> Called {
        let key = match self.session.stored(self.command.key(self.args)) {
            Ok(key) => key,
            Err(error) => return self.miss(error),
        };
        let command = KeyCommand::new(&key, Action::Get, self.read_level());
        let resp = self.session.resp;
        let format = RedisFormat { reply, resp };
        execute(&command, format, self.cluster, self.pipeline, self.context);
        Ok(None)
    }

    /// Answers a request on a key that cannot exist: like a miss, unless it would store a value.
    #[cold]
    pub(super) fn miss(self, bad_key: Error) -> Called {
        let draft = Draft::new(None, self.moment(), self.session.resp);
        let mut draft = draft.with_bad_key(Some(bad_key.clone()));
        let mut reply = Vec::new();
        (draft.request(self.command, self.args, &mut reply)).map_err(|_| bad_key)?;
        self.pipeline.responses.bytes.extend_from_slice(&reply);
        Ok(None)
    }

    /// Runs the request atomically on its key: in a batch, unless it may have to wait for earlier requests.
    pub(super) fn read_modify_write(self) -> Called {
        let key = match self.session.stored(self.command.key(self.args)) {
            Ok(key) => key,
            Err(error) => return self.miss(error),
        };
        let work = Work::Command(self.command, OwnedArgs::new(self.args));
        let (reply, resp) = (Reply::Number, self.session.resp);
        let mut plan = Plan::new(work, self.moment(), resp);
        plan.working_memory = self.session.admission.grant.take();
        let (plan, format) = (Arc::new(plan), RedisFormat { reply, resp });
        let Self {
            command,
            cluster,
            pipeline,
            context,
            ..
        } = self;
        if !command.also_reads(self.args) {
            update::execute(&key, plan, format, cluster, pipeline, context);
            return Ok(None);
        }
        let queued = Queued {
            key: &key,
            weight: plan.weight(),
            request: plan,
            order: pipeline.order(),
            format,
        };
        Ok(queued.enqueue(Some((cluster, context)), self.budget.core(), pipeline))
    }

    /// Checks the key count of a multi-key request.
    ///
    /// # Errors
    ///
    /// If it exceeds the batch limit, or the commands would exceed the memory budget.
    pub fn check_keys(&self, keys: usize) -> Result<(), Error> {
        let most = self.context.settings.batch_limit;
        if keys > most {
            return Err(
                Error::new(format!("the request has {keys} keys, more than {most}"))
                    .refused(Refusal::BatchLimit),
            );
        }
        Ok(self.budget.admit(keys * ITEM_BYTES)?)
    }

    /// The hashes of some of the request's keys. `None` if it runs alone anyway.
    pub fn hashes<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Option<Vec<KeyHash>> {
        let hash = |key| Some(KeyHash::of(&self.session.stored(key).ok()?));
        let may_overlap = self.args.len() <= OVERLAPPED_ARGUMENTS_MAX;
        may_overlap.then(|| keys.filter_map(hash).collect())
    }

    /// The hashes of all its keys.
    fn all_hashes(&self) -> Option<Vec<KeyHash>> {
        let mut keys = self.hashes(self.command.concerns(self.args))?;
        let elsewhere = self.command.concerns_elsewhere(self.args);
        keys.extend(elsewhere.map(|(database, key)| KeyHash::of(&database.stored(key))));
        Some(keys)
    }

    /// Whether the request may share a commit with others that wait.
    pub(super) fn may_share(&self) -> bool {
        self.pipeline.is_waiting()
            && self.session.exec.is_none()
            && !self.context.view.solo()
            && self.args.size() <= SHARED_BYTES_MAX
    }

    /// The request as one that does.
    pub(super) fn waiting(&self) -> Waiting {
        let mut requests = Requests::new(self.session.database);
        requests.push(self.command, self.args);
        let requests = (Arc::new(requests), vec![0]);
        Waiting::new(requests, (self.table, self.moment()), self.session.resp)
    }

    /// Has a job run in its turn, and share its commit if it can.
    pub(super) fn in_turn(&mut self, job: Job) -> Job {
        let are_valid =
            (self.command.named_keys(self.args)).all(|it| self.session.stored(it).is_ok());
        match self.all_hashes() {
            Some(keys) if are_valid && self.may_share() => {
                let waiting = self.waiting().join(&mut self.session.last_waiting);
                waiting.before(job, keys)
            }
            keys => (job.naming(keys.map(|it| Footprint::Keys(it, Access::Write)))).in_turn(),
        }
    }

    /// Has the request's job name the request's keys. One that is a transaction has to [heed waypoints](Order::Exclusive).
    pub(super) fn on_its_keys(&mut self, called: Called, is_transaction: bool) -> Called {
        let (Some(job), keys) = (called?, self.all_hashes()) else {
            return Ok(None);
        };
        let (access, order) = match self.command.writes() {
            true => (Access::Write, self.pipeline.order()),
            false if self.command.has_one_key(self.args) => (Access::Read, Order::Plain),
            false => (Access::Read, Order::Exclusive),
        };
        if access == Access::Write {
            let waits = keys
                .iter()
                .flatten()
                .any(|&it| self.pipeline.claimed_schedule().holds_up_write(it));
            let is_blind = slot::is_blind(self.command, self.args, &self.moment());
            if is_transaction && (!is_blind || waits && self.may_share()) {
                return Ok(Some(self.in_turn(job)));
            }
        }
        let job = job.naming(keys.map(|it| Footprint::Keys(it, access)));
        Ok(Some(
            match access == Access::Write && self.context.view.has_older_member() {
                true => job.in_turn(),
                false => job.ordered(order),
            },
        ))
    }
}
