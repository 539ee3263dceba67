//! The subscriptions of one core, and delivery to them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::audience::Audience;
use super::patterns::visit_candidates;
use super::{channels, key_events};
use crate::budget::{Budget, CoreBudget, SMALL_BYTES_MAX};
use crate::cluster::key_events::{Interests, KeyEvent};
use crate::cluster::pubsub::{Census, Message, MessageKind, Question, Selection, Topic};
use crate::keyspace::glob::matches_redis;
use crate::redis::cluster::sentinels::{SWITCH_CHANNEL, Sentinels};
use crate::redis::reply::{Error, Resp, push_bulk, push_length};
use crate::runtime::Alarm;
use crate::server::pushes::{NotQueued, Pushes, SharedPayload};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::refusals::Refusal;

/// From this size on, subscribers share a payload instead of copying it.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// The work of visiting a subscriber or a pattern, as a number of bytes copied.
const VISIT_BYTES: usize = 128;

/// One connection's subscriptions may take 1/N of the node's budget.
const CONNECTION_SHARE: usize = 8;

/// Those of all connections may take 1/N.
const NODE_SHARE: usize = 4;

/// Beyond 1/N, only connections with few subscriptions get more.
const CROWDED_SHARE: usize = 5;

/// One connection's subscription to one name.
pub(super) struct Subscriber {
    pushes: Rc<Pushes>,
    /// The first byte of its frames, which is all that the protocol versions differ in.
    marker: u8,
    /// The core's uptime when it subscribed.
    since: Duration,
    /// If the name [is filtered](channels::is_filtered).
    audience: Option<Rc<Audience>>,
}

impl Subscriber {
    pub(super) fn new(
        pushes: &Rc<Pushes>,
        resp: Resp,
        since: Duration,
        audience: Option<Rc<Audience>>,
    ) -> Self {
        Self {
            pushes: Rc::clone(pushes),
            marker: resp.push_marker(),
            since,
            audience,
        }
    }
}

/// Sorted, so that patterns can be found by their beginning.
type Table = BTreeMap<Rc<[u8]>, Vec<Subscriber>>;

/// What delivering a message came to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery {
    pub receivers: u32,
    /// As a number of bytes copied.
    pub work: usize,
}

pub struct Broker {
    /// By [`Topic`].
    tables: RefCell<[Table; 3]>,
    /// The frame that is being delivered, without its marker.
    frame: RefCell<Vec<u8>>,
    /// The channel of the key event that is being delivered.
    channel: RefCell<Vec<u8>>,
    event_names: RefCell<key_events::Names>,
    /// Rings when [`Broker::interests`] may have changed.
    pub interests_changed: Alarm,
    /// Whether this core has read which events are turned on. It is told of later changes.
    pub has_read_choice: Cell<bool>,
    pub(super) sentinels: RefCell<Sentinels>,
    budget: Rc<CoreBudget>,
    counters: Arc<CoreCounters>,
}

impl Broker {
    pub fn new(budget: &Rc<CoreBudget>, counters: &Arc<CoreCounters>) -> Self {
        Self {
            tables: RefCell::default(),
            frame: RefCell::default(),
            channel: RefCell::default(),
            event_names: RefCell::default(),
            interests_changed: Alarm::default(),
            has_read_choice: Cell::default(),
            sentinels: RefCell::default(),
            budget: Rc::clone(budget),
            counters: Arc::clone(counters),
        }
    }

    pub(super) fn budget(&self) -> &Rc<CoreBudget> {
        &self.budget
    }

