//! Serves requests from peers. Every response is immediate: a replica never calls another node.
//! Each frame has a [`Budget`]. Operations beyond it get [`Refusal::Later`] and are resent in the
//! next frame.

use super::coordinator::Coordinator;
use super::coordinator::disputes::is_claim;
use super::local::LocalStore;
use super::message::{
    Answer, Entries, Entry, ExchangeOp, Frames, Hashes, Held, HeldBody, Items, Malformed,
    PartitionDigests, PeerOp, Refusal, Takes, Verdict, Verdicts, WriteOp, begin_answers,
    pack_verdicts, put_differs, put_hash,
};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::{
    Applied, Digest, ItemView, PREFETCHED_MAX, Span, StoredItem, TooLarge, ValueView, Write,
};

/// Maximum size of the response to one frame. One operation may overshoot it.
pub const REPLY_BYTES_MAX: usize = 8 << 20;
/// Maximum keys scanned per frame. The first partition is scanned whatever its size.
pub const SCANNED_KEYS_MAX: usize = 4 << 10;
/// Maximum items in one anti-entropy response. The receiver applies them without yielding.
pub const HANDED_ITEMS_MAX: usize = 1 << 10;
/// Maximum item bytes in one anti-entropy response. One item may overshoot it.
pub const HANDED_BYTES_MAX: usize = 512 << 10;

/// The work still allowed for one frame.
struct Budget {
    reply_end: usize,
    scanned_keys: usize,
    handed_items: usize,
    handed_bytes: usize,
}

impl Budget {
    fn new(reply_start: usize) -> Self {
        Self {
            reply_end: reply_start + REPLY_BYTES_MAX,
            scanned_keys: SCANNED_KEYS_MAX,
            handed_items: HANDED_ITEMS_MAX,
            handed_bytes: HANDED_BYTES_MAX,
        }
    }

    /// Whether `keys` more keys may be scanned. The first scan is always allowed.
    fn admits_keys(&self, keys: usize) -> bool {
        self.scanned_keys > keys.min(SCANNED_KEYS_MAX - 1)
    }

    fn charge_keys(&mut self, keys: usize) {
        // Looking at a partition costs something even when it is empty.
        self.scanned_keys = self.scanned_keys.saturating_sub(keys + 1);
    }

    fn admits_item(&self) -> bool {
        self.handed_items > 0 && self.handed_bytes > 0
    }

    /// Appends an item to `handed`.
    fn hand_over(&mut self, item: StoredItem<'_>, handed: &mut Vec<u8>) {
        let before = handed.len();
        stored_write(item).encode(handed);
        self.handed_items = self.handed_items.saturating_sub(1);
        self.handed_bytes = self.handed_bytes.saturating_sub(handed.len() - before);
    }
}

