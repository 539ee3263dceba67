//! The snapshot file format, which preserves a core's items across a restart.
//!
//! ```text
//! file     magic (8 bytes), format version u32, head, piece ×any number, a piece without payload, floors, open, shares
//! piece    length u32, partition u16, 0 u16, sum of the payload u64, sum of the 16 bytes before u64, payload
//! head     a piece: boot id u64, boot clock u64, complete until u64, a membership message ([`Checkpoint`])
//! payload  a frame ([`super::message`]): each item of one partition as a write to apply
//! floors   a piece, left out if nothing follows and it is empty: partition u16 and floor u64 for each floor above zero
//! open     a piece, left out if nothing follows and no key is held: length u32, a frame (only 0.12.0 has live records there); then for each hold
//!          length u32, the key, the ballot's version u64 and origin u32, the record's partition u16, 1 if it may write
//! shares   a piece, left out if no batch is open: for each key of one 0 u32, length u32, a Stage with its write or with none,
//!          the key's hash u64, 1 if the batch is committed
//! ```
//!
//! Numbers are little endian. Items use the peer repair encoding, with version, origin, expiry and
//! attributes, so a release can read the previous release's files. A file contains values, kept
//! items and tombstones. Items invalidated by a mark are written as deleted, or omitted. The marks
//! are in the head. A release without floors stops at the piece without payload, and ignores the
//! flags that hold an item's heat.
//!
//! **A torn file** is valid up to the tear. Each piece has a checksum (XXH3) seeded with the
//! head's, so a piece of another file is never accepted. A length is used only after its checksum
//! is verified. Anti-entropy repairs missing items like missed writes, so writing may stop after
//! any piece when time runs out. Nodes start at different partitions, so they do not all lose the
//! same ones. A torn file has no floors, which would deny the missing items.
//!
//! **The placement** is in the upper half of the format version: 0 for `hash`, 1 for `slots`. Pieces,
//! floors and the node's place in its cluster all depend on it, so a file serves only its own.
//!
//! **The number of cores may change**: each core reads the pieces of its partitions from all files.
//!
//! **Tombstones** are restored only once the node has joined and knows the cluster time. Each then
//! gets a full tombstone TTL again.
//!
//! **Open transactions** are saved as their live records and their holds. Releases up to 0.11.0 took no holds, so the keys
//! of their records are held from the restore on. Release 0.12.0 stops before the shares, and so drops an open batch.
//!
//! **Not saved**: other promises of conditional writes, hints and leases. Promises are tied to processes,
//! which have exited ([`super::promises`]). Like an empty owner, a restored owner counts towards
//! quorums only after syncing with the others.

use std::io;

use super::env::Env;
use super::membership::{Checkpoint, Message};
use super::message::{FORMAT, Frames, PeerOp};
use super::replica::encode_stored;
use super::replica::holds::{Holds, Source};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId, Placement, splitmix64};
use crate::mutation::{Mutation, planted};
use crate::store::Content;

const MAGIC: [u8; 8] = *b"hc-items";
const BEGIN_BYTES: usize = MAGIC.len() + size_of::<u32>();
const PIECE_HEAD_BYTES: usize = 24;
/// Bytes covered by a piece's header checksum.
const SUMMED_BYTES: usize = 16;
/// Bytes per write, give or take an item.
const WRITTEN_BYTES: usize = 1 << 20;

/// Why all or part of a file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// Not a snapshot, or from a later release.
    #[error("unknown snapshot format")]
    Unknown,
    /// Corrupt or truncated.
    #[error("the file is damaged or incomplete")]
    Torn,
    /// An I/O error.
    #[error("{0}")]
    Unreadable(#[from] io::Error),
}

impl From<Malformed> for Unusable {
    fn from(_: Malformed) -> Self {
        Self::Torn
    }
}

fn version(placement: Placement) -> [u8; 4] {
    match placement {
        Placement::Hash => [1, 0, 0, 0],
        Placement::Slots => [1, 0, 1, 0],
    }
}

/// The placement of the node that wrote a file. `read` fills a buffer from a given offset.
///
/// # Errors
///
/// [`Unusable`] if the file is no snapshot that this release knows.
pub fn placement_of(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
) -> Result<Placement, Unusable> {
    let mut begin = [0; BEGIN_BYTES];
    read(&mut begin, 0)?;
    let (magic, named) = begin.split_at(MAGIC.len());
    let mut placements = [Placement::Hash, Placement::Slots].into_iter();
    let placement = placements.find(|&one| magic == MAGIC && named == version(one));
    placement.ok_or(Unusable::Unknown)
}

