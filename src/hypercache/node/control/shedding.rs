//! Decides how many connections this node closes once a member of its zone has joined or restarted.
//!
//! A Service chooses a node only for a new connection, so pools would stay with the old nodes. A closed connection
//! comes back to any node of the zone, this one included. So each crowded node keeps as many as the emptiest has, and the
//! rest spreads evenly in one round.
//!
//! A round takes only connections that are older than the member's readiness. So it ends, even if all come back.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Control;
use crate::cluster::View;
use crate::cluster::membership::State;
use crate::cluster::view::Node;
use crate::node::core::Shed;
use crate::node::figures::{Figures, Topic};
use crate::node::messages::CoreMessage;
use crate::runtime::{self, oneshot};

/// How long a Service may take to send connections to a member that is ready.
const ROUTED_HEARTBEATS: u32 = 10;

/// A node is crowded if it has a quarter more than its share, and at least so many more.
const EXCESS_MIN: u64 = 4;

/// How many connections are chosen in a heartbeat. Once clients are seen to move, that doubles up to the limit, which spreads logins and handshakes.
const STEP_FIRST: u64 = 16;
const STEP_MAX: u64 = 256;

/// After fewer closes, chance may have led all clients back.
const EVIDENCE_MIN: u64 = 12;

/// The open connections in a zone.
#[derive(Clone, Debug)]
struct Load {
    own: u64,
    /// Of the other nodes that are ready.
    others: Vec<u64>,
}

impl Load {
    fn fewest(&self) -> u64 {
        self.others.iter().copied().fold(self.own, u64::min)
    }

    /// How many connections this node should close.
    fn surplus(&self) -> u64 {
        let share = (self.own + self.others.iter().sum::<u64>()) / (1 + self.others.len() as u64);
        match self.own >= share + EXCESS_MIN.max(share / 4) {
            true => self.own - self.fewest(),
            false => 0,
        }
    }

    /// Whether the clients of `closed` connections have come back here, as those do that know this node's address.
    fn has_not_moved_since(&self, before: &Self, closed: u64) -> bool {
        let chance = closed / 8;
        closed >= EVIDENCE_MIN
            && self.own + chance >= before.own
            && self.fewest() <= before.fewest() + chance
    }
}

/// A round that waits until the Service knows the new members.
struct Round {
    opened_before: Instant,
    due: Instant,
}

/// The other members that the Service may choose instead of this node. Nodes without a zone count as one zone.
fn neighbours(view: &View) -> impl Iterator<Item = &Node> {
    let zone = view.node(view.me()).map(|me| me.zone);
    let others = view.nodes().filter(|(ix, _)| *ix != view.me());
    others
        .map(|(_, node)| node)
        .filter(move |it| Some(it.zone) == zone && it.state != State::Dead && !it.draining)
}

impl Control {
    pub(super) async fn shed_after_arrivals(self: Rc<Self>) {
        let (changes, heartbeat) = (self.watch(), self.node.settings.heartbeat);
        // The processes that have been seen ready, and when the others were last seen unready.
        let (mut ready, mut looked_at) = (BTreeSet::new(), Instant::now());
        let mut round: Option<Round> = None;
        loop {
            let (view, now) = (self.view(), Instant::now());
            ready.retain(|&process| view.knows(process));
            let new = Vec::from_iter(neighbours(&view).filter(|it| !ready.contains(&it.process)));
            if new.is_empty() && round.is_none() {
                drop(view);
                changes.rung().await;
                looked_at = Instant::now();
                continue;
            }
            for node in new {
                if self.figures_if_ready(node).await.is_some() {
                    ready.insert(node.process);
                    round = Some(Round {
                        opened_before: looked_at,
                        due: now + heartbeat * ROUTED_HEARTBEATS,
                    });
                }
            }
            looked_at = now;
            if let Some(round) = round.take_if(|round| round.due <= now) {
                self.shed(round.opened_before).await;
            }
            runtime::sleep(heartbeat).await;
        }
    }

