//! Serves a peer's anti-entropy session. The work for one frame has a [`Budget`].

use super::Repair;
use super::floors::{PeerFloor, adopt_floor, compared_digest, deny};
use super::scan::{is_large, scan_cost, with_hash};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::Env;
use crate::cluster::local::LocalStore;
use crate::cluster::message::{
    Answer, Entries, Entry, ExchangeOp, Hashes, Items, PartitionDigests, Takes, Verdict, Verdicts,
    WriteOp, pack_verdicts, put_differs, put_hash,
};
use crate::cluster::replica::disputes::is_claim;
use crate::cluster::replica::{Here, Replica, encode_stored};
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Digest, Span, StoredItem};

/// Maximum size of the response to one frame. One operation may overshoot it.
pub const REPLY_BYTES_MAX: usize = 8 << 20;
/// With little memory, a response has 1/N of [`Config::peer_bytes_max`](crate::cluster::coordinator::Config::peer_bytes_max):
/// all peers may ask at once, and each holds the answers of all.
const REPLY_SHARE: usize = 8;
const REPLY_BYTES_MIN: usize = 256 << 10;
/// Maximum keys scanned per frame. The first partition is scanned whatever its size.
pub const SCANNED_KEYS_MAX: usize = 4 << 10;
/// Maximum items in one anti-entropy response. The receiver applies them without yielding.
pub const HANDED_ITEMS_MAX: usize = 1 << 10;
/// Maximum item bytes in one anti-entropy response. One item may overshoot it.
pub const HANDED_BYTES_MAX: usize = 512 << 10;

/// A query searches so many bytes of a value in about the time that scanning a key takes.
const SEARCHED_BYTES_PER_KEY: usize = 16 << 10;

/// The work still allowed for one frame.
pub struct Budget {
    reply_end: usize,
    scanned_keys: usize,
    handed_items: usize,
    handed_bytes: usize,
    flat_bytes_max: usize,
}

impl Budget {
    pub fn new(env: &Env, reply_start: usize) -> Self {
        let reply_bytes = env.config.peer_bytes_max / REPLY_SHARE;
        Self {
            reply_end: reply_start + reply_bytes.clamp(REPLY_BYTES_MIN, REPLY_BYTES_MAX),
            scanned_keys: SCANNED_KEYS_MAX,
            handed_items: HANDED_ITEMS_MAX,
            handed_bytes: HANDED_BYTES_MAX,
            flat_bytes_max: env.config.piece_bytes,
        }
    }

    pub fn admits_reply(&self, reply: &[u8]) -> bool {
        reply.len() < self.reply_end
    }

    /// Whether `keys` more keys may be scanned. The first scan is always allowed.
    pub fn admits_keys(&self, keys: usize) -> bool {
        self.scanned_keys > keys.min(SCANNED_KEYS_MAX - 1)
    }

    fn charge_keys(&mut self, keys: usize) {
        // Looking at a partition costs something even when it is empty.
        self.scanned_keys = self.scanned_keys.saturating_sub(keys + 1);
    }

    /// Charges a query that may have searched so many bytes.
    pub fn charge_search(&mut self, bytes: usize) {
        self.charge_keys(bytes / SEARCHED_BYTES_PER_KEY);
    }

    pub fn admits_item(&self) -> bool {
        self.handed_items > 0 && self.handed_bytes > 0
    }

    /// Appends an item to `handed`.
    fn hand_over(&mut self, item: StoredItem<'_>, handed: &mut Vec<u8>) {
        let before = handed.len();
        encode_stored(item, self.flat_bytes_max, handed);
        self.handed_items = self.handed_items.saturating_sub(1);
        self.handed_bytes = self.handed_bytes.saturating_sub(handed.len() - before);
    }
}

impl Repair {
    pub(in crate::cluster) fn handle_compare(
        &mut self,
        env: &Env,
        replica: &Replica,
        (span, digest): (Span, Digest),
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let holding = replica.holds(span.partition());
        let floor = env.local.shard().floors().floor(span.partition());
        let is_same = compared_digest(env, span) == digest;
        if is_same && span.is_whole() {
            let floor = Version::ZERO;
            return Answer::Same { holding, floor }.encode(reply);
        }
        budget.charge_keys(scan_cost(env, span));
        if is_same {
            Answer::Same { holding, floor }.encode(reply);
        } else if is_large(env, span) {
            Answer::Large { holding, floor }.encode(reply);
        } else {
            put_differs(reply, holding, floor, &self.leaf_digests(env, span, now));
        }
    }

