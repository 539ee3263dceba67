//! Sends to other nodes: the coordinator's frames over [`links`], and other requests as calls.

mod frames;
pub mod linger;
mod links;
mod nudges;
mod tasks;

pub use links::address_of;
pub use tasks::{PeerTasks, Replies};

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::env::Env;
use crate::budget::{ConnectionBudget, CoreBudget};
use crate::cluster::coordinator::Lane;
use crate::cluster::view::Node;
use crate::cluster::{NodeIx, View};
use crate::node::security::Security;
use crate::peers::calls::{Call, PeerCalls};
use crate::peers::dialer::Dialing;
use crate::peers::{RECEIVER, SENDER};
use crate::runtime::{Deadlines, Timeouts};
use links::PeerLinks;
use nudges::NudgeTimer;

/// Hints, repair and listings may take so many times as long as requests of clients.
const BULK_TIMEOUTS: u32 = 5;

/// How many idle connections to each node are kept for calls.
const IDLE_CALLS_MAX: usize = 2;

/// A TLS handshake with a peer may take this long, even if requests may not. It waits for its turn
/// there; nodes under load that gave up early would begin again and again, and lose each other.
const PEER_HANDSHAKE: Duration = Duration::from_secs(2);

/// At most so much of a late tick counts against peers.
const LATE_TICK_MAX: Duration = Duration::from_millis(50);

/// How one thread connects to other nodes.
pub fn dialing(
    connect: Duration,
    exchange: Duration,
    rto_min: Duration,
    security: &Security,
) -> Dialing {
    Dialing {
        deadlines: Deadlines::new(Timeouts {
            read: exchange.max(PEER_HANDSHAKE),
            write: exchange,
            idle: exchange,
            exchange,
        }),
        timeout: connect,
        rto_min,
        auth: Rc::new(RefCell::new(security.peer_auth.clone())),
    }
}

pub struct Peers {
    env: Rc<Env>,
    links: PeerLinks,
    nudges: NudgeTimer,
    dialing: Dialing,
    /// With the timeouts of bulk requests.
    bulk_dialing: Dialing,
    calls: PeerCalls,
    bulk_calls: PeerCalls,
    answer_budget: Rc<CoreBudget>,
    /// The uptime at the last sweep, and the clock of the deadlines then.
    swept_ms: Cell<(u64, u64)>,
}

impl Peers {
    pub fn new(env: &Rc<Env>) -> Rc<Self> {
        let (settings, security) = (&env.node.settings, env.access.security());
        let (timeout, rto_min) = (settings.peer_timeout, settings.peer_rto_min);
        let bulk_dialing = dialing(timeout, BULK_TIMEOUTS * timeout, rto_min, &security);
        let dialing = dialing(timeout, timeout, rto_min, &security);
        let steering = Some(links::steering(env.id, env.cores));
        Rc::new(Self {
            env: Rc::clone(env),
            links: PeerLinks::default(),
            nudges: NudgeTimer::default(),
            calls: PeerCalls::new(&dialing, steering, IDLE_CALLS_MAX),
            bulk_calls: PeerCalls::new(&bulk_dialing, steering, IDLE_CALLS_MAX),
            dialing,
            bulk_dialing,
            swept_ms: Cell::default(),
            answer_budget: Rc::new(CoreBudget::new(Arc::clone(&env.node.peer_answers))),
        })
    }

    /// An account for an answer while it arrives.
    pub fn answer_memory(&self) -> ConnectionBudget {
        ConnectionBudget::new(Rc::clone(&self.answer_budget))
    }

    pub async fn send_nudges(self: Rc<Self>) {
        self.nudges.run(|now| self.links.nudge(now)).await;
    }

    pub fn follow(self: &Rc<Self>, view: &View) {
        self.links.follow(self, view);
        for calls in [&self.calls, &self.bulk_calls] {
            calls.follow(view);
        }
    }

    pub fn set_security(&self, security: &Security) {
        for dialing in [&self.dialing, &self.bulk_dialing] {
            dialing.auth.replace(security.peer_auth.clone());
        }
    }

    pub fn deadlines(&self) -> [&Rc<Deadlines>; 2] {
        [&self.dialing.deadlines, &self.bulk_dialing.deadlines]
    }

    /// Ends the calls that are overdue, in a tick that is so `late`. Their time stops while this core stands still. Otherwise
    /// it would give up healthy owners after a freeze, and acknowledge writes that their reads then miss.
    pub fn sweep(&self, late: Duration) {
        let (uptime_ms, (last_ms, clock_ms)) = (self.env.uptime_ms(), self.swept_ms.get());
        let stood_ms = late.saturating_sub(LATE_TICK_MAX).as_millis() as u64;
        let clock_ms = clock_ms + (uptime_ms - last_ms).saturating_sub(stood_ms);
        // The deadlines of an idle core read the time themselves.
        let clock_ms = clock_ms.max(self.dialing.deadlines.now_ms());
        self.swept_ms.set((uptime_ms, clock_ms));
        self.deadlines().iter().for_each(|it| it.sweep(clock_ms));
    }

    pub fn tick(&self) {
        self.links.tick(&self.env.cluster.borrow());
    }

    pub fn publish(&self) {
        let counts = self.links.counts(&self.env.cluster.borrow());
        self.env
            .node
            .peer_counts
            .publish(self.env.id.index(), counts);
    }

    /// Posts the same to several nodes at once.
    pub fn ask_each(
        self: &Rc<Self>,
        nodes: impl Iterator<Item = NodeIx>,
        path: &'static str,
        body: &[u8],
    ) -> Replies<io::Result<Vec<u8>>> {
        let (mut replies, body) = (Replies::new(), Rc::<[u8]>::from(body));
        for node in nodes {
            let (peers, body) = (Rc::clone(self), Rc::clone(&body));
            replies.ask(async move { peers.post(Lane::Data, node, path, &body).await });
        }
        replies
    }

    /// Takes a connection to a node, with the timeouts of `lane`.
    pub fn begin_call(&self, lane: Lane, node: &Node) -> Call {
        // An idle core would not time the request out.
        self.env.note_activity();
        let calls = match lane {
            Lane::Data => &self.calls,
            Lane::Bulk => &self.bulk_calls,
        };
        calls.begin(&address_of(node))
    }

    /// Posts `body` to `path`, and returns the body of the answer. The node may get it twice.
    pub async fn post(
        &self,
        lane: Lane,
        node: NodeIx,
        path: &str,
        body: &[u8],
    ) -> io::Result<Vec<u8>> {
        let view = self.env.view();
        let peer = view.node(node).ok_or(io::ErrorKind::NotFound)?;
        let target = format!("{path}?{RECEIVER}{}&{SENDER}{}", peer.hash, view.process());
        let mut call = self.begin_call(lane, peer);
        // Held for the whole call, it could be left to this core to free.
        drop(view);
        let answer = call.send("POST", &target, body).await;
        call.end();
        answer
    }
}