    async fn shed(&self, opened_before: Instant) {
        if self.open_connections() < EXCESS_MIN {
            return;
        }
        let (before, closed_before) = (self.load().await, self.shed_connections());
        let (mut left, mut step) = (before.surplus(), STEP_FIRST);
        while left > 0 && !self.membership.borrow().draining() {
            let chosen = self.have_cores_shed(left.min(step), opened_before).await;
            if chosen == 0 {
                return;
            }
            if left == before.surplus() {
                let (open, fewest) = (before.own, before.fewest());
                tracing::info!(open, fewest, "shedding connections");
            }
            left -= chosen;
            runtime::sleep(self.node.settings.heartbeat).await;
            let closed = self.shed_connections() - closed_before;
            let now = self.load().await;
            if now.has_not_moved_since(&before, closed) {
                return tracing::info!(closed, "shedding stopped: the clients come back");
            }
            if closed >= EVIDENCE_MIN {
                step = STEP_MAX.min(2 * step);
            }
            // The new member has gone again.
            if now.others.len() < before.others.len() {
                return;
            }
        }
    }

    /// Returns how many connections the cores have chosen.
    async fn have_cores_shed(&self, count: u64, opened_before: Instant) -> u64 {
        let mut left = count;
        let mailboxes = &self.node.mailboxes;
        for (cores_left, mailbox) in (1..=mailboxes.len() as u64).rev().zip(mailboxes) {
            let (chosen, told) = oneshot::channel();
            let order = Shed {
                count: left.div_ceil(cores_left),
                opened_before,
                chosen,
            };
            if left > 0 && mailbox.try_send(CoreMessage::Shed(Box::new(order))).is_ok() {
                left -= told.await.unwrap_or(0);
            }
        }
        count - left
    }

    async fn load(&self) -> Load {
        let (view, mut others) = (self.view(), Vec::new());
        for node in neighbours(&view) {
            let figures = self.figures_if_ready(node).await;
            others.extend(figures.and_then(|it| it.connections));
        }
        Load {
            own: self.open_connections(),
            others,
        }
    }

    async fn figures_if_ready(&self, node: &Node) -> Option<Figures> {
        let figures = serde_json::from_value(self.ask_peer(node, Topic::Figures).await?);
        figures.ok().filter(|it: &Figures| it.unready.is_none())
    }

    fn open_connections(&self) -> u64 {
        self.node.connections.load(Ordering::Relaxed) as u64
    }

    fn shed_connections(&self) -> u64 {
        let cores = self.node.counters.iter();
        cores.map(|core| core.connections_shed.get()).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn load(own: u64, others: &[u64]) -> Load {
        Load {
            own,
            others: others.to_vec(),
        }
    }

    #[test]
    fn a_crowded_node_keeps_as_many_as_the_emptiest() {
        assert_eq!(load(16, &[0]).surplus(), 16);
        assert_eq!(load(100, &[90, 10]).surplus(), 90);
        assert_eq!(load(400, &[400, 400, 0]).surplus(), 400);
    }

    #[test]
    fn a_node_near_its_share_closes_nothing() {
        assert_eq!(load(120, &[80]).surplus(), 0);
        assert_eq!(load(6, &[0]).surplus(), 0);
        assert_eq!(load(0, &[16]).surplus(), 0);
        assert_eq!(load(1000, &[]).surplus(), 0);
    }

    #[test]
    fn clients_that_come_back_end_a_round() {
        let has_not_moved = |now: Load, closed| now.has_not_moved_since(&load(100, &[0]), closed);
        assert!(has_not_moved(load(100, &[0]), 16));
        assert!(has_not_moved(load(99, &[1]), 16));
        assert!(!has_not_moved(load(100, &[0]), 3), "it may be chance");
        assert!(!has_not_moved(load(92, &[8]), 16));
        assert!(!has_not_moved(load(84, &[0]), 16), "they are still idle");
        assert!(!has_not_moved(load(120, &[36]), 16), "the pools grow");
    }

    proptest! {
        #[test]
        fn one_round_evens_out_a_grown_zone(each in 24..10_000_u64, old in 1..=3_usize, new in 1..=3_usize) {
            let counts = [vec![each; old], vec![0; new]].concat();
            let surplus = |node: usize| {
                let mut others = counts.clone();
                load(others.remove(node), &others).surplus()
            };
            let back = (0..old + new).map(surplus).sum::<u64>() / (old + new) as u64;
            let after = BTreeSet::from_iter((0..old + new).map(|it| counts[it] - surplus(it) + back));
            prop_assert_eq!(after.len(), 1);
        }
    }
}
