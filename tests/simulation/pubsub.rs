//! Pub/sub between nodes, over a network that loses, delays and repeats frames, while nodes restart
//! and publishers hear of that late.

use std::collections::BTreeMap;
use std::sync::Arc;

use hypercache_data::cluster::NodeIx;
use hypercache_data::cluster::membership::ProcessId;
use hypercache_data::cluster::pubsub::{
    Broadcast, BroadcastLimits, Counts, Frame, Message, MessageKind, Messages, Sequence, StreamId,
    Streams, Ticket,
};
use hypercache_data::cluster::rng::Rng;

const PUBLISHERS: usize = 2;
const NODES: usize = 3;
const CORES: usize = 2;
const LIMITS: BroadcastLimits = BroadcastLimits {
    wait_ms: 100,
    bytes_max: 2_000,
};
const TIMEOUT_MS: u64 = 500;
/// Faults and publishing end then. The rest is for catching up.
const FAULTS_END_MS: u64 = 6_000;
const END_MS: u64 = 9_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    /// A subscriber got a message twice, or before an earlier one.
    Order,
    /// A subscriber missed a message and stayed connected.
    SilentLoss,
    /// A publisher waited for too long.
    Wait,
    /// A publisher was told of more receivers than there were.
    Count,
    Memory,
}

struct Subscriber {
    since_ms: u64,
    /// The first message of each publisher that it must get.
    due: [u64; PUBLISHERS],
    last: [Option<u64>; PUBLISHERS],
}

#[derive(Default)]
struct Core {
    streams: Streams,
    subscribers: Vec<Subscriber>,
}

#[derive(Default)]
struct Node {
    process: u64,
    cores: [Core; CORES],
    /// Until then it takes this long to answer.
    slow: (u64, u64),
}

struct Publisher {
    broadcast: Broadcast,
    /// The process of each node, as far as it knows.
    view: [Option<u64>; NODES],
    /// How many messages it has published.
    count: u64,
    /// Its batches that wait: when they were published, and their first message.
    waiting: Vec<(Sequence, u64, u64)>,
    is_sending: [bool; NODES],
}

enum Event {
    Arrives(usize, Vec<u8>, Option<(usize, Ticket)>),
    Ends(usize, usize, Ticket, Option<Counts>),
    Learns(usize, usize),
}

struct World {
    rng: Rng,
    now_ms: u64,
    has_faults: bool,
    publishers: Vec<Publisher>,
    nodes: [Node; NODES],
    events: BTreeMap<u64, Vec<Event>>,
    /// How many subscribers got each message of each publisher.
    receivers: BTreeMap<(usize, u64), u32>,
    disconnects: usize,
    /// How many batches waited for as long as they may.
    full_waits: usize,
}

impl World {
    fn new(seed: u64, has_faults: bool) -> Self {
        let publisher = |core| Publisher {
            broadcast: Broadcast::new(
                StreamId {
                    process: ProcessId(1),
                    core: core as u16,
                },
                LIMITS,
            ),
            view: [Some(0); NODES],
            count: 0,
            waiting: Vec::new(),
            is_sending: [false; NODES],
        };
        let mut world = Self {
            rng: Rng::new(seed),
            now_ms: 0,
            has_faults,
            publishers: (0..PUBLISHERS).map(publisher).collect(),
            nodes: Default::default(),
            events: BTreeMap::new(),
            receivers: BTreeMap::new(),
            disconnects: 0,
            full_waits: 0,
        };
        (0..PUBLISHERS).for_each(|publisher| world.follow(publisher));
        world
    }

    fn follow(&mut self, publisher: usize) {
        let publisher = &mut self.publishers[publisher];
        let known = publisher.view.iter().enumerate();
        let peers = known.filter_map(|(node, it)| Some((NodeIx(node as u16), ProcessId((*it)?))));
        publisher.broadcast.follow(peers, self.now_ms);
    }

    fn once_in(&mut self, times: usize) -> bool {
        self.now_ms < FAULTS_END_MS && self.rng.below(times) == 0
    }

    fn fault(&mut self, once_in: usize) -> bool {
        self.has_faults && self.once_in(once_in)
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        let due = self.events.entry(self.now_ms + 1 + delay_ms);
        due.or_default().push(event);
    }

