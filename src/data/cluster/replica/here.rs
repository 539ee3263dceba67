//! What the parts above `replica` act on during one event.

use super::Replica;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Env, Lane};
use crate::cluster::message::{PeerOp, WriteOp};
use crate::cluster::view::NodeIx;
use crate::hash::KeyHash;

/// This core, and the time.
#[derive(Debug)]
pub struct Here<'a> {
    pub env: &'a mut Env,
    pub replica: &'a mut Replica,
    pub now: UnixMs,
}

impl<'a> Here<'a> {
    #[inline]
    pub fn new(env: &'a mut Env, replica: &'a mut Replica, now: UnixMs) -> Self {
        Self { env, replica, now }
    }

    /// See [`Replica::take_in`].
    pub fn take_in(&mut self, hash: KeyHash, write: &WriteOp<'_>) {
        self.replica.take_in(self.env, hash, write, self.now);
    }

    /// The same for [a copy of another owner's item](Replica::take_copy).
    pub fn take_copy(&mut self, hash: KeyHash, write: &WriteOp<'_>) {
        let now = self.now;
        let store = |replica: &mut Replica, env: &mut Env| replica.take_in(env, hash, write, now);
        self.replica.take_copy(self.env, (hash, write), now, store);
    }

    /// Has an owner, which may be this node, carry out an operation whose answer nobody needs.
    pub fn tell(&mut self, owner: NodeIx, hash: KeyHash, op: &PeerOp<'_>) {
        let Self { env, replica, now } = self;
        if !env.is_local(owner, hash) {
            env.push(owner, Lane::Data, Call::Repair, op);
            return;
        }
        match op {
            PeerOp::Apply(write) => self.take_in(hash, write),
            PeerOp::Withdraw { ballot, .. } => replica.take_withdrawal(hash, *ballot),
            PeerOp::Prepare(op) => _ = replica.promise(env, hash, op, *now),
            PeerOp::Accept {
                configuration,
                made_from,
                write,
            } => {
                replica.accept(env, hash, *configuration, *made_from, write, *now);
            }
            _ => debug_assert!(false, "{op:?} is only for peers"),
        }
    }
}