    /// Reserves `more` bytes for the subscriptions of a connection that has `held`.
    ///
    /// # Errors
    ///
    /// If that exceeds the limit of the connection, or that of the node with these `cores`.
    pub(super) fn reserve(
        &self,
        held: usize,
        more: usize,
        cores: &[Arc<CoreCounters>],
    ) -> Result<(), Error> {
        // Counted first, so that cores that reserve at the same time see each other.
        self.counters.subscription_bytes.add(more as u64);
        let on_node: u64 = cores.iter().map(|core| core.subscription_bytes.get()).sum();
        let limit = self.budget.budget().limit();
        let node_share = match held + more {
            ..=SMALL_BYTES_MAX => NODE_SHARE,
            _ => CROWDED_SHARE,
        };
        let (whose, share) = if held + more > limit / CONNECTION_SHARE {
            ("connection", CONNECTION_SHARE)
        } else if more > 0 && on_node as usize > limit / node_share {
            ("node", node_share)
        } else {
            return Ok(());
        };
        self.release(more);
        self.counters.subscribes_refused.add(1);
        Err(Error::new(format!(
            "too many subscriptions: those of this {whose} would take more than {} bytes, 1/{share} of HYPERCACHE_BUFFER_LIMIT; none was added",
            limit / share
        )).refused(Refusal::BufferLimit))
    }

    pub(super) fn release(&self, bytes: usize) {
        let reserved = &self.counters.subscription_bytes;
        reserved.set(reserved.get() - bytes as u64);
    }

    /// Returns the name as the table has it.
    pub(super) fn subscribe(&self, topic: Topic, name: &[u8], subscriber: Subscriber) -> Rc<[u8]> {
        let mut tables = self.tables.borrow_mut();
        let entry = tables[topic as usize].entry(name.into());
        let name = Rc::clone(entry.key());
        let subscribers = entry.or_insert_with(|| Vec::with_capacity(1));
        subscribers.push(subscriber);
        if channels::may_carry_events(topic, &name) {
            (self.event_names.borrow_mut()).insert((topic, Rc::clone(&name)));
        }
        self.counters.subscriptions.add(1);
        name
    }

    pub(super) fn unsubscribe(&self, topic: Topic, name: &[u8], pushes: &Rc<Pushes>) {
        let table = &mut self.tables.borrow_mut()[topic as usize];
        let Some(subscribers) = table.get_mut(name) else {
            return;
        };
        let is_own = |subscriber: &Subscriber| Rc::ptr_eq(&subscriber.pushes, pushes);
        if let Some(index) = subscribers.iter().position(is_own) {
            subscribers.swap_remove(index);
            let count = &self.counters.subscriptions;
            count.set(count.get() - 1);
        }
        if subscribers.is_empty()
            && let Some((name, _)) = table.remove_entry(name)
            && self.event_names.borrow_mut().remove(&(topic, name))
        {
            self.interests_changed.ring();
        }
    }

    /// The key events that this core's subscribers can get.
    pub fn interests(&self) -> Interests {
        key_events::interests(&self.event_names.borrow())
    }

    /// Queues a message for its subscribers on this core.
    pub fn deliver(&self, message: Message<'_>) -> Delivery {
        let mut delivery = Delivery::default();
        if message.kind != MessageKind::KeyEvent {
            self.deliver_on_channel(message, None, &mut delivery);
        } else if let Some(event) = KeyEvent::of(message)
            && !self.event_names.borrow().is_empty()
        {
            key_events::visit_messages(event, &mut self.channel.borrow_mut(), |message| {
                self.deliver_on_channel(message, Some(event), &mut delivery);
            });
        }
        let delivered = &self.counters.messages_delivered;
        delivered.add(delivery.receivers.into());
        delivery
    }

    fn deliver_on_channel(
        &self,
        message: Message<'_>,
        event: Option<KeyEvent<'_>>,
        delivery: &mut Delivery,
    ) {
        let [channels, patterns, sharded] = &*self.tables.borrow();
        let is_sharded = message.kind == MessageKind::Sharded;
        let (table, head): (_, &[u8]) = match is_sharded {
            true => (sharded, b"3\r\n$8\r\nsmessage\r\n"),
            false => (channels, b"3\r\n$7\r\nmessage\r\n"),
        };
        let mut shared = None;
        let frame = &mut *self.frame.borrow_mut();
        if let Some(subscribers) = table.get(message.channel) {
            frame.extend_from_slice(head);
            self.send(
                (Topic::Channel, subscribers),
                frame,
                (message, event),
                &mut shared,
                delivery,
            );
        }
        if !is_sharded {
            delivery.work += VISIT_BYTES;
            visit_candidates(patterns, message.channel, |(pattern, subscribers)| {
                delivery.work += VISIT_BYTES + pattern.len() * message.channel.len() / 8;
                if matches_redis(pattern, message.channel) {
                    frame.extend_from_slice(b"4\r\n$8\r\npmessage\r\n");
                    push_bulk(frame, pattern);
                    self.send(
                        (Topic::Pattern, subscribers),
                        frame,
                        (message, event),
                        &mut shared,
                        delivery,
                    );
                }
            });
        }
    }