    fn run(&mut self) -> Result<(), Broken> {
        while self.now_ms < END_MS {
            self.now_ms += 1;
            self.change_nodes();
            for event in self.events.remove(&self.now_ms).unwrap_or_default() {
                self.handle(event)?;
            }
            for publisher in 0..PUBLISHERS {
                if self.once_in(20) {
                    self.publish(publisher);
                }
                self.send(publisher);
                self.poll_publishers(publisher)?;
            }
        }
        let cores = self.nodes.iter().flat_map(|node| &node.cores);
        for subscriber in cores.flat_map(|core| &core.subscribers) {
            if (0..PUBLISHERS).any(|it| subscriber.due[it] != self.publishers[it].count) {
                return Err(Broken::SilentLoss);
            }
        }
        match self.publishers.iter().all(|it| it.broadcast.bytes() == 0) {
            true => Ok(()),
            false => Err(Broken::Memory),
        }
    }

    fn change_nodes(&mut self) {
        let (node, core) = (self.rng.below(NODES), self.rng.below(CORES));
        if self.once_in(100) {
            self.nodes[node].cores[core].subscribers.push(Subscriber {
                since_ms: self.now_ms,
                due: std::array::from_fn(|it| self.publishers[it].count),
                last: [None; PUBLISHERS],
            });
        }
        if self.once_in(300) {
            self.nodes[node].cores[core].subscribers.clear();
        }
        if self.fault(1_500) {
            let until_ms = self.now_ms + self.rng.below(1_500) as u64;
            self.nodes[node].slow = (until_ms, self.rng.below(900) as u64);
        }
        let (restarts, is_removed) = (self.fault(4_000), self.fault(4_000));
        if restarts {
            self.nodes[node].process += 1;
            self.nodes[node].cores = Default::default();
        }
        for publisher in (0..PUBLISHERS).filter(|_| restarts || is_removed) {
            if is_removed {
                self.publishers[publisher].view[node] = None;
                self.follow(publisher);
            }
            let delay_ms = self.rng.below(1_000) as u64;
            self.after(delay_ms, Event::Learns(publisher, node));
        }
    }

    fn publish(&mut self, index: usize) {
        let (publisher, mut messages) = (&mut self.publishers[index], Messages::default());
        let first = publisher.count;
        publisher.count += 1 + self.rng.below(3) as u64;
        for number in first..publisher.count {
            messages.push(Message {
                kind: MessageKind::Plain,
                channel: &[index as u8],
                payload: &number.to_le_bytes(),
            });
        }
        let batch = publisher
            .broadcast
            .publish(&Arc::new(messages), self.now_ms);
        (publisher.waiting).extend(batch.map(|batch| (batch, self.now_ms, first)));
    }

