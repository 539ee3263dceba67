//! A core that serves clients of protocols other than HTTP: alone, in memory, and at one moment.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hypercache::auth::{Identity, Scope};
use hypercache::clients::requests::{KeyProtocol, Requests};
use hypercache::clients::service::{Answer, Job, KeyService, Keys, Step};
use hypercache::clock::{Origin, UnixMs};
use hypercache::cluster::pubsub::{Census, Counts};
use hypercache::cluster::{Coordinator, LocalStore, View};
use hypercache::commands::{Fanout, NotCleared, ReplyTo};
use hypercache::hash::{CoreCount, CoreId};
use hypercache::runtime::Transport;
use hypercache::server::connection::{Limits, Next, Service};
use hypercache::server::pipeline::Format;
use hypercache::server::{ApiError, Calendar, Context, Pipeline};
use hypercache::settings::{Invocation, Settings};
use hypercache::store::{EvictionPolicy, Shard, ShardConfig};
use hypercache::telemetry::counters::CoreCounters;
use hypercache_test_support::configs::COORDINATOR;

use super::wire::{Wire, run_connection};

const NOW: UnixMs = UnixMs(1_800_000_000_000);

/// By how much the wall clock is ahead of cluster time.
const AHEAD_MS: u64 = 5_000;

/// The longest value that a core stores.
const VALUE_BYTES_MAX: usize = 2000;

/// How many steps a job may take.
const STEPS_MAX: usize = 10_000;

/// A core that is alone and holds nothing.
pub fn lone_core(now: UnixMs, bytes_max: usize) -> Coordinator {
    let (core, cores) = (CoreId::new(0), CoreCount::ONE);
    let shard = Shard::new(ShardConfig {
        cores,
        core,
        items_max: 100,
        bytes_max,
        value_bytes_max: VALUE_BYTES_MAX,
        tombstones_max: 20,
        tombstone_ttl_ms: 60_000,
        eviction: EvictionPolicy::default(),
    });
    // Nothing changes it, and it takes most of the time to make.
    thread_local! {
        static VIEW: Arc<View> = Arc::new(View::alone("n0", 1, 1));
    }
    let local = LocalStore::new(shard.expect("there is room"), Origin::of("n0", 0));
    Coordinator::new(COORDINATOR, local, VIEW.with(Arc::clone), 1, now)
}

/// What a core thinks of what a client has shown.
pub enum Shown {
    /// It may do everything.
    Good,
    /// It may do nothing.
    Bad,
    /// It has to be verified first, and is good or not.
    Unverified(bool),
}

/// The whole life of a connection to `core` whose client sends `bytes` in `pieces`: what it is answered, and whether
/// the node closes it.
pub fn converse<F: Format, J: Job<F>, P: KeyProtocol<Core<F, J>>>(
    core: Core<F, J>,
    protocol: impl FnOnce(&Limits) -> P,
    limits: Limits,
    bytes: &[u8],
    pieces: impl Iterator<Item = usize>,
) -> (Vec<u8>, bool) {
    // Room for a request, twice, and one more read.
    let input_bytes_max = 2 * (limits.request.body_bytes_max as usize + (4 << 10));
    let wire = Wire::new(bytes, pieces, input_bytes_max);
    let (sent, is_shut) = (Rc::clone(&wire.sent), Rc::clone(&wire.is_shut));
    serve_client(core, protocol, limits, wire);
    (sent.take(), is_shut.get())
}

/// The same for a client that never waits.
pub fn serve_client<F: Format, J: Job<F>, P: KeyProtocol<Core<F, J>>>(
    core: Core<F, J>,
    protocol: impl FnOnce(&Limits) -> P,
    limits: Limits,
    client: impl Transport,
) {
    let protocol = Requests::new(&Rc::new(limits.clone()), protocol(&limits));
    run_connection(Rc::new(core), protocol, limits, client);
}

/// The core, and what it thinks of its clients.
pub struct Core<F, J> {
    cluster: RefCell<Coordinator>,
    judge: fn(Option<&[u8]>) -> Shown,
    verified: RefCell<Vec<Vec<u8>>>,
    /// Whether the last request was denied.
    is_denied: Cell<bool>,
    calendar: Calendar,
    counters: [Arc<CoreCounters>; 1],
    protocol: PhantomData<(F, J)>,
}

impl<F, J> Core<F, J> {
    /// Holds nothing.
    pub fn new(judge: fn(Option<&[u8]>) -> Shown) -> Self {
        Self {
            cluster: RefCell::new(lone_core(NOW, 1 << 20)),
            judge,
            verified: RefCell::default(),
            is_denied: Cell::default(),
            calendar: Calendar::new(UnixMs(NOW.0 + AHEAD_MS), NOW),
            counters: Default::default(),
            protocol: PhantomData,
        }
    }

