//! How two replicas find and transfer their differences.
//!
//! **Cost.** A matching partition costs [9 bytes and 2 bits](PeerOp::CompareMany) and no scan. Each
//! node scans a differing span twice, for leaves and for entries; items
//! that do not fit in one answer are fetched by hash. Each item is sent once, as are the entries of
//! differing leaves. Work in flight is limited ([`EXCHANGES_MAX`], [`OPEN_KEYS_MAX`]) so that
//! neither core delays its clients for long. A replica with too much to scan answers
//! [`Refusal::Later`], and the request is retried.

use std::collections::VecDeque;

use super::floors::{PeerFloor, adopt_floor, compared_digest, rechecked_digest};
use super::scan::{as_sent, is_large, scan_cost, with_hash};
use super::serve::HANDED_ITEMS_MAX;
use super::sweep::Outcome;
use super::{Repair, Session};
use crate::bytes::Reader;
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Call, Env, Lane, PeerAnswer};
use crate::cluster::message::{
    Answer, Entries, Entry, ExchangeOp, Hashes, Items, LEAVES, PeerOp, Refusal, Takes, Verdict,
    leaf_of, partition_digests, put_entry, put_hash, put_partition_digests,
};
use crate::cluster::replica::holds::Source;
use crate::cluster::replica::{Here, Replica, encode_stored};
use crate::cluster::view::NodeIx;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::{Digest, Span, StoredItem};

/// Maximum partitions compared per request.
const COMPARES_MAX: usize = 1024;
/// Maximum concurrent partition exchanges per session.
const EXCHANGES_MAX: usize = 8;
/// Limit on local keys in concurrent exchanges. A single partition may exceed it.
const OPEN_KEYS_MAX: usize = 2 << 10;
/// Maximum items offered to the peer at once.
const OFFERS_MAX: usize = 512;
/// Maximum encoded bytes offered at once, give or take an item.
const OFFERED_BYTES_MAX: usize = 256 << 10;
/// A span with at most this many local keys is exchanged whole: its entries are no larger than
/// the leaf digests.
const WHOLE_KEYS_MAX: usize = 25;

/// The next step for a span that differs: a partition, or a part of a large one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Compare its leaves, or exchange it whole if it has few local keys.
    Compare(Span),
    /// Exchange the leaves in this bitmask.
    Exchange(Span, u64),
    /// Fetch items that did not fit in the exchange.
    Fetch(Span),
}

impl Step {
    fn span(self) -> Span {
        match self {
            Self::Compare(span) | Self::Exchange(span, _) | Self::Fetch(span) => span,
        }
    }
}

/// A span whose differing items did not fit in one answer.
#[derive(Debug)]
pub(super) struct Fetching {
    span: Span,
    /// Whether the other node may lack an item.
    wants: bool,
    /// Whether the other node holds it.
    holding: bool,
    /// Whether this node refused any item.
    refused: bool,
    /// Whether the span must be compared again: the peer forgot an item that a missing partition needs.
    gave_up: bool,
    /// What is still to be fetched.
    hashes: VecDeque<KeyHash>,
    floor: PeerFloor,
}