fn sum(seed: u64, bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(bytes, seed)
}

/// Fills in the header reserved at the start of `piece`. Returns the payload checksum.
fn seal(piece: &mut [u8], partition: PartitionId, seed: u64) -> u64 {
    let (head, payload) = piece.split_at_mut(PIECE_HEAD_BYTES);
    let of_payload = sum(seed, payload);
    // No piece is much longer than the largest item, which settings keep far below 4 GiB.
    head[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    head[4..6].copy_from_slice(&(partition.index() as u16).to_le_bytes());
    head[8..16].copy_from_slice(&of_payload.to_le_bytes());
    let of_head = sum(seed, &head[..SUMMED_BYTES]);
    head[16..].copy_from_slice(&of_head.to_le_bytes());
    of_payload
}

/// Returns the header shared by a node's files, and the seed for the pieces' checksums.
fn begin(checkpoint: &Checkpoint) -> (Vec<u8>, u64) {
    let mut out = MAGIC.to_vec();
    out.extend(version(Placement::chosen()));
    out.extend([0; PIECE_HEAD_BYTES]);
    out.extend(checkpoint.boot_id.to_le_bytes());
    out.extend(checkpoint.boot_ms.to_le_bytes());
    out.extend(checkpoint.complete.0.to_le_bytes());
    checkpoint.message.encode(&mut out);
    let seed = seal(&mut out[BEGIN_BYTES..], PartitionId::FIRST, 0);
    (out, seed)
}

/// One core's snapshot file. `read` fills a buffer from a given offset.
pub struct Saved<R> {
    read: R,
    length: u64,
    begin: u64,
    seed: u64,
}

struct Piece {
    partition: usize,
    length: usize,
    sum: u64,
}

impl<R: Fn(&mut [u8], u64) -> io::Result<()>> Saved<R> {
    /// Reads and verifies the head of a file of `length` bytes.
    ///
    /// # Errors
    ///
    /// [`Unusable`] if no part of the file can be used.
    pub fn open(read: R, length: u64) -> Result<(Self, Checkpoint), Unusable> {
        if length < BEGIN_BYTES as u64 {
            return Err(Unusable::Torn);
        }
        if placement_of(&read)? != Placement::chosen() {
            return Err(Unusable::Unknown);
        }
        let mut saved = Self {
            read,
            length,
            begin: BEGIN_BYTES as u64,
            seed: 0,
        };
        let head = saved.piece_at(saved.begin)?;
        let mut payload = Vec::new();
        saved.read_payload(&head, saved.begin, &mut payload)?;
        saved.begin += (PIECE_HEAD_BYTES + head.length) as u64;
        saved.seed = head.sum;
        let mut reader = Reader(&payload);
        let checkpoint = Checkpoint {
            boot_id: reader.u64()?,
            boot_ms: reader.u64()?,
            complete: UnixMs(reader.u64()?),
            message: Message::decode(reader.0)?,
        };
        Ok((saved, checkpoint))
    }

    fn piece_at(&self, at: u64) -> Result<Piece, Unusable> {
        let rest = self.length.saturating_sub(at);
        let Some(rest) = rest.checked_sub(PIECE_HEAD_BYTES as u64) else {
            return Err(Unusable::Torn);
        };
        let mut head = [0; PIECE_HEAD_BYTES];
        (self.read)(&mut head, at)?;
        let mut reader = Reader(&head);
        let length = reader.u32()?;
        let partition = usize::from(reader.u16()?);
        reader.u16()?;
        let of_payload = reader.u64()?;
        let is_whole = reader.u64()? == sum(self.seed, &head[..SUMMED_BYTES]);
        match is_whole && u64::from(length) <= rest {
            true => Ok(Piece {
                partition,
                length: length as usize,
                sum: of_payload,
            }),
            false => Err(Unusable::Torn),
        }
    }

    /// The payload of the piece at `at`, which then moves past it. Empty if the file ends there.
    fn next_payload(&self, at: &mut u64) -> Result<Vec<u8>, Unusable> {
        let mut payload = Vec::new();
        if *at < self.length {
            self.read_payload(&self.piece_at(*at)?, *at, &mut payload)?;
            *at += (PIECE_HEAD_BYTES + payload.len()) as u64;
        }
        Ok(payload)
    }

    fn read_payload(&self, piece: &Piece, at: u64, payload: &mut Vec<u8>) -> Result<(), Unusable> {
        payload.resize(piece.length, 0);
        (self.read)(payload, at + PIECE_HEAD_BYTES as u64)?;
        match sum(self.seed, payload) == piece.sum {
            true => Ok(()),
            false => Err(Unusable::Torn),
        }
    }
}

/// What has come of the items in a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Restored {
    pub items: u64,
    /// Those that were dropped, because they fit in no shard or quota of the present size.
    pub too_large: u64,
}