    pub(in crate::cluster) fn handle_exchange(
        &mut self,
        here: &mut Here<'_>,
        op: &ExchangeOp<'_>,
        budget: &mut Budget,
        reply: &mut Vec<u8>,
    ) {
        let partition = op.span.partition();
        budget.charge_keys(scan_cost(here.env, op.span));
        let floor = here.env.local.shard().floors().floor(partition);
        let holding = here.replica.holds(partition);
        if is_large(here.env, op.span) {
            return Answer::Large { holding, floor }.encode(reply);
        }
        let their_floor = match op.takes {
            Takes::Above(floor) => floor,
            Takes::Nothing => Version::ZERO,
        };
        let mut theirs = Theirs::new(op.entries);
        let (mut wanted, mut left, mut handed) = (Vec::new(), Vec::new(), Vec::new());
        let mut denied_keys = Vec::new();
        // A holder takes no doubts, so asking for them would never end.
        let wants = |origin: Origin| origin != Origin::DOUBT || !holding;
        self.for_each_entry(here.env, op.span, op.leaves, here.now, |entry, item| {
            let own = (entry.version, entry.origin);
            // A sender that denies a claim must hear of it all the same, to record its doubt.
            let hands_over = match theirs.take(entry.hash) {
                Some(known) if known > own => {
                    if wants(known.1) {
                        put_hash(&mut wanted, entry.hash);
                    }
                    known.1 == Origin::DENIAL && is_claim(item, here.now)
                }
                Some(known) => known < own,
                None if their_floor > Version::ZERO && entry.version <= their_floor => {
                    if item.value().is_some() || is_claim(item, here.now) {
                        denied_keys.push(item.key().to_vec());
                    }
                    is_claim(item, here.now)
                }
                None => true,
            };
            match hands_over && op.takes != Takes::Nothing {
                true if budget.admits_item() => budget.hand_over(item, &mut handed),
                true => put_hash(&mut left, entry.hash),
                false => {}
            }
        });
        deny(here, &denied_keys, their_floor);
        let mut denied = Vec::new();
        for entry in theirs.untaken() {
            if floor > Version::ZERO && entry.version <= floor {
                put_hash(&mut denied, entry.hash);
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
            items: Items(&handed),
        };
        answer.encode(reply);
    }

    /// Applies a write from anti-entropy.
    pub(in crate::cluster) fn take_offered(
        &mut self,
        here: &mut Here<'_>,
        hash: KeyHash,
        write: &WriteOp<'_>,
    ) -> Answer<'static> {
        here.replica
            .doubt_if_denied(here.env, hash, write, here.now);
        let evicted = here.env.local.shard().stats().evicted_items;
        let now = here.now;
        let answer = (here.replica).take_copy(here.env, (hash, write), now, |replica, env| {
            replica.take_in_with(env, LocalStore::apply_copied, hash, write, now)
        });
        self.counters.keys_evicted += here.env.local.shard().stats().evicted_items - evicted;
        if matches!(answer, Answer::Stored { .. }) {
            here.env
                .local
                .shard_mut()
                .set_heat(hash, write.key, write.heat);
        } else if let Some(lack) = here.replica.outdated_mut().get_mut(hash) {
            lack.is_offered = true;
        }
        answer
    }
}

pub(in crate::cluster) fn handle_compare_many(
    here: &mut Here<'_>,
    digests: PartitionDigests<'_>,
    budget: &Budget,
    reply: &mut Vec<u8>,
) {
    let compared = digests.iter().zip(digests.floors());
    let may_be_copied = here.replica.may_be_copied(here.env);
    let (to_carry, mut holds) = (here.replica.key_holds().to_carry(here.env), Vec::new());
    let packed = pack_verdicts(compared.map(|((partition, digest), floor)| {
        if here.replica.refusal(here.env, partition).is_some() || !may_be_copied(partition) {
            return Verdict::Refused;
        }
        match to_carry.get(&partition) {
            Some(_) if reply.len() + holds.len() >= budget.reply_end => return Verdict::Refused,
            Some(more) => holds.extend_from_slice(more),
            None => {}
        }
        let holding = here.replica.holds(partition);
        let shard = here.env.local.shard();
        let is_same = match floor {
            None => compared_digest(here.env, partition.into()) == digest,
            Some(_) => {
                holding
                    && [
                        shard.live_digest(partition),
                        shard.contents().digest(partition),
                    ]
                    .contains(&digest)
            }
        };
        // With the same live items, there is nothing to fetch first, and nothing that the floor denies.
        if let Some(floor) = floor.filter(|_| is_same) {
            let peer = PeerFloor {
                floor,
                ..PeerFloor::default()
            };
            adopt_floor(here, partition.into(), &peer);
        }
        match is_same {
            true => Verdict::Same { holding },
            false => Verdict::Differs,
        }
    }));
    let (verdicts, holds) = (Verdicts(&packed), &holds[..]);
    Answer::Compared { verdicts, holds }.encode(reply);
}

pub(in crate::cluster) fn handle_fetch(
    env: &Env,
    replica: &Replica,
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
            for item in with_hash(env, hash, now) {
                budget.hand_over(item, &mut handed);
            }
        }
    }
    let answer = Answer::Fetched {
        holding: replica.holds(partition),
        done,
        items: Items(&handed),
    };
    answer.encode(reply);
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