    /// Completes `frame` with the channel and the payload, queues it, and empties it.
    fn send(
        &self,
        (topic, subscribers): (Topic, &[Subscriber]),
        frame: &mut Vec<u8>,
        (message, event): (Message<'_>, Option<KeyEvent<'_>>),
        shared: &mut Option<Rc<SharedPayload>>,
        delivery: &mut Delivery,
    ) {
        let (channel, payload) = (message.channel, message.payload);
        push_bulk(frame, channel);
        if payload.len() < SHARED_BYTES_MIN {
            push_bulk(frame, payload);
        } else {
            push_length(frame, b'$', payload.len());
            shared.get_or_insert_with(|| {
                delivery.work += payload.len();
                SharedPayload::new([payload, b"\r\n"].concat().into(), &self.budget)
            });
        }
        let hears = |it: &&Subscriber| {
            it.audience
                .as_ref()
                .is_none_or(|it| it.hears(topic, channel, event))
        };
        for subscriber in subscribers.iter().filter(hears) {
            let write = |out: &mut Vec<u8>| {
                out.reserve(1 + frame.len());
                out.push(subscriber.marker);
                out.extend_from_slice(frame);
            };
            match subscriber.pushes.push(write, shared.as_ref()) {
                Ok(()) => delivery.receivers += 1,
                Err(NotQueued::TooSlow) => self.counters.slow_receivers.add(1),
                Err(NotQueued::Closed) => {}
            }
        }
        delivery.work += subscribers.len() * (VISIT_BYTES + frame.len());
        frame.clear();
    }

    /// Disconnects the clients that have been subscribed since this uptime of the core, or longer:
    /// they may have missed a message.
    pub fn disconnect(&self, subscribed_by: Duration) {
        let tables = self.tables.borrow();
        let all = tables.iter().flat_map(Table::values).flatten();
        let closed = all.filter(|it| it.since <= subscribed_by && it.pushes.close());
        self.counters.subscriber_gaps.add(closed.count() as u64);
    }

    /// Has the clients of Sentinel check their primaries.
    pub fn set_sentinels(&self, sentinels: Sentinels) {
        self.sentinels.replace(sentinels);
        let [channels, patterns, _] = &*self.tables.borrow();
        let lists = [channels.get(SWITCH_CHANNEL), patterns.get(&b"*"[..])];
        lists
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|it| it.pushes.notify());
    }

    /// Has the subscribers of sharded channels check their slots.
    pub fn notify_sharded(&self) {
        let [.., sharded] = &*self.tables.borrow();
        sharded.values().flatten().for_each(|it| it.pushes.notify());
    }

    pub fn census(&self, question: &Question) -> Census {
        let table = &self.tables.borrow()[question.topic as usize];
        let counted =
            |(name, all): (&Rc<[u8]>, &Vec<Subscriber>)| (name.to_vec(), all.len() as u32);
        Census(match &question.selection {
            Selection::Matching(pattern) => {
                let matching = table.iter().filter(|it| matches_redis(pattern, it.0));
                matching.map(counted).collect()
            }
            Selection::Named(names) => {
                let named = names.iter().filter_map(|it| table.get_key_value(&it[..]));
                named.map(counted).collect()
            }
        })
    }
}

impl Default for Broker {
    /// One that belongs to no core.
    fn default() -> Self {
        let budget = Rc::new(CoreBudget::new(Budget::unlimited()));
        Self::new(&budget, &Arc::default())
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({})", self.counters.subscriptions.get())
    }
}
