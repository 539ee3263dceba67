//! Tells subscribers that a slot has moved, or that their primary has changed.

use super::{Messaging, push_confirmation};
use crate::cluster::pubsub::Topic;
use crate::redis::cluster::sentinels::{KnownPrimary, SWITCH_CHANNEL, is_channel};
use crate::redis::cluster::{Library, Routing};
use crate::redis::reply::{Resp, push_bulk, push_length};

impl Messaging {
    /// Ends the subscriptions whose slots have left the shard, as Redis does. The client subscribes at
    /// the new shard, and would otherwise get each message twice.
    pub fn end_moved_subscriptions(&mut self, routing: &Routing, resp: Resp, out: &mut Vec<u8>) {
        if !routing.ends_subscriptions(Library::of(&self.profile.labels.borrow())) {
            return;
        }
        for name in self.names(Topic::ShardChannel) {
            if routing.has_lost(&name) {
                self.unsubscribe(Topic::ShardChannel, &name);
                push_confirmation(
                    out,
                    "sunsubscribe",
                    Some(&name),
                    self.count(Topic::ShardChannel),
                    resp,
                );
            }
        }
    }

    /// Whether it listens to nothing but the channels of Sentinel.
    pub fn only_discovers(&self) -> bool {
        let [channels, others @ ..] = &self.names;
        channels.iter().all(|it| is_channel(it))
            && others.iter().all(|it| it.is_empty())
            && !self.has_audience()
    }

    /// The beginning of the push that announces a new primary, if the client has subscribed to that.
    pub fn switch_head(&self) -> Option<&'static [&'static [u8]]> {
        let [channels, patterns, _] = &self.names;
        if channels.contains(SWITCH_CHANNEL) {
            return Some(&[b"message", SWITCH_CHANNEL]);
        }
        // Any other subscriber of all channels is an application, which expects only its own messages.
        let is_meant = patterns.contains(&b"*"[..])
            && Library::of(&self.profile.labels.borrow()).hears_switch_by_pattern;
        is_meant.then_some(&[b"pmessage", b"*", SWITCH_CHANNEL])
    }

    pub fn announce_switch(&self, primary: &mut KnownPrimary, resp: Resp, out: &mut Vec<u8>) {
        if let Some(head) = self.switch_head()
            && let Some(addresses) = primary.switch(&self.broker.sentinels.borrow())
        {
            for name in &primary.names {
                push_length(out, resp.push_marker(), head.len() + 1);
                head.iter().for_each(|word| push_bulk(out, word));
                push_bulk(out, &[name, addresses.as_bytes()].concat());
            }
        }
    }
}
