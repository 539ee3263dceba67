//! Keeps a core that has stood still from reading alone, until its peers have told it that it is current.
//!
//! A writer leaves an owner behind after about 60 ms (`env::lagging`), and a stalled owner finds its clients' reads
//! beside that notice. A core cannot tell a stall from a sleep, so it trusts its items only while its ticks follow
//! each other closely. After a gap, the first read makes it ask every peer. Reads go to a quorum meanwhile.
//!
//! ```text
//!          a gap between ticks            a read               every call has ended
//!   Sure ─────────────────────► Unsure ───────────► Asking ───────────────────────► Sure
//! ```

use crate::clock::UnixMs;
use crate::cluster::env::{Call, Env, Lane};
use crate::cluster::message::PeerOp;
use crate::mutation::{Mutation, planted};

/// The longest gap between two ticks in which no peer can have left this core behind.
pub const STALL_MS: u64 = 50;

/// A core goes on ticking for so long after a read, so that the next one need not ask.
const AWAKE_MS: u64 = 10_000;

const FOREVER: UnixMs = UnixMs(u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Sure,
    Unsure,
    /// So many peers have yet to answer.
    Asking(usize),
}

#[derive(Debug)]
pub struct Stalls {
    state: State,
    /// Counts the gaps. An answer counts only for the gap that it was asked after.
    gap: u32,
    /// When this core last ran. `None` while no peer could leave it behind.
    ran_at: Option<UnixMs>,
    /// Derived from the above, so that a read compares one number.
    sure_until: UnixMs,
    awake_until: UnixMs,
    /// The shard's count of reads at the last tick.
    reads: u64,
}

impl Default for Stalls {
    fn default() -> Self {
        Self {
            state: State::Sure,
            gap: 0,
            ran_at: None,
            sure_until: FOREVER,
            awake_until: UnixMs(0),
            reads: 0,
        }
    }
}

impl Stalls {
    /// Whether this core would know by now if a peer had left it behind.
    #[inline]
    pub fn is_sure(&self, now: UnixMs) -> bool {
        now <= self.sure_until
    }

    /// Whether it has to go on ticking.
    pub fn stays_awake(&self, now: UnixMs) -> bool {
        self.ran_at.is_some() && now < self.awake_until
    }

    /// Call it with each tick and each view.
    pub fn review(&mut self, env: &mut Env, now: UnixMs) {
        let (view, stall_ms) = (&env.view, env.config.stall_ms);
        let is_needed = !view.solo() && view.replication() > 1;
        let ran_at = std::mem::replace(&mut self.ran_at, is_needed.then_some(now));
        if !is_needed || planted(Mutation::OverlookStall) {
            self.state = State::Sure;
        } else if ran_at.is_some_and(|at| at.0.abs_diff(now.0) > stall_ms) {
            (self.state, self.gap) = (State::Unsure, self.gap.wrapping_add(1));
            env.local.shard_mut().permits_mut().revoke_all();
        }
        let reads = env.local.shard().stats().gets;
        if std::mem::replace(&mut self.reads, reads) != reads {
            self.awake_until = UnixMs(now.0 + AWAKE_MS);
        }
        self.publish(env);
    }

    /// Asks the peers whether they have left this core behind, unless it has since the last gap.
    #[cold]
    pub fn ask(&mut self, env: &mut Env, now: UnixMs) {
        self.review(env, now);
        self.awake_until = UnixMs(now.0 + AWAKE_MS);
        if self.state != State::Unsure {
            return;
        }
        let (call, owner) = (Call::Standing { gap: self.gap }, env.view.process());
        let peers = env.view.nodes().map(|(node, _)| node);
        let mut peers = Vec::from_iter(peers.filter(|&node| node != env.view.me()));
        peers.retain(|&node| env.push(node, Lane::Data, call, &PeerOp::Standing { owner }));
        self.await_answers(env, peers.len());
    }

    /// Counts an answer, or a call that has failed. Membership finds out if this node is cut off.
    pub fn call_ended(&mut self, env: &mut Env, gap: u32) {
        if let State::Asking(open) = self.state
            && gap == self.gap
        {
            self.await_answers(env, open - 1);
        }
    }

    fn await_answers(&mut self, env: &mut Env, open: usize) {
        self.state = match open {
            0 => State::Sure,
            _ => State::Asking(open),
        };
        self.publish(env);
    }

    /// Other cores may read their copies of this core's items for just as long.
    fn publish(&mut self, env: &mut Env) {
        self.sure_until = match self.ran_at {
            _ if planted(Mutation::OverlookStall) => FOREVER,
            None => FOREVER,
            Some(at) if self.state == State::Sure => {
                UnixMs(at.0.saturating_add(env.config.stall_ms))
            }
            Some(_) => UnixMs(0),
        };
        env.local
            .shard_mut()
            .permits_mut()
            .set_good_until(self.sure_until);
    }
}