/// The next operations of a frame. They are decoded together, so that their cache misses overlap.
#[derive(Default)]
struct Chunk<'a> {
    /// Each with the hash of its key, if it has one. `None` if it cannot be decoded.
    ops: [(Option<PeerOp<'a>>, KeyHash); PREFETCHED_MAX],
    len: usize,
    /// The hashes to prefetch: only those of real keys, since any other may be another core's.
    hashes: [KeyHash; PREFETCHED_MAX],
    keys: usize,
}

impl<'a> Chunk<'a> {
    /// Replaces the operations by the next ones. Returns whether the frame may have more.
    fn refill(&mut self, bodies: &mut Frames<'a>) -> Result<bool, Malformed> {
        (self.len, self.keys) = (0, 0);
        for (op, hash) in &mut self.ops {
            let Some(body) = bodies.next() else {
                return Ok(false);
            };
            *op = PeerOp::decode(body?).ok();
            if let Some(key) = op.as_ref().and_then(PeerOp::key) {
                *hash = KeyHash::of(key);
                self.hashes[self.keys] = *hash;
                self.keys += 1;
            }
            self.len += 1;
        }
        Ok(true)
    }
}

/// An item with its value.
pub(super) fn shown(item: ItemView<'_>) -> Held<'_> {
    Held {
        version: item.version,
        origin: item.origin,
        expires_at: item.expires_at,
        made_from: None,
        attributes: item.attributes,
        body: HeldBody::Value(item.value.bytes()),
    }
}

impl Coordinator {
    /// Executes a frame of operations for this core and appends the response to `reply`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the framing is invalid. Operations before the error have been executed.
    pub fn handle_frame(
        &mut self,
        frame: &[u8],
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        self.steady.advance(now);
        let begin = reply.len();
        let mut budget = Budget::new(begin);
        begin_answers(reply, self.view.terms());
        let mut bodies = Frames::new(frame)?;
        let mut chunk = Chunk::default();
        loop {
            // The operations before a framing error are executed.
            let has_more = chunk.refill(&mut bodies);
            if chunk.keys > 1 {
                self.local.shard().prefetch(&chunk.hashes[..chunk.keys]);
                self.promises().prefetch(&chunk.hashes[..chunk.keys]);
            }
            for (op, hash) in &chunk.ops[..chunk.len] {
                self.counters.peer_operations_served += 1;
                match op {
                    Some(op) if self.admits(&budget, op, reply) => {
                        self.handle_one(op, *hash, &mut budget, now, reply);
                    }
                    Some(_) => Answer::Refused(Refusal::Later).encode(reply),
                    None => Answer::Refused(Refusal::Unknown).encode(reply),
                }
            }
            if !has_more? {
                break;
            }
        }
        self.go_on_with_changes(now);
        self.counters.peer_bytes_received += frame.len() as u64;
        self.counters.peer_bytes_sent += (reply.len() - begin) as u64;
        Ok(())
    }

    fn admits(&self, budget: &Budget, op: &PeerOp<'_>, reply: &[u8]) -> bool {
        let admits_scan = |span| budget.admits_keys(self.scan_cost(span));
        match op {
            PeerOp::Read { .. } | PeerOp::Get { .. } | PeerOp::Prepare(_) | PeerOp::Lease(_) => {
                reply.len() < budget.reply_end
            }
            PeerOp::Compare { span, .. } => admits_scan(*span),
            PeerOp::Exchange(op) => budget.admits_item() && admits_scan(op.span),
            PeerOp::Fetch { .. } => budget.admits_item(),
            // The answers to all others are small and quick.
            _ => true,
        }
    }

    /// `hash` is that of the operation's key, if it has one.
    fn handle_one(
        &mut self,
        op: &PeerOp<'_>,
        hash: KeyHash,
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let refusal = match op {
            // These name many partitions, which are checked one by one.
            PeerOp::CompareMany { .. } | PeerOp::Touch { .. } | PeerOp::Behind => None,
            _ if op.key().is_some() => self.refusal(hash.partition()),
            _ => self.refusal(op.partition()),
        };
        if let Some(refusal) = refusal {
            Answer::Refused(refusal).encode(reply);
            return;
        }
        match *op {
            PeerOp::Write(write) => {
                let configuration = self.view.configuration(hash.partition());
                self.handle_write(hash, &write, now)
                    .encode_with(configuration, reply);
            }
            PeerOp::Apply(write) => self.take_in(hash, &write, now).encode(reply),
            PeerOp::Offer(write) => self.take_offered(hash, &write, now).encode(reply),
            PeerOp::Read { key, value } => self.handle_read(hash, key, value, now, reply),
            PeerOp::Get { key } => self.handle_get(hash, key, now, reply),
            PeerOp::Behind => {
                self.handle_notice();
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Propose(op) => self.handle_proposal(hash, &op, now).encode(reply),
            PeerOp::Delta(op) => {
                match (
                    PeerOp::decode(op.body),
                    self.restore_value(hash, &op.write, now),
                ) {
                    (Ok(op), Some(value)) => {
                        self.handle_one(&op.with_value(&value), hash, budget, now, reply)
                    }
                    _ => Answer::Refused(Refusal::NoBase).encode(reply),
                }
            }
            PeerOp::Prepare(op) => self.handle_prepare(hash, &op, now, reply),
            PeerOp::Lease(op) => self.handle_lease(&op, now, reply),
            PeerOp::Accept {
                configuration,
                made_from,
                write,
            } => {
                let answer = self.accept(hash, configuration, made_from, &write, now);
                answer.encode(reply);
                self.changes.turns.wake(hash);
            }
            PeerOp::Withdraw { ballot, .. } => {
                self.take_withdrawal(hash, ballot);
                let holding = self.sync.holds(hash.partition());
                Answer::Stored { holding }.encode(reply);
                self.changes.turns.wake(hash);
            }
            PeerOp::Touch { hashes } => {
                self.handle_touch(hashes);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::CompareMany { digests } => self.handle_compare_many(digests, reply),
            PeerOp::Compare { span, digest } => {
                self.handle_compare(span, digest, budget, now, reply)
            }
            PeerOp::Exchange(op) => self.handle_exchange(&op, budget, now, reply),
            PeerOp::Fetch { partition, hashes } => {
                self.handle_fetch(partition, hashes, budget, now, reply);
            }
        }
    }

    /// Why this core does not serve a partition; `None` if it does.
    fn refusal(&self, partition: PartitionId) -> Option<Refusal> {
        if !self.view.joined() {
            return Some(Refusal::NotJoined);
        }
        let is_here = partition.core(self.config.cores) == self.config.core;
        let is_kept =
            self.view.takes(self.view.me(), partition) || self.sync.retired.contains(partition);
        (!is_here || !is_kept).then_some(Refusal::NotOwner)
    }

    fn handle_write(&mut self, hash: KeyHash, write: &WriteOp<'_>, now: UnixMs) -> Answer<'static> {
        if planted(Mutation::AckBeforeApply)
            || write.value.is_none() && planted(Mutation::DropTombstones)
        {
            return Answer::Stored { holding: true };
        }
        let known = self.local.resident(hash, write.key);
        if let Some(known) = known
            && known.version == write.version
            && known.origin != write.origin
        {
            // Each write to a key needs a higher version, so the sender must restamp. Do not store
            // this one, or a duplicate frame would be acknowledged as stored.
            self.counters.version_tie_breaks += 1;
            return self.stale(hash, (known.version, known.origin));
        }
        match self.heed_promises(hash, write, now) {
            Answer::Stored { .. } if self.is_late(write.version, now) => {
                self.stale(hash, (Version::at(now), Origin::DENIAL))
            }
            answer => answer,
        }
    }

    /// Applies a peer's write if it is newer than the local item and its version is credible.
    pub(super) fn take_in(
        &mut self,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        self.take_in_with(LocalStore::apply_admitted, hash, write, now)
    }

    fn take_in_with(
        &mut self,
        apply: impl FnOnce(&mut LocalStore, Write<'_>, UnixMs) -> Result<Applied, TooLarge>,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let WriteOp { key, version, .. } = *write;
        if !version.is_credible(now) {
            self.counters.versions_refused += 1;
            return Answer::Refused(Refusal::Skewed);
        }
        if let Some(answer) = self.take_disputed(hash, write, now) {
            return answer;
        }
        let holding = self.sync.holds(hash.partition());
        match apply(&mut self.local, write.for_store(hash), now) {
            Ok(Applied::Stored) => {
                self.sync.retired.touch(hash.partition());
                Answer::Stored { holding }
            }
            Ok(Applied::Stale) => match self.local.known(hash, key) {
                Some(known) if (known.version, known.origin) != (version, write.origin) => {
                    self.counters.version_conflicts += u64::from(known.origin != Origin::DENIAL);
                    self.stale(hash, (known.version, known.origin))
                }
                // The write predates a clear.
                None if !self.local.shard().keeps(key, version) => {
                    let kept_from = self.local.shard().kept_from(key);
                    self.stale(hash, (kept_from, self.local.origin()))
                }
                _ => Answer::Stored { holding },
            },
            Err(_) => Answer::Refused(Refusal::TooLarge),
        }
    }

    /// Serves a read at ONE, unless another owner may have a newer value.
    fn handle_get(&mut self, hash: KeyHash, key: &[u8], now: UnixMs, reply: &mut Vec<u8>) {
        let is_unsure = !self.sync.holds(hash.partition())
            && self.view.has_floors()
            && self.local.resident(hash, key).is_some();
        match self.is_behind() || is_unsure {
            true => Answer::Refused(Refusal::Behind).encode(reply),
            false => self.handle_read(hash, key, true, now, reply),
        }
    }

    pub(super) fn handle_read(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: bool,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let holding = self.sync.holds(hash.partition());
        if value && let Some(item) = self.local.get(hash, key, now) {
            let held = Some(shown(item));
            Answer::Read { holding, held }.encode(reply);
            return;
        }
        // The value was not requested, or is deleted, expired or missing.
        let (held, holding) = self.report(hash, key, now);
        Answer::Read { holding, held }.encode(reply);
    }

    fn handle_compare_many(&self, digests: PartitionDigests<'_>, reply: &mut Vec<u8>) {
        let packed = pack_verdicts(digests.iter().map(|(partition, digest)| {
            if self.refusal(partition).is_some() {
                Verdict::Refused
            } else if self.compared_digest(partition.into()) != digest {
                Verdict::Differs
            } else {
                let holding = self.sync.holds(partition);
                Verdict::Same { holding }
            }
        }));
        let verdicts = Verdicts(&packed);
        Answer::Compared { verdicts }.encode(reply);
    }

    fn handle_compare(
        &mut self,
        span: Span,
        digest: Digest,
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let holding = self.sync.holds(span.partition());
        let floor = self.local.shard().floor(span.partition());
        let is_same = self.compared_digest(span) == digest;
        if is_same && span.is_whole() {
            let floor = Version::ZERO;
            return Answer::Same { holding, floor }.encode(reply);
        }
        budget.charge_keys(self.scan_cost(span));
        if is_same {
            Answer::Same { holding, floor }.encode(reply);
        } else if self.is_large(span) {
            Answer::Large { holding, floor }.encode(reply);
        } else {
            put_differs(reply, holding, floor, &self.leaf_digests(span, now));
        }
    }

    fn handle_exchange(
        &mut self,
        op: &ExchangeOp<'_>,
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let partition = op.span.partition();
        budget.charge_keys(self.scan_cost(op.span));
        let (floor, holding) = (
            self.local.shard().floor(partition),
            self.sync.holds(partition),
        );
        if self.is_large(op.span) {
            return Answer::Large { holding, floor }.encode(reply);
        }
        let their_floor = match op.takes {
            Takes::Above(floor) if self.view.has_floors() => floor,
            _ => Version::ZERO,
        };
        let mut theirs = Theirs::new(op.entries);
        let (mut wanted, mut left, mut handed) = (Vec::new(), Vec::new(), Vec::new());
        let (mut kept_back, mut denied_keys) = (0, Vec::new());
        // A holder takes no doubts, so asking for them would never end.
        let wants = |origin: Origin| origin != Origin::DOUBT || !holding;
        self.for_each_entry(op.span, op.leaves, now, |entry, item| {
            let own = (entry.version, entry.origin);
            // A sender that denies a claim must hear of it all the same, to record its doubt.
            let hands_over = match theirs.take(entry.hash) {
                Some(known) if known > own => {
                    if wants(known.1) {
                        put_hash(&mut wanted, entry.hash);
                    }
                    known.1 == Origin::DENIAL && is_claim(item, now)
                }
                Some(known) => known < own,
                None if their_floor > Version::ZERO && entry.version <= their_floor => {
                    if item.value().is_some() || is_claim(item, now) {
                        denied_keys.push(item.key().to_vec());
                    }
                    is_claim(item, now)
                }
                None if op.takes == Takes::Newer && !item.is_kept() => {
                    kept_back += 1;
                    false
                }
                None => true,
            };
            match hands_over && op.takes != Takes::Nothing {
                true if budget.admits_item() => budget.hand_over(item, &mut handed),
                true => put_hash(&mut left, entry.hash),
                false => {}
            }
        });
        self.deny(&denied_keys, their_floor, now);
        let mut denied = Vec::new();
        let takes_new_keys = self.takes_new_keys();
        for entry in theirs.untaken() {
            if floor > Version::ZERO && entry.version <= floor {
                put_hash(&mut denied, entry.hash);
            } else if !takes_new_keys {
                self.sync.leave_keys(1);
            } else if wants(entry.origin) {
                put_hash(&mut wanted, entry.hash);
            }
        }
        let answer = Answer::Exchanged {
            holding,
            floor,
            denied: Hashes(&denied),
            wanted: Hashes(&wanted),
            left: Hashes(&left),
            kept_back,
            items: Items(&handed),
        };
        answer.encode(reply);
    }

    fn handle_fetch(
        &self,
        partition: PartitionId,
        hashes: Hashes<'_>,
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let mut handed = Vec::new();
        let mut done = 0;
        for hash in hashes.iter() {
            if !budget.admits_item() {
                break;
            }
            done += 1;
            if hash.partition() == partition {
                for item in self.with_hash(hash, now) {
                    budget.hand_over(item, &mut handed);
                }
            }
        }
        let answer = Answer::Fetched {
            holding: self.sync.holds(partition),
            done,
            items: Items(&handed),
        };
        answer.encode(reply);
    }

    /// Whether anti-entropy may bring new keys. Without floors, two full replicas with different
    /// items would refill each other forever.
    pub(super) fn takes_new_keys(&self) -> bool {
        self.view.has_floors() || !self.local.shard().is_full()
    }

    /// Applies a write from anti-entropy.
    pub(super) fn take_offered(
        &mut self,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let shard = self.local.shard();
        if !self.takes_new_keys()
            && shard.resident(hash, write.key).is_none()
            && !shard.can_keep(&write.for_store(hash))
        {
            self.sync.leave_keys(1);
            return Answer::Refused(Refusal::Full);
        }
        self.doubt_if_denied(hash, write, now);
        let answer = self.take_in_with(LocalStore::apply_copied, hash, write, now);
        if matches!(answer, Answer::Stored { .. }) {
            self.local.shard_mut().set_heat(hash, write.key, write.heat);
        }
        answer
    }
}

/// The peer's entries in an exchange.
struct Theirs {
    /// Sorted by hash. The flag is set if we also have the key.
    entries: Vec<(Entry, bool)>,
}

impl Theirs {
    fn new(entries: Entries<'_>) -> Self {
        let mut entries: Vec<_> = entries.iter().map(|entry| (entry, false)).collect();
        entries.sort_unstable_by_key(|(entry, _)| entry.hash);
        Self { entries }
    }

    /// Returns the peer's stamp for `hash` and marks the entry as matched.
    fn take(&mut self, hash: KeyHash) -> Option<(Version, Origin)> {
        let found = self
            .entries
            .binary_search_by_key(&hash, |(entry, _)| entry.hash);
        let (entry, taken) = self.entries.get_mut(found.ok()?)?;
        *taken = true;
        Some((entry.version, entry.origin))
    }

    /// The entries that only the peer has.
    fn untaken(&self) -> impl Iterator<Item = Entry> {
        let untaken = self.entries.iter().filter(|(_, taken)| !taken);
        untaken.map(|(entry, _)| *entry)
    }
}

/// A stored item in wire form.
pub(super) fn stored_write(item: StoredItem<'_>) -> WriteOp<'_> {
    let known = item.resident();
    WriteOp {
        key: item.key(),
        version: known.version,
        origin: known.origin,
        value: item.value().map(ValueView::bytes),
        attributes: item.attributes(),
        expires_at: known.expires_at,
        heat: item.heat(),
    }
}
