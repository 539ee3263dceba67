//! Pulls the item of a committed [move](crate::commands::moves) under its old name.
//!
//! The owner asks the owners of the source, and then its co-owners as for any key. The item counts as evicted once a quorum
//! of each has answered without it. In that order none can be missed: the source goes only after a quorum has the item.

use crate::clock::UnixMs;
use crate::cluster::env::{Env, Stamp, Targets};
use crate::cluster::message::WriteOp;
use crate::cluster::replica::Replica;
use crate::cluster::replica::outdated::{Lack, Stage};
use crate::cluster::view::NodeIx;
use crate::commands::Consistency;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, Heat, Resident};

fn owners_of(env: &Env, key: &[u8]) -> Targets {
    Targets::of(&env.view, KeyHash::of(key).partition())
}

fn is_quorum(env: &Env, key: &[u8], nodes: &[NodeIx]) -> bool {
    let owners = owners_of(env, key);
    let found = owners.filter(owners.all(), |it| nodes.contains(&it));
    owners.suffice(Consistency::Quorum, found, found) || planted(Mutation::GiveUpMoveEarly)
}

/// The next owner of the source to ask. Once there is none, the co-owners have their turn.
pub(super) fn next_owner(env: &Env, lack: &mut Lack) -> Option<NodeIx> {
    let source = lack
        .source
        .as_mut()
        .filter(|it| it.stage == Stage::Source)?;
    let (owners, view) = (owners_of(env, &source.key), &env.view);
    let left = (owners.as_slice().iter().copied())
        .filter(|&it| env.is_in_reach(it) && !lack.asked.contains(&it));
    let nearest = left.min_by_key(|&it| (it != view.me(), env.is_slow(it), !view.is_near(it)));
    if nearest.is_none() {
        let is_gone = is_quorum(env, &source.key, &source.lacking);
        source.stage = Stage::CoOwners { is_gone };
        source.lacking.clear();
        lack.asked.clear();
    }
    nearest
}

/// The write of the destination that a piece of the source stands for. `None` unless it is of the `item`.
pub(super) fn renamed<'a>(
    piece: WriteOp<'a>,
    (item, (version, origin)): (Stamp, Stamp),
    key: &'a [u8],
    attributes: Attributes<'a>,
) -> Option<WriteOp<'a>> {
    ((piece.version, piece.origin) == item && piece.value.is_some()).then_some(WriteOp {
        key,
        version,
        origin,
        attributes,
        heat: Heat::UNKNOWN,
        ..piece
    })
}

/// Evicts the destination if its item is gone. Call it once nobody is left to ask.
pub(super) fn give_up(env: &mut Env, replica: &mut Replica, lack: Lack, now: UnixMs) {
    let (hash, Some(mut source)) = (KeyHash::of(&lack.key), lack.source) else {
        return;
    };
    (source.lacking).extend(replica.holds(hash.partition()).then_some(env.view.me()));
    if source.stage == (Stage::CoOwners { is_gone: true })
        && is_quorum(env, &lack.key, &source.lacking)
    {
        let denial = WriteOp::tombstone(&lack.key, Resident::denial(source.write.0));
        replica.take_in(env, hash, &denial, now);
    }
}
