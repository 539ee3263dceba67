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

use super::Core;
use super::pubsub::Request;
use crate::clients::redis::messaging::{Link, LinkState, WRITE_MS_MAX, receive_redirected};
use crate::cluster::NodeIx;
use crate::cluster::pubsub::StreamId;
use crate::cluster::tracking::Relay;
use crate::runtime::{self, Alarm};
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

impl Core {
    fn lease_time(&self) -> Duration {
        self.node.settings.peer_timeout + LEASE_MARGIN
    }

    /// See [`JobService::open_link`](crate::clients::job::JobService::open_link).
    pub(super) async fn open_link(self: &Rc<Self>, link: &Rc<Link>) {
        if link.state.get() == LinkState::New {
            link.state.set(LinkState::Searching);
            if let Some(node) = self.find_target(link).await.filter(|_| !link.has_ended()) {
                link.state.set(LinkState::Open);
                return runtime::spawn(Rc::clone(self).relay(Rc::clone(link), node));
            }
            link.end();
        }
        while link.state.get() == LinkState::Searching {
            runtime::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Asks all nodes at once, and waits for no other than the one that has the target.
    async fn find_target(self: &Rc<Self>, link: &Link) -> Option<NodeIx> {
        let relay = Arc::new(Relay {
            user: Some(link.user.as_bytes().into()),
            ..self.relay_of(link, Vec::new())
        });
        let view = self.view();
        let nodes = view.nodes().map(|(node, _)| node);
        let nodes = Vec::from_iter(nodes.filter(|&node| view.reachable(node)));
        drop(view);
        let search = Rc::new((Cell::new(None), Cell::new(nodes.len()), Alarm::default()));
        for node in nodes {
            let (core, relay, search) = (Rc::clone(self), Arc::clone(&relay), Rc::clone(&search));
            runtime::spawn(async move {
                let (found, open, alarm) = &*search;
                if core.ask_node(node, Request::Relay(relay)).await == Some(true) {
                    found.set(Some(node));
                }
                open.set(open.get() - 1);
                alarm.ring();
            });
        }
        let (found, open, alarm) = &*search;
        while found.get().is_none() && open.get() > 0 {
            alarm.rung().await;
        }
        found.get()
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
        let (mut marks, began) = (link.mark_readers(), Instant::now());
        runtime::yield_to_io().await;
        loop {
            marks.retain(|(pushes, mark)| !pushes.has_written(*mark) && link.has_reader(pushes));
            if marks.is_empty() || began.elapsed() > Duration::from_millis(WRITE_MS_MAX) {
                break;
            }
            runtime::sleep(Duration::from_millis(1)).await;
        }
        for (pushes, _) in marks {
            self.counters.slow_receivers.add(pushes.close().into());
        }
    }

    /// Returns whether the target is on this core, and has missed nothing.
    pub(super) fn receive_relay(self: &Rc<Self>, relay: &Relay) -> bool {
        let name = (relay.target, relay.from);
        let known = self.targets.0.borrow().get(&name).cloned();
        let lease = match &relay.user {
            Some(user) => (self.find_redis_client(relay.target, user))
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
            (self.counters.slow_receivers).add((why == NotQueued::TooSlow).into());
            self.register.close(lease.slot, relay.target);
        }
        queued.is_ok()
    }

    fn grant_lease(self: &Rc<Self>, name: (u64, StreamId), slot: usize) -> Rc<Lease> {
        let renewed = Cell::new(Instant::now());
        let lease = Rc::new(Lease { slot, renewed });
        self.targets.0.borrow_mut().insert(name, Rc::clone(&lease));
        let (core, watched, target) = (Rc::clone(self), Rc::clone(&lease), name.0);
        runtime::spawn(async move {
            while core.register.profile_at(slot, target).is_some()
                && watched.renewed.get().elapsed() < core.lease_time()
            {
                runtime::sleep(HEARTBEAT).await;
            }
            core.targets.0.borrow_mut().remove(&name);
            let was_open = core.register.close(slot, target);
            core.counters.subscriber_gaps.add(was_open.into());
        });
        lease
    }
}
