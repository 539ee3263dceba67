//! Routes time and news of slow owners to the operations that wait.
//!
//! One slow owner must not delay reads that the other owners can serve.
//!
//! A forwarded read chooses an owner that is not slow ([`crate::cluster::latency`]). If its owner
//! turns slow meanwhile, the next tick *hedges*: it asks another owner too, and the first answer
//! counts. A read asks no owner twice, and hedges only to ones that are not stalled. That bounds the
//! extra load.
//!
//! A conditional write that another owner has refused retries without waiting for a slow one. Its
//! first owner is passed over only once it is behind (`env::lagging`), which all nodes agree on.

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, DELAY_MS, LAPSE_MS, Runner, Wait};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;

impl Coordinator {
    /// Whether a peer has recently answered much more slowly than the others.
    #[inline]
    pub fn is_slow(&self, node: NodeIx) -> bool {
        self.env.is_slow(node)
    }

    /// Whether a peer has left this core behind.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.replica.is_behind()
    }

    /// The reachable peers that this core has left behind.
    pub fn peers_behind(&self) -> impl Iterator<Item = NodeIx> {
        self.env.peers_behind()
    }

    /// Records that a peer was late with a request that is no frame.
    pub fn note_slow(&mut self, node: NodeIx) {
        if let Some(link) = self.env.peers.links.get_mut(node.index()) {
            link.latency.note_late(self.env.steady.now());
        }
    }

    /// The number of reachable peers that are slow.
    pub fn slow_peers(&self) -> usize {
        let nodes = self.env.view.nodes().map(|(node, _)| node);
        nodes
            .filter(|&node| self.env.view.reachable(node) && self.env.is_slow(node))
            .count()
    }

    /// Finds late frames, and hedges the operations that wait for them.
    pub(super) fn hedge(&mut self) {
        let Self {
            env, quorum, paxos, ..
        } = self;
        if !env.check_latencies() {
            return;
        }
        for slot in env.operations.slots() {
            match env.operations.runner(slot) {
                Some(Runner::Quorum) => {
                    env.counters.hedges += u64::from(quorum.hedge_read(env, slot));
                    quorum.review_merged(env, slot);
                }
                Some(Runner::Paxos) => paxos.review_change(env, slot),
                Some(Runner::Batches) | None => {}
            }
        }
    }

    /// Leaves behind the owners that keep operations waiting, and lets those go on.
    pub(super) fn leave_laggards(&mut self, now: UnixMs) {
        let step_ms = self.env.peers.wait_clock.tick(self.env.steady.now());
        let waits = self.long_waits(self.env.peers.late_ms + DELAY_MS);
        self.env.judge_peers(step_ms, &waits);
        if waits.is_empty() {
            return;
        }
        let here = &mut Here::new(&mut self.env, &mut self.replica, now);
        for slot in here.env.operations.slots() {
            match here.env.operations.runner(slot) {
                Some(Runner::Quorum) => self.quorum.pass_over_laggards(here, slot),
                Some(Runner::Paxos) => {
                    self.paxos
                        .pass_over_first_owner(here.env, here.replica, slot)
                }
                Some(Runner::Batches) | None => {}
            }
        }
    }

    /// The longest wait for each peer that load does not explain, if it exceeds `least_ms`. Empty if none does.
    fn long_waits(&self, least_ms: u64) -> Vec<u64> {
        let Self {
            env, quorum, paxos, ..
        } = self;
        let mut waits = Vec::new();
        if env.operations.is_empty() && self.batches.is_empty() {
            return waits;
        }
        let is_behind = |wait: &Wait| !env.waits_for(wait.node);
        // A write has seen other owners answer. A first request has not, and may be late because of
        // this node's own network. That must not leave behind one peer after another.
        let blames_first = env.peers_behind().next().is_none();
        let first_owners = paxos.awaited_first_owners();
        let first_owners = first_owners.filter(|wait| blames_first || is_behind(wait));
        // A stampede makes a grantor late, and must not get a second lease for it.
        let grantors = quorum.awaited_grantors().filter(is_behind);
        let awaited = quorum.awaited_owners().chain(paxos.awaited_holders());
        // This node's other cores are never left behind.
        let awaited = awaited
            .chain(self.batches.awaited_owners(env))
            .chain(first_owners)
            .chain(grantors)
            .filter(|it| it.node != env.view.me());
        let now = env.peers.wait_clock.now();
        let awaited = awaited.map(|it| (it.node, now.since(it.since), it.follows_lapse));
        let for_room = env.waits_for_room().map(|(node, ms)| (node, ms, false));
        for (node, waited_ms, follows_lapse) in awaited.chain(for_room) {
            let waited_ms = waited_ms.saturating_sub(env.excused_ms(node));
            if waited_ms > least_ms {
                let waited_ms = waited_ms + LAPSE_MS * u64::from(follows_lapse);
                waits.resize(env.peers.links.len(), 0);
                waits[node.index()] = waited_ms.max(waits[node.index()]);
            }
        }
        waits
    }

    /// Restarts pending operations after a roster change. Earlier responses no longer count, but a write keeps its version.
    pub(super) fn restart_all(&mut self, now: UnixMs) {
        for slot in self.env.operations.slots() {
            self.restart(slot, false, now);
        }
    }

    pub(super) fn retry_refused(&mut self, now: UnixMs) {
        for call in self.env.operations.take_refused(self.env.steady.now()) {
            if let Call::Pending { slot, generation } = call
                && self
                    .env
                    .operations
                    .runner_of_call(slot as usize, generation)
                    .is_some()
            {
                self.restart(slot as usize, true, now);
            }
        }
    }

    pub(super) fn resume_paused(&mut self, now: UnixMs) {
        for call in std::mem::take(&mut self.env.operations.paused) {
            self.resume(call, now);
        }
    }

    pub(super) fn resume(&mut self, call: Call, now: UnixMs) {
        let Call::Pending { slot, generation } = call else {
            return;
        };
        let slot = slot as usize;
        let here = &mut Here::new(&mut self.env, &mut self.replica, now);
        match here.env.operations.runner_of_call(slot, generation) {
            Some(Runner::Quorum) => self.quorum.resume_write(here, slot),
            Some(Runner::Paxos) => self.paxos.resume(here.env, slot),
            Some(Runner::Batches) | None => {}
        }
    }

    /// Goes on with a read that has waited for a hold.
    #[cold]
    pub(super) fn resume_reader(&mut self, call: Call, now: UnixMs) {
        if let Call::Pending { slot, generation } = call
            && (self.env.operations).runner_of_call(slot as usize, generation)
                == Some(Runner::Quorum)
        {
            let here = &mut Here::new(&mut self.env, &mut self.replica, now);
            self.quorum.read_after_hold(here, slot as usize);
            self.vote_if_disputed(slot as usize);
        }
    }

    /// `waits` is true if the operation itself has asked for the retry.
    fn restart(&mut self, slot: usize, waits: bool, now: UnixMs) {
        let here = &mut Here::new(&mut self.env, &mut self.replica, now);
        match here.env.operations.runner(slot) {
            Some(Runner::Quorum) => {
                if !self.quorum.restart_plain(here, slot) {
                    return;
                }
                self.vote_if_disputed(slot);
            }
            Some(Runner::Paxos) => self.paxos.restart_change(slot, waits),
            Some(Runner::Batches) | None => return,
        }
        self.env.counters.roster_retries += 1;
    }

    /// Asserts that each waiting operation is in exactly one part, and that none has left a value
    /// buffered.
    pub(super) fn check_slots(&self) {
        let operations = &self.env.operations;
        debug_assert!(operations.slots().all(|slot| {
            let runner = operations.runner(slot);
            self.quorum.runs(slot) == (runner == Some(Runner::Quorum))
                && self.paxos.runs(slot) == (runner == Some(Runner::Paxos))
                && (runner != Some(Runner::Batches) || self.batches.runs(slot))
        }));
        debug_assert!(operations.waiting() > 0 || operations.collected_bytes == 0);
    }
}
