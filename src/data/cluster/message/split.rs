//! Splits a frame that may be for several cores, and joins the answers. Its sender has another core count, or coordinates
//! transactions.

use super::codec::put_body;
use super::comparison::{ENTRY_BYTES, Entries, HASH_BYTES};
use super::comparison::{Hashes, Verdicts, pack_verdicts};
use super::operation::STAGE;
use super::waypoints::{WAYPOINT_BYTES, WaypointsOp};
use super::{
    Answer, FORMAT, Frames, PeerOp, Terms, begin_answers, partition_digests, put_partition_digests,
};
use super::{Fingerprints, StageOp};
use crate::bytes::{Malformed, Reader};
use crate::hash::{CoreCount, CoreId, KeyHash};

/// Where an operation of a frame went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// To one core.
    Whole(CoreId),
    /// To several cores: one entry per partition in the operation, in order.
    Cut(Vec<CoreId>),
    /// To each of these cores, whose answers say nothing unless one refuses.
    Spread(Vec<CoreId>),
    /// To the cores of a Stage's writes: one entry per write, in order.
    Shares(Vec<CoreId>),
}

/// A frame split by core.
#[derive(Debug, Default)]
pub struct Split {
    /// Where each operation went, in order.
    pub order: Vec<Place>,
    /// For each core with operations, its own frame.
    pub parts: Vec<(CoreId, Vec<u8>)>,
}

impl Split {
    /// The frame of a core, to append to.
    fn part(&mut self, core: CoreId) -> &mut Vec<u8> {
        let at = match self.parts.iter().position(|(owner, _)| *owner == core) {
            Some(at) => at,
            None => {
                self.parts.push((core, vec![FORMAT]));
                self.parts.len() - 1
            }
        };
        &mut self.parts[at].1
    }

    fn cut_compare(&mut self, digests: super::PartitionDigests<'_>, cores: CoreCount) {
        let (mut shares, mut place) = (vec![(Vec::new(), Vec::new()); cores.get()], Vec::new());
        for ((partition, digest), floor) in digests.iter().zip(digests.floors()) {
            let core = partition.core(cores);
            let (share, floors) = &mut shares[core.index()];
            share.push((partition, digest));
            floors.extend(floor.iter().flat_map(|it| it.get().to_le_bytes()));
            place.push(core);
        }
        for (core, (share, floors)) in cores.cores().zip(&shares) {
            let mut bytes = Vec::new();
            put_partition_digests(&mut bytes, share);
            if let Some(digests) = partition_digests(&bytes).map(|it| it.with_floors(floors)) {
                PeerOp::CompareMany { digests }.encode(self.part(core));
            }
        }
        self.order.push(Place::Cut(place));
    }

    fn cut_stage(&mut self, op: &StageOp<'_>, cores: CoreCount) {
        let (mut rest, mut writes) = (op.writes, Vec::with_capacity(32));
        while let before = rest.0
            && let Some(it) = rest.next()
        {
            let core = KeyHash::of(it.write.key).partition().core(cores);
            writes.push((core, &before[..before.len() - rest.0.len()]));
        }
        for core in cores.cores() {
            let own = || writes.iter().filter(|it| it.0 == core).map(|it| it.1);
            let bytes = own().map(<[u8]>::len).sum();
            if bytes > 0 {
                let part = self.part(core);
                op.batch.encode(&[STAGE], bytes, part);
                own().for_each(|write| part.extend_from_slice(write));
            }
        }
        (self.order).push(Place::Shares(writes.iter().map(|it| it.0).collect()));
    }

    /// Gives an operation to each of these cores.
    fn repeat(&mut self, body: &[u8], cores: Vec<CoreId>) {
        (cores.iter()).for_each(|&core| put_body(self.part(core), &[body]));
        self.order.push(Place::Spread(cores));
    }

    /// Gives each core its `records` of a list. Each begins with the hash of a key.
    fn spread<const RECORD_BYTES: usize>(
        &mut self,
        records: &[u8],
        operation: impl Fn(&[u8]) -> PeerOp<'_>,
        cores: CoreCount,
    ) {
        let (mut shares, mut place) = (vec![Vec::new(); cores.get()], Vec::new());
        for record in records.as_chunks::<RECORD_BYTES>().0 {
            if let Some(hash) = Hashes(record).iter().next() {
                shares[hash.partition().core(cores).index()].extend_from_slice(record);
            }
        }
        for (core, share) in cores.cores().zip(&shares).filter(|it| !it.1.is_empty()) {
            operation(share).encode(self.part(core));
            place.push(core);
        }
        self.order.push(Place::Spread(place));
    }
}

