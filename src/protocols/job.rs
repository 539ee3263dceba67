//! Requests of several steps, in any protocol.
//!
//! A [`Job`] is one `async` function that reads from top to bottom, and ends by writing its
//! response. Each of its steps waits for the core, through [`JobService`].
//!
//! A job that [names its keys](Job::naming) begins once the connection's earlier requests on those keys
//! have ended, and later requests on them wait for it. Its [`Order`] can add to both.
//! It may then be [ahead](Steps::is_ahead) of
//! others. Any other job is a *barrier*: it begins after all earlier requests, and the next one waits for its
//! end. A job runs to that end even if its client has gone.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use super::commit_order::Ticket;
use super::connected::{ClosedElsewhere, Filter, Query, Selected};
use super::keyspace::scan::{self, Matches};
use super::reply_memory::{NoRoom, REPLY_COPIES, ReplyMemory, ReplyMode};
use crate::branches::{Branch, reached};
use crate::budget::{
    ConnectionBudget, CoreBudget, OverBudget, RESPONSES_BYTES_MAX, SMALL_BYTES_MAX,
};
use crate::clock::{UnixMs, Version};
use crate::cluster::NodeIx;
use crate::cluster::key_events::Choice;
use crate::cluster::pubsub::{Census, Counts, Messages, Question};
use crate::commands::route::{ContendedKeys, Route, SPARE_RECORD};
use crate::commands::schedule::{Footprint, Order};
use crate::commands::transaction::Transact;
use crate::commands::waypoints::Met;
use crate::commands::{Command, CommandId, Consistency, Fanout, NotCleared, Outcome, Via};
use crate::hash::{KeyHash, PartitionId};
use crate::namespace::Namespace;
use crate::redis::cluster::map_reads::{MapRead, MapsGiven};
use crate::redis::cluster::scope::CensusScope;
use crate::redis::cluster::sentinels::Probe;
use crate::redis::messaging::Link;
use crate::server::memory_queue::wait_for_memory;
use crate::server::pipeline::JobPlace;
use crate::server::{Context, Pipeline};
use crate::store::{Name, ValueView};
use crate::telemetry::latency::Operation;

/// Requests that wait for memory go on waiting while a job of this weight runs.
const LARGE_WEIGHT_MIN: usize = 64 << 10;

thread_local! {
    static CONTENDED: RefCell<ContendedKeys> = RefCell::default();
}

/// A future behind a trait object or a function pointer.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// What a core does for a job.
pub trait JobService {
    /// What responses depend on. Its time is that of the job's start, or follows its last step.
    fn context(&mut self) -> Context<'_>;

    /// Runs the commands in the fanout, and tells how far they went.
    fn run<'a>(&'a mut self, fanout: &'a mut Fanout, over_budget: IfOverBudget) -> Boxed<'a, Via>;

    /// The matches of all cores and nodes, and the ids of the nodes that are dead or have failed to
    /// answer.
    fn list<'a>(
        &'a mut self,
        request: &'a scan::Request,
        awaited: Awaited,
    ) -> Boxed<'a, (Matches, Vec<String>)>;

    /// Clears one namespace on all nodes, or everything (`None`).
    fn clear(&mut self, namespace: Option<Namespace>) -> Boxed<'_, Result<Version, NotCleared>>;

    /// Invalidates tags, prefixes or namespaces. Also tells whether every node has acknowledged it.
    fn invalidate(
        &mut self,
        namespace: Namespace,
        names: Vec<Name>,
    ) -> Boxed<'_, Result<(Version, bool), NotCleared>>;

    /// Delivers messages to the subscribers of all nodes. With a ticket, they wait for their turn.
    fn publish(&mut self, messages: Arc<Messages>, ticket: Option<Ticket>) -> Boxed<'_, Counts>;

    /// Counts the subscribers of the cores and nodes in a scope.
    fn census(&mut self, question: Arc<Question>, scope: CensusScope) -> Boxed<'_, Census>;

    /// Tells the prompt nodes which key events this core's subscribers want, and this choice of events if
    /// it is news. Returns the newest choice.
    fn listen(&mut self, choice: Choice) -> Boxed<'_, Choice>;

    /// Finds out quickly whether another node answers.
    fn probe(&mut self, node: NodeIx) -> Boxed<'_, Probe>;

    /// Asks all nodes which slot maps they have given to a reader.
    fn maps_given(&mut self, read: MapRead) -> Boxed<'_, MapsGiven>;

    /// Waits for the first news of changes from all nodes, for a client that has turned tracking on.
    fn track(&mut self) -> Boxed<'_, ()>;

    /// Waits until a link has found its target, or is refused.
    fn open_link<'a>(&'a mut self, link: &'a Rc<Link>) -> Boxed<'a, ()>;

    /// Waits briefly until this core's tracking has heard of all changes so far.
    fn poll_changes(&mut self) -> Boxed<'_, ()>;

    /// The connections of this node that a query selects, in the order of their ids.
    fn connections<'a>(&'a mut self, query: &'a Query) -> Boxed<'a, Vec<Selected>>;

    /// Has the other nodes close the connections that a filter selects.
    fn close_elsewhere<'a>(&'a mut self, _filter: &'a Filter) -> Boxed<'a, ClosedElsewhere> {
        Box::pin(async { ClosedElsewhere::default() })
    }

    /// Waits until a leased key may have a value, and no longer than `until`. `again` if the job has
    /// waited for it before. Returns false, at once, if the node is stopping.
    fn wait_for_value(&mut self, hash: KeyHash, until: UnixMs, again: bool) -> Boxed<'_, bool>;

    /// Waits until waypoints are passed. If it `makes_strict`, their keys get no further ones for a while.
    fn await_waypoints(&mut self, _met: Vec<Met>, _makes_strict: bool) -> Boxed<'_, ()> {
        Box::pin(async {})
    }

    /// Waits for other requests of the connection. That does not count as the job's latency.
    fn wait<'a>(&'a mut self, until: Boxed<'a, ()>) -> Boxed<'a, ()> {
        until
    }

    /// Ends the wait of all other requests for this key's value.
    fn wake_waiting(&mut self, hash: KeyHash);
}

