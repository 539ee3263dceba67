//! Keeps what clients of Redis Cluster and Sentinel are told in step with the view, and with the other nodes.

use std::rc::Rc;

use super::Serving;
use crate::cluster::coordinator::Lane;
use crate::cluster::membership::State;
use crate::cluster::pubsub::{Question, Selection, Topic};
use crate::cluster::{NodeIx, View};
use crate::node::core::peers::Replies;
use crate::peers::{MAP_READS_PATH, SUBSCRIPTIONS_PATH};
use crate::redis::cluster::SlotMap;
use crate::redis::cluster::map_reads::{MapRead, MapsGiven};
use crate::redis::cluster::sentinels::{Probe, Sentinels};
use crate::runtime;

/// A listing waits for the records of other nodes for 1/N of the peer timeout.
const MAP_READS_SHARE: u32 = 10;

/// A probe is sent on a second connection too, so that one lost packet does not change a client's primary.
const PROBES: usize = 2;
/// Each of them is awaited for 1/N of the peer timeout.
const PROBE_SHARE: u32 = 25;

/// An empty cluster is still being founded for so long, and its maps are not remembered.
const FOUNDING_HEARTBEATS: u32 = 10;

impl Serving {
    pub fn follow_topology(&self, old: &View, view: &View) {
        let settings = &self.env.node.settings;
        let broker = self.messaging.broker();
        broker.set_sentinels(Sentinels::of(view));
        let (Some(current), Some(own)) = (self.slot_map.clone(), &self.env.node.cluster_port)
        else {
            return;
        };
        // A node that has left is not in its own view, which may then be empty. It keeps its last map.
        if view.node(view.me()).is_none() {
            return;
        }
        let is_founded = !self.env.cluster.borrow().local().shard().is_empty()
            || self.env.counters.subscriptions.get() > 0
            || self.env.started.elapsed() > settings.heartbeat * FOUNDING_HEARTBEATS;
        let is_new_generation =
            current.set(SlotMap::of(view, own, settings), old.joined() && is_founded);
        // The maps of a draining node are one generation, and only a later one may have a shard to send clients to.
        broker.notify_sharded();
        if is_new_generation {
            let generation = current.generation();
            runtime::spawn(async move {
                // The subscribers will ask other nodes for the new map.
                runtime::sleep(current.patience).await;
                if current.generation() == generation {
                    current.has_spread.set(true);
                    broker.notify_sharded();
                }
            });
        }
    }

    /// Asks a node for the subscribers of no channel, which every release with Sentinel answers.
    pub(super) async fn probe(&self, node: NodeIx) -> Probe {
        let question = Question {
            topic: Topic::Channel,
            selection: Selection::Named(Vec::new()),
        };
        let mut answers = Replies::new();
        for _ in 0..PROBES {
            let (peers, body) = (Rc::clone(&self.peers), question.encode());
            answers.ask(async move {
                peers
                    .post(Lane::Data, node, SUBSCRIPTIONS_PATH, &body)
                    .await
            });
            let limit = self.env.node.settings.peer_timeout / PROBE_SHARE;
            if let Some(answer) = runtime::timeout(limit, answers.next()).await.flatten() {
                return answer.map_or(Probe::Refused, |_| Probe::Answered);
            }
        }
        Probe::Silent
    }

    /// Which maps this node and the other live ones have given to a reader.
    pub(super) async fn maps_given(&self, read: MapRead) -> MapsGiven {
        let (view, mut given) = (self.env.view(), self.env.node.map_reads.given(read));
        if given == MapsGiven::Another {
            return MapsGiven::Another;
        }
        let others = view.nodes().filter(|(ix, node)| {
            *ix != view.me() && node.cluster_port.is_some() && node.state != State::Dead
        });
        let mut answers =
            self.peers
                .ask_each(others.map(|(ix, _)| ix), MAP_READS_PATH, &read.encode());
        drop(view);
        let of_all = async {
            while let Some(answer) = answers.next().await {
                given = given.max(MapsGiven::decode(&answer.unwrap_or_default()));
            }
            given
        };
        let limit = self.env.node.settings.peer_timeout / MAP_READS_SHARE;
        let of_all = runtime::timeout(limit, of_all).await;
        of_all.unwrap_or(MapsGiven::Another)
    }
}