impl Repair {
    pub(in crate::cluster) fn sync_answered(
        &mut self,
        here: &mut Here<'_>,
        number: u32,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let Some(mut running) = self.take_session(node, |it| it.number == number) else {
            return;
        };
        let session = &mut *running;
        let later = *answer == Answer::Refused(Refusal::Later);
        match *op {
            PeerOp::CompareMany { digests } => {
                session.comparing = false;
                session.compared = here.env.steady.now();
                let is_copied = |it| here.env.is_here(it) && self.is_missing(it);
                if let Answer::Compared { verdicts, holds } = *answer
                    && let Ok(lacking) = (here.replica.key_holds_mut()).restore(
                        Reader(holds),
                        Source::Copy,
                        is_copied,
                    )
                {
                    for ((partition, _), verdict) in digests.iter().zip(verdicts.iter()) {
                        let verdict = match lacking.contains(&partition) {
                            true => Verdict::Refused,
                            false => verdict,
                        };
                        self.compared(here, session, partition, verdict);
                    }
                } else {
                    session.failed = true;
                }
            }
            PeerOp::Compare { span, .. } => {
                session.exchanges_open -= 1;
                if later {
                    session.steps.push_front(Step::Compare(span));
                } else {
                    self.span_compared(here, session, span, answer);
                }
            }
            PeerOp::Exchange(op) => {
                session.exchanges_open -= 1;
                match *answer {
                    _ if later => session.steps.push_front(Step::Exchange(op.span, op.leaves)),
                    Answer::Large { floor, .. } => {
                        Self::halve(here.env, here.replica, session, op.span, floor)
                    }
                    _ => self.exchanged(here, session, &op, answer),
                }
            }
            PeerOp::Fetch { partition, hashes } => {
                session.exchanges_open -= 1;
                let first = hashes.iter().next();
                let mut spans = session.fetching.iter().map(|one| one.span);
                let span = spans.find(|span| first.is_some_and(|hash| span.contains(hash)));
                match (span, *answer) {
                    (Some(span), _) if later => session.steps.push_front(Step::Fetch(span)),
                    // Require progress, or this would retry forever.
                    (
                        Some(span),
                        Answer::Fetched {
                            holding,
                            done,
                            items,
                        },
                    ) if done > 0 => {
                        let refused = self.pull(here, session, partition, items);
                        let is_missing = self.is_missing(partition);
                        let mut fetching = session.fetching.iter_mut();
                        if let Some(one) = fetching.find(|one| one.span == span) {
                            // The peer may have lost its data since the exchange.
                            one.holding &= holding;
                            one.refused |= refused;
                            // The peer's floor has risen above an item, and so above the known floor.
                            one.gave_up |= is_missing && items.iter().count() < done as usize;
                            one.hashes.drain(..one.hashes.len().min(done as usize));
                        }
                        self.fetch_more(here, session, span);
                    }
                    _ => {
                        session.failed = true;
                        self.copied(partition, session.node);
                    }
                }
            }
            PeerOp::Offer(_) => session.offers_open -= 1,
            // A session sends nothing else.
            _ => {}
        }
        self.go_on(here, running);
        if self.missing_count > 0 {
            // This answer may have unblocked sessions with other peers.
            for index in 0..here.env.peers.links.len() {
                if let Some(other) = self.take_session(NodeIx(index as u16), Session::is_waiting) {
                    self.go_on(here, other);
                }
            }
        }
    }

    fn compared(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        partition: PartitionId,
        verdict: Verdict,
    ) {
        // Whoever copies or hands over a partition needs its floor and all its tombstones.
        let may_recheck = !self.is_missing(partition)
            && !here.replica.retired().contains(partition)
            && !planted(Mutation::ScanWithoutRecheck);
        let is_rebalancing = self.missing_count > 0 || !here.replica.retired().is_empty();
        let is_urgent = is_rebalancing
            || session.needs.is_hurried
            || session.needs.catches_up
            || self.peer(session.node).next.is_hurried;
        match verdict {
            Verdict::Same { holding } if may_recheck || !session.rechecks.have_begun() => {
                let same = Outcome::same(holding, Version::ZERO);
                self.span_done(here, session, partition.into(), same);
            }
            Verdict::Differs if may_recheck && session.rechecks.add(partition, is_urgent) => {}
            Verdict::Differs | Verdict::Same { .. } => {
                session.steps.push_back(Step::Compare(partition.into()))
            }
            // The peer does not know yet that it is an owner, or no longer is one, or a hold is in the way.
            Verdict::Refused => session.pending_horizon = None,
        }
    }

    fn span_compared(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        span: Span,
        answer: &Answer<'_>,
    ) {
        match *answer {
            Answer::Same { holding, floor } => {
                self.span_done(here, session, span, Outcome::same(holding, floor))
            }
            Answer::Differs { holding: false, .. } | Answer::Large { holding: false, .. }
                if span.is_whole()
                    && self.leaves_copying_to(here.replica, session, span.partition()) =>
            {
                session.skipped = true;
            }
            Answer::Large { floor, .. } => {
                Self::halve(here.env, here.replica, session, span, floor)
            }
            Answer::Differs { floor, .. } if is_large(here.env, span) => {
                Self::halve(here.env, here.replica, session, span, floor)
            }
            Answer::Differs {
                holding,
                floor,
                leaves,
            } => match leaves.differing(&self.leaf_digests(here.env, span, here.now)) {
                0 => self.span_done(here, session, span, Outcome::same(holding, floor)),
                leaves => self.queue_exchange(here.env, session, span, floor, leaves),
            },
            _ => session.failed = true,
        }
    }

