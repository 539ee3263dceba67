//! Hinted handoff: sends a peer the writes that it missed.

use super::Repair;
use crate::clock::{SteadyMs, UnixMs};
use crate::cluster::activity::{Activity, Done};
use crate::cluster::env::{Call, Env, Lane, PeerAnswer};
use crate::cluster::message::{Answer, PeerOp, Refusal};
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

/// Maximum hints expired per node and tick.
const EXPIRE_STEPS: usize = 256;

/// The current replay to one peer.
#[derive(Debug, Default)]
pub struct Replay {
    /// Hints that still await a response.
    open: usize,
    sent: u64,
    taken: u64,
    began: SteadyMs,
}

impl Repair {
    /// Drops expired hints, and replays the others if that is due.
    pub(in crate::cluster) fn tick_hints(&mut self, env: &mut Env, now: UnixMs) {
        let steady = env.steady.now();
        env.peers.hints.expire(steady, EXPIRE_STEPS);
        for node in env.peers.hints.take_lost() {
            self.hurry(node);
            env.peers.links[node.index()].lag.note_lost_hints();
        }
        if self.next_replay <= steady {
            self.next_replay = steady.later(env.config.hint_replay_ms);
            self.replays
                .resize_with(env.peers.links.len(), Replay::default);
            for index in 0..env.peers.links.len() {
                self.replay_hints(env, NodeIx(index as u16), now);
            }
        }
    }

    fn replay_hints(&mut self, env: &mut Env, node: NodeIx, now: UnixMs) {
        let link = &mut env.peers.links[node.index()];
        let replay = &mut self.replays[node.index()];
        if replay.open > 0 || !link.bulk.is_up() || !env.view.reachable(node) {
            return;
        }
        let fresh = planted(Mutation::RestampHints).then(|| env.local.stamp(now));
        for (number, mut write) in env.peers.hints.oldest(node) {
            write.version = fresh.unwrap_or(write.version);
            if !link.bulk.push(Call::Hint { number }, &PeerOp::Apply(write)) {
                break;
            }
            link.bulk.span_cores_if(|| env.spans_cores);
            replay.open += 1;
        }
        if replay.open > 0 {
            replay.sent = replay.open as u64;
            replay.taken = 0;
            replay.began = env.steady.now();
            env.peers.dirty.push((node, Lane::Bulk));
        }
    }

    pub(in crate::cluster) fn hint_answered(
        &mut self,
        env: &mut Env,
        number: u64,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let taken = matches!(
            answer,
            Answer::Stored { .. } | Answer::Stale { .. } | Answer::Refused(Refusal::Pulling)
        );
        self.replays[node.index()].taken += u64::from(taken);
        let partition = op.partition();
        match answer {
            _ if taken => env.peers.hints.replayed(node, number),
            // Temporary: keep the hint for the next replay.
            Answer::Refused(Refusal::Skewed | Refusal::NotJoined) => {}
            // The peer may not know yet that it is an owner.
            Answer::Refused(Refusal::NotOwner) if env.view.takes(node, partition) => {}
            _ => env.peers.hints.refused(node, number),
        }
        self.hint_done(env, node, now);
    }

    /// Completes one hint. After the last, replays more at once unless the peer accepted none.
    pub(in crate::cluster) fn hint_done(&mut self, env: &mut Env, node: NodeIx, now: UnixMs) {
        let replay = &mut self.replays[node.index()];
        debug_assert!(replay.open > 0, "a hint is answered once");
        replay.open -= 1;
        if replay.open > 0 {
            return;
        }
        let (sent, taken) = (replay.sent, replay.taken);
        let took_ms = env.steady.now().since(replay.began);
        env.activities.add(Activity {
            node: Some(node),
            took_ms,
            failed: taken == 0,
            done: Done::HintReplay { sent, taken },
        });
        if taken > 0 {
            self.replay_hints(env, node, now);
        }
    }
}