    fn with_context<R>(&self, handle: impl FnOnce(&Context<'_>) -> R) -> R {
        // They are the same each time, and take most of the time to make.
        thread_local! {
            static SETTINGS: Settings = {
                let value_limit = format!("--value-limit={VALUE_BYTES_MAX}");
                match Settings::from([value_limit.into()], [], "n0") {
                    Ok(Invocation::Run(settings)) => *settings,
                    other => panic!("{other:?}"),
                }
            };
            static VIEW: View = View::alone("n0", 1, 1);
        }
        SETTINGS.with(|settings| {
            VIEW.with(|view| {
                handle(&Context {
                    settings,
                    view,
                    now: NOW,
                    calendar: &self.calendar,
                    draining: false,
                    caller: None,
                })
            })
        })
    }

    fn run_all(&self, fanout: &mut Fanout) {
        let core = CoreId::new(0);
        let reply_to = ReplyTo {
            core,
            reply: 0,
            served_by: core,
        };
        for slot in 0..fanout.batch_count() {
            let Some(batch) = fanout.take(slot) else {
                continue;
            };
            let batch = self.cluster.borrow_mut().run(batch, reply_to, NOW);
            fanout.put_back(batch.expect("nobody else is asked"));
        }
    }
}

impl<F: Format, J: Job<F>> Service for Core<F, J> {
    type State = ();
    type Format = F;
    type Job = J;

    fn pipeline(&self) -> Pipeline<F> {
        Pipeline::new(Fanout::new(CoreCount::ONE))
    }

    async fn authenticate(&self, (): &(), credentials: Vec<u8>) {
        let mut verified = self.verified.borrow_mut();
        assert!(!verified.contains(&credentials), "verified twice");
        verified.push(credentials);
    }

    async fn complete(&self, (): &(), pipeline: &mut Pipeline<F>) {
        self.run_all(&mut pipeline.fanout);
        self.with_context(|context| pipeline.complete(CoreId::new(0), context));
    }

    async fn run(&self, (): &(), mut job: J, pipeline: &mut Pipeline<F>) {
        let mut answer = None;
        for _ in 0..STEPS_MAX {
            match self.with_context(|context| job.step(pipeline, answer.take(), context)) {
                Step::Commands => self.run_all(&mut pipeline.fanout),
                Step::Keys(request) => {
                    let mut scan = request.scan();
                    let cluster = self.cluster.borrow();
                    let shard = cluster.local().shard();
                    while scan.step(shard, CoreId::new(0), CoreCount::ONE, NOW) {}
                    answer = Some(Answer::Keys(Keys::of(&request, vec![scan], 0)));
                }
                // The threads of a node do that.
                Step::Clear(_) => answer = Some(Answer::Cleared(Err(NotCleared::Busy))),
                Step::Publish(messages) => {
                    answer = Some(Answer::Published(Counts::zeros(messages.len())));
                }
                Step::Track => {}
                Step::Census(_) => answer = Some(Answer::Census(Census::default())),
                Step::Connections(_) => answer = Some(Answer::Connections(Vec::new())),
                Step::Done => {
                    pipeline.fanout.reset();
                    return;
                }
            }
        }
        panic!("a job without end");
    }
}

impl<F: Format, J: Job<F>> KeyService for Core<F, J> {
    fn admit(
        &self,
        (): &(),
        shown: Option<&[u8]>,
        scope: Option<Scope>,
        _: impl FnOnce(&Identity, Scope) -> bool,
    ) -> Result<Option<Next<J>>, ApiError> {
        self.is_denied.set(false);
        let is_good = match (scope, (self.judge)(shown)) {
            (None, _) | (_, Shown::Good) => true,
            (_, Shown::Bad) => false,
            (_, Shown::Unverified(is_good)) => {
                let shown = shown.unwrap_or_default().to_vec();
                if !self.verified.borrow().contains(&shown) {
                    return Ok(Some(Next::Authenticate(shown)));
                }
                is_good
            }
        };
        self.is_denied.set(!is_good);
        match is_good {
            true => Ok(None),
            false => Err(ApiError::unauthorized()),
        }
    }

    fn with_cluster<R>(
        &self,
        (): &(),
        pipeline: &mut Pipeline<F>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<F>, &Context<'_>) -> R,
    ) -> R {
        assert!(!self.is_denied.get(), "served though it was denied");
        let mut cluster = self.cluster.borrow_mut();
        self.with_context(|context| handle(&mut cluster, pipeline, context))
    }

    fn closes_connections(&self) -> bool {
        false
    }

    fn uptime(&self) -> Duration {
        Duration::ZERO
    }

    fn counters(&self) -> &[Arc<CoreCounters>] {
        &self.counters
    }

    fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, _: &mut Pipeline<F>) {
        keys.for_each(drop);
    }
}
