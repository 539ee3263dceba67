//! Takes redirected invalidations to their target, on any core of any node.
//!
//! ```text
//!  the clients' core                                   the target's core
//!  Link ─► Relay: keys, or none as a heartbeat ──────► renews a lease ─► the target's pushes
//!  its clients are told if none is taken in time       the target is closed if the lease runs out
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Messaging;
use super::exchange::Request;
use crate::cluster::NodeIx;
use crate::cluster::pubsub::StreamId;
use crate::cluster::tracking::Relay;
use crate::node::core::peers::Replies;
use crate::redis::messaging::{Link, LinkState, WRITE_MS_MAX, receive_redirected};
use crate::runtime;
use crate::server::pushes::NotQueued;

/// How often a link without keys shows that it is there, and its target looks at the lease.
const HEARTBEAT: Duration = Duration::from_millis(250);

/// A lease lasts for one peer timeout and this, which covers a heartbeat that waits for replies.
const LEASE_MARGIN: Duration = Duration::from_millis(1_250);

/// The leases of this core's targets, by their ID and the core that relays to them.
#[derive(Default)]
pub(super) struct Targets(RefCell<BTreeMap<(u64, StreamId), Rc<Lease>>>);

struct Lease {
    /// The target's place in the register.
    slot: usize,
    renewed: Cell<Instant>,
}

impl Messaging {
    fn lease_time(&self) -> Duration {
        self.env.node.settings.peer_timeout + LEASE_MARGIN
    }

    /// See [`JobService::open_link`](crate::job::JobService::open_link).
    pub async fn open_link(self: &Rc<Self>, link: &Rc<Link>) {
        if link.state.get() == LinkState::New {
            link.state.set(LinkState::Searching);
            if let Some(node) = self.find_target(link).await.filter(|_| !link.has_ended()) {
                link.state.set(LinkState::Open);
                return runtime::spawn(Rc::clone(self).relay(Rc::clone(link), node));
            }
            link.end();
        }
        runtime::wait_until(Duration::MAX, || link.state.get() != LinkState::Searching).await;
    }

    /// Asks all nodes at once, and waits for no other than the one that has the target.
    async fn find_target(self: &Rc<Self>, link: &Link) -> Option<NodeIx> {
        let relay = Arc::new(Relay {
            user: Some(link.user.as_bytes().into()),
            ..self.relay_of(link, Vec::new())
        });
        let (view, mut replies) = (self.env.view(), Replies::new());
        for (node, _) in view.nodes().filter(|(node, _)| view.reachable(*node)) {
            let (messaging, request) = (Rc::clone(self), Request::Relay(Arc::clone(&relay)));
            replies.ask(async move { (node, messaging.ask_node(node, request).await) });
        }
        drop(view);
        loop {
            if let (node, Some(true)) = replies.next().await? {
                return Some(node);
            }
        }
    }

    fn relay_of(&self, link: &Link, keys: Vec<Box<[u8]>>) -> Relay {
        Relay {
            from: self.pubsub.stream,
            target: link.target,
            user: None,
            keys,
        }
    }

    async fn relay(self: Rc<Self>, link: Rc<Link>, node: NodeIx) {
        let mut renewed = Instant::now();
        while !link.has_ended() {
            link.alarm.pause(HEARTBEAT).await;
            let keys = link.take_keys();
            if !keys.is_empty() {
                self.await_replies(&link).await;
            }
            let relay = Arc::new(self.relay_of(&link, keys));
            while !link.has_ended() {
                match self
                    .ask_node(node, Request::Relay(Arc::clone(&relay)))
                    .await
                {
                    Some(true) => {
                        renewed = Instant::now();
                        break;
                    }
                    None if renewed.elapsed() < self.lease_time() => {
                        runtime::sleep(HEARTBEAT).await
                    }
                    Some(false) | None => link.end(),
                }
            }
        }
    }

    /// Waits until the link's clients have got the replies to their reads so far, or are disconnected.
    async fn await_replies(&self, link: &Link) {
        let mut marks = link.mark_readers();
        runtime::yield_to_io().await;
        let have_replies = || {
            marks.retain(|(pushes, mark)| !pushes.has_written(*mark) && link.has_reader(pushes));
            marks.is_empty()
        };
        runtime::wait_until(Duration::from_millis(WRITE_MS_MAX), have_replies).await;
        for (pushes, _) in marks {
            self.env.counters.slow_receivers.add(pushes.close().into());
        }
    }

    /// Returns whether the target is on this core, and has missed nothing.
    pub(super) fn receive_relay(self: &Rc<Self>, relay: &Relay) -> bool {
        let name = (relay.target, relay.from);
        let known = self.targets.0.borrow().get(&name).cloned();
        let lease = match &relay.user {
            Some(user) => (self.register.find_redis_client(relay.target, user))
                .map(|slot| known.unwrap_or_else(|| self.grant_lease(name, slot))),
            None => known,
        };
        let Some(lease) = lease else {
            return false;
        };
        let Some(target) = self.register.profile_at(lease.slot, relay.target) else {
            return false;
        };
        lease.renewed.set(Instant::now());
        let queued = (relay.keys.iter()).try_for_each(|key| receive_redirected(&target, key));
        if let Err(why) = queued {
            (self.env.counters.slow_receivers).add((why == NotQueued::TooSlow).into());
            self.register.close(lease.slot, relay.target);
        }
        queued.is_ok()
    }

    fn grant_lease(self: &Rc<Self>, name: (u64, StreamId), slot: usize) -> Rc<Lease> {
        let renewed = Cell::new(Instant::now());
        let lease = Rc::new(Lease { slot, renewed });
        self.targets.0.borrow_mut().insert(name, Rc::clone(&lease));
        let (messaging, watched, target) = (Rc::clone(self), Rc::clone(&lease), name.0);
        runtime::spawn(async move {
            while messaging.register.profile_at(slot, target).is_some()
                && watched.renewed.get().elapsed() < messaging.lease_time()
            {
                runtime::sleep(HEARTBEAT).await;
            }
            messaging.targets.0.borrow_mut().remove(&name);
            let was_open = messaging.register.close(slot, target);
            messaging.env.counters.subscriber_gaps.add(was_open.into());
        });
        lease
    }
}