/// What happens to commands whose values find no memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfOverBudget {
    /// All commands of the step run again, a few times.
    Retry,
    Fail,
}

/// The nodes that a listing waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// All that are not dead. HTTP listings name each node that has not answered, and programs
    /// take that for a failure.
    All,
    /// Enough to include a quorum of every key's owners.
    Quorum,
    /// One owner of every key that would serve a read at ONE, or else a quorum.
    One,
}

impl Awaited {
    /// For a client that reads at this level.
    pub fn at(level: Consistency) -> Self {
        match level {
            Consistency::One => Self::One,
            _ => Self::Quorum,
        }
    }
}

/// A request of several steps that has yet to begin.
pub struct Job<F> {
    /// Its memory use in bytes, without its commands and what it [collects](Steps::memory).
    pub weight: usize,
    /// `None` for a barrier.
    pub footprint: Option<Box<Footprint>>,
    pub order: Order,
    pub operation: Operation,
    function: Box<Function<F>>,
}

type Function<F> = dyn for<'a> FnOnce(&'a mut Steps<'_, F>) -> Boxed<'a, ()>;

impl<F: 'static> Job<F> {
    /// `operation` is the label for latency metrics.
    #[inline(never)]
    pub fn new(
        operation: Operation,
        weight: usize,
        function: impl AsyncFnOnce(&mut Steps<'_, F>) + 'static,
    ) -> Self {
        Self {
            weight,
            footprint: None,
            order: Order::default(),
            operation,
            function: Box::new(|steps| Box::pin(function(steps))),
        }
    }

    /// Keeps `guard` until the job ends.
    #[must_use]
    pub fn holding(self, guard: impl Sized + 'static) -> Self {
        let function = self.function;
        Self {
            function: Box::new(|steps| {
                Box::pin(async {
                    function(steps).await;
                    drop(guard);
                })
            }),
            ..self
        }
    }

    /// Lets requests overlap the job, unless they use the keys of its `footprint`.
    #[must_use]
    pub fn naming(self, footprint: Option<Footprint>) -> Self {
        let footprint = footprint.map(Box::new);
        Self { footprint, ..self }
    }

    /// Gives the job its place among the requests on other keys.
    #[must_use]
    pub fn ordered(self, order: Order) -> Self {
        Self { order, ..self }
    }

    /// Makes it [exclusive](Order::Exclusive), and has it begin in its turn.
    #[must_use]
    pub fn in_turn(self) -> Self {
        let function = self.function;
        Self {
            function: Box::new(|steps| {
                Box::pin(async {
                    steps.wait_for_turn().await;
                    function(steps).await;
                })
            }),
            order: Order::Exclusive,
            ..self
        }
    }

    /// Runs it as the rest of another job.
    pub async fn run_within(self, steps: &mut Steps<'_, F>) {
        (self.function)(steps).await;
    }

    /// Runs the job to its end. Returns its [operation](Steps::operation) and how far it went.
    pub async fn run(
        self,
        core: &mut dyn JobService,
        budget: &Rc<CoreBudget>,
        pipeline: &mut Pipeline<F>,
        place: Option<&JobPlace>,
    ) -> (Option<Operation>, Via) {
        let _large = (self.weight >= LARGE_WEIGHT_MIN).then(|| budget.budget().begin_large_job());
        let mut steps = Steps {
            core,
            pipeline,
            operation: Some(self.operation),
            via: Via::Local,
            place,
            weight: self.weight,
            budget,
            has_been_put_off: false,
        };
        steps.update_room();
        (self.function)(&mut steps).await;
        let fanout = &mut steps.pipeline.fanout;
        fanout.reset();
        fanout.waypoint = None;
        // No other request of its connection is in progress. Otherwise that has the reply wait.
        if place.is_none() && !fanout.met.is_empty() {
            let met = std::mem::take(&mut fanout.met);
            steps.core.await_waypoints(met, false).await;
        }
        (steps.operation, steps.via)
    }
}

