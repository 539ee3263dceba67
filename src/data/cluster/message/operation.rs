//! The operations of a frame, and their encoding.

use super::codec::{
    EXPIRES, HEAT_SHIFT, OF_MISSING, PROMISED, QUEUES, STAMP_BYTES, TOMBSTONE, UNLESS_BEHIND,
    WITH_VALUE, flag, kind_len, put_body, put_kind, put_length, put_stamp,
};
use super::codec::{IN_TRANSACTION, IS_BEHIND, IS_RETRY, RESERVES, TAKES_STUB};
use super::comparison::{Entries, Hashes, PartitionDigests, read_span, span_bytes};
use super::{AgainOp, HoldOp, InquireOp, InstallOp, PassedOp, TourOp, WaypointsOp};
use super::{BatchHead, BatchWrites, Ending, StageOp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::membership::ProcessId;
use crate::cluster::view::Configuration;
use crate::collections::patch::referred_key;
use crate::commands::lease::{LeaseAsk, Refresh};
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Attributes, Content, Digest, Heat, Resident, Span, ValueIn, Write};

/// A write on its way to an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOp<'a> {
    /// The key, not empty and not too long.
    pub key: &'a [u8],
    /// When it was written.
    pub version: Version,
    /// Who stamped that version.
    pub origin: Origin,
    /// The value; `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The item's attributes.
    pub attributes: Attributes<'a>,
    /// When the item expires; always set for a tombstone.
    pub expires_at: Option<UnixMs>,
    /// For a transferred item, its standing with the sender's eviction policy.
    pub heat: Heat,
}

impl<'a> WriteOp<'a> {
    /// The key and the stamp of the item that it takes, if it is a [reference](crate::collections::patch).
    #[inline]
    pub fn source(&self) -> Option<(&'a [u8], (Version, Origin))> {
        let head = self.attributes.patch(self.value?)?;
        Some((referred_key(self.value?)?, head.base))
    }

    /// A tombstone with this item's stamp and expiry.
    pub fn tombstone(key: &'a [u8], item: Resident) -> Self {
        Self {
            key,
            version: item.version,
            origin: item.origin,
            value: None,
            attributes: Attributes::NONE,
            expires_at: Some(item.expires_at.unwrap_or_default()),
            heat: Heat::UNKNOWN,
        }
    }

    /// A new write in wire form. Each owner decides itself whether its tombstone is kept.
    #[inline]
    pub fn of(write: &'a Write<'_>) -> Self {
        let (value, expires_at) = match &write.content {
            Content::Value {
                value, expires_at, ..
            } => (Some(value.bytes()), *expires_at),
            Content::Tombstone { expires_at, .. } => (None, Some(*expires_at)),
        };
        Self {
            key: write.key,
            version: write.version,
            origin: write.origin,
            value,
            attributes: write.attributes(),
            expires_at,
            heat: Heat::UNKNOWN,
        }
    }

    /// The write as the store takes it. `hash` must be its key's hash.
    #[inline]
    pub fn for_store(&self, hash: KeyHash) -> Write<'a> {
        let content = match self.value {
            Some(value) => Content::Value {
                value: ValueIn::Bytes(value),
                attributes: self.attributes,
                expires_at: self.expires_at,
            },
            None => Content::Tombstone {
                expires_at: self.expires_at.unwrap_or_default(),
                kept: self.attributes.is_kept(),
            },
        };
        Write {
            hash,
            key: self.key,
            version: self.version,
            origin: self.origin,
            content,
        }
    }
}

/// The first request of a conditional write or linearizable read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrepareOp<'a> {
    /// The sender's view of the owners.
    pub configuration: Configuration,
    /// The key.
    pub key: &'a [u8],
    /// Whether the value is wanted.
    pub value: bool,
    /// Whether the stub of a large string will do for that.
    pub takes_stub: bool,
    /// Whether the fetch counts as no hit or miss, because it serves a change.
    pub is_retry: bool,
    /// The ballot to promise, if any. The receiver then refuses older writes.
    pub ballot: Option<(Version, Origin)>,
    /// Whether the receiver is asked as the first owner, which admits competing nodes in order.
    pub queues: bool,
    /// Whether the key is one of a transaction's. The receiver then repeats a promise of the same ballot.
    pub in_transaction: bool,
    /// Whether the sender has been left behind. It may stall again, so others wait for it only briefly.
    pub is_behind: bool,
    /// Whether the receiver is to refuse plain writes of the key during the sender's turn.
    pub reserves: bool,
    /// Whether the value of a rope is wanted whole, and not as its stub.
    pub whole: bool,
    /// Whether no other owner is asked. The receiver then answers only if it would serve a read at ONE.
    pub is_alone: bool,
    /// Set if the promise is to be a hold.
    pub hold: Option<HoldOp>,
}

