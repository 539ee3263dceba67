//! Connections to a [fake core](super::fake_core) that checks who is served.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use hypercache::auth::Scope;
use hypercache::clock::{Origin, UnixMs};
use hypercache::cluster::{Coordinator, LocalStore, View};
use hypercache::commands::Schedule;
use hypercache::hash::{CoreCount, CoreId};
use hypercache::requests::{KeyProtocol, Requests};
use hypercache::runtime::Transport;
use hypercache::server::ApiError;
use hypercache::server::connection::{Limits, Next};
use hypercache::server::pipeline::Format;
use hypercache::settings::{Invocation, Settings};
use hypercache::store::{EvictionPolicy, Shard, ShardConfig};
use hypercache_test_support::configs::COORDINATOR;

use super::fake_core::{Checks, FakeCore, NOW};
use super::wire::{Wire, run_connection};

/// By how much the wall clock is ahead of cluster time.
const AHEAD_MS: u64 = 5_000;

/// The longest value that a core stores.
const VALUE_BYTES_MAX: usize = 2000;

thread_local! {
    /// Nothing changes it, and it takes most of the time to make a core.
    static VIEW: Arc<View> = Arc::new(View::alone("n0", 1, 1));
}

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
pub fn converse<F: Format + 'static, P: KeyProtocol<Core<F>>>(
    core: Core<F>,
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
pub fn serve_client<F: Format + 'static, P: KeyProtocol<Core<F>>>(
    core: Core<F>,
    protocol: impl FnOnce(&Limits) -> P,
    limits: Limits,
    client: impl Transport,
) {
    let protocol = Requests::new(&Rc::new(limits.clone()), protocol(&limits));
    run_connection(Rc::new(core), protocol, limits, client);
}

/// The core, and what it thinks of its clients.
pub type Core<F> = FakeCore<F, Judged>;

/// A core that holds nothing. If it `schedules_jobs`, requests on different keys overtake each other.
pub fn judging<F>(schedules_jobs: bool, judge: fn(Option<&[u8]>) -> Shown) -> Core<F> {
    // They are the same each time, and take most of the time to make.
    thread_local! {
        static SETTINGS: Rc<Settings> = {
            let value_limit = format!("--value-limit={VALUE_BYTES_MAX}");
            match Settings::from([value_limit.into()], [], "n0") {
                Ok(Invocation::Run(settings)) => settings.into(),
                other => panic!("{other:?}"),
            }
        };
    }
    let judged = Judged {
        schedules_jobs,
        judge,
        verified: RefCell::default(),
        is_denied: Cell::default(),
    };
    let (settings, wall) = (SETTINGS.with(Rc::clone), UnixMs(NOW.0 + AHEAD_MS));
    FakeCore::new(
        lone_core(NOW, 1 << 20),
        VIEW.with(Arc::clone),
        settings,
        wall,
        judged,
    )
}

/// What a core knows of its client.
pub struct Judged {
    schedules_jobs: bool,
    judge: fn(Option<&[u8]>) -> Shown,
    verified: RefCell<Vec<Vec<u8>>>,
    /// Whether the last request was denied.
    is_denied: Cell<bool>,
}

impl Checks for Judged {
    fn schedules_jobs(&self) -> bool {
        self.schedules_jobs
    }

    fn admit<J>(
        &self,
        shown: Option<&[u8]>,
        scope: Option<Scope>,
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

    fn verify(&self, credentials: Vec<u8>) {
        let mut verified = self.verified.borrow_mut();
        assert!(!verified.contains(&credentials), "verified twice");
        verified.push(credentials);
    }

    fn serve(&self) {
        assert!(!self.is_denied.get(), "served though it was denied");
    }

    /// Parses all the keys, of which a node takes only the first few.
    fn prefetch<'k>(keys: impl Iterator<Item = &'k [u8]>, _: &Coordinator, _: &mut Schedule) {
        keys.for_each(drop);
    }
}