    /// Queues the halves of a large span. `floor` is the peer's.
    fn halve(env: &Env, replica: &Replica, session: &mut Session, span: Span, floor: Version) {
        let partition = span.partition();
        let own_floor = env.local.shard().floors().floor(partition);
        let last_write = replica.retired().last_write(partition);
        session.floors.retain(|(other, _)| *other != span);
        if span.is_whole() {
            session.sweeps.begin(partition, own_floor, last_write);
        }
        session.sweeps.note_floor(partition, floor);
        match span.halves() {
            Some(halves) => halves
                .into_iter()
                .rev()
                .for_each(|half| session.steps.push_front(Step::Compare(half))),
            None => session.failed = true,
        }
    }

    /// Records that a span is done. After the last of its partition, adopts the peer's floor.
    fn span_done(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        span: Span,
        outcome: Outcome,
    ) {
        let partition = span.partition();
        let is_missing = self.is_missing(partition);
        let last_write = here.replica.retired().last_write(partition);
        let sweeps = &mut session.sweeps;
        let Some((outcome, is_final)) = sweeps.finish(span, outcome, is_missing, last_write) else {
            return;
        };
        if outcome.refused {
            // A refused item leaves the partition incomplete, and the floor would deny it.
            session.pending_horizon = None;
            return self.copied(partition, session.node);
        }
        let peer = PeerFloor {
            floor: outcome.floor,
            ..PeerFloor::default()
        };
        adopt_floor(here, partition.into(), &peer);
        if !is_final {
            let steps = &mut session.steps;
            return steps.push_front(Step::Compare(partition.into()));
        }
        self.copied(partition, session.node);
        if !outcome.wants {
            here.replica
                .retired_mut()
                .in_step(partition, session.node, outcome.holding);
        }
        self.in_step(here.env, here.replica, partition, session, outcome.holding);
    }

    /// Queues the exchange of the `leaves` that differ. `floor` is the peer's.
    fn queue_exchange(
        &self,
        env: &Env,
        session: &mut Session,
        span: Span,
        floor: Version,
        leaves: u64,
    ) {
        let leaves = if self.needs_whole(env, span, floor) {
            u64::MAX
        } else {
            leaves
        };
        session.floors.retain(|(other, _)| *other != span);
        session.floors.push((span, floor));
        session.steps.push_front(Step::Exchange(span, leaves));
    }

    /// Whether all leaves must be exchanged. A new holder has to inherit the peer's items and
    /// floor from one moment, or it could keep an item that the floor was meant to deny.
    fn needs_whole(&self, env: &Env, span: Span, floor: Version) -> bool {
        self.is_missing(span.partition())
            && floor > env.local.shard().floors().floor(span.partition())
    }