impl<'a> PrepareOp<'a> {
    fn has_more(&self) -> bool {
        self.whole || self.is_alone || self.hold.is_some()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let has_more = self.has_more();
        let ballot_len = self.ballot.map_or(0, |_| STAMP_BYTES);
        put_length(
            out,
            10 + 3 * usize::from(has_more) + ballot_len + self.key.len(),
        );
        let flags = flag(PROMISED, self.ballot.is_some())
            | flag(WITH_VALUE, self.value)
            | flag(TAKES_STUB, self.takes_stub)
            | flag(IS_RETRY, self.is_retry)
            | flag(QUEUES, self.queues)
            | flag(IN_TRANSACTION, self.in_transaction)
            | flag(IS_BEHIND, self.is_behind)
            | flag(RESERVES, self.reserves);
        if has_more {
            let more = flag(WHOLE, self.whole)
                | flag(IS_ALONE, self.is_alone)
                | flag(HOLDS, self.hold.is_some())
                | flag(MAY_WRITE, self.hold.is_some_and(|it| it.may_write))
                | flag(IS_STAGED, self.hold.is_some_and(|it| it.is_staged));
            let home = self.hold.map_or(0, |it| it.home.index() as u16);
            out.extend_from_slice(&[PREPARE_MORE, flags, more]);
            out.extend_from_slice(&home.to_le_bytes());
        } else {
            out.extend_from_slice(&[PREPARE, flags]);
        }
        out.extend_from_slice(&self.configuration.0.to_le_bytes());
        if let Some(ballot) = self.ballot {
            put_stamp(out, ballot);
        }
        out.extend_from_slice(self.key);
    }

    fn decode(reader: &mut Reader<'a>, has_more: bool) -> Result<Self, Malformed> {
        let flags = reader.u8()?;
        let (more, home) = match has_more {
            true => (reader.u8()?, reader.partition()?),
            false => (0, PartitionId::FIRST),
        };
        let configuration = Configuration(reader.u64()?);
        let ballot = match flags & PROMISED {
            0 => None,
            _ => Some(reader.stamp()?),
        };
        let (may_write, is_staged) = (more & MAY_WRITE != 0, more & IS_STAGED != 0);
        Ok(Self {
            configuration,
            key: reader.key(reader.0.len())?,
            value: flags & WITH_VALUE != 0,
            takes_stub: flags & TAKES_STUB != 0,
            is_retry: flags & IS_RETRY != 0,
            ballot,
            queues: flags & QUEUES != 0,
            in_transaction: flags & IN_TRANSACTION != 0,
            is_behind: flags & IS_BEHIND != 0,
            reserves: flags & RESERVES != 0,
            whole: more & WHOLE != 0,
            is_alone: more & IS_ALONE != 0,
            hold: (more & HOLDS != 0).then_some(HoldOp {
                home,
                may_write,
                is_staged,
            }),
        })
    }
}

/// A conditional write that the sender has computed from its own item, and promised itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposeOp<'a> {
    /// The sender's view of the owners.
    pub configuration: Configuration,
    /// The stamp of the sender's item. With [`Origin::DENIAL`] it has none, and the write assumes
    /// that nothing exists up to this version.
    pub base: (Version, Origin),
    /// Whether the write was computed from the base's value.
    pub has_value: bool,
    /// The write. Its stamp is the ballot.
    pub write: WriteOp<'a>,
}

/// A proposal or an Accept whose value is a [delta](crate::cluster::delta) from the receiver's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeltaOp<'a> {
    /// The write, with the delta as its value.
    pub write: WriteOp<'a>,
    /// The encoded operation that carries it.
    pub body: &'a [u8],
}

impl<'a> DeltaOp<'a> {
    /// Checks the body of the inner operation.
    pub fn of(body: &'a [u8]) -> Result<Self, Malformed> {
        // Before decoding, so that deltas cannot nest.
        let (PROPOSE | ACCEPT, _) = Reader(body).kind_of_item()? else {
            return Err(Malformed);
        };
        let write = *PeerOp::decode(body)?.write().ok_or(Malformed)?;
        Ok(Self { write, body })
    }
}

/// A read and lease request to the owner that grants the key's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseOp<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Whether the value is wanted.
    pub value: bool,
    /// When the value needs recomputing, and how long the lease lasts.
    pub ask: LeaseAsk,
    /// Whether the receiver refuses if it is behind.
    pub unless_behind: bool,
}

/// A read whose reply the receiver may compute, so that a large value stays there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryOp<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The input of [`AnswerQuery`](crate::commands::AnswerQuery).
    pub request: &'a [u8],
    /// Whether the receiver refuses if it is behind.
    pub unless_behind: bool,
}

/// A request for what the sender lacks of a key's rope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullOp<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The sender's item, or the one whose pieces it is receiving.
    pub has: (Version, Origin),
    /// How many elements of that one it has received; 0 if it is its own item.
    pub received: u32,
}