/// Splits a frame across `cores` cores. An unknown operation goes to core 0, which refuses it.
///
/// # Errors
///
/// [`Malformed`] if the framing is invalid.
pub fn split(frame: &[u8], cores: CoreCount) -> Result<Split, Malformed> {
    let mut split = Split::default();
    for body in Frames::new(frame)? {
        let body = body?;
        let core = match PeerOp::decode(body) {
            Ok(PeerOp::CompareMany { digests }) => {
                split.cut_compare(digests, cores);
                continue;
            }
            Ok(PeerOp::Touch { hashes }) => {
                split.spread::<HASH_BYTES>(
                    hashes.0,
                    |it| PeerOp::Touch { hashes: Hashes(it) },
                    cores,
                );
                continue;
            }
            Ok(PeerOp::Evicted(entries)) => {
                split.spread::<ENTRY_BYTES>(entries.0, |it| PeerOp::Evicted(Entries(it)), cores);
                continue;
            }
            Ok(PeerOp::Chosen(entries)) => {
                split.spread::<ENTRY_BYTES>(entries.0, |it| PeerOp::Chosen(Entries(it)), cores);
                continue;
            }
            Ok(PeerOp::Waypoints(op)) if !op.records.is_empty() => {
                split.spread::<WAYPOINT_BYTES>(
                    op.records,
                    |records| PeerOp::Waypoints(WaypointsOp::new(op.source, op.passed, records)),
                    cores,
                );
                continue;
            }
            Ok(
                PeerOp::Behind { .. }
                | PeerOp::RelayedNotice { .. }
                | PeerOp::Standing { .. }
                | PeerOp::Waypoints(_),
            ) => {
                split.repeat(body, cores.cores().collect());
                continue;
            }
            Ok(PeerOp::Stage(op)) => {
                split.cut_stage(&op, cores);
                continue;
            }
            Ok(PeerOp::End(batch, _)) => {
                let has_share =
                    |&core: &CoreId| batch.partitions().any(|it| it.core(cores) == core);
                split.repeat(body, cores.cores().filter(has_share).collect());
                continue;
            }
            Ok(op) => op.partition().core(cores),
            Err(Malformed) => CoreId::new(0),
        };
        put_body(split.part(core), &[body]);
        split.order.push(Place::Whole(core));
    }
    Ok(split)
}

/// Merges the cores' answers in operation order. If the cores use different rosters, the response
/// names no roster.
///
/// # Errors
///
/// [`Malformed`] if an answer is missing or does not match its operation.
pub fn join(order: &[Place], answers: &[(CoreId, Vec<u8>)]) -> Result<Vec<u8>, Malformed> {
    let mut readers = Vec::new();
    let mut terms = None;
    for (core, answer) in answers {
        let (theirs, frames) = super::answers(answer)?;
        let common = *terms.get_or_insert(theirs) == theirs;
        terms = Some(if common { theirs } else { Terms::default() });
        readers.push((*core, frames));
    }
    let mut next_of = |core: CoreId| {
        let reader = readers.iter_mut().find(|(owner, _)| *owner == core);
        reader
            .and_then(|(_, frames)| frames.next())
            .ok_or(Malformed)?
    };
    let mut out = Vec::new();
    begin_answers(&mut out, terms.unwrap_or_default());
    for place in order {
        match place {
            Place::Whole(core) => put_body(&mut out, &[next_of(*core)?]),
            Place::Spread(cores) => {
                let mut joined = Answer::Stored { holding: false };
                for core in cores {
                    if let Ok(refusal @ Answer::Refused(_)) = Answer::decode(next_of(*core)?) {
                        joined = refusal;
                    }
                }
                joined.encode(&mut out);
            }
            Place::Cut(cores) => join_compared(cores, &mut next_of, &mut out)?,
            Place::Shares(cores) => join_staged(cores, &mut next_of, &mut out)?,
        }
    }
    for waypoints in readers.into_iter().flat_map(|(_, rest)| rest) {
        put_body(&mut out, &[waypoints?]);
    }
    Ok(out)
}

/// Merges the fingerprints in each core's next answer back into the order of the writes. If a core has refused, that is the answer.
fn join_staged<'a>(
    cores: &[CoreId],
    mut next_of: impl FnMut(CoreId) -> Result<&'a [u8], Malformed>,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let (mut shares, mut refusal) = (Vec::<(CoreId, Reader<'a>)>::new(), None);
    let mut joined = Vec::<[u8; 8]>::with_capacity(cores.len());
    for &core in cores {
        let at = match shares.iter().position(|it| it.0 == core) {
            Some(at) => at,
            None => {
                match Answer::decode(next_of(core)?)? {
                    Answer::Staged(replaced) => shares.push((core, Reader(replaced.0))),
                    other => {
                        shares.push((core, Reader(&[])));
                        refusal = Some(other);
                    }
                }
                shares.len() - 1
            }
        };
        joined.extend(shares[at].1.array().ok());
    }
    let staged = Answer::Staged(Fingerprints(joined.as_flattened()));
    refusal.unwrap_or(staged).encode(out);
    Ok(())
}

/// Merges the verdicts in each core's next answer back into request order.
fn join_compared<'a>(
    cores: &[CoreId],
    mut next_of: impl FnMut(CoreId) -> Result<&'a [u8], Malformed>,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    let (mut shares, mut all_holds) = (Vec::new(), Vec::new());
    let mut joined = Vec::with_capacity(cores.len());
    for &core in cores {
        let at = match shares.iter().position(|(owner, _)| *owner == core) {
            Some(at) => at,
            None => {
                let Answer::Compared { verdicts, holds } = Answer::decode(next_of(core)?)? else {
                    return Err(Malformed);
                };
                all_holds.extend_from_slice(holds);
                shares.push((core, Verdicts::iter(verdicts)));
                shares.len() - 1
            }
        };
        joined.extend(shares[at].1.next());
    }
    let packed = pack_verdicts(joined.into_iter());
    let (verdicts, holds) = (Verdicts(&packed), &all_holds[..]);
    Answer::Compared { verdicts, holds }.encode(out);
    Ok(())
}
