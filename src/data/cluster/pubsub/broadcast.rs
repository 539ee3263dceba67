//! The publishing side: one core's log of batches, and how far each other node has got in it.
//!
//! A publisher waits for the *prompt* nodes, which also keeps it from outrunning them. A node that
//! fails, or takes longer than [`BroadcastLimits::wait_ms`], is not waited for until it has been in
//! time for [`PROBATION_MS`]. It catches up from the log, or loses what the log has no room for.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::streams::Head;
use super::{Counts, Messages, StreamId};
use crate::cluster::NodeIx;
use crate::cluster::membership::ProcessId;
use crate::mutation::{Mutation, planted};

/// Without this delay, a throttled node would hold up publishers in each of its cycles.
const PROBATION_MS: u64 = 2_000;

/// A frame takes no further batch once it has this size.
const FRAME_BYTES: usize = 256 << 10;

/// What a batch costs in the log besides its messages.
const ENTRY_BYTES: usize = 96;

#[derive(Clone, Copy, Debug)]
pub struct BroadcastLimits {
    /// How long a publisher waits for a node.
    pub wait_ms: u64,
    /// How much the log keeps for nodes that no publisher waits for, besides its newest batch.
    pub bytes_max: usize,
}

/// The number of a published batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(u64);

/// Identifies a frame in flight.
#[derive(Debug)]
pub struct Ticket {
    node: NodeIx,
    process: ProcessId,
    first: u64,
    /// When its first batch was published.
    oldest_ms: Option<u64>,
    /// How many messages each of its batches has.
    sizes: Vec<usize>,
}

#[derive(Debug)]
struct Entry {
    at_ms: u64,
    messages: Arc<Messages>,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.messages.held()
    }
}

#[derive(Debug)]
struct Link {
    process: ProcessId,
    confirmed: u64,
    /// The next batch to send. Those between `confirmed` and this one are lost.
    next: u64,
    /// When the newest lost batch was published.
    lost_at_ms: u64,
    lagging_until_ms: u64,
}

/// What one core publishes to other nodes.
///
/// Call [`follow`](Self::follow) for each view. After that and after [`publish`](Self::publish),
/// send each node that is [`behind`](Self::behind) one frame at a time, until
/// [`poll_frame`](Self::poll_frame) has none. Report each as [`answered`](Self::answered) or
/// [`failed`](Self::failed).
#[derive(Debug)]
pub struct Broadcast {
    stream: StreamId,
    limits: BroadcastLimits,
    log: VecDeque<Entry>,
    bytes: usize,
    /// The newest batch, and when it was published. The first is number 1.
    last: u64,
    last_at_ms: u64,
    links: BTreeMap<NodeIx, Link>,
    /// For the batches whose publishers wait.
    counts: BTreeMap<u64, Counts>,
}

