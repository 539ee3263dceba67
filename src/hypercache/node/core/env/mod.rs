//! What all parts of a core share: the coordinator with its shard, the view, the time and the budgets.

pub mod idle;
mod memory_limit;
mod output;
mod room;
mod slices;
mod waypoints;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::connection::Connections;
use super::observation::meter::Meter;
use super::observation::sampling::Sampler;
use super::observation::spans::Spans;
use crate::budget::CoreBudget;
use crate::clock::UnixMs;
use crate::cluster::{Coordinator, View};
use crate::commands::{BatchPool, Fanout};
use crate::hash::{CoreCount, CoreId};
use crate::node::LocalNode;
use crate::node::access::AccessControl;
use crate::node::security::Security;
use crate::runtime;
use crate::server::{Calendar, Context};
use crate::telemetry::counters::CoreCounters;
use crate::tls::Handshakes;
use idle::Idle;
use output::Output;
pub use output::handovers_max;

/// A view that one core's requests share: counting its users touches no line of memory
/// that other cores write.
pub type LocalView = Rc<Arc<View>>;

pub struct Env {
    pub id: CoreId,
    pub cores: CoreCount,
    pub node: Arc<LocalNode>,
    pub cluster: RefCell<Coordinator>,
    pub output: Output,
    pub view: RefCell<LocalView>,
    pub calendar: Cell<Calendar>,
    pub started: Instant,
    pub idle: Idle,
    pub access: AccessControl,
    pub connections: Rc<Connections>,
    /// For the requests and responses of clients.
    pub budget: Rc<CoreBudget>,
    batches: Rc<BatchPool>,
    /// The size of the shard when its free memory was last lent.
    size_at_loan: Cell<usize>,
    pub counters: Arc<CoreCounters>,
    pub meter: Meter,
    pub sampler: Sampler,
    pub spans: Spans,
}

impl Env {
    pub fn new(
        node: Arc<LocalNode>,
        mut cluster: Coordinator,
        view: Arc<View>,
        security: Arc<Security>,
    ) -> Rc<Self> {
        let (id, cores) = (cluster.config().core, cluster.config().cores);
        let (now, wall) = (node.clock.now(), runtime::wall_time());
        let counters = Arc::clone(&node.counters[id.index()]);
        (cluster.local_mut().shard_mut())
            .changes_mut()
            .log_to(&node.change_logs[id.index()]);
        cluster.events_mut().place_on(id, cores);
        Rc::new(Self {
            id,
            cores,
            cluster: RefCell::new(cluster),
            output: Output::default(),
            view: RefCell::new(Rc::new(view)),
            calendar: Cell::new(Calendar::new(wall, now)),
            started: Instant::now(),
            idle: Idle::default(),
            access: AccessControl::new(security, node.verifiers.clone(), wall),
            connections: Rc::default(),
            budget: Rc::new(CoreBudget::new(Arc::clone(&node.buffers))),
            batches: BatchPool::new(Arc::clone(&node.buffers)),
            size_at_loan: Cell::new(0),
            meter: Meter::new(
                id,
                Arc::clone(&counters),
                &node.settings,
                node.clock.clone(),
            ),
            counters,
            sampler: Sampler::new(),
            spans: Spans {
                tracer: node.tracing.tracer(),
            },
            node,
        })
    }

    pub fn now(&self) -> UnixMs {
        self.node.clock.now()
    }

    pub fn uptime_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub fn view(&self) -> LocalView {
        Rc::clone(&self.view.borrow())
    }

    pub fn fanout(&self) -> Fanout {
        Fanout::within(self.cores, Rc::clone(&self.batches))
    }

    pub fn is_draining(&self) -> bool {
        self.node.draining.load(Ordering::Relaxed)
    }

    /// Calls `respond` with what responses depend on besides the request.
    #[inline]
    pub fn with_context<R>(&self, now: UnixMs, respond: impl FnOnce(&Context<'_>) -> R) -> R {
        respond(&self.context(&self.view(), &self.calendar.get(), now))
    }

    #[inline]
    pub fn context<'a>(
        &'a self,
        view: &'a View,
        calendar: &'a Calendar,
        now: UnixMs,
    ) -> Context<'a> {
        Context {
            settings: &self.node.settings,
            view,
            now,
            calendar,
            draining: self.is_draining(),
            caller: None,
        }
    }

    /// Counts the values that the store has dropped and responses still carry.
    pub fn count_lent(&self) {
        let lent = self.cluster.borrow().local().shard().loans().bytes();
        self.budget.set_lent(lent);
    }

    /// Must be called when something comes in, before anything reads the time that ticks keep.
    #[inline]
    pub fn note_activity(&self) {
        if self.idle.ends_now() {
            self.catch_up();
        }
    }

    pub fn update_calendar(&self, now: UnixMs) {
        let wall = runtime::wall_time();
        let calendar = self.calendar.get().moved_on(wall, now);
        let skew_ms = runtime::wall_skew_ms(wall);
        self.calendar.set(calendar.with_skew(skew_ms));
        self.access.set_now(wall);
    }

    #[cold]
    fn catch_up(&self) {
        let now = self.now();
        self.meter.catch_up();
        self.update_calendar(now);
        self.cluster.borrow_mut().catch_up(now);
    }

    /// This core's share of the TLS handshakes in progress, for one kind of listener.
    pub fn handshakes(&self) -> Rc<Handshakes> {
        Handshakes::new(self.node.settings.handshakes.div_ceil(self.cores.get()))
    }
}