/// Saves and restores one core.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// A frame of restored tombstones, applied once this node has joined. Empty if there are none.
    tombstones: Vec<u8>,
}

impl Snapshots {
    /// Streams this core's snapshot to `write`.
    pub(super) fn save_items<E>(
        &mut self,
        (env, holds): (&mut Env, &Holds),
        checkpoint: &Checkpoint,
        now: UnixMs,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // If the node stops before rejoining, restored tombstones are still deferred.
        self.complete_restore(env, now);
        let (mut out, seed) = begin(checkpoint);
        let shard = env.local.shard();
        let node = u64::from(env.local.origin().0);
        let first = splitmix64(node) as usize % PARTITION_COUNT;
        let partitions: Vec<_> = env.own_partitions().collect();
        let (later, sooner) =
            partitions.split_at(partitions.partition_point(|partition| partition.index() < first));
        for &partition in sooner.iter().chain(later) {
            let mut piece = out.len();
            let mut written = Ok(());
            out.extend([0; PIECE_HEAD_BYTES]);
            out.push(FORMAT);
            shard.contents().scan_stored(partition, |item| {
                if written.is_err() {
                    return;
                }
                encode_stored(item, usize::MAX, &mut out);
                if out.len() >= WRITTEN_BYTES {
                    seal(&mut out[piece..], partition, seed);
                    written = write(&out);
                    out.clear();
                    piece = 0;
                    out.extend([0; PIECE_HEAD_BYTES]);
                    out.push(FORMAT);
                }
            });
            written?;
            let is_empty = out.len() == piece + PIECE_HEAD_BYTES + 1;
            if is_empty {
                out.truncate(piece);
            } else {
                seal(&mut out[piece..], partition, seed);
            }
        }
        let end = out.len();
        out.extend([0; PIECE_HEAD_BYTES]);
        seal(&mut out[end..], PartitionId::FIRST, seed);
        let has_open = !holds.is_empty() || !holds.shares.is_empty();
        put_floors(env, &mut out, seed, has_open);
        if has_open {
            let piece = out.len();
            out.extend([0; PIECE_HEAD_BYTES]);
            put_part(&mut out, &[FORMAT]);
            if !planted(Mutation::SnapshotForgetsHolds) {
                holds.encode(&mut out);
            }
            seal(&mut out[piece..], PartitionId::FIRST, seed);
        }
        if !holds.shares.is_empty() && !planted(Mutation::SnapshotForgetsShares) {
            let piece = out.len();
            out.extend([0; PIECE_HEAD_BYTES]);
            holds.shares.encode(&mut out);
            seal(&mut out[piece..], PartitionId::FIRST, seed);
        }
        write(&out)
    }

    /// Loads this core's partitions from a file, and counts their items in `restored`.
    pub(super) fn restore_file<R: Fn(&mut [u8], u64) -> io::Result<()>>(
        &mut self,
        (env, holds): (&mut Env, &mut Holds),
        saved: &Saved<R>,
        now: UnixMs,
        restored: &mut Restored,
    ) -> Result<(), Unusable> {
        let result = self.restore_pieces((env, holds), saved, now, restored);
        // A torn file may have records too.
        hold_keys_of_unheld_records(env, holds, now);
        result
    }

    fn restore_pieces<R: Fn(&mut [u8], u64) -> io::Result<()>>(
        &mut self,
        (env, holds): (&mut Env, &mut Holds),
        saved: &Saved<R>,
        now: UnixMs,
        restored: &mut Restored,
    ) -> Result<(), Unusable> {
        let (mut at, mut payload) = (saved.begin, Vec::new());
        loop {
            let piece = saved.piece_at(at)?;
            if piece.length == 0 {
                at += PIECE_HEAD_BYTES as u64;
                restore_floors(env, &saved.next_payload(&mut at)?)?;
                restore_open((env, holds), &saved.next_payload(&mut at)?, now)?;
                let shares = saved.next_payload(&mut at)?;
                holds.restore(Reader(&shares), Source::Snapshot, |it| env.is_here(it))?;
                return Ok(());
            }
            let partition = PartitionId::new(piece.partition).ok_or(Malformed)?;
            if env.is_here(partition) {
                saved.read_payload(&piece, at, &mut payload)?;
                self.restore_items(env, &payload, !env.view.joined(), now, restored)?;
            }
            at += (PIECE_HEAD_BYTES + piece.length) as u64;
        }
    }