impl Broadcast {
    pub fn new(stream: StreamId, limits: BroadcastLimits) -> Self {
        Self {
            stream,
            limits,
            log: VecDeque::new(),
            bytes: 0,
            last: 0,
            last_at_ms: 0,
            links: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Sets the other nodes. A process that is new here has missed everything so far, and is told
    /// so: it may have had subscribers before this node heard of it.
    pub fn follow(&mut self, peers: impl Iterator<Item = (NodeIx, ProcessId)>, now_ms: u64) {
        let mut before = std::mem::take(&mut self.links);
        for (node, process) in peers {
            let known = before.remove(&node).filter(|link| link.process == process);
            let link = known.unwrap_or(Link {
                process,
                confirmed: match planted(Mutation::WelcomeSilently) {
                    true => self.last,
                    false => 0,
                },
                next: self.last + 1,
                lost_at_ms: self.last_at_ms,
                lagging_until_ms: 0,
            });
            self.links.insert(node, link);
        }
        self.trim(now_ms);
    }

    /// Appends a batch. Its publisher must call [`poll_counts`](Self::poll_counts) until that
    /// succeeds. Returns `None` if there is no other node.
    pub fn publish(&mut self, messages: &Arc<Messages>, now_ms: u64) -> Option<Sequence> {
        (self.last, self.last_at_ms) = (self.last + 1, now_ms);
        if self.links.is_empty() {
            return None;
        }
        let entry = Entry {
            at_ms: now_ms,
            messages: Arc::clone(messages),
        };
        self.bytes += entry.bytes();
        self.log.push_back(entry);
        self.counts.insert(self.last, Counts::zeros(messages.len()));
        self.trim(now_ms);
        Some(Sequence(self.last))
    }

    /// How many subscribers of other nodes got each message of a batch, once all prompt nodes have
    /// it. That is at most [`BroadcastLimits::wait_ms`] after it was published.
    ///
    /// # Errors
    ///
    /// Until then, the time at which to ask again if no frame ends earlier.
    pub fn poll_counts(&mut self, batch: Sequence, now_ms: u64) -> Result<Counts, u64> {
        let links = self.links.values().filter(|link| link.next <= batch.0);
        let awaited = links.filter_map(|link| self.awaited_until(link, now_ms));
        match awaited.min() {
            Some(until_ms) => Err(until_ms),
            None => Ok(self.counts.remove(&batch.0).unwrap_or_default()),
        }
    }

    /// The nodes that a new batch would wait for.
    pub fn prompt(&self, now_ms: u64) -> impl Iterator<Item = NodeIx> {
        let is_prompt = move |link: &Link| match self.oldest_ms(link) {
            Some(_) => self.awaited_until(link, now_ms).is_some(),
            None => link.lagging_until_ms <= now_ms,
        };
        let links = self.links.iter();
        links.filter_map(move |(&node, link)| is_prompt(link).then_some(node))
    }

    /// The nodes that have not confirmed everything.
    pub fn behind(&self) -> impl Iterator<Item = NodeIx> {
        let links = self.links.iter();
        links.filter_map(|(&node, link)| (link.confirmed < self.last).then_some(node))
    }

    /// The next frame for a node, if it is behind.
    pub fn poll_frame(&self, node: NodeIx, now_ms: u64) -> Option<(Ticket, Vec<u8>)> {
        let link = self.links.get(&node)?;
        (link.confirmed < self.last).then_some(())?;
        let head = Head {
            stream: self.stream,
            confirmed: link.confirmed,
            first: link.next,
            loss_age_ms: now_ms.saturating_sub(link.lost_at_ms),
        };
        let (mut frame, mut sizes) = (Vec::new(), Vec::new());
        head.write(&mut frame);
        for entry in self.log.range(self.index_of(link.next)..) {
            entry.messages.write(&mut frame);
            sizes.push(entry.messages.len());
            if frame.len() >= FRAME_BYTES {
                break;
            }
        }
        let ticket = Ticket {
            node,
            process: link.process,
            first: link.next,
            oldest_ms: self.oldest_ms(link),
            sizes,
        };
        Some((ticket, frame))
    }

    pub fn answered(&mut self, ticket: &Ticket, counts: &Counts, now_ms: u64) {
        let mut rest = &counts.0[..];
        for (batch, &size) in (ticket.first..).zip(&ticket.sizes) {
            let own = rest.split_off(..size).unwrap_or_default();
            if let Some(total) = self.counts.get_mut(&batch) {
                total.add(own);
            }
        }
        let wait_ms = self.limits.wait_ms;
        if let Some(link) = self.link_of(ticket) {
            link.confirmed = ticket.first - 1 + ticket.sizes.len() as u64;
            link.next = link.next.max(link.confirmed + 1);
            if ticket.oldest_ms.is_some_and(|at| at + wait_ms <= now_ms) {
                link.lagging_until_ms = now_ms + PROBATION_MS;
            }
        }
        self.trim(now_ms);
    }

    /// The node may or may not have got the frame.
    pub fn failed(&mut self, ticket: &Ticket, now_ms: u64) {
        if let Some(link) = self.link_of(ticket) {
            link.lagging_until_ms = now_ms + PROBATION_MS;
        }
        self.trim(now_ms);
    }

    /// The memory of the log.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn link_of(&mut self, ticket: &Ticket) -> Option<&mut Link> {
        let link = self.links.get_mut(&ticket.node);
        link.filter(|link| link.process == ticket.process)
    }

    fn first(&self) -> u64 {
        self.last + 1 - self.log.len() as u64
    }

    fn index_of(&self, batch: u64) -> usize {
        (batch - self.first()) as usize
    }

    /// When the oldest batch that a node has yet to get was published.
    fn oldest_ms(&self, link: &Link) -> Option<u64> {
        Some(self.log.get(self.index_of(link.next))?.at_ms)
    }

    /// When publishers stop waiting for a node; `None` if they do not wait.
    fn awaited_until(&self, link: &Link, now_ms: u64) -> Option<u64> {
        let until_ms = self.oldest_ms(link)? + self.limits.wait_ms;
        let is_prompt = link.lagging_until_ms <= now_ms || planted(Mutation::AwaitLagging);
        (is_prompt && now_ms < until_ms).then_some(until_ms)
    }

    /// Drops the batches that all nodes have, and those that only lagging nodes lack if the log is
    /// full.
    fn trim(&mut self, now_ms: u64) {
        while let Some(at_ms) = self.log.front().map(|entry| entry.at_ms) {
            let first = self.first();
            let is_full = self.bytes > self.limits.bytes_max && self.log.len() > 1;
            let mut lacking = self.links.values().filter(|link| link.next == first);
            if lacking.any(|link| !is_full || self.awaited_until(link, now_ms).is_some()) {
                return;
            }
            for link in self.links.values_mut().filter(|link| link.next == first) {
                (link.next, link.lost_at_ms) = (first + 1, at_ms);
            }
            self.bytes -= self.log.pop_front().map_or(0, |entry| entry.bytes());
        }
        self.log.shrink_to(64);
    }
}
