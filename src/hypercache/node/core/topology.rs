//! Keeps what clients of Redis Cluster and Sentinel are told in step with the view.

use std::rc::Rc;

use super::Core;
use crate::clients::redis::cluster::SlotMap;
use crate::clients::redis::cluster::sentinels::Sentinels;
use crate::cluster::View;
use crate::runtime;

/// An empty cluster is still being founded for so long, and its maps are not remembered.
const FOUNDING_HEARTBEATS: u32 = 10;

impl Core {
    pub(super) fn follow_topology(&self, old: &View, view: &View) {
        let settings = &self.node.settings;
        let broker = Rc::clone(&self.pubsub.broker);
        broker.set_sentinels(Sentinels::of(view));
        let (Some(current), Some(own)) = (self.slot_map.clone(), &self.node.cluster_port) else {
            return;
        };
        let is_founded = !self.cluster.borrow().local().shard().is_empty()
            || self.counters.subscriptions.get() > 0
            || self.started.elapsed() > settings.heartbeat * FOUNDING_HEARTBEATS;
        if current.set(SlotMap::of(view, own, settings), old.joined() && is_founded) {
            let generation = current.generation();
            broker.notify_sharded();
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
}
