//! Catches up on ropes. Repairs, hints and anti-entropy carry only a patch or a stub of a large one,
//! and an owner that lacks its base asks the others for what follows its own item:
//!
//! ```text
//!  does the source's log reach that item? ── yes ──► the next patches ──────────┐
//!        │ no                                                                    ├─► store, and ask again
//!        └─► the item, or a snapshot of it piece by piece ──────────────────────┘
//! ```
//!
//! Whatever it stores, the source once had as its item. So a pull is no more than a repair that was
//! delayed. A core has one request in flight, and its keys take turns between two items. The item of a move
//! comes the same way, from another key (`moves`).

use super::{Repair, moves};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::env::{Call, Env, Lane, PeerAnswer, Stamp};
use crate::cluster::message::{Answer, Items, PeerOp, PullOp, Refusal, WriteOp};
use crate::cluster::replica::outdated::Lack;
use crate::cluster::replica::{Here, Replica, encode_stored};
use crate::cluster::view::NodeIx;
use crate::collections::Kind;
use crate::hash::KeyHash;
use crate::store::{Heat, Resident};

/// The usual [`Config::piece_bytes`](crate::cluster::env::Config::piece_bytes). Indexing a piece
/// takes well under a millisecond.
pub const PIECE_BYTES: usize = 64 << 10;
/// The pause after a source has failed or was busy.
const RETRY_MS: u64 = 20;
/// What an owner has of a key that it lacks.
const NOTHING: Stamp = (Version::ZERO, Origin(0));

#[derive(Debug, Default)]
pub(super) struct Pull {
    is_in_flight: bool,
    /// The source of the pieces so far, and the item that they are of.
    receiving: Option<(NodeIx, Stamp)>,
    not_before: SteadyMs,
}

/// The next node to ask: a prompt owner if there is one.
fn source(env: &Env, hash: KeyHash, lack: &Lack) -> Option<NodeIx> {
    let others = env
        .view
        .nodes()
        .map(|(node, _)| node)
        .filter(|_| lack.is_offered);
    let all = env.view.co_owners(hash.partition()).chain(others);
    let left = all.filter(|&node| {
        node != env.view.me() && env.view.reachable(node) && !lack.asked.contains(&node)
    });
    left.min_by_key(|&node| {
        (
            !env.peers.links[node.index()].bulk.is_up(),
            env.is_slow(node),
        )
    })
}

impl Repair {
    /// Sends the next request, unless one is in flight.
    pub(in crate::cluster) fn pull_next(&mut self, env: &mut Env, replica: &mut Replica) {
        if self.pull.is_in_flight || env.steady.now() < self.pull.not_before {
            return;
        }
        while let Some(hash) = replica.outdated_mut().first().map(|(hash, _)| hash) {
            let is_served = replica.refusal(env, hash.partition()).is_none();
            let Some((_, lack)) = replica.outdated_mut().first() else {
                return;
            };
            let own = env
                .local
                .known(hash, &lack.key)
                .map(|it| (it.version, it.origin));
            if lack.source.take_if(|it| own >= Some(it.write)).is_some() {
                lack.asked.clear();
                self.stop_receiving(env);
            }
            let received = env.local.shard().detached_ropes().received_len() as u32;
            let next = match self.pull.receiving.filter(|_| received > 0) {
                _ if !is_served || own >= Some(lack.wanted) => None,
                // Requests wait for a move.
                Some(_) if self.is_throttled() && lack.source.is_none() => return,
                Some((node, item)) => Some((node, item, received)),
                None => (moves::next_owner(env, lack).map(|node| (node, NOTHING, 0)))
                    .or_else(|| Some((source(env, hash, lack)?, own.unwrap_or(NOTHING), 0))),
            };
            let Some((node, has, received)) = next else {
                self.stop_receiving(env);
                if let Some(lack) = replica.outdated_mut().remove_first().filter(|_| is_served) {
                    moves::give_up(env, replica, lack, env.steady.told());
                }
                continue;
            };
            let key = lack.pulled_source().map_or(&lack.key, |it| &it.key);
            env.spans_cores |= !env.is_here(KeyHash::of(key).partition());
            let lane = match node == env.view.me() {
                true => Lane::Data,
                false => Lane::Bulk,
            };
            let op = PeerOp::Pull(PullOp { key, has, received });
            match env.push(node, lane, Call::Pull, &op) {
                true => self.pull.is_in_flight = true,
                false => self.pull_failed(env, replica),
            }
            return;
        }
    }

