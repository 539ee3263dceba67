//! The writes of one batch: who owns each, and what they replace.

use std::ops::Range;
use std::sync::Arc;

use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Env, Stamp};
use crate::cluster::message::{BatchHead, BatchWrites, Fingerprints, InstallOp, PeerOp, WriteOp};
use crate::cluster::paxos::content_of_batch;
use crate::cluster::replica::holds::shares::{staged_bytes_max, terms};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::change::Present;
use crate::commands::{Consistency, Transact};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::Attributes;

/// A larger batch takes a record, because an owner handles its share in one turn.
const KEYS_MAX: usize = 2_048;
const BYTES_MAX: usize = 4 << 20;
/// About what a write takes besides its key, attributes and value.
const ENTRY_BYTES: usize = 52;

/// Stands for any value.
const SOME_VALUE: Present<'static> = Present {
    version: Version::ZERO,
    origin: None,
    value: &[],
    rope: None,
    base: None,
    attributes: Attributes::NONE,
    expires_at: None,
};

#[derive(Debug)]
pub struct Writes {
    pub stamp: Stamp,
    partitions: Vec<[u8; 2]>,
    /// Each with the positions of its keys.
    owners: Vec<(NodeIx, Vec<usize>)>,
    keys: Vec<Key>,
    /// As [`BatchWrites`].
    encoded: Vec<u8>,
    /// The transaction, if its reply may depend on which keys exist, and when it has run.
    reader: Option<(Arc<dyn Transact>, UnixMs)>,
    disputed_key: Option<KeyHash>,
}

#[derive(Debug)]
struct Key {
    hash: KeyHash,
    write: Range<usize>,
    /// See [`Fingerprints`], and how many owners have told of it.
    replaced: u64,
    reports: usize,
}

impl Writes {
    /// Runs a transaction as if none of its keys existed. `None` if that cannot be a batch now, as unless each owner `is_ready`.
    pub fn of(
        env: &mut Env,
        transaction: &Arc<dyn Transact>,
        is_ready: impl Fn(&Env, NodeIx) -> bool,
        now: UnixMs,
    ) -> Option<Self> {
        // A transaction is locked while it names its keys.
        let (mut names, mut ends) = (Vec::with_capacity(1_024), Vec::with_capacity(32));
        transaction.keys(&mut |key, _| {
            names.extend_from_slice(key);
            ends.push(names.len());
        });
        let name = |at: usize| &names[at.checked_sub(1).map_or(0, |it| ends[it])..ends[at]];
        (1..=KEYS_MAX).contains(&ends.len()).then_some(())?;
        let hashes = (0..ends.len()).map(|at| KeyHash::of(name(at)));
        let origin = env.local.origin().of_core(env.config.core.index());
        let mut writes = Self::placed(env, hashes, (Version::ZERO, origin))?;
        let is_here = writes.head().partitions().all(|it| env.is_here(it));
        // Without peers, one core needs no holds.
        if env.view.solo() && is_here || !writes.owners().all(|it| is_ready(env, it)) {
            return None;
        }
        let made = transaction.decide(&vec![None; ends.len()], now)?;
        (made.iter().map(|it| it.0).eq(0..ends.len())).then_some(())?;
        let values = made.iter().filter_map(|(_, it)| it.value.as_deref());
        let bytes = values.map(<[u8]>::len).sum::<usize>() + names.len() + ends.len() * ENTRY_BYTES;
        (bytes <= BYTES_MAX.min(staged_bytes_max(env))).then_some(())?;
        writes.encoded.reserve_exact(bytes);
        let version = env.local.stamp_conditional(now);
        for (key, (at, mut made)) in writes.keys.iter_mut().zip(made) {
            let content = content_of_batch(env, name(at), &mut made, bytes, now)?;
            let write = env.local.own_write(key.hash, name(at), version, content);
            env.local.shard().accepts(&write).ok()?;
            let op = InstallOp {
                configuration: terms(env, key.hash.partition(), write.key),
                base: (version.previous(), Origin::DENIAL),
                write: WriteOp {
                    origin,
                    ..WriteOp::of(&write)
                },
            };
            key.write.start = writes.encoded.len();
            PeerOp::Install(op).encode(&mut writes.encoded);
            key.write.end = writes.encoded.len();
        }
        env.spans_cores |= !is_here;
        writes.stamp.0 = version;
        writes.reader = (!transaction.is_blind()).then(|| (Arc::clone(transaction), now));
        Some(writes)
    }