    /// Stores the peer's newer items, and queues the keys to offer and to fetch.
    fn exchanged(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        op: &ExchangeOp<'_>,
        answer: &Answer<'_>,
    ) {
        let (span, partition) = (op.span, op.span.partition());
        let Answer::Exchanged {
            holding,
            floor,
            denied,
            wanted,
            left,
            items,
        } = *answer
        else {
            session.failed = true;
            self.copied(partition, session.node);
            return;
        };
        if planted(Mutation::AdoptBeforeFetch) {
            here.env.local.raise_floor(partition, floor);
        }
        let is_whole = op.leaves == u64::MAX;
        let gave_up = !is_whole && self.needs_whole(here.env, span, floor);
        let refused = self.pull(here, session, partition, items);
        let within = |hashes: Hashes<'_>| -> VecDeque<KeyHash> {
            let hashes = hashes.iter();
            hashes.filter(|&hash| span.contains(hash)).collect()
        };
        let wants = wanted.iter().next().is_some();
        let is_retired = here.replica.retired().contains(partition);
        // The other leaves are known to be equal only under the floor that came with their digests.
        let compared = session
            .floors
            .extract_if(.., |(other, _)| *other == span)
            .last();
        let floor = match compared {
            _ if is_whole => floor,
            Some((_, compared)) => compared.min(floor),
            None => Version::ZERO,
        };
        let undenied = match floor {
            Version::ZERO => Vec::new(),
            _ => undenied(op.entries, denied, left, items),
        };
        session.wanted.extend(within(wanted));
        session.fetching.push(Fetching {
            span,
            // A partition that retires during the fetch may take writes until then.
            wants: wants || !is_retired,
            holding,
            refused,
            gave_up,
            hashes: within(left),
            floor: PeerFloor {
                floor,
                leaves: op.leaves,
                undenied,
            },
        });
        self.fetch_more(here, session, span);
    }

    /// Queues the next fetch for a span, or finishes its exchange.
    fn fetch_more(&mut self, here: &mut Here<'_>, session: &mut Session, span: Span) {
        let mut fetching = session.fetching.iter();
        let Some(at) = fetching.position(|one| one.span == span) else {
            return;
        };
        if !session.fetching[at].hashes.is_empty() {
            return session.steps.push_front(Step::Fetch(span));
        }
        let done = session.fetching.swap_remove(at);
        if span.is_whole() {
            self.copied(span.partition(), session.node);
        }
        // Finding what the peer denies takes a scan, for which the span may have grown too large.
        let is_too_large = done.floor.floor > Version::ZERO && is_large(here.env, span);
        if !done.refused && !is_too_large {
            adopt_floor(here, span, &done.floor);
        }
        if !done.refused && (done.gave_up || is_too_large) {
            let steps = &mut session.steps;
            return steps.push_front(Step::Compare(span));
        }
        let outcome = Outcome {
            floor: done.floor.floor,
            holding: done.holding,
            wants: done.wants,
            refused: done.refused,
        };
        self.span_done(here, session, span, outcome);
    }

    /// Stores the peer's newer items. Returns whether any was refused.
    fn pull(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        partition: PartitionId,
        items: Items<'_>,
    ) -> bool {
        let (mut pulled, mut refused) = (0, false);
        for write in items.iter() {
            let hash = KeyHash::of(write.key);
            if hash.partition() != partition {
                continue;
            }
            match self.take_offered(here, hash, &write) {
                Answer::Stored { .. } => pulled += 1,
                // The key is in dispute, which a quorum decides.
                Answer::Refused(Refusal::Busy) => {}
                // A busy rope is often a patch ahead. That must not hold back the horizon for good.
                Answer::Refused(Refusal::Pulling) => {
                    let own = here
                        .env
                        .local
                        .resident(hash, write.key)
                        .map(|item| item.version);
                    let is_recent = own > session.pending_horizon;
                    refused |= (self.is_missing(partition) || !is_recent)
                        && !planted(Mutation::HoldBeforePull);
                }
                Answer::Refused(_) => refused = true,
                _ => {}
            }
        }
        let bytes = items.0.len();
        self.charge(here.env, bytes);
        let is_primary = here.env.view.owners(partition).first() == Some(&here.env.view.me());
        let counters = &mut self.counters;
        counters.keys_pulled += pulled;
        if self.missing[partition.index()].is_some() && bytes > 0 {
            counters.keys_copied += pulled;
            counters.keys_copied_as_primary += if is_primary { pulled } else { 0 };
            counters.copies += 1;
            counters.bytes_copied += bytes as u64;
            if !refused {
                self.note_progress(here.env, partition, session.node);
            }
            let told = &mut session.told;
            told.copied += pulled;
            told.copied_bytes += bytes as u64;
        }
        session.told.pulled += pulled;
        refused
    }

    /// Sends as many requests as allowed, and ends the session when no work is left.
    pub(super) fn go_on(&mut self, here: &mut Here<'_>, mut session: Box<Session>) {
        while let Some(is_sent) = self.next_request(here, &mut session) {
            if !is_sent {
                session.failed = true;
                return self.end_session(here.env, here.replica, &session);
            }
        }
        if self.is_throttled() || !session.is_idle() || session.is_waiting() {
            let peer = self.peer(session.node);
            peer.running = Some(session);
        } else {
            self.end_session(here.env, here.replica, &session);
        }
    }

    /// Sends the next request. Returns `None` if none can be sent now, and `Some(false)` if the
    /// peer is unreachable.
    fn next_request(&mut self, here: &mut Here<'_>, session: &mut Session) -> Option<bool> {
        if self.is_throttled() {
            return None;
        }
        let call = Call::Sync {
            session: session.number,
        };
        if session.offers_open == 0 && !session.wanted.is_empty() {
            return Some(self.offer_wanted(here, session, call));
        }
        let open = session.exchanges_open;
        if let Some((at, step)) = self.next_step(session) {
            let keys = scan_cost(here.env, step.span());
            if open == 0 || open < EXCHANGES_MAX && (open + 1) * keys <= OPEN_KEYS_MAX {
                session.steps.remove(at);
                session.exchanges_open += 1;
                return Some(self.take_step(here, session, call, step));
            }
            return None;
        }
        if !session.comparing && session.to_compare.is_empty() {
            let (steady, interval_ms) = (here.env.steady.now(), here.env.config.sync_interval_ms);
            let due = session
                .rechecks
                .take_due(session.compared, steady, interval_ms);
            session.to_compare.extend(due);
        }
        if !session.comparing && !session.to_compare.is_empty() {
            session.comparing = true;
            return Some(Self::compare_next(here.env, session, call));
        }
        None
    }

    /// Returns the first step not blocked by another peer's session, with its index. Blocked steps
    /// before it are reset to a comparison.
    fn next_step(&self, session: &mut Session) -> Option<(usize, Step)> {
        let Session {
            node,
            steps,
            fetching,
            ..
        } = session;
        let at = steps.iter_mut().position(|step| {
            let span = step.span();
            let missing = self.missing[span.partition().index()].as_ref();
            let waits = missing.is_some_and(|missing| missing.is_copied_from_another(*node));
            if waits {
                if matches!(step, Step::Fetch(_)) {
                    fetching.retain(|one| one.span != span);
                }
                *step = Step::Compare(span);
            }
            !waits
        })?;
        Some((at, steps[at]))
    }

    fn compare_next(env: &mut Env, session: &mut Session, call: Call) -> bool {
        let to_compare = &mut session.to_compare;
        let next = to_compare.drain(..to_compare.len().min(COMPARES_MAX));
        let mut digests: Vec<_> = next.map(|partition| (partition, Digest(0))).collect();
        digests.sort_unstable_by_key(|(partition, _)| *partition);
        let is_recheck = session.rechecks.have_begun();
        let (shard, mut bytes, mut floors) = (env.local.shard(), Vec::new(), Vec::new());
        for (partition, digest) in &mut digests {
            if is_recheck {
                *digest = rechecked_digest(env, *partition);
                floors.extend(shard.floors().floor(*partition).get().to_le_bytes());
            } else {
                *digest = compared_digest(env, (*partition).into());
            }
        }
        put_partition_digests(&mut bytes, &digests);
        partition_digests(&bytes).is_some_and(|digests| {
            let digests = digests.with_floors(&floors);
            let op = PeerOp::CompareMany { digests };
            env.push(session.node, Lane::Bulk, call, &op)
        })
    }

    fn take_step(
        &mut self,
        here: &mut Here<'_>,
        session: &mut Session,
        call: Call,
        step: Step,
    ) -> bool {
        let few_keys = |span| here.env.local.shard().contents().stored_len(span) <= WHOLE_KEYS_MAX;
        let step = match step {
            Step::Compare(span) | Step::Exchange(span, _) if is_large(here.env, span) => {
                Step::Compare(span)
            }
            Step::Compare(span) if few_keys(span) => Step::Exchange(span, u64::MAX),
            step => step,
        };
        match step {
            Step::Compare(span) => {
                let digest = compared_digest(here.env, span);
                let op = PeerOp::Compare { span, digest };
                here.env.push(session.node, Lane::Bulk, call, &op)
            }
            Step::Exchange(span, leaves) => {
                let partition = span.partition();
                self.copy_from(partition, session.node);
                let mut bytes = Vec::new();
                self.for_each_entry(here.env, span, leaves, here.now, |entry, _| {
                    put_entry(&mut bytes, entry);
                });
                let op = PeerOp::Exchange(ExchangeOp {
                    span,
                    leaves,
                    takes: match here.replica.retired().contains(partition) {
                        true => Takes::Nothing,
                        false => Takes::Above(here.env.local.shard().floors().floor(partition)),
                    },
                    entries: Entries(&bytes),
                });
                here.env.push(session.node, Lane::Bulk, call, &op)
            }
            Step::Fetch(span) => Self::fetch_next(here.env, session, call, span),
        }
    }

    fn fetch_next(env: &mut Env, session: &Session, call: Call, span: Span) -> bool {
        let mut bytes = Vec::new();
        let fetching = session.fetching.iter();
        for one in fetching.filter(|one| one.span == span) {
            for &hash in one.hashes.iter().take(HANDED_ITEMS_MAX) {
                put_hash(&mut bytes, hash);
            }
        }
        let (partition, hashes) = (span.partition(), Hashes(&bytes));
        let op = PeerOp::Fetch { partition, hashes };
        env.push(session.node, Lane::Bulk, call, &op)
    }

    /// Offers the peer some of the items it wants. Returns false if it is unreachable.
    fn offer_wanted(&mut self, here: &mut Here<'_>, session: &mut Session, call: Call) -> bool {
        let mut bytes = Vec::new();
        for _ in 0..OFFERS_MAX {
            if bytes.len() >= OFFERED_BYTES_MAX {
                break;
            }
            let Some(hash) = session.wanted.pop_front() else {
                break;
            };
            for item in with_hash(here.env, hash, here.now) {
                encode_stored(item, here.env.config.piece_bytes, &mut bytes);
            }
        }
        self.charge(here.env, bytes.len());
        for write in Items(&bytes).iter() {
            let partition = KeyHash::of(write.key).partition();
            let is_retired = here.replica.retired().contains(partition);
            self.counters.keys_handed_over += u64::from(is_retired);
            if !here
                .env
                .push(session.node, Lane::Bulk, call, &PeerOp::Offer(write))
            {
                return false;
            }
            self.counters.keys_pushed += 1;
            session.offers_open += 1;
            session.told.pushed += 1;
            session.told.handed_over += u64::from(is_retired);
        }
        true
    }

    /// The digests of a span's leaves.
    pub(super) fn leaf_digests(&mut self, env: &Env, span: Span, now: UnixMs) -> [Digest; LEAVES] {
        let mut leaves = [Digest::default(); LEAVES];
        self.scan(env, span, now, |item| {
            let leaf = &mut leaves[leaf_of(span, KeyHash::of(item.key()))];
            *leaf = leaf.with(item.digest());
        });
        leaves
    }

    /// Visits the entries in the given leaves of a span.
    pub(super) fn for_each_entry(
        &mut self,
        env: &Env,
        span: Span,
        leaves: u64,
        now: UnixMs,
        mut visit: impl FnMut(Entry, StoredItem<'_>),
    ) {
        self.scan(env, span, now, |item| {
            let hash = KeyHash::of(item.key());
            if leaves & 1 << leaf_of(span, hash) != 0 {
                let known = item.resident();
                let entry = Entry {
                    hash,
                    version: known.version,
                    origin: known.origin,
                };
                visit(entry, item);
            }
        });
    }

    fn scan(&mut self, env: &Env, span: Span, now: UnixMs, mut visit: impl FnMut(StoredItem<'_>)) {
        let shard = env.local.shard();
        self.counters.keys_scanned += shard.contents().stored_len(span) as u64;
        shard
            .contents()
            .scan_stored(span, |item| visit(as_sent(env, item, now)));
    }
}

/// The keys of an exchange that the peer has or wants, sorted.
fn undenied(
    sent: Entries<'_>,
    denied: Hashes<'_>,
    left: Hashes<'_>,
    items: Items<'_>,
) -> Vec<KeyHash> {
    let mut denied: Vec<_> = denied.iter().collect();
    denied.sort_unstable();
    let sent = sent.iter().map(|entry| entry.hash);
    let sent = sent.filter(|hash| denied.binary_search(hash).is_err());
    let received = items.iter().map(|write| KeyHash::of(write.key));
    let mut hashes: Vec<_> = sent.chain(received).chain(left.iter()).collect();
    hashes.sort_unstable();
    hashes
}