    fn stop_receiving(&mut self, env: &mut Env) {
        self.pull.receiving = None;
        env.local.shard_mut().detached_ropes_mut().drop_received();
    }

    pub(in crate::cluster) fn pull_failed(&mut self, env: &mut Env, replica: &mut Replica) {
        self.stop_receiving(env);
        self.pull.is_in_flight = false;
        self.pull.not_before = env.steady.now().later(RETRY_MS);
        replica.outdated_mut().rotate();
    }

    pub(in crate::cluster) fn pull_answered(
        &mut self,
        here: &mut Here<'_>,
        op: &PullOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let (items, left, holding) = match *peer.answer {
            Answer::Fetched {
                items,
                done,
                holding,
            } => (items, done, holding && peer.agrees),
            Answer::Refused(Refusal::Busy | Refusal::Later) => {
                return self.pull_failed(here.env, here.replica);
            }
            _ => (Items(&[]), 0, false),
        };
        self.pull.is_in_flight = false;
        let Some((hash, lack)) = here.replica.outdated_mut().first() else {
            return;
        };
        let key = lack.key.clone();
        let moved = lack.pulled_source().map(|it| (it.item, it.write));
        if moved.is_none() {
            self.charge(here.env, items.0.len());
        }
        let mut has_progressed = false;
        for piece in items.iter().filter(|write| write.key == op.key) {
            let attributes = piece.attributes.for_another_value();
            let write = match moved {
                Some(stamps) => moves::renamed(piece, stamps, &key, attributes.get()),
                None => Some(piece),
            };
            let Some(write) = write else { continue };
            let stamp = (piece.version, piece.origin);
            has_progressed |= match op.received > 0 || left > 0 {
                true => self.take_piece(here, op, (peer.node, stamp), (&write, left)),
                false => self.take_pulled(here, hash, &write),
            };
        }
        if has_progressed && self.is_missing(hash.partition()) {
            self.note_progress(here.env, hash.partition(), peer.node);
            self.counters.bytes_copied += items.0.len() as u64;
        }
        if !has_progressed && let Some(lack) = here.replica.outdated_mut().get_mut(hash) {
            lack.asked.push(peer.node);
            if let Some(source) = lack.source.as_mut().filter(|_| holding) {
                source.lacking.push(peer.node);
            }
        }
        if !has_progressed || left == 0 {
            self.stop_receiving(here.env);
            here.replica.outdated_mut().rotate();
        }
    }