    /// Finds the owners of the keys. `None` while those change, or if a key comes twice.
    fn placed(env: &Env, hashes: impl Iterator<Item = KeyHash>, stamp: Stamp) -> Option<Self> {
        let keys = Vec::from_iter(hashes.map(|hash| Key {
            hash,
            write: 0..0,
            replaced: 0,
            reports: 0,
        }));
        let (view, mut owners) = (&*env.view, Vec::<(NodeIx, Vec<usize>)>::with_capacity(8));
        for (position, partition) in keys.iter().map(|it| it.hash.partition()).enumerate() {
            let own = view.owners(partition);
            if view.owners_also(partition).is_some_and(|it| it != own)
                || view.configuration(partition) == Configuration::default()
            {
                return None;
            }
            for &node in own {
                let known = owners.iter().position(|it| it.0 == node);
                let owner = known.unwrap_or_else(|| {
                    owners.push((node, Vec::with_capacity(keys.len() - position)));
                    owners.len() - 1
                });
                owners[owner].1.push(position);
            }
        }
        let mut sorted = Vec::from_iter(keys.iter().map(|it| (it.hash.partition(), it.hash)));
        sorted.sort_unstable();
        (sorted.array_windows().all(|[a, b]| a != b) && !owners.is_empty()).then_some(())?;
        sorted.dedup_by_key(|it| it.0);
        let numbers = sorted.iter().map(|it| (it.0.index() as u16).to_le_bytes());
        Some(Self {
            stamp,
            partitions: numbers.collect(),
            owners,
            keys,
            encoded: Vec::new(),
            reader: None,
            disputed_key: None,
        })
    }

    pub fn head(&self) -> BatchHead<'_> {
        BatchHead {
            stamp: self.stamp,
            partitions: self.partitions.as_flattened(),
        }
    }

    pub fn owners(&self) -> impl ExactSizeIterator<Item = NodeIx> {
        self.owners.iter().map(|it| it.0)
    }

    /// The writes of the owner at this position. They are put into `buffer`, unless it has all.
    pub fn of_owner<'a>(&'a self, owner: usize, buffer: &'a mut Vec<u8>) -> BatchWrites<'a> {
        let positions = &self.owners[owner].1;
        if positions.len() == self.keys.len() {
            return BatchWrites(&self.encoded);
        }
        buffer.clear();
        buffer.reserve(self.encoded.len());
        for &position in positions {
            buffer.extend_from_slice(&self.encoded[self.keys[position].write.clone()]);
        }
        BatchWrites(buffer)
    }

    /// Takes the answer of the owner at this position. Returns false unless it fits that owner's writes.
    pub fn note_replaced(&mut self, owner: usize, replaced: Fingerprints<'_>) -> bool {
        let positions = &self.owners[owner].1;
        if replaced.iter().len() != positions.len() {
            return false;
        }
        for (&position, replaced) in positions.iter().zip(replaced.iter()) {
            let key = &mut self.keys[position];
            if key.reports > 0 && key.replaced != replaced && !planted(Mutation::CountDisputed) {
                self.disputed_key = Some(key.hash);
            }
            (key.replaced, key.reports) = (replaced, key.reports + 1);
        }
        true
    }

    /// A key on whose value its owners disagree.
    pub fn disputed_key(&self) -> Option<KeyHash> {
        self.disputed_key
    }

    pub fn is_reported_by_quorums(&self, env: &Env) -> bool {
        let needed =
            |key: &Key| Consistency::Quorum.needed(env.view.owners(key.hash.partition()).len());
        self.keys.iter().all(|it| it.reports >= needed(it))
    }

    /// Lets the transaction see which of its keys exist. Returns whether it keeps to its writes.
    pub fn make_reply(&self) -> bool {
        let Some((reader, now)) = &self.reader else {
            return true;
        };
        let items = (self.keys.iter()).map(|it| (it.replaced != 0).then_some(SOME_VALUE));
        self.keys.iter().all(|it| it.replaced == 0)
            || (reader.decide(&Vec::from_iter(items), *now))
                .is_some_and(|it| it.len() == self.keys.len())
    }

    /// The same for a batch that has committed without the answers of all owners.
    pub fn make_late_reply(&self, env: &Env) -> bool {
        let is_known = self.disputed_key.is_none() && self.is_reported_by_quorums(env);
        self.reader.is_none() || is_known && self.make_reply()
    }

    /// Frees all but its head and its owners.
    pub fn release(&mut self) {
        (self.keys, self.encoded, self.reader) = Default::default();
    }
}