/// What a running job works with.
pub struct Steps<'a, F> {
    pub core: &'a mut dyn JobService,
    /// Where the response goes.
    pub pipeline: &'a mut Pipeline<F>,
    /// `None` leaves the job out of the latency metrics.
    pub operation: Option<Operation>,
    /// How far the job has gone, for metrics and traces.
    pub via: Via,
    /// `None` if it runs as a barrier.
    pub place: Option<&'a JobPlace>,
    /// See [`Job::weight`].
    pub weight: usize,
    budget: &'a Rc<CoreBudget>,
    has_been_put_off: bool,
}

impl<F> Steps<'_, F> {
    /// Takes the commands of the next step, and forgets the outcomes of the last one.
    pub fn fanout(&mut self) -> &mut Fanout {
        self.pipeline.fanout.reset();
        &mut self.pipeline.fanout
    }

    /// Runs the commands in the [fanout](Self::fanout) concurrently.
    pub async fn run(&mut self, over_budget: IfOverBudget) {
        if self.is_ahead() && self.pipeline.fanout.only_reads() {
            self.pipeline.fanout.allow_repeats();
            self.run_once(IfOverBudget::Fail).await;
            // A large response would hold its memory until all before it are written.
            let fanout = &mut self.pipeline.fanout;
            let fits = self.budget.is_roomy() || fanout.found_bytes() <= SMALL_BYTES_MAX;
            if fits && !fanout.is_over_budget() {
                return;
            }
            fanout.forget_outcomes();
            self.wait_for_turn().await;
        }
        self.run_once(over_budget).await;
    }

    /// Whether earlier requests of the connection, on other keys, have yet to end.
    pub fn is_ahead(&self) -> bool {
        self.place.is_some_and(JobPlace::is_ahead)
    }

    /// Waits until they have.
    pub async fn wait_for_turn(&mut self) {
        if let Some(place) = self.place.filter(|it| it.is_ahead()) {
            self.wait(place.wait_for_turn()).await;
        }
    }

    /// See [`JobService::wait`].
    pub async fn wait(&mut self, until: impl Future<Output = ()>) {
        self.core.wait(Box::pin(until)).await;
        self.update_room();
    }

    pub fn budget(&self) -> &CoreBudget {
        self.budget
    }

    async fn run_once(&mut self, over_budget: IfOverBudget) {
        let via = self.core.run(&mut self.pipeline.fanout, over_budget).await;
        self.via = self.via.max(via);
        self.update_room();
    }

    /// The outcome of a command of the last step. A key that cannot exist has no command, and is
    /// missing.
    #[inline]
    pub fn outcome(&self, asked: impl Into<Option<CommandId>>) -> Outcome<ValueView<'_>> {
        let fanout = &self.pipeline.fanout;
        (asked.into()).map_or(Outcome::Missing, |asked| outcome(fanout, asked))
    }

    /// Runs one command as a step.
    pub async fn ask(&mut self, command: Command<'_>) -> Outcome<ValueView<'_>> {
        let asked = self.fanout().ask(command);
        self.run(IfOverBudget::Retry).await;
        self.outcome(asked)
    }

    /// Runs a transaction, which has succeeded if the outcome is [`Outcome::Stored`]. Only one that writes nothing may
    /// ask for a `level` below linearizable.
    pub async fn transact(
        &mut self,
        transaction: Arc<dyn Transact>,
        level: Consistency,
    ) -> Outcome<ValueView<'_>> {
        let mut first = None;
        transaction.keys(&mut |key, _| _ = first.get_or_insert_with(|| KeyHash::of(key)));
        let own = first.map_or(SPARE_RECORD, KeyHash::partition);
        self.transact_from(own, transaction, level, async |_| true)
            .await
    }

    /// The same with the record of `own` for a start. `goes_on` is asked before each try that follows
    /// a rival's. If it says no, the outcome is [`Outcome::Unmet`].
    pub async fn transact_from(
        &mut self,
        own: PartitionId,
        transaction: Arc<dyn Transact>,
        level: Consistency,
        goes_on: impl AsyncFn(&mut Self) -> bool,
    ) -> Outcome<ValueView<'_>> {
        let now = self.core.context().now;
        let mut route =
            CONTENDED.with_borrow_mut(|it| Route::new(transaction, own, level, it, now));
        let (mut has_rivals, mut passed) = (route.is_contended(), Vec::new());
        loop {
            if std::mem::replace(&mut has_rivals, true) && !goes_on(self).await {
                return Outcome::Unmet { present: None };
            }
            let asked = self.fanout().ask(route.command());
            self.pipeline.fanout.passed = std::mem::take(&mut passed);
            self.run(IfOverBudget::Retry).await;
            let now = self.core.context().now;
            let outcome = self.outcome(asked);
            if matches!(outcome, Outcome::PutOff) {
                passed = self.await_waypoints().await;
            } else if !CONTENDED.with_borrow_mut(|it| route.moves_on(&outcome, it, now)) {
                return self.outcome(asked);
            }
        }
    }

    /// Waits for the waypoints that have put off a transaction, and returns them. If that happens again, their keys become strict.
    async fn await_waypoints(&mut self) -> Vec<Met> {
        reached(Branch::PutOffForWaypoint);
        let met = std::mem::take(&mut self.pipeline.fanout.met);
        let makes_strict = std::mem::replace(&mut self.has_been_put_off, true);
        self.core.await_waypoints(met.clone(), makes_strict).await;
        met
    }

    /// See [`JobService::list`].
    pub async fn list(
        &mut self,
        request: &scan::Request,
        awaited: Awaited,
    ) -> (Matches, Vec<String>) {
        let listed = self.core.list(request, awaited).await;
        self.update_room();
        listed
    }

    /// An account for the memory that the job collects beyond its weight, until it is dropped.
    pub fn memory(&self) -> ConnectionBudget {
        ConnectionBudget::new(Rc::clone(self.budget))
    }

    /// Has `attempt` decide a write until its reply has room: ahead of earlier requests, then in its turn, and
    /// at last with memory that it has waited for.
    ///
    /// # Errors
    ///
    /// If the reply can never fit, or memory is stuck. The write has then changed nothing.
    pub async fn decide<T>(
        &mut self,
        request_bytes: usize,
        mut attempt: impl AsyncFnMut(&mut Self, ReplyMemory) -> Result<T, NoRoom>,
    ) -> Result<T, OverBudget> {
        let mut reserved = None;
        loop {
            let mode = match reserved {
                Some((bytes, _)) => ReplyMode::Reserved(bytes),
                None if self.is_ahead() => ReplyMode::Ahead,
                None => ReplyMode::InTurn { request_bytes },
            };
            match attempt(self, ReplyMemory::new(self.budget.budget(), mode)).await {
                Ok(decided) => return Ok(decided),
                Err(NoRoom::Refuse(over)) => return Err(over),
                Err(NoRoom::Wait(_)) if mode == ReplyMode::Ahead => self.wait_for_turn().await,
                Err(NoRoom::Wait(bytes)) => {
                    debug_assert!(reserved.is_none(), "a reply waits for memory once");
                    // Boxed, or each job would pay for its size.
                    reserved = Some((bytes, Box::pin(self.reserve_reply(bytes)).await?));
                }
            }
        }
    }

    /// Waits for the memory of a write's reply, and holds it until the result is dropped.
    async fn reserve_reply(&mut self, bytes: usize) -> Result<ConnectionBudget, OverBudget> {
        debug_assert!(!self.is_ahead(), "earlier requests may need a turn too");
        let (budget, mut memory) = (self.budget, self.memory());
        if bytes > budget.budget().limit() {
            return Err(OverBudget::Request);
        }
        // Idle connections may keep a quarter of the limit, so more might never be free.
        let needed = (REPLY_COPIES * bytes).min(budget.budget().limit() / 2);
        self.wait(async {
            let _turn = wait_for_memory(budget, needed).await;
            if !budget.queue().is_stuck {
                memory.hold(needed);
            }
        })
        .await;
        (memory.held() > 0)
            .then_some(memory)
            .ok_or(OverBudget::Node)
    }

    /// Other connections take and return memory while the job waits. Its response may always take the place of its weight.
    fn update_room(&mut self) {
        let own = self.weight.min(RESPONSES_BYTES_MAX);
        self.pipeline.responses.room = self.budget.response_room().max(own);
    }
}

/// The outcome of a command that has returned.
#[inline]
pub fn outcome(fanout: &Fanout, asked: CommandId) -> Outcome<ValueView<'_>> {
    let outcome = fanout.outcome(asked);
    // A batch always returns with all its outcomes.
    outcome.map_or(Outcome::Unknown, |(_, outcome)| outcome)
}
