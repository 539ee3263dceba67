//! The channels of key events, and which events some subscriptions can get.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::channels::{KEYEVENT, KEYSPACE, may_begin_with};
use crate::cluster::key_events::{Interests, KeyEvent};
use crate::cluster::pubsub::{Message, MessageKind, Topic};
use crate::commands::Event;
use crate::keyspace::glob::{literal_len, matches_redis};

/// A core with more such names wants all events. Telling which would take too long.
const NAMES_MAX: usize = 256;

/// Channels and patterns that [may carry events](super::channels::may_carry_events).
pub(super) type Names = BTreeSet<(Topic, Rc<[u8]>)>;

/// Writes a channel's name up to its key or event.
fn begin_channel(out: &mut Vec<u8>, kind: &[u8], database: u8) {
    out.clear();
    out.extend_from_slice(kind);
    out.extend((database >= 10).then_some(b'0' + database / 10));
    out.push(b'0' + database % 10);
    out.extend_from_slice(b"__:");
}

/// Visits the messages that an event stands for. `channel` is a buffer.
pub(super) fn visit_messages(
    event: KeyEvent<'_>,
    channel: &mut Vec<u8>,
    mut visit: impl FnMut(Message<'_>),
) {
    let (key, name) = (event.key, event.event.name().as_bytes());
    let by_key = event.flags.by_key().then_some((KEYSPACE, key, name));
    let by_event = event.flags.by_event().then_some((KEYEVENT, name, key));
    for (kind, end, payload) in by_key.into_iter().chain(by_event) {
        begin_channel(channel, kind, event.database);
        channel.extend_from_slice(end);
        let kind = MessageKind::Plain;
        visit(Message {
            kind,
            channel,
            payload,
        });
    }
}

pub(super) fn interests(names: &Names) -> Interests {
    if names.len() > NAMES_MAX {
        return Interests::everything();
    }
    let mut head = Vec::new();
    Interests::new(|database| {
        let (mut events, mut keys) = (0, Vec::new());
        for (topic, name) in names {
            begin_channel(&mut head, KEYSPACE, database);
            if may_begin_with(*topic, name, &head) {
                let literal = match topic {
                    Topic::Pattern => &name[..literal_len(name)],
                    _ => name,
                };
                keys.push(literal.get(head.len()..).unwrap_or_default());
            }
            begin_channel(&mut head, KEYEVENT, database);
            if may_begin_with(*topic, name, &head) {
                events |= matching_events(*topic, name, &mut head);
            }
        }
        (events, keys.into_iter().collect())
    })
}

/// The bits of the events whose names complete `channel` to one of this subscription.
fn matching_events(topic: Topic, name: &[u8], channel: &mut Vec<u8>) -> u64 {
    let head = channel.len();
    let matching = Event::ALL.iter().filter(|event| {
        channel.truncate(head);
        channel.extend_from_slice(event.name().as_bytes());
        match topic {
            Topic::Pattern => matches_redis(name, channel),
            _ => name == channel,
        }
    });
    matching.fold(0, |bits, event| bits | event.bit())
}