    fn poll_publishers(&mut self, index: usize) -> Result<(), Broken> {
        let publisher = &mut self.publishers[index];
        for (batch, at_ms, first) in std::mem::take(&mut publisher.waiting) {
            let has_waited = self.now_ms >= at_ms + LIMITS.wait_ms;
            let Ok(counts) = publisher.broadcast.poll_counts(batch, self.now_ms) else {
                if has_waited {
                    return Err(Broken::Wait);
                }
                publisher.waiting.push((batch, at_ms, first));
                continue;
            };
            self.full_waits += usize::from(has_waited);
            let is_healthy = !self.has_faults && self.nodes.iter().all(|it| it.slow.0 == 0);
            for (number, count) in (first..).zip(counts.0) {
                let receivers = self.receivers.get(&(index, number)).map_or(0, |it| *it);
                if count > receivers || is_healthy && count != receivers {
                    return Err(Broken::Count);
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, index: usize) {
        for node in 0..NODES {
            let publisher = &mut self.publishers[index];
            if publisher.is_sending[node] {
                continue;
            }
            let polled = (publisher.broadcast).poll_frame(NodeIx(node as u16), self.now_ms);
            let Some((ticket, frame)) = polled else {
                continue;
            };
            publisher.is_sending[node] = true;
            let delay_ms = match self.nodes[node].slow {
                (until_ms, delay_ms) if self.now_ms < until_ms => delay_ms,
                _ => self.rng.below(3) as u64,
            };
            if self.fault(100) {
                let late_ms = self.rng.below(1_000) as u64;
                self.after(late_ms, Event::Arrives(node, frame.clone(), None));
            }
            if self.fault(200) {
                self.after(TIMEOUT_MS, Event::Ends(index, node, ticket, None));
            } else if delay_ms >= TIMEOUT_MS || self.fault(200) {
                self.after(delay_ms, Event::Arrives(node, frame, None));
                self.after(TIMEOUT_MS, Event::Ends(index, node, ticket, None));
            } else {
                self.after(delay_ms, Event::Arrives(node, frame, Some((index, ticket))));
            }
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Broken> {
        match event {
            Event::Arrives(node, frame, reply_to) => {
                let counts = self.receive(node, &Frame::decode(&frame).unwrap())?;
                if let Some((publisher, ticket)) = reply_to {
                    let counts = Counts::decode(&counts.encode()).ok();
                    self.after(0, Event::Ends(publisher, node, ticket, counts));
                }
            }
            Event::Ends(publisher, node, ticket, counts) => {
                let publisher = &mut self.publishers[publisher];
                publisher.is_sending[node] = false;
                match counts {
                    Some(counts) => publisher.broadcast.answered(&ticket, &counts, self.now_ms),
                    None => publisher.broadcast.failed(&ticket, self.now_ms),
                }
            }
            Event::Learns(publisher, node) => {
                self.publishers[publisher].view[node] = Some(self.nodes[node].process);
                self.follow(publisher);
            }
        }
        Ok(())
    }

    /// As a node does it: cores without subscribers are left out.
    fn receive(&mut self, node: usize, frame: &Frame) -> Result<Counts, Broken> {
        let mut counts = Counts::zeros(frame.message_count());
        let cores = self.nodes[node].cores.iter_mut();
        for core in cores.filter(|core| !core.subscribers.is_empty()) {
            let (accepted, before) = (core.streams.accept(frame), core.subscribers.len());
            if let Some(age_ms) = accepted.loss_age_ms {
                (core.subscribers).retain(|it| it.since_ms + age_ms > self.now_ms);
            }
            self.disconnects += before - core.subscribers.len();
            let messages: Vec<_> = accepted.batches.iter().flat_map(Messages::iter).collect();
            let repeated = counts.0.len() - messages.len();
            for (count, message) in counts.0[repeated..].iter_mut().zip(messages) {
                let publisher = usize::from(message.channel[0]);
                let number = u64::from_le_bytes(message.payload.try_into().unwrap());
                for subscriber in &mut core.subscribers {
                    subscriber.get(publisher, number)?;
                    *self.receivers.entry((publisher, number)).or_default() += 1;
                    *count += 1;
                }
            }
        }
        Ok(counts)
    }
}

impl Subscriber {
    fn get(&mut self, publisher: usize, number: u64) -> Result<(), Broken> {
        if self.last[publisher].replace(number) >= Some(number) {
            return Err(Broken::Order);
        }
        if number > self.due[publisher] {
            return Err(Broken::SilentLoss);
        }
        self.due[publisher] = self.due[publisher].max(number + 1);
        Ok(())
    }
}

fn first_broken(seeds: u64) -> Option<(u64, Broken)> {
    (0..seeds).find_map(|seed| Some((seed, World::new(seed, true).run().err()?)))
}

/// How many batches wait as long as they may while a node is late in every other second.
fn waits_beside_a_throttled_node() -> usize {
    let mut world = World::new(0, false);
    for second in (1..6).step_by(2) {
        while world.now_ms < second * 1_000 {
            world.now_ms += 1;
            for event in world.events.remove(&world.now_ms).unwrap_or_default() {
                world.handle(event).unwrap();
            }
            if world.publishers[0].waiting.is_empty() {
                world.publish(0);
            }
            world.send(0);
            world.poll_publishers(0).unwrap();
        }
        world.nodes[0].slow = (world.now_ms + 1_000, 300);
    }
    world.full_waits
}

#[test]
fn a_subscriber_gets_each_message_once_and_in_order_or_is_disconnected() {
    assert_eq!(first_broken(20), None);
}

#[test]
#[ignore = "slow"]
fn the_same_holds_for_a_thousand_seeds() {
    assert_eq!(first_broken(1_000), None);
}

#[test]
fn without_faults_counts_are_exact_and_nobody_is_disconnected() {
    let mut world = World::new(0, false);
    assert_eq!(world.run(), Ok(()));
    assert_eq!((world.disconnects, world.full_waits), (0, 0));
    assert!(world.receivers.len() > 100);
}

#[test]
fn a_throttled_node_delays_a_publisher_once() {
    assert_eq!(waits_beside_a_throttled_node(), 1);
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    for (fault, broken) in [
        (Mutation::DeliverDuplicates, Broken::Order),
        (Mutation::IgnoreGaps, Broken::SilentLoss),
        (Mutation::WelcomeSilently, Broken::SilentLoss),
    ] {
        plant(Some(fault));
        let found = first_broken(100).map(|(_, broken)| broken);
        assert_eq!(found, Some(broken), "{fault:?}");
    }
    plant(Some(Mutation::AwaitLagging));
    assert!(waits_beside_a_throttled_node() > 1);
    plant(None);
}
