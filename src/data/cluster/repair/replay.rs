//! Hinted handoff: sends a peer the writes that it missed.

use super::{Call, Coordinator, Lane};
use crate::clock::UnixMs;
use crate::cluster::activity::{Activity, Done};
use crate::cluster::message::PeerOp;
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

impl Coordinator {
    pub(super) fn replay_hints(&mut self, node: NodeIx, now: UnixMs) {
        let link = &mut self.peers.links[node.index()];
        if link.replaying > 0 || !link.bulk.is_up() || !self.view.reachable(node) {
            return;
        }
        let fresh = planted(Mutation::RestampHints).then(|| self.local.stamp(now));
        for (number, mut write) in self.hints.oldest(node) {
            write.version = fresh.unwrap_or(write.version);
            if !link.bulk.push(Call::Hint { number }, &PeerOp::Apply(write)) {
                break;
            }
            link.replaying += 1;
        }
        if link.replaying > 0 {
            link.replay_sent = link.replaying as u64;
            link.replay_taken = 0;
            link.replay_began = self.steady.now();
            self.peers.dirty.push((node, Lane::Bulk));
        }
    }

    /// Completes one hint. After the last, replays more at once unless the peer accepted none.
    pub(super) fn hint_done(&mut self, node: NodeIx, now: UnixMs) {
        let link = &mut self.peers.links[node.index()];
        link.replaying -= 1;
        if link.replaying > 0 {
            return;
        }
        let (sent, taken) = (link.replay_sent, link.replay_taken);
        let took_ms = self.steady.now().since(link.replay_began);
        self.activities.add(Activity {
            node: Some(node),
            took_ms,
            failed: taken == 0,
            done: Done::HintReplay { sent, taken },
        });
        if taken > 0 {
            self.replay_hints(node, now);
        }
    }
}