    /// Loads the items of a frame, deferring tombstones if `tombstones_wait`.
    fn restore_items(
        &mut self,
        env: &mut Env,
        frame: &[u8],
        tombstones_wait: bool,
        now: UnixMs,
        counts: &mut Restored,
    ) -> Result<(), Malformed> {
        for body in Frames::new(frame)? {
            let PeerOp::Apply(write) = PeerOp::decode(body?)? else {
                return Err(Malformed);
            };
            let hash = KeyHash::of(write.key);
            if !env.is_here(hash.partition()) {
                return Err(Malformed);
            }
            let mut restored = write.for_store(hash);
            if let Content::Tombstone { expires_at, .. } = &mut restored.content {
                if tombstones_wait {
                    if self.tombstones.is_empty() {
                        self.tombstones.push(FORMAT);
                    }
                    write.encode(&mut self.tombstones);
                    counts.items += 1;
                    continue;
                }
                // Renew the TTL: other replicas may not have this delete yet.
                if write.origin != Origin::DOUBT {
                    *expires_at = env.local.tombstone_expiry(now).max(*expires_at);
                }
            }
            match env.local.restore(restored, now) {
                true => counts.items += 1,
                false => counts.too_large += 1,
            }
            env.local.shard_mut().set_heat(hash, write.key, write.heat);
        }
        Ok(())
    }

    /// Loads the deferred tombstones, whose expiry depends on the cluster time. If the snapshot is
    /// outdated, drops everything instead.
    pub(super) fn complete_restore(&mut self, env: &mut Env, now: UnixMs) {
        if env.view.outdated() {
            self.tombstones = Vec::new();
            for partition in env.own_partitions() {
                env.local.shard_mut().drop_step(partition, usize::MAX);
            }
        }
        let tombstones = std::mem::take(&mut self.tombstones);
        if !tombstones.is_empty() {
            // Cannot fail: this core encoded the frame.
            let _ = self.restore_items(env, &tombstones, false, now, &mut Restored::default());
        }
    }
}

fn put_floors(env: &Env, out: &mut Vec<u8>, seed: u64, more_follows: bool) {
    let mut piece = vec![0; PIECE_HEAD_BYTES];
    for partition in env.own_partitions() {
        let floor = env.local.shard().floors().floor(partition);
        if floor > Version::ZERO && !planted(Mutation::SnapshotWithoutFloor) {
            piece.extend((partition.index() as u16).to_le_bytes());
            piece.extend(floor.get().to_le_bytes());
        }
    }
    if piece.len() > PIECE_HEAD_BYTES || more_follows {
        seal(&mut piece, PartitionId::FIRST, seed);
        out.extend(piece);
    }
}

/// Loads this core's share of the open transactions.
fn restore_open(
    (env, holds): (&mut Env, &mut Holds),
    payload: &[u8],
    now: UnixMs,
) -> Result<(), Unusable> {
    if payload.is_empty() {
        return Ok(());
    }
    let mut reader = Reader(payload);
    for body in Frames::new(reader.part()?)? {
        let PeerOp::Apply(record) = PeerOp::decode(body?)? else {
            return Err(Unusable::Torn);
        };
        let hash = KeyHash::of(record.key);
        if env.is_here(hash.partition()) {
            env.local.restore(record.for_store(hash), now);
        }
    }
    holds.restore(reader, Source::Snapshot, |it| env.is_here(it))?;
    Ok(())
}

/// Nothing else would keep a change from passing such a record, whose writes are committed.
fn hold_keys_of_unheld_records(env: &Env, holds: &mut Holds, now: UnixMs) {
    let records = env.local.records().values(env.local.shard(), now);
    for (home, record) in records.filter(|(_, it)| it.is_unheld()) {
        record
            .iter()
            .for_each(|op| holds.restore_for(&op.write, home));
    }
}

fn restore_floors(env: &mut Env, payload: &[u8]) -> Result<(), Unusable> {
    let mut reader = Reader(payload);
    while !reader.0.is_empty() {
        let partition = PartitionId::new(usize::from(reader.u16()?)).ok_or(Malformed)?;
        let floor = reader.version()?;
        if env.is_here(partition) {
            env.local.raise_floor(partition, floor);
        }
    }
    Ok(())
}