/// Which of the receiver's newer items the sender of an exchange accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// None: the sender is no longer an owner.
    Nothing,
    /// All that the sender's floor, this version, does not deny.
    Above(Version),
}

impl Takes {
    fn code(self) -> u8 {
        match self {
            Self::Nothing => 2,
            Self::Above(_) => 3,
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u8()? {
            2 => Ok(Self::Nothing),
            3 => Ok(Self::Above(reader.version()?)),
            _ => Err(Malformed),
        }
    }
}

/// A request to reconcile leaves of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeOp<'a> {
    pub span: Span,
    /// The leaves, as bits.
    pub leaves: u64,
    /// Which items the sender accepts.
    pub takes: Takes,
    /// All the sender's entries in these leaves.
    pub entries: Entries<'a>,
}

/// One operation of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerOp<'a> {
    /// Stores a write that the sender has just stamped. Only [`super::Answer::Stored`] confirms that it is
    /// newer than the receiver's item.
    Write(WriteOp<'a>),
    /// Stores a hint or repair if it is newer by version, then origin.
    Apply(WriteOp<'a>),
    /// Like `Apply`, for an item requested in an exchange.
    Offer(WriteOp<'a>),
    /// Reads a key's item, with or without its value.
    Read {
        /// The key.
        key: &'a [u8],
        /// Whether the value is wanted.
        value: bool,
    },
    /// Compares the digests of many partitions.
    CompareMany {
        /// Each partition with the sender's digest of it; one at least.
        digests: PartitionDigests<'a>,
    },
    /// Requests a span's leaf digests, unless its digest matches.
    Compare {
        /// A partition, or a part of a large one.
        span: Span,
        /// The sender's digest of it.
        digest: Digest,
    },
    /// Reconciles leaves: the receiver returns its newer items and requests the sender's.
    Exchange(ExchangeOp<'a>),
    /// Requests items that did not fit in the answer to an exchange.
    Fetch {
        /// The partition they are in.
        partition: PartitionId,
        /// The hashes of their keys.
        hashes: Hashes<'a>,
    },
    /// Reads a key's item and optionally requests a promise.
    Prepare(PrepareOp<'a>),
    /// Stores a write whose ballot was promised, or writes back an existing item unless a newer
    /// ballot was promised.
    Accept {
        /// The sender's view of the owners.
        configuration: Configuration,
        /// For a write under a promised ballot, its predecessor: the newest item that the owners
        /// reported. `None` for a write-back.
        made_from: Option<(Version, Origin)>,
        /// The write.
        write: WriteOp<'a>,
    },
    /// Reads a key's item, and requests its lease if the value needs recomputing.
    Lease(LeaseOp<'a>),
    /// Nothing was written under this ballot, and nothing will be. Version zero means that the sender
    /// no longer waits for its turn. Answered [`super::Answer::Stored`].
    Withdraw {
        /// The key.
        key: &'a [u8],
        /// The ballot to withdraw.
        ballot: (Version, Origin),
    },
    /// The sender has served reads of these keys. Answered [`super::Answer::Stored`].
    Touch {
        /// The hashes of the keys, in any partitions.
        hashes: Hashes<'a>,
    },
    /// The sender had no room for these writes, in any partitions. Answered [`super::Answer::Stored`].
    Evicted(Entries<'a>),
    /// These conditional writes are chosen, so their owners may serve them alone.
    Chosen(Entries<'a>),
    /// Asks whether the receiver has left this process behind. If so, it answers [`Refusal::Behind`](super::Refusal::Behind).
    Standing {
        /// The sender.
        owner: ProcessId,
    },
    /// For metrics only: writes that an owner never got, because a later one of their group replaced them.
    Overwritten {
        partition: PartitionId,
        sets: u32,
        removes: u32,
    },
    /// Reads a key's value at ONE. A receiver that may lack an acknowledged write refuses.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// `Prepare` and `Accept` in one.
    Propose(ProposeOp<'a>),
    /// The sender acknowledges writes without waiting for the receiver. Answered [`super::Answer::Stored`].
    Behind {
        /// Whether only anti-entropy can bring some of the writes that it has missed.
        lost_hints: bool,
    },
    /// A `Behind` from a node that cannot reach the owner. Any other receiver passes it on.
    RelayedNotice {
        /// The owner that is behind.
        owner: ProcessId,
        /// Whether a relay has sent it, so that it goes no further.
        is_last_hop: bool,
    },
    /// Needs no answer.
    Vouch(super::VouchOp),
    /// Answered like the operation that it stands for.
    Delta(DeltaOp<'a>),
    /// Answered like a `Get` or a `Read`, but perhaps with [`super::HeldBody::Reply`].
    Query(QueryOp<'a>),
    /// Has the receiver compute changes of its item, and store nothing. Answered like a `Query`.
    Run(QueryOp<'a>),
    /// Answered [`super::Answer::Fetched`]: with patches, the item, or a piece of it. `done` then says
    /// how many elements follow that piece.
    Pull(PullOp<'a>),
    /// Answered [`super::Answer::Testimony`].
    Inquire(InquireOp<'a>),
    /// Answered [`super::Answer::Stored`].
    Tour(TourOp<'a>),
    /// Stores a write of a committed transaction, and ends its hold.
    Install(InstallOp<'a>),
    /// Answered like the read that it stands for.
    Again(AgainOp<'a>),
    /// Has a record finished. Answered [`super::Answer::Stored`] once it is. A node sends this only to itself.
    Finish {
        /// The record's key.
        key: &'a [u8],
        /// The highest ballot to finish.
        ballot: Version,
    },
    /// Answered [`super::Answer::Stored`].
    Waypoints(WaypointsOp<'a>),
    /// Answered [`super::Answer::Stored`] if they are, and otherwise refused as busy.
    Passed(PassedOp),
    /// Holds the keys of a batch, and keeps their writes. Answered [`super::Answer::Staged`] or [`super::Answer::Taken`].
    Stage(StageOp<'a>),
    /// Ends the receiver's shares of a batch. Answered [`super::Answer::Stored`].
    End(BatchHead<'a>, Ending),
    /// Answered [`super::Answer::Polled`].
    Poll {
        batch: (Version, Origin),
        partition: PartitionId,
    },
}

pub(super) const WRITE: u8 = 1;
const READ: u8 = 2;
const COMPARE: u8 = 3;
const EXCHANGE: u8 = 4;
pub(super) const APPLY: u8 = 5;
pub(super) const COMPARE_MANY: u8 = 6;
const FETCH: u8 = 7;
const OFFER: u8 = 8;
const PREPARE: u8 = 9;
const ACCEPT: u8 = 10;
const LEASE: u8 = 11;
const WITHDRAW: u8 = 12;
const TOUCH: u8 = 13;
const PROPOSE: u8 = 14;
const BEHIND: u8 = 15;
const DELTA: u8 = 16;
const QUERY: u8 = 17;
const RUN: u8 = 18;
const PULL: u8 = 19;
const INQUIRE: u8 = 20;
const COMPARE_LIVE: u8 = 21;
const EVICTED: u8 = 22;
const LOST_HINTS: u8 = 23;
const RELAYED_NOTICE: u8 = 24;
const VOUCH: u8 = 48;
const OVERWRITTEN: u8 = 25;
const TOUR: u8 = 26;
const CHOSEN: u8 = 27;
const STANDING: u8 = 28;
/// A Prepare with further flags, and the home of its hold.
const PREPARE_MORE: u8 = 29;
pub(super) const INSTALL: u8 = 30;
const AGAIN: u8 = 31;
const FINISH: u8 = 32;
const WAYPOINTS: u8 = 33;
const PASSED: u8 = 34;
pub(super) const STAGE: u8 = 35;
const END: u8 = 36;
const POLL: u8 = 37;
/// Those flags.
const WHOLE: u8 = 1;
const HOLDS: u8 = 2;
const MAY_WRITE: u8 = 4;
const IS_ALONE: u8 = 8;
const IS_STAGED: u8 = 16;
/// Set in the kind of a write whose value is a patch.
const PATCH: u8 = 0x40;

impl<'a> PeerOp<'a> {
    /// The operation's partition, or the first if it has several.
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::CompareMany { digests } => digests.first,
            Self::Touch { hashes } => {
                let first = hashes.iter().next();
                first.map_or(PartitionId::FIRST, KeyHash::partition)
            }
            Self::Compare { span, .. } | Self::Exchange(ExchangeOp { span, .. }) => {
                span.partition()
            }
            Self::Evicted(entries) | Self::Chosen(entries) => {
                let first = entries.iter().next();
                first.map_or(PartitionId::FIRST, |it| it.hash.partition())
            }
            Self::Fetch { partition, .. }
            | Self::Overwritten { partition, .. }
            | Self::Poll { partition, .. } => *partition,
            Self::Stage(StageOp { batch, .. }) | Self::End(batch, _) => {
                batch.partitions().next().unwrap_or(PartitionId::FIRST)
            }
            Self::Vouch(op) => op.partition,
            Self::Waypoints(op) => op.first_partition(),
            Self::Passed(op) => op.source.home,
            _ => self
                .key()
                .map_or(PartitionId::FIRST, |key| KeyHash::of(key).partition()),
        }
    }

    /// The key, if the operation concerns just one.
    pub fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Write(WriteOp { key, .. })
            | Self::Apply(WriteOp { key, .. })
            | Self::Offer(WriteOp { key, .. })
            | Self::Read { key, .. }
            | Self::Prepare(PrepareOp { key, .. })
            | Self::Lease(LeaseOp { key, .. })
            | Self::Withdraw { key, .. }
            | Self::Finish { key, .. }
            | Self::Again(AgainOp { key, .. })
            | Self::Install(InstallOp {
                write: WriteOp { key, .. },
                ..
            })
            | Self::Get { key }
            | Self::Query(QueryOp { key, .. })
            | Self::Run(QueryOp { key, .. })
            | Self::Pull(PullOp { key, .. })
            | Self::Inquire(InquireOp { key, .. })
            | Self::Tour(TourOp { key, .. })
            | Self::Propose(ProposeOp {
                write: WriteOp { key, .. },
                ..
            })
            | Self::Accept {
                write: WriteOp { key, .. },
                ..
            } => Some(key),
            Self::Delta(op) => Some(op.write.key),
            Self::Behind { .. }
            | Self::RelayedNotice { .. }
            | Self::Vouch(_)
            | Self::Waypoints(_)
            | Self::Passed(_)
            | Self::Stage(_)
            | Self::End(..)
            | Self::Poll { .. }
            | Self::CompareMany { .. }
            | Self::Touch { .. }
            | Self::Evicted(_)
            | Self::Chosen(_)
            | Self::Standing { .. }
            | Self::Overwritten { .. }
            | Self::Compare { .. }
            | Self::Exchange(_)
            | Self::Fetch { .. } => None,
        }
    }

    /// The write that the operation carries.
    pub fn write(&self) -> Option<&WriteOp<'a>> {
        match self {
            Self::Write(write)
            | Self::Apply(write)
            | Self::Offer(write)
            | Self::Accept { write, .. }
            | Self::Install(InstallOp { write, .. })
            | Self::Propose(ProposeOp { write, .. }) => Some(write),
            _ => None,
        }
    }

    /// Whether this is the body of a [`PeerOp::Delta`].
    #[inline]
    pub fn is_delta(body: &[u8]) -> bool {
        body.first() == Some(&DELTA)
    }

    /// Whether this is the first byte of a plain read.
    pub(super) fn is_read(kind: u8) -> bool {
        matches!(kind, READ | QUERY | LEASE)
    }

    /// Appends the operation to a frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let number = |partition: PartitionId| (partition.index() as u16).to_le_bytes();
        match self {
            Self::Write(write) => write.encode_as(WRITE, out),
            Self::Apply(write) => write.encode(out),
            Self::Offer(write) => write.encode_as(OFFER, out),
            Self::Read { key, value } => {
                put_length(out, 2 + key.len());
                out.extend_from_slice(&[READ, flag(WITH_VALUE, *value)]);
                out.extend_from_slice(key);
            }
            Self::Get { key } => put_body(out, &[&[READ, WITH_VALUE | UNLESS_BEHIND], key]),
            Self::Inquire(op) => {
                put_length(out, 9 + STAMP_BYTES + op.key.len());
                out.push(INQUIRE);
                out.extend_from_slice(&op.configuration.0.to_le_bytes());
                put_stamp(out, op.write);
                out.extend_from_slice(op.key);
            }
            Self::Tour(op) => op.encode(TOUR, out),
            Self::Waypoints(op) => op.encode(WAYPOINTS, out),
            Self::Passed(op) => op.encode(PASSED, out),
            Self::Stage(StageOp { batch, writes }) => {
                batch.encode(&[STAGE], writes.0.len(), out);
                out.extend_from_slice(writes.0);
            }
            Self::End(batch, ending) => batch.encode(&[END, *ending as u8], 0, out),
            Self::Poll { batch, partition } => {
                put_length(out, 3 + STAMP_BYTES);
                out.push(POLL);
                put_stamp(out, *batch);
                out.extend_from_slice(&number(*partition));
            }
            Self::Install(op) => {
                (op.write).encode_conditional(INSTALL, op.configuration, op.base, 0, out)
            }
            Self::Again(op) => {
                put_length(out, 1 + STAMP_BYTES + op.body.len());
                out.push(AGAIN);
                put_stamp(out, op.met);
                out.extend_from_slice(op.body);
            }
            Self::Finish { key, ballot } => {
                put_body(out, &[&[FINISH], &ballot.get().to_le_bytes(), key])
            }
            Self::Pull(op) => {
                put_length(out, 1 + STAMP_BYTES + 4 + op.key.len());
                out.push(PULL);
                put_stamp(out, op.has);
                out.extend_from_slice(&op.received.to_le_bytes());
                out.extend_from_slice(op.key);
            }
            Self::Query(op) | Self::Run(op) => {
                let kind = if matches!(self, Self::Run(_)) {
                    RUN
                } else {
                    QUERY
                };
                let head = [kind, flag(UNLESS_BEHIND, op.unless_behind)];
                let key_len = (op.key.len() as u16).to_le_bytes();
                put_body(out, &[&head, &key_len, op.key, op.request]);
            }
            Self::Behind { lost_hints: false } => put_body(out, &[&[BEHIND]]),
            Self::Behind { lost_hints: true } => put_body(out, &[&[LOST_HINTS]]),
            Self::RelayedNotice { owner, is_last_hop } => put_body(
                out,
                &[
                    &[RELAYED_NOTICE, u8::from(*is_last_hop)],
                    &owner.0.to_le_bytes(),
                ],
            ),
            Self::Vouch(op) => put_body(out, &[&[VOUCH], &op.bytes()]),
            Self::Delta(op) => put_body(out, &[&[DELTA], op.body]),
            Self::CompareMany { digests } if digests.floors.is_empty() => {
                put_body(out, &[&[COMPARE_MANY], digests.bytes])
            }
            Self::CompareMany { digests } => {
                let length = (digests.floors.len() as u32).to_le_bytes();
                put_body(
                    out,
                    &[&[COMPARE_LIVE], &length, digests.floors, digests.bytes],
                );
            }
            Self::Overwritten {
                partition,
                sets,
                removes,
            } => {
                let (sets, removes) = (sets.to_le_bytes(), removes.to_le_bytes());
                put_body(out, &[&[OVERWRITTEN], &number(*partition), &sets, &removes]);
            }
            Self::Evicted(entries) => put_body(out, &[&[EVICTED], entries.0]),
            Self::Chosen(entries) => put_body(out, &[&[CHOSEN], entries.0]),
            Self::Standing { owner } => put_body(out, &[&[STANDING], &owner.0.to_le_bytes()]),
            Self::Compare { span, digest } => {
                let digest = digest.0.to_le_bytes();
                put_body(out, &[&[COMPARE], &span_bytes(*span), &digest]);
            }
            Self::Exchange(op) => {
                let (head, leaves) = ([EXCHANGE, op.takes.code()], op.leaves.to_le_bytes());
                let floor = match op.takes {
                    Takes::Above(floor) => &floor.get().to_le_bytes()[..],
                    _ => &[],
                };
                let span = span_bytes(op.span);
                put_body(out, &[&head, floor, &span, &leaves, op.entries.0]);
            }
            Self::Touch { hashes } => put_body(out, &[&[TOUCH], hashes.0]),
            Self::Fetch { partition, hashes } => {
                put_body(out, &[&[FETCH], &number(*partition), hashes.0]);
            }
            Self::Prepare(op) => op.encode(out),
            Self::Accept {
                configuration,
                made_from,
                write,
            } => {
                let flags = flag(PROMISED, made_from.is_some());
                let made_from = made_from.unwrap_or((Version::ZERO, Origin(0)));
                write.encode_conditional(ACCEPT, *configuration, made_from, flags, out);
            }
            Self::Propose(op) => {
                let flags = flag(WITH_VALUE, op.has_value);
                op.write
                    .encode_conditional(PROPOSE, op.configuration, op.base, flags, out);
            }
            Self::Withdraw { key, ballot } => {
                put_length(out, 1 + STAMP_BYTES + key.len());
                out.push(WITHDRAW);
                put_stamp(out, *ballot);
                out.extend_from_slice(key);
            }
            Self::Lease(LeaseOp {
                key,
                value,
                ask,
                unless_behind,
            }) => {
                put_length(out, 11 + key.len());
                let flags = flag(WITH_VALUE, *value)
                    | flag(OF_MISSING, ask.of_missing)
                    | flag(UNLESS_BEHIND, *unless_behind);
                out.extend_from_slice(&[LEASE, flags]);
                out.extend_from_slice(&ask.lease_ms.to_le_bytes());
                let (kind, by) = match ask.refresh {
                    Refresh::Never => (0, 0),
                    Refresh::After(share) => (1, share.into()),
                    Refresh::Within(ms) => (2, ms),
                };
                out.push(kind);
                out.extend_from_slice(&by.to_le_bytes());
                out.extend_from_slice(key);
            }
        }
    }

    /// Decodes one operation, without its length prefix.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the operation is invalid or of an unknown kind.
    pub fn decode(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(body);
        let (kind, attributes) = reader.kind_of_item()?;
        match kind & !PATCH {
            kind @ (WRITE | APPLY | OFFER) => {
                let (_, write) = reader.write(attributes)?;
                Ok(match kind {
                    WRITE => Self::Write(write),
                    APPLY => Self::Apply(write),
                    _ => Self::Offer(write),
                })
            }
            READ => {
                let flags = reader.u8()?;
                let (key, value) = (reader.key(reader.0.len())?, flags & WITH_VALUE != 0);
                Ok(match flags & UNLESS_BEHIND {
                    0 => Self::Read { key, value },
                    _ => Self::Get { key },
                })
            }
            QUERY | RUN => {
                let (flags, key_len) = (reader.u8()?, reader.u16()?);
                let op = QueryOp {
                    key: reader.key(key_len.into())?,
                    request: reader.0,
                    unless_behind: flags & UNLESS_BEHIND != 0,
                };
                Ok(if kind == RUN {
                    Self::Run(op)
                } else {
                    Self::Query(op)
                })
            }
            INQUIRE => Ok(Self::Inquire(InquireOp {
                configuration: Configuration(reader.u64()?),
                write: reader.stamp()?,
                key: reader.key(reader.0.len())?,
            })),
            WAYPOINTS => WaypointsOp::decode(&mut reader).map(Self::Waypoints),
            PASSED => PassedOp::decode(&mut reader).map(Self::Passed),
            STAGE => Ok(Self::Stage(StageOp {
                batch: BatchHead::decode(&mut reader)?,
                writes: BatchWrites(reader.0),
            })),
            END => {
                let (ending, batch) = (
                    Ending::decode(&mut reader)?,
                    BatchHead::decode(&mut reader)?,
                );
                reader.end().map(|()| Self::End(batch, ending))
            }
            POLL => {
                let (batch, partition) = (reader.stamp()?, reader.partition()?);
                reader.end().map(|()| Self::Poll { batch, partition })
            }
            TOUR => TourOp::decode(&mut reader).map(Self::Tour),
            PULL => Ok(Self::Pull(PullOp {
                has: reader.stamp()?,
                received: reader.u32()?,
                key: reader.key(reader.0.len())?,
            })),
            kind @ (BEHIND | LOST_HINTS) => reader.end().map(|()| Self::Behind {
                lost_hints: kind == LOST_HINTS,
            }),
            RELAYED_NOTICE => {
                let (is_last_hop, owner) = (reader.flag()?, ProcessId(reader.u64()?));
                reader
                    .end()
                    .map(|()| Self::RelayedNotice { owner, is_last_hop })
            }
            VOUCH => super::VouchOp::decode(&mut reader).map(Self::Vouch),
            DELTA => DeltaOp::of(reader.0).map(Self::Delta),
            COMPARE_MANY => {
                let digests = PartitionDigests::parse(reader.0)?;
                Ok(Self::CompareMany { digests })
            }
            COMPARE_LIVE => {
                let floors = reader.part()?;
                let digests = PartitionDigests::parse(reader.0)?.with_floors(floors);
                Ok(Self::CompareMany { digests })
            }
            OVERWRITTEN => {
                let op = Self::Overwritten {
                    partition: reader.partition()?,
                    sets: reader.u32()?,
                    removes: reader.u32()?,
                };
                reader.0.is_empty().then_some(op).ok_or(Malformed)
            }
            EVICTED => Entries::parse(reader.0).map(Self::Evicted),
            CHOSEN => Entries::parse(reader.0).map(Self::Chosen),
            STANDING => {
                let owner = ProcessId(reader.u64()?);
                reader.end().map(|()| Self::Standing { owner })
            }
            COMPARE => {
                let span = read_span(&mut reader)?;
                let digest = Digest(reader.u64()?);
                reader.end()?;
                Ok(Self::Compare { span, digest })
            }
            EXCHANGE => Ok(Self::Exchange(ExchangeOp {
                takes: Takes::read(&mut reader)?,
                span: read_span(&mut reader)?,
                leaves: reader.u64()?,
                entries: Entries::parse(reader.0)?,
            })),
            FETCH => {
                let partition = reader.partition()?;
                let hashes = Hashes::parse(reader.0)?;
                Ok(Self::Fetch { partition, hashes })
            }
            PREPARE | PREPARE_MORE => {
                PrepareOp::decode(&mut reader, kind == PREPARE_MORE).map(Self::Prepare)
            }
            INSTALL => InstallOp::decode(&mut reader, attributes).map(Self::Install),
            AGAIN => AgainOp::of(reader.stamp()?, reader.0).map(Self::Again),
            FINISH => Ok(Self::Finish {
                ballot: reader.version()?,
                key: reader.key(reader.0.len())?,
            }),
            ACCEPT => {
                let configuration = Configuration(reader.u64()?);
                let made_from = reader.stamp()?;
                let (flags, write) = reader.write(attributes)?;
                Ok(Self::Accept {
                    configuration,
                    made_from: (flags & PROMISED != 0).then_some(made_from),
                    write,
                })
            }
            PROPOSE => {
                let configuration = Configuration(reader.u64()?);
                let base = reader.stamp()?;
                let (flags, write) = reader.write(attributes)?;
                Ok(Self::Propose(ProposeOp {
                    configuration,
                    base,
                    has_value: flags & WITH_VALUE != 0,
                    write,
                }))
            }
            TOUCH => Ok(Self::Touch {
                hashes: Hashes::parse(reader.0)?,
            }),
            WITHDRAW => Ok(Self::Withdraw {
                ballot: reader.stamp()?,
                key: reader.key(reader.0.len())?,
            }),
            LEASE => {
                let flags = reader.u8()?;
                let lease_ms = reader.u32()?;
                let refresh = match (reader.u8()?, reader.u32()?) {
                    (0, 0) => Refresh::Never,
                    (1, share) => Refresh::After(u16::try_from(share).map_err(|_| Malformed)?),
                    (2, ms) => Refresh::Within(ms),
                    _ => return Err(Malformed),
                };
                Ok(Self::Lease(LeaseOp {
                    key: reader.key(reader.0.len())?,
                    value: flags & WITH_VALUE != 0,
                    unless_behind: flags & UNLESS_BEHIND != 0,
                    ask: LeaseAsk {
                        lease_ms,
                        of_missing: flags & OF_MISSING != 0,
                        refresh,
                    },
                }))
            }
            _ => Err(Malformed),
        }
    }

    /// A proposal or an Accept with another value.
    pub fn with_value(mut self, value: &'a [u8]) -> Self {
        if let Self::Accept { write, .. } | Self::Propose(ProposeOp { write, .. }) = &mut self {
            write.value = Some(value);
        }
        self
    }
}

impl WriteOp<'_> {
    /// Appends the write, as [`PeerOp::Apply`], to a frame or to the items of an answer.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_as(APPLY, out);
    }

    /// Appends a [`PeerOp::Write`] up to its value, which must follow on the wire.
    pub fn encode_without_value(&self, out: &mut Vec<u8>) {
        put_length(out, self.encoded_len());
        self.put_kind(WRITE, out);
        let value = self.value.map(|_| &[][..]);
        WriteOp { value, ..*self }.encode_body(0, out);
    }

    fn encode_as(&self, kind: u8, out: &mut Vec<u8>) {
        put_length(out, self.encoded_len());
        self.put_kind(kind, out);
        self.encode_body(0, out);
    }

    /// Appends the write with its owners' configuration and the stamp of its predecessor.
    fn encode_conditional(
        &self,
        kind: u8,
        configuration: Configuration,
        predecessor: (Version, Origin),
        flags: u8,
        out: &mut Vec<u8>,
    ) {
        put_length(out, 8 + STAMP_BYTES + self.encoded_len());
        self.put_kind(kind, out);
        out.extend_from_slice(&configuration.0.to_le_bytes());
        put_stamp(out, predecessor);
        self.encode_body(flags, out);
    }

    #[inline]
    fn put_kind(&self, kind: u8, out: &mut Vec<u8>) {
        let is_patch = self
            .attributes
            .patch(self.value.unwrap_or_default())
            .is_some();
        put_kind(out, kind | flag(PATCH, is_patch), self.attributes);
    }

    /// Bytes appended by [`put_kind`] and [`WriteOp::encode_body`].
    fn encoded_len(&self) -> usize {
        let expiry_len = if self.expires_at.is_some() { 8 } else { 0 };
        let value_len = self.value.map_or(0, <[u8]>::len);
        kind_len(self.attributes) + 15 + expiry_len + self.key.len() + value_len
    }

    fn encode_body(&self, flags: u8, out: &mut Vec<u8>) {
        let value = self.value.unwrap_or_default();
        let tombstone = flag(TOMBSTONE, self.value.is_none());
        let heat = self.heat.bits() << HEAT_SHIFT;
        out.push(flags | heat | tombstone | flag(EXPIRES, self.expires_at.is_some()));
        put_stamp(out, (self.version, self.origin));
        if let Some(at) = self.expires_at {
            out.extend_from_slice(&at.0.to_le_bytes());
        }
        out.extend_from_slice(&(self.key.len() as u16).to_le_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(value);
    }
}

impl<'a> Reader<'a> {
    /// The inverse of [`WriteOp::encode_body`]. Also returns the flags.
    #[inline(always)]
    pub(super) fn write(
        &mut self,
        attributes: Attributes<'a>,
    ) -> Result<(u8, WriteOp<'a>), Malformed> {
        let flags = self.u8()?;
        let (version, origin) = self.stamp()?;
        let expires_at = self.expiry(flags)?;
        let key_len = usize::from(self.u16()?);
        let key = self.key(key_len)?;
        let value = (flags & TOMBSTONE == 0).then_some(self.0);
        if value.is_none() && (expires_at.is_none() || !self.0.is_empty()) {
            return Err(Malformed);
        }
        let write = WriteOp {
            key,
            version,
            origin,
            value,
            attributes,
            expires_at,
            heat: Heat::from_bits(flags >> HEAT_SHIFT),
        };
        Ok((flags, write))
    }
}