    /// Adds a piece that `left` elements follow, and stores the rope after the last. Returns whether
    /// that was of any use.
    fn take_piece(
        &mut self,
        here: &mut Here<'_>,
        op: &PullOp<'_>,
        source: (NodeIx, Stamp),
        (piece, left): (&WriteOp<'_>, u32),
    ) -> bool {
        let (hash, stamp) = (KeyHash::of(piece.key), (piece.version, piece.origin));
        let shard = here.env.local.shard_mut();
        let kind = piece.attributes.collection().and_then(Kind::of_number);
        let Some((kind, value)) = kind.zip(piece.value) else {
            return false;
        };
        if shard.detached_ropes().received_len() != op.received as usize {
            // The pieces so far had to make room. The next request starts over.
            return true;
        }
        self.pull.receiving = Some(source);
        let stub;
        let write = match shard.receive(piece.key, kind, value) {
            // Like any item that does not fit, it counts as evicted.
            Err(_) => WriteOp::tombstone(piece.key, Resident::denial(piece.version)),
            Ok(received) if left > 0 || received == 0 => return received > 0,
            Ok(_) => {
                stub = shard.detached_ropes_mut().complete_received(stamp);
                WriteOp {
                    value: stub.as_deref(),
                    ..*piece
                }
            }
        };
        self.take_pulled(here, hash, &write)
    }

    /// Returns whether it has stored the write. That of a move is a client's, and no copy that a full node may decline.
    fn take_pulled(&mut self, here: &mut Here<'_>, hash: KeyHash, write: &WriteOp<'_>) -> bool {
        let lack = here.replica.outdated_mut().get_mut(hash);
        let answer = match lack.is_some_and(|it| it.source.is_some()) {
            true => here.replica.take_in(here.env, hash, write, here.now),
            false => self.take_offered(here, hash, write),
        };
        matches!(answer, Answer::Stored { .. })
    }
}

/// Serves a [`PeerOp::Pull`].
pub(in crate::cluster) fn handle_pull(
    here: &mut Here<'_>,
    hash: KeyHash,
    op: &PullOp<'_>,
    reply: &mut Vec<u8>,
) {
    let (holding, mut items) = (here.replica.holds(hash.partition()), Vec::new());
    let done = match op.received == 0
        && put_following(here.env, hash, op, holding, here.now, &mut items)
    {
        true => {
            if items.len() < here.env.config.piece_bytes {
                here.env
                    .local
                    .shard_mut()
                    .detached_ropes_mut()
                    .release_pins(hash);
            }
            Some(0)
        }
        false => put_piece(here.env, hash, op, here.now, &mut items),
    };
    let items = Items(&items);
    let answer = done.map(|done| Answer::Fetched {
        holding,
        done,
        items,
    });
    answer
        .unwrap_or(Answer::Refused(Refusal::Busy))
        .encode(reply);
}

/// Appends what follows the sender's item, if anything does. Returns false if that takes pieces.
fn put_following(
    env: &Env,
    hash: KeyHash,
    op: &PullOp<'_>,
    holding: bool,
    now: UnixMs,
    out: &mut Vec<u8>,
) -> bool {
    let shard = env.local.shard();
    let Some(item) = shard.entry(hash, op.key).map(|item| item.as_of(now)) else {
        let denial = shard
            .denial(hash, op.key)
            .filter(|it| holding && it.version > op.has.0);
        denial
            .into_iter()
            .for_each(|it| WriteOp::tombstone(op.key, it).encode(out));
        return true;
    };
    let (known, rope) = (item.resident(), item.value().and_then(|value| value.rope()));
    if (known.version, known.origin) <= op.has {
        return true;
    }
    if let Some(patches) = shard
        .patches_since(hash, op.key, op.has)
        .filter(|_| item.value().is_some())
    {
        for logged in patches {
            let write = WriteOp {
                key: op.key,
                version: logged.stamp.0,
                origin: logged.stamp.1,
                value: Some(logged.patch()),
                attributes: logged.attributes(),
                expires_at: logged.expires_at,
                heat: Heat::UNKNOWN,
            };
            write.encode(out);
            if out.len() >= env.config.piece_bytes {
                break;
            }
        }
        return true;
    }
    let is_small = rope.is_none_or(|rope| rope.size() <= env.config.piece_bytes);
    if is_small {
        encode_stored(item, usize::MAX, out);
    }
    is_small
}

/// Appends the next piece, and returns how many elements follow it. `None` if there is no snapshot.
fn put_piece(
    env: &mut Env,
    hash: KeyHash,
    op: &PullOp<'_>,
    now: UnixMs,
    out: &mut Vec<u8>,
) -> Option<u32> {
    let shard = env.local.shard_mut();
    let heat = shard
        .contents()
        .stored_with_hash(hash)
        .next()
        .map_or(Heat::UNKNOWN, |item| item.heat());
    let pin = shard.pin(hash, op.key, (op.received > 0).then_some(op.has), now)?;
    let (piece, left) = pin.rope.piece(op.received as usize, env.config.piece_bytes);
    let (version, origin) = pin.rope.base();
    let write = WriteOp {
        key: op.key,
        version,
        origin,
        value: Some(&piece),
        attributes: pin.attributes(),
        expires_at: pin.expires_at,
        heat,
    };
    write.encode(out);
    pin.is_sent = left == 0;
    Some(left as u32)
}
