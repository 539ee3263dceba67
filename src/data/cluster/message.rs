//! The peer protocol: messages between the cores of two nodes, and their encoding.
//!
//! A *frame* is the body of one request: a version byte, then length-prefixed operations. The
//! response has the version byte, the receiver's [`Terms`], and one length-prefixed answer per
//! operation, in order. Each operation concerns one partition, so a node with a different core
//! count can [`split()`] a frame and [`join`] the answers without interpreting them. The exceptions are
//! [`PeerOp::CompareMany`] and [`PeerOp::Touch`], which name many partitions and are themselves split.
//!
//! Numbers are little endian; lengths are LEB128 (one byte up to 127). A receiver refuses any
//! version but [`FORMAT`]. Input is untrusted: every length is bounds-checked, and none determines
//! the size of an allocation.
//!
//! **Mixed releases.** A receiver answers unknown operation kinds with [`Refusal::Unknown`] and
//! ignores unknown flags. A new feature is therefore a kind or a flag, used once all nodes support
//! it ([`View::protocol`](super::View::protocol)). An item with [`Attributes`] uses a separate kind
//! ([`WITH_ATTRIBUTES`]), so older nodes cannot mistake them for part of the value.

use super::membership::{RosterId, Terms};
use super::view::Configuration;
use crate::bytes::Reader;
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::lease::{LeaseAsk, LeaseToken, Refresh};
use crate::hash::{KeyHash, PartitionId};
use crate::store::{
    Attributes, Content, Digest, Heat, KEY_BYTES_MAX, Resident, Tiers, ValueIn, Write,
};
use comparison::HASH_BYTES;

mod comparison;
mod split;

pub use crate::bytes::Malformed;
pub use comparison::{
    Entries, Entry, Hashes, Items, LEAVES, Leaves, PartitionDigests, Verdict, Verdicts, leaf_of,
    pack_verdicts, partition_digests, put_entry, put_hash, put_partition_digests,
};
pub use split::{Place, Split, join, split};

/// The first byte of every frame.
pub const FORMAT: u8 = 2;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrepareOp<'a> {
    /// The sender's view of the owners.
    pub configuration: Configuration,
    /// The key.
    pub key: &'a [u8],
    /// Whether the value is wanted.
    pub value: bool,
    /// The ballot to promise, if any. The receiver then refuses older writes.
    pub ballot: Option<(Version, Origin)>,
    /// Whether to refuse while another node's write is in progress. Set for the first owner, which
    /// keeps proposers from preempting each other.
    pub queues: bool,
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
}

/// Which of the receiver's newer items the sender of an exchange accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// All of them.
    All,
    /// Only kept items and updates to keys it has: the sender is full, and has no floors.
    Newer,
    /// None: the sender is no longer an owner.
    Nothing,
    /// All that the sender's floor, this version, does not deny.
    Above(Version),
}

impl Takes {
    fn code(self) -> u8 {
        match self {
            Self::All => 0,
            Self::Newer => 1,
            Self::Nothing => 2,
            Self::Above(_) => 3,
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u8()? {
            0 => Ok(Self::All),
            1 => Ok(Self::Newer),
            2 => Ok(Self::Nothing),
            3 => Ok(Self::Above(reader.version()?)),
            _ => Err(Malformed),
        }
    }
}

/// A request to reconcile leaves of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeOp<'a> {
    pub partition: PartitionId,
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
    /// Stores a write that the sender has just stamped. Only [`Answer::Stored`] confirms that it is
    /// newer than the receiver's item.
    Write(WriteOp<'a>),
    /// Stores a hint or repair if it is newer by version, then origin.
    Apply(WriteOp<'a>),
    /// Like `Apply`, for an item requested in an exchange. A full receiver without floors may
    /// refuse a new key.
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
    /// Requests a partition's leaf digests, unless its digest matches.
    Compare {
        /// The partition.
        partition: PartitionId,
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
    /// Nothing was written under this ballot, and nothing will be. Answered [`Answer::Stored`].
    Withdraw {
        /// The key.
        key: &'a [u8],
        /// The ballot to withdraw.
        ballot: (Version, Origin),
    },
    /// The sender has served reads of these keys. Answered [`Answer::Stored`].
    Touch {
        /// The hashes of the keys, in any partitions.
        hashes: Hashes<'a>,
    },
}

/// Set in the kind byte of an operation or answer if a 1-byte length and item attributes follow.
const WITH_ATTRIBUTES: u8 = 0x80;

const WRITE: u8 = 1;
const READ: u8 = 2;
const COMPARE: u8 = 3;
const EXCHANGE: u8 = 4;
const APPLY: u8 = 5;
const COMPARE_MANY: u8 = 6;
const FETCH: u8 = 7;
const OFFER: u8 = 8;
const PREPARE: u8 = 9;
const ACCEPT: u8 = 10;
const LEASE: u8 = 11;
const WITHDRAW: u8 = 12;
const TOUCH: u8 = 13;

const TOMBSTONE: u8 = 1;
const EXPIRES: u8 = 2;
const HOLDING: u8 = 4;
const WITH_VALUE: u8 = 8;
const DOUBTFUL: u8 = 16;
const PROMISED: u8 = 16;
const ABSENT_HERE: u8 = 32;
const MADE_FROM: u8 = 64;
const QUEUES: u8 = 32;
const OF_MISSING: u8 = 16;
const WITH_CONFIGURATION: u8 = 16;
const WITH_FLOOR: u8 = 16;
const WITH_FULL_TIERS: u8 = 128;
/// A write's three highest flags are its heat.
const HEAT_SHIFT: u32 = 5;

/// Why an operation was not carried out. The numbers are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The receiver does not own the partition, as far as it knows.
    NotOwner = 1,
    /// The value exceeds the receiver's size limit.
    TooLarge = 2,
    /// The version is impossibly far ahead, or the ballot predates a clear of the key.
    Skewed = 3,
    /// The receiver does not know this kind of operation.
    Unknown = 4,
    /// The receiver has not joined its cluster yet.
    NotJoined = 5,
    /// The frame's size or work budget is spent: resend in another frame. Never returned for a
    /// frame's first operation.
    Later = 6,
    /// The receiver is full and does not have the key.
    Full = 7,
    /// The receiver's configuration differs, or it has no recent promise for this write.
    Reconfigured = 8,
    /// Another conditional write to the key is in progress, or the promise table is full.
    Busy = 9,
}

impl Refusal {
    fn from_code(code: u8) -> Self {
        match code {
            1 => Self::NotOwner,
            2 => Self::TooLarge,
            3 => Self::Skewed,
            5 => Self::NotJoined,
            6 => Self::Later,
            7 => Self::Full,
            8 => Self::Reconfigured,
            9 => Self::Busy,
            _ => Self::Unknown,
        }
    }
}

/// An item as a replica holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held<'a> {
    /// When it was written.
    pub version: Version,
    /// Who stamped that version.
    pub origin: Origin,
    /// When it expires.
    pub expires_at: Option<UnixMs>,
    /// Its predecessor, if a conditional write made it and the replica remembers.
    pub made_from: Option<(Version, Origin)>,
    /// Its attributes. Without the value, they only say whether it is kept.
    pub attributes: Attributes<'a>,
    /// Its value or tombstone.
    pub body: HeldBody<'a>,
}

/// What a replica holds under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldBody<'a> {
    /// A deletion.
    Tombstone,
    /// A value that was not requested or has expired.
    Omitted,
    /// A value.
    Value(&'a [u8]),
}

/// The response to one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// The receiver stored the write.
    Stored {
        /// Whether the receiver holds the whole partition: if not, it cannot know whether
        /// the write is newer than what was acknowledged before.
        holding: bool,
    },
    /// The receiver has, or has promised, an equal or newer version.
    Stale {
        /// Whether the receiver holds the whole partition: if not, there may have been
        /// something newer still.
        holding: bool,
        /// That version.
        version: Version,
        /// Who stamped it.
        origin: Origin,
    },
    /// Nothing was done.
    Refused(Refusal),
    /// The answer to a read.
    Read {
        /// Whether it holds the whole partition: if not, absence means nothing.
        holding: bool,
        /// The item, if there is one.
        held: Option<Held<'a>>,
    },
    /// How the digests of many partitions compare.
    Compared {
        /// One for each partition that was named, in order.
        verdicts: Verdicts<'a>,
    },
    /// The digests agree.
    Same {
        /// Whether the receiver holds the whole partition.
        holding: bool,
    },
    /// The digests differ.
    Differs {
        /// Whether the receiver holds the whole partition.
        holding: bool,
        /// The partition's floor.
        floor: Version,
        /// The digests of its leaves.
        leaves: Leaves<'a>,
    },
    /// The answer to an exchange.
    Exchanged {
        /// Whether the receiver holds the whole partition.
        holding: bool,
        /// The partition's floor.
        floor: Version,
        /// Hashes of the sender's entries that the receiver lacks and its floor denies.
        denied: Hashes<'a>,
        /// Hashes of the keys that the receiver requests.
        wanted: Hashes<'a>,
        /// Hashes of the receiver's newer items that did not fit and must be fetched.
        left: Hashes<'a>,
        /// How many items the receiver withheld because the sender is full.
        kept_back: u32,
        /// The receiver's newer items that did fit.
        items: Items<'a>,
    },
    /// The answer to a fetch.
    Fetched {
        /// Whether the receiver holds the whole partition: if it did at the exchange and
        /// does not now, it has lost what it had.
        holding: bool,
        /// How many of the requested keys were processed, in order; at least one.
        done: u32,
        /// The items found for those keys.
        items: Items<'a>,
    },
    /// The receiver's item. Any requested ballot is promised.
    Promised {
        /// Whether it holds the whole partition: if not, absence means nothing.
        holding: bool,
        /// False if the item arrived below a promise whose write may still come.
        sure: bool,
        /// The tiers in which the receiver has no room to keep an item.
        full: Tiers,
        /// The item, if there is one.
        held: Option<Held<'a>>,
    },
    /// The receiver holds the partition, and the value needs recomputing.
    Due {
        /// The lease; `None` if another reader has it.
        lease: Option<LeaseToken>,
        /// The old value, to serve meanwhile.
        held: Option<Held<'a>>,
    },
}

impl<'a> PeerOp<'a> {
    /// The operation's partition, or the first if it has several.
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::Write(WriteOp { key, .. })
            | Self::Apply(WriteOp { key, .. })
            | Self::Offer(WriteOp { key, .. })
            | Self::Read { key, .. }
            | Self::Prepare(PrepareOp { key, .. })
            | Self::Lease(LeaseOp { key, .. })
            | Self::Withdraw { key, .. }
            | Self::Accept {
                write: WriteOp { key, .. },
                ..
            } => KeyHash::of(key).partition(),
            Self::CompareMany { digests } => digests.first,
            Self::Touch { hashes } => {
                let first = hashes.iter().next();
                first.map_or(PartitionId::FIRST, KeyHash::partition)
            }
            Self::Compare { partition, .. }
            | Self::Exchange(ExchangeOp { partition, .. })
            | Self::Fetch { partition, .. } => *partition,
        }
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
            Self::CompareMany { digests } => put_body(out, &[&[COMPARE_MANY], digests.bytes]),
            Self::Compare { partition, digest } => {
                let digest = digest.0.to_le_bytes();
                put_body(out, &[&[COMPARE], &number(*partition), &digest]);
            }
            Self::Exchange(op) => {
                let (head, leaves) = ([EXCHANGE, op.takes.code()], op.leaves.to_le_bytes());
                let floor = match op.takes {
                    Takes::Above(floor) => &floor.get().to_le_bytes()[..],
                    _ => &[],
                };
                let partition = number(op.partition);
                put_body(out, &[&head, floor, &partition, &leaves, op.entries.0]);
            }
            Self::Touch { hashes } => put_body(out, &[&[TOUCH], hashes.0]),
            Self::Fetch { partition, hashes } => {
                put_body(out, &[&[FETCH], &number(*partition), hashes.0]);
            }
            Self::Prepare(op) => {
                let ballot_len = if op.ballot.is_some() { STAMP_BYTES } else { 0 };
                put_length(out, 10 + ballot_len + op.key.len());
                let flags = flag(PROMISED, op.ballot.is_some())
                    | flag(WITH_VALUE, op.value)
                    | flag(QUEUES, op.queues);
                out.extend_from_slice(&[PREPARE, flags]);
                out.extend_from_slice(&op.configuration.0.to_le_bytes());
                if let Some(ballot) = op.ballot {
                    put_stamp(out, ballot);
                }
                out.extend_from_slice(op.key);
            }
            Self::Accept {
                configuration,
                made_from,
                write,
            } => {
                put_length(out, 8 + STAMP_BYTES + write.encoded_len());
                put_kind(out, ACCEPT, write.attributes);
                out.extend_from_slice(&configuration.0.to_le_bytes());
                put_stamp(out, made_from.unwrap_or((Version::ZERO, Origin(0))));
                write.encode_body(flag(PROMISED, made_from.is_some()), out);
            }
            Self::Withdraw { key, ballot } => {
                put_length(out, 1 + STAMP_BYTES + key.len());
                out.push(WITHDRAW);
                put_stamp(out, *ballot);
                out.extend_from_slice(key);
            }
            Self::Lease(LeaseOp { key, value, ask }) => {
                put_length(out, 11 + key.len());
                let flags = flag(WITH_VALUE, *value) | flag(OF_MISSING, ask.of_missing);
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
        match kind {
            kind @ (WRITE | APPLY | OFFER) => {
                let (_, write) = reader.write(attributes)?;
                Ok(match kind {
                    WRITE => Self::Write(write),
                    APPLY => Self::Apply(write),
                    _ => Self::Offer(write),
                })
            }
            READ => {
                let value = reader.u8()? & WITH_VALUE != 0;
                let key = reader.key(reader.0.len())?;
                Ok(Self::Read { key, value })
            }
            COMPARE_MANY => {
                let digests = PartitionDigests::parse(reader.0)?;
                Ok(Self::CompareMany { digests })
            }
            COMPARE => {
                let partition = reader.partition()?;
                let digest = Digest(reader.u64()?);
                reader.end()?;
                Ok(Self::Compare { partition, digest })
            }
            EXCHANGE => Ok(Self::Exchange(ExchangeOp {
                takes: Takes::read(&mut reader)?,
                partition: reader.partition()?,
                leaves: reader.u64()?,
                entries: Entries::parse(reader.0)?,
            })),
            FETCH => {
                let partition = reader.partition()?;
                let hashes = Hashes::parse(reader.0)?;
                Ok(Self::Fetch { partition, hashes })
            }
            PREPARE => {
                let flags = reader.u8()?;
                let configuration = Configuration(reader.u64()?);
                let ballot = match flags & PROMISED {
                    0 => None,
                    _ => Some(reader.stamp()?),
                };
                Ok(Self::Prepare(PrepareOp {
                    configuration,
                    key: reader.key(reader.0.len())?,
                    value: flags & WITH_VALUE != 0,
                    ballot,
                    queues: flags & QUEUES != 0,
                }))
            }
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

    /// Strips the attributes, for nodes that do not support them.
    pub fn without_attributes(mut self) -> Self {
        if let Self::Write(write)
        | Self::Apply(write)
        | Self::Offer(write)
        | Self::Accept { write, .. } = &mut self
        {
            write.attributes = Attributes::NONE;
        }
        self
    }
}

impl WriteOp<'_> {
    /// Appends the write, as [`PeerOp::Apply`], to a frame or to the items of an answer.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_as(APPLY, out);
    }

    fn encode_as(&self, kind: u8, out: &mut Vec<u8>) {
        put_length(out, self.encoded_len());
        put_kind(out, kind, self.attributes);
        self.encode_body(0, out);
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

/// Appends the kind of an operation or answer, and its item's attributes.
fn put_kind(out: &mut Vec<u8>, kind: u8, attributes: Attributes<'_>) {
    if attributes.is_empty() {
        return out.push(kind);
    }
    let bytes = attributes.bytes();
    // The length of attributes always fits in a byte.
    out.extend_from_slice(&[kind | WITH_ATTRIBUTES, bytes.len() as u8]);
    out.extend_from_slice(bytes);
}

/// Bytes appended by [`put_kind`].
fn kind_len(attributes: Attributes<'_>) -> usize {
    match attributes.bytes().len() {
        0 => 1,
        len => 2 + len,
    }
}

const STORED: u8 = 0;
const STALE: u8 = 1;
const REFUSED: u8 = 2;
const ABSENT: u8 = 3;
const HELD: u8 = 4;
const SAME: u8 = 5;
const DIFFERS: u8 = 6;
const EXCHANGED: u8 = 7;
const COMPARED: u8 = 8;
const FETCHED: u8 = 9;
const PROMISE: u8 = 10;
const DUE: u8 = 11;

/// Appends the digests of all leaves as an answer.
pub fn put_differs(out: &mut Vec<u8>, holding: bool, floor: Version, leaves: &[Digest; LEAVES]) {
    let leaves = leaves.map(|leaf| leaf.0.to_le_bytes());
    let leaves = Leaves(leaves.as_flattened());
    Answer::Differs {
        holding,
        floor,
        leaves,
    }
    .encode(out);
}

/// `bytes` if the floor is above zero. No cluster with an older release has such a floor.
fn if_floor(floor: Version, bytes: &[u8]) -> &[u8] {
    if floor > Version::ZERO { bytes } else { &[] }
}

impl<'a> Answer<'a> {
    /// Appends the answer.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Stored { holding } => {
                out.extend_from_slice(&[2, STORED, flag(HOLDING, *holding)]);
            }
            Self::Same { holding } => {
                out.extend_from_slice(&[2, SAME, flag(HOLDING, *holding)]);
            }
            Self::Stale {
                holding,
                version,
                origin,
            } => {
                out.extend_from_slice(&[14, STALE, flag(HOLDING, *holding)]);
                put_stamp(out, (*version, *origin));
            }
            Self::Refused(refusal) => out.extend_from_slice(&[2, REFUSED, *refusal as u8]),
            Self::Read { holding, held } => match held {
                Some(held) => held.encode(HELD, flag(HOLDING, *holding), &[], out),
                None => out.extend_from_slice(&[2, ABSENT, flag(HOLDING, *holding)]),
            },
            Self::Promised {
                holding,
                sure,
                full,
                held,
            } => {
                let is_full = *full != Tiers::NONE;
                let flags = flag(HOLDING, *holding)
                    | flag(DOUBTFUL, !sure)
                    | flag(WITH_FULL_TIERS, is_full);
                let full = &[full.0][..usize::from(is_full)];
                match held {
                    Some(held) => held.encode(PROMISE, flags, full, out),
                    None => put_body(out, &[&[PROMISE, flags | ABSENT_HERE], full]),
                }
            }
            Self::Due { lease, held } => {
                let lease = lease.map_or(0, LeaseToken::number).to_le_bytes();
                match held {
                    Some(held) => held.encode(DUE, 0, &lease, out),
                    None => {
                        out.extend_from_slice(&[10, DUE, ABSENT_HERE]);
                        out.extend_from_slice(&lease);
                    }
                }
            }
            Self::Differs {
                holding,
                floor,
                leaves,
            } => {
                let flags = flag(HOLDING, *holding) | flag(WITH_FLOOR, *floor > Version::ZERO);
                let version = floor.get().to_le_bytes();
                put_body(
                    out,
                    &[&[DIFFERS, flags], if_floor(*floor, &version), leaves.0],
                );
            }
            Self::Exchanged {
                holding,
                floor,
                denied,
                wanted,
                left,
                kept_back,
                items,
            } => {
                let flags = flag(HOLDING, *holding) | flag(WITH_FLOOR, *floor > Version::ZERO);
                let count = |hashes: &Hashes<'_>| (hashes.0.len() / HASH_BYTES) as u32;
                let (version, denied_count) =
                    (floor.get().to_le_bytes(), count(denied).to_le_bytes());
                let denials = [&version[..], &denied_count, denied.0].concat();
                let counts = [*kept_back, count(wanted), count(left)].map(u32::to_le_bytes);
                let (denials, counts) = (if_floor(*floor, &denials), counts.as_flattened());
                put_body(
                    out,
                    &[
                        &[EXCHANGED, flags],
                        denials,
                        counts,
                        wanted.0,
                        left.0,
                        items.0,
                    ],
                );
            }
            Self::Fetched {
                holding,
                done,
                items,
            } => {
                let head = [FETCHED, flag(HOLDING, *holding)];
                put_body(out, &[&head, &done.to_le_bytes(), items.0]);
            }
            Self::Compared { verdicts } => put_body(out, &[&[COMPARED], verdicts.0]),
        }
    }

    /// Appends the answer to a [`PeerOp::Write`]. Unless it is a refusal, it ends with the owner's
    /// configuration, which older releases skip.
    pub fn encode_with(&self, configuration: Configuration, out: &mut Vec<u8>) {
        let start = out.len();
        self.encode(out);
        if let [length, STORED | STALE, flags, ..] = &mut out[start..] {
            *length += 8;
            *flags |= WITH_CONFIGURATION;
            out.extend_from_slice(&configuration.0.to_le_bytes());
        }
    }

    /// Extracts the configuration added by [`Answer::encode_with`]. `body` has no length prefix.
    pub fn configuration(body: &[u8]) -> Option<Configuration> {
        match body {
            [STORED | STALE, flags, rest @ ..] if flags & WITH_CONFIGURATION != 0 => {
                Some(Configuration(u64::from_le_bytes(*rest.last_chunk()?)))
            }
            _ => None,
        }
    }

    /// Decodes one answer, without its length prefix.
    ///
    /// # Errors
    ///
    /// [`Malformed`].
    pub fn decode(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(body);
        let (kind, attributes) = reader.kind_of_item()?;
        match kind {
            STORED => Ok(Self::Stored {
                holding: reader.holding()?,
            }),
            SAME => Ok(Self::Same {
                holding: reader.holding()?,
            }),
            STALE => Ok(Self::Stale {
                holding: reader.holding()?,
                version: reader.version()?,
                origin: Origin(reader.u32()?),
            }),
            REFUSED => Ok(Self::Refused(Refusal::from_code(reader.u8()?))),
            ABSENT => Ok(Self::Read {
                holding: reader.holding()?,
                held: None,
            }),
            HELD => {
                let flags = reader.u8()?;
                Ok(Self::Read {
                    holding: flags & HOLDING != 0,
                    held: Some(reader.held(flags, attributes)?),
                })
            }
            PROMISE => {
                let flags = reader.u8()?;
                let full = match flags & WITH_FULL_TIERS {
                    0 => Tiers::NONE,
                    _ => Tiers(reader.u8()?),
                };
                let held = match flags & ABSENT_HERE {
                    0 => Some(reader.held(flags, attributes)?),
                    _ => None,
                };
                Ok(Self::Promised {
                    holding: flags & HOLDING != 0,
                    sure: flags & DOUBTFUL == 0,
                    full,
                    held,
                })
            }
            DUE => {
                let flags = reader.u8()?;
                let lease = match reader.u64()? {
                    0 => None,
                    number => Some(LeaseToken::from_number(number).ok_or(Malformed)?),
                };
                let held = match flags & ABSENT_HERE {
                    0 => Some(reader.held(flags, attributes)?),
                    _ => None,
                };
                Ok(Self::Due { lease, held })
            }
            DIFFERS => {
                let (holding, floor) = reader.holding_and_floor()?;
                let leaves = Leaves::parse(reader.0)?;
                Ok(Self::Differs {
                    holding,
                    floor,
                    leaves,
                })
            }
            EXCHANGED => {
                let (holding, floor) = reader.holding_and_floor()?;
                let denied = if floor > Version::ZERO {
                    reader.u32()?
                } else {
                    0
                };
                let denied = reader.hashes(denied)?;
                let kept_back = reader.u32()?;
                let (wanted, left) = (reader.u32()?, reader.u32()?);
                Ok(Self::Exchanged {
                    holding,
                    floor,
                    denied,
                    wanted: reader.hashes(wanted)?,
                    left: reader.hashes(left)?,
                    kept_back,
                    items: Items(reader.0),
                })
            }
            FETCHED => Ok(Self::Fetched {
                holding: reader.holding()?,
                done: reader.u32()?,
                items: Items(reader.0),
            }),
            COMPARED => Ok(Self::Compared {
                verdicts: Verdicts(reader.0),
            }),
            _ => Err(Malformed),
        }
    }
}

impl Held<'_> {
    /// A local item, without its value.
    pub(super) fn of(item: Resident) -> Self {
        Self {
            version: item.version,
            origin: item.origin,
            expires_at: item.expires_at,
            made_from: None,
            attributes: Attributes::NONE,
            body: match item.tombstone {
                true => HeldBody::Tombstone,
                false => HeldBody::Omitted,
            },
        }
    }

    /// The item's version and origin.
    pub(super) fn stamp(&self) -> (Version, Origin) {
        (self.version, self.origin)
    }

    /// Whether the owner has no item, and reports its floor instead.
    pub(super) fn is_denial(&self) -> bool {
        self.origin == Origin::DENIAL
    }

    /// Whether this is a kept value that has not expired.
    pub(super) fn is_kept_value(&self, now: UnixMs) -> bool {
        self.body != HeldBody::Tombstone
            && self.attributes.is_kept()
            && self.expires_at.is_none_or(|at| at > now)
    }

    /// Appends an answer with this item. `before` goes between the flags and the stamp.
    fn encode(&self, kind: u8, flags: u8, before: &[u8], out: &mut Vec<u8>) {
        let (body_flags, value) = match self.body {
            HeldBody::Tombstone => (TOMBSTONE, &[][..]),
            HeldBody::Omitted => (0, &[][..]),
            HeldBody::Value(value) => (WITH_VALUE, value),
        };
        let (expires, expiry_len) = match self.expires_at {
            Some(_) => (EXPIRES, 8),
            None => (0, 0),
        };
        let (made_from, made_from_len) = match self.made_from {
            Some(_) => (MADE_FROM, STAMP_BYTES),
            None => (0, 0),
        };
        let head_len = kind_len(self.attributes) + 1 + before.len() + STAMP_BYTES + made_from_len;
        put_length(out, head_len + expiry_len + value.len());
        put_kind(out, kind, self.attributes);
        out.push(flags | expires | made_from | body_flags);
        out.extend_from_slice(before);
        put_stamp(out, (self.version, self.origin));
        if let Some(made_from) = self.made_from {
            put_stamp(out, made_from);
        }
        if let Some(at) = self.expires_at {
            out.extend_from_slice(&at.0.to_le_bytes());
        }
        out.extend_from_slice(value);
    }
}

fn flag(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

/// Appends an operation or answer that consists of `parts`, after its length.
fn put_body(out: &mut Vec<u8>, parts: &[&[u8]]) {
    put_length(out, parts.iter().map(|part| part.len()).sum());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Bytes appended by [`put_stamp`].
const STAMP_BYTES: usize = 12;

fn put_stamp(out: &mut Vec<u8>, (version, origin): (Version, Origin)) {
    out.extend_from_slice(&version.get().to_le_bytes());
    out.extend_from_slice(&origin.0.to_le_bytes());
}

/// Appends a length: seven bits to a byte, the lowest first (LEB128).
fn put_length(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

/// Iterates over a frame's bodies, without length prefixes. Stops after the first error.
#[derive(Debug)]
pub struct Frames<'a>(Reader<'a>);

impl<'a> Frames<'a> {
    /// Starts reading a frame. For a response, use `answers`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] when it does not begin with [`FORMAT`].
    pub fn new(frame: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(frame);
        if reader.u8()? != FORMAT {
            return Err(Malformed);
        }
        Ok(Self(reader))
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<&'a [u8], Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.0.is_empty() {
            return None;
        }
        let body = self.0.length().and_then(|length| self.0.take(length));
        if body.is_err() {
            self.0.0 = &[];
        }
        Some(body)
    }
}

/// Begins the answer to a frame.
pub fn begin_answers(out: &mut Vec<u8>, terms: Terms) {
    out.push(FORMAT);
    out.extend_from_slice(&terms.reading.0.to_le_bytes());
    out.extend_from_slice(&terms.also.0.to_le_bytes());
}

/// Parses the response to a frame into the responder's terms and the answers.
///
/// # Errors
///
/// [`Malformed`] if the header written by [`begin_answers`] is missing or invalid.
pub fn answers(bytes: &[u8]) -> Result<(Terms, Frames<'_>), Malformed> {
    let mut frames = Frames::new(bytes)?;
    let reading = RosterId(frames.0.u64()?);
    let also = RosterId(frames.0.u64()?);
    Ok((Terms { reading, also }, frames))
}

impl<'a> Reader<'a> {
    fn holding(&mut self) -> Result<bool, Malformed> {
        Ok(self.u8()? & HOLDING != 0)
    }

    fn holding_and_floor(&mut self) -> Result<(bool, Version), Malformed> {
        let flags = self.u8()?;
        let floor = match flags & WITH_FLOOR {
            0 => Version::ZERO,
            _ => self.version()?,
        };
        Ok((flags & HOLDING != 0, floor))
    }

    pub(super) fn version(&mut self) -> Result<Version, Malformed> {
        Version::new(self.u64()?).ok_or(Malformed)
    }

    /// The inverse of [`put_stamp`].
    fn stamp(&mut self) -> Result<(Version, Origin), Malformed> {
        Ok((self.version()?, Origin(self.u32()?)))
    }

    /// The inverse of [`put_kind`].
    fn kind_of_item(&mut self) -> Result<(u8, Attributes<'a>), Malformed> {
        let kind = self.u8()?;
        if kind & WITH_ATTRIBUTES == 0 {
            return Ok((kind, Attributes::NONE));
        }
        let len = usize::from(self.u8()?);
        Ok((kind & !WITH_ATTRIBUTES, Attributes::of(self.take(len)?)))
    }

    /// The inverse of [`WriteOp::encode_body`]. Also returns the flags.
    fn write(&mut self, attributes: Attributes<'a>) -> Result<(u8, WriteOp<'a>), Malformed> {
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

    fn held(&mut self, flags: u8, attributes: Attributes<'a>) -> Result<Held<'a>, Malformed> {
        let (version, origin) = self.stamp()?;
        let made_from = match flags & MADE_FROM {
            0 => None,
            _ => Some(self.stamp()?),
        };
        Ok(Held {
            version,
            origin,
            made_from,
            expires_at: self.expiry(flags)?,
            attributes,
            body: if flags & TOMBSTONE != 0 {
                HeldBody::Tombstone
            } else if flags & WITH_VALUE != 0 {
                HeldBody::Value(self.0)
            } else {
                HeldBody::Omitted
            },
        })
    }

    fn hashes(&mut self, count: u32) -> Result<Hashes<'a>, Malformed> {
        let length = (count as usize).checked_mul(HASH_BYTES);
        Hashes::parse(self.take(length.ok_or(Malformed)?)?)
    }

    fn partition(&mut self) -> Result<PartitionId, Malformed> {
        PartitionId::new(usize::from(self.u16()?)).ok_or(Malformed)
    }

    fn expiry(&mut self, flags: u8) -> Result<Option<UnixMs>, Malformed> {
        if flags & EXPIRES == 0 {
            return Ok(None);
        }
        self.u64().map(UnixMs).map(Some)
    }

    fn key(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        if !(1..=KEY_BYTES_MAX).contains(&length) {
            return Err(Malformed);
        }
        self.take(length)
    }

    fn length(&mut self) -> Result<usize, Malformed> {
        let mut length = 0_usize;
        for shift in (0..35).step_by(7) {
            let byte = self.u8()?;
            length |= usize::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Ok(length);
            }
        }
        Err(Malformed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::hash::CoreCount;

    fn op<'a>(
        key: &'a [u8],
        value: Option<&'a [u8]>,
        seed: u64,
        expires: bool,
        digests: PartitionDigests<'a>,
    ) -> PeerOp<'a> {
        let partition = PartitionId::new(seed as usize % 4096).unwrap();
        let write = WriteOp {
            key,
            version: Version::new(seed >> 11).unwrap(),
            origin: Origin(seed as u32),
            value,
            attributes: match (value, seed % 3) {
                (Some(_), 0) => Attributes::of(&key[..key.len() / 2]),
                _ => Attributes::NONE,
            },
            expires_at: (expires || value.is_none()).then_some(UnixMs(seed)),
            heat: Heat::from_bits(seed as u8),
        };
        match seed % 14 {
            13 => PeerOp::Touch {
                hashes: Hashes(&[7; 24]),
            },
            11 => PeerOp::Withdraw {
                key,
                ballot: (write.version, write.origin),
            },
            10 => PeerOp::Lease(LeaseOp {
                key,
                value: expires,
                ask: LeaseAsk {
                    lease_ms: seed as u32,
                    of_missing: !expires,
                    refresh: [
                        Refresh::Never,
                        Refresh::After(seed as u16),
                        Refresh::Within(seed as u32),
                    ][key.len() % 3],
                },
            }),
            8 => PeerOp::Prepare(PrepareOp {
                configuration: Configuration(seed),
                key,
                value: expires,
                ballot: value.map(|_| (write.version, write.origin)),
                queues: !expires,
            }),
            9 => PeerOp::Accept {
                configuration: Configuration(seed),
                made_from: expires.then_some((write.version, Origin(7))),
                write,
            },
            0 => PeerOp::Read {
                key,
                value: expires,
            },
            1 => PeerOp::Compare {
                partition,
                digest: Digest(seed),
            },
            2 => PeerOp::CompareMany { digests },
            3 => PeerOp::Exchange(ExchangeOp {
                partition,
                leaves: seed,
                takes: [
                    Takes::All,
                    Takes::Newer,
                    Takes::Nothing,
                    Takes::Above(write.version),
                ][seed as usize % 4],
                entries: Entries(&[7; 60]),
            }),
            4 => PeerOp::Fetch {
                partition,
                hashes: Hashes(&[7; 24]),
            },
            5 => PeerOp::Offer(write),
            6 => PeerOp::Apply(write),
            _ => PeerOp::Write(write),
        }
    }

    /// Digests of partitions at these distances from each other.
    fn digests_at(gaps: &[usize]) -> Vec<(PartitionId, Digest)> {
        let mut index = 0;
        let digests = gaps.iter().map_while(|gap| {
            index += 1 + gap;
            Some((PartitionId::new(index)?, Digest(index as u64)))
        });
        digests.collect()
    }

    /// A dummy response in which each answer identifies its operation.
    fn answer_all(frame: &[u8]) -> Vec<u8> {
        // An empty frame reaches no core, so its response names no roster.
        let is_empty = frame.len() == 1;
        let reading = RosterId(if is_empty { 0 } else { 7 });
        let mut out = Vec::new();
        begin_answers(
            &mut out,
            Terms {
                reading,
                ..Terms::default()
            },
        );
        for body in Frames::new(frame).unwrap() {
            let body = body.unwrap();
            match PeerOp::decode(body).unwrap() {
                PeerOp::Touch { .. } => Answer::Stored { holding: false }.encode(&mut out),
                PeerOp::CompareMany { digests } => {
                    let packed =
                        pack_verdicts(digests.iter().map(|(_, digest)| match digest.0 % 4 {
                            0 => Verdict::Refused,
                            1 => Verdict::Differs,
                            two_or_three => Verdict::Same {
                                holding: two_or_three == 2,
                            },
                        }));
                    let verdicts = Verdicts(&packed);
                    Answer::Compared { verdicts }.encode(&mut out);
                }
                _ => {
                    put_length(&mut out, body.len());
                    out.extend_from_slice(body);
                }
            }
        }
        out
    }

    proptest! {
        #[test]
        fn what_was_encoded_is_decoded(
            ops in prop::collection::vec(
                (
                    prop::collection::vec(any::<u8>(), 1..200),
                    prop::option::of(prop::collection::vec(any::<u8>(), 0..300)),
                    any::<u64>(),
                    any::<bool>(),
                ),
                0..20,
            ),
            gaps in prop::collection::vec(0_usize..300, 1..20),
            cores in 1_usize..5,
        ) {
            let mut named = Vec::new();
            put_partition_digests(&mut named, &digests_at(&gaps));
            let digests = partition_digests(&named).unwrap();
            let ops: Vec<_> = ops
                .iter()
                .map(|(key, value, seed, expires)| op(key, value.as_deref(), *seed, *expires, digests))
                .collect();
            let mut frame = vec![FORMAT];
            for op in &ops {
                op.encode(&mut frame);
            }
            let bodies = Frames::new(&frame).unwrap();
            let decoded: Vec<_> = bodies.map(|body| PeerOp::decode(body.unwrap()).unwrap()).collect();
            prop_assert_eq!(&decoded, &ops);

            // After the split, each core has only its own operations.
            let cores = CoreCount::new(cores).unwrap();
            let cut = split(&frame, cores).unwrap();
            prop_assert_eq!(cut.order.len(), ops.len());
            for (core, part) in &cut.parts {
                for body in Frames::new(part).unwrap() {
                    match PeerOp::decode(body.unwrap()).unwrap() {
                        PeerOp::CompareMany { digests } => {
                            for (partition, digest) in digests.iter() {
                                prop_assert_eq!(partition.core(cores), *core);
                                prop_assert_eq!(partition.index() as u64, digest.0);
                            }
                        }
                        op => prop_assert_eq!(op.partition().core(cores), *core),
                    }
                }
            }

            // The answers to the parts make the answer to the whole.
            let answers: Vec<_> = cut
                .parts
                .iter()
                .map(|(core, part)| (*core, answer_all(part)))
                .collect();
            prop_assert_eq!(join(&cut.order, &answers).unwrap(), answer_all(&frame));
        }

        #[test]
        fn nonsense_is_refused_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(frames) = Frames::new(&bytes) {
                for body in frames.flatten() {
                    let _ = PeerOp::decode(body);
                    let _ = Answer::decode(body);
                }
            }
            let _ = split(&bytes, CoreCount::ONE);
        }
    }

    #[test]
    fn answers_come_back_as_they_were() {
        let version = Version::new(77).unwrap();
        let origin = Origin(5);
        let held = |body| Held {
            version,
            origin,
            expires_at: Some(UnixMs(9)),
            made_from: matches!(body, HeldBody::Omitted).then_some((version, Origin(6))),
            attributes: match body {
                HeldBody::Value(_) => Attributes::of(b"attributes"),
                _ => Attributes::NONE,
            },
            body,
        };
        let answers = [
            Answer::Stored { holding: true },
            Answer::Stored { holding: false },
            Answer::Same { holding: true },
            Answer::Same { holding: false },
            Answer::Stale {
                holding: false,
                version,
                origin,
            },
            Answer::Refused(Refusal::NotOwner),
            Answer::Refused(Refusal::TooLarge),
            Answer::Refused(Refusal::Skewed),
            Answer::Refused(Refusal::Unknown),
            Answer::Refused(Refusal::NotJoined),
            Answer::Refused(Refusal::Later),
            Answer::Refused(Refusal::Full),
            Answer::Refused(Refusal::Reconfigured),
            Answer::Refused(Refusal::Busy),
            Answer::Promised {
                holding: true,
                sure: false,
                held: None,
                full: Default::default(),
            },
            Answer::Promised {
                holding: false,
                sure: true,
                held: Some(held(HeldBody::Value(b"v"))),
                full: Tiers(5),
            },
            Answer::Read {
                holding: true,
                held: None,
            },
            Answer::Read {
                holding: false,
                held: Some(held(HeldBody::Tombstone)),
            },
            Answer::Read {
                holding: true,
                held: Some(held(HeldBody::Value(b"v"))),
            },
            Answer::Read {
                holding: true,
                held: Some(held(HeldBody::Omitted)),
            },
            Answer::Due {
                lease: None,
                held: None,
            },
            Answer::Due {
                lease: Some(LeaseToken::new(None, version, version, UnixMs(9))),
                held: Some(held(HeldBody::Value(b"v"))),
            },
        ];
        let mut bytes = vec![FORMAT];
        for answer in &answers {
            answer.encode(&mut bytes);
        }
        let decoded: Vec<_> = Frames::new(&bytes)
            .unwrap()
            .map(|body| Answer::decode(body.unwrap()).unwrap())
            .collect();
        assert_eq!(decoded, answers);
    }

    #[test]
    fn the_lists_of_a_comparison_come_back_as_they_were() {
        let write = WriteOp {
            key: b"k",
            version: Version::new(3).unwrap(),
            origin: Origin(4),
            value: Some(b"v"),
            attributes: Attributes::of(b"attributes"),
            expires_at: None,
            heat: Default::default(),
        };
        let mut item_bytes = Vec::new();
        write.encode(&mut item_bytes);
        let mut hash_bytes = Vec::new();
        for hash in [KeyHash(8), KeyHash(9), KeyHash(10)] {
            put_hash(&mut hash_bytes, hash);
        }
        let (wanted, left) = hash_bytes.split_at(8);
        let packed = pack_verdicts((0..9).map(|index| Verdict::Same {
            holding: index % 3 == 0,
        }));
        let answers = [
            Answer::Exchanged {
                holding: true,
                floor: Version::MAX,
                denied: Hashes(left),
                wanted: Hashes(wanted),
                left: Hashes(&[]),
                kept_back: 0,
                items: Items(&item_bytes),
            },
            Answer::Exchanged {
                holding: false,
                floor: Version::ZERO,
                denied: Hashes(&[]),
                wanted: Hashes(wanted),
                left: Hashes(left),
                kept_back: 11,
                items: Items(&item_bytes),
            },
            Answer::Fetched {
                holding: true,
                done: 12,
                items: Items(&item_bytes),
            },
            Answer::Compared {
                verdicts: Verdicts(&packed),
            },
        ];
        let mut bytes = vec![FORMAT];
        for answer in &answers {
            answer.encode(&mut bytes);
        }
        let bodies = Frames::new(&bytes).unwrap();
        let decoded: Vec<_> = bodies
            .map(|body| Answer::decode(body.unwrap()).unwrap())
            .collect();
        assert_eq!(decoded, answers);
        assert_eq!(Items(&item_bytes).iter().collect::<Vec<_>>(), [write]);
        let read: Vec<_> = Hashes(left).iter().collect();
        assert_eq!(read, [KeyHash(9), KeyHash(10)]);
        let read: Vec<_> = Verdicts(&packed).iter().take(10).collect();
        assert_eq!(read[6], Verdict::Same { holding: true });
        assert_eq!(read[8], Verdict::Same { holding: false });
        assert_eq!(read[9], Verdict::Refused, "nothing was said of it");
    }

    /// Older releases must refuse such an item, or they would read attributes as part of the value.
    #[test]
    fn an_item_with_attributes_is_of_a_kind_of_its_own() {
        let write = |attributes| WriteOp {
            key: b"k",
            version: Version::new(3).unwrap(),
            origin: Origin(4),
            value: Some(b"v"),
            attributes,
            expires_at: None,
            heat: Default::default(),
        };
        let kind = |op: &PeerOp<'_>| {
            let mut bytes = Vec::new();
            op.encode(&mut bytes);
            bytes[1]
        };
        let described = PeerOp::Write(write(Attributes::of(b"a")));
        assert_eq!(kind(&described), WRITE | WITH_ATTRIBUTES);
        assert_eq!(kind(&described.without_attributes()), WRITE);
        let plain = PeerOp::Write(write(Attributes::NONE));
        assert_eq!(described.without_attributes(), plain);
    }

    #[test]
    fn a_comparison_of_nothing_or_beyond_the_last_partition_is_refused() {
        for gaps in [&[][..], &[4096], &[4095, 0]] {
            let mut bytes = vec![COMPARE_MANY];
            for &gap in gaps {
                put_length(&mut bytes, gap);
                bytes.extend_from_slice(&[0; 8]);
            }
            assert_eq!(PeerOp::decode(&bytes), Err(Malformed), "{gaps:?}");
        }
    }

    #[test]
    fn leaves_that_differ_are_named() {
        let mut own = [Digest(0); LEAVES];
        let mut bytes = vec![FORMAT];
        put_differs(&mut bytes, true, Version::MAX, &own);
        own[3] = Digest(1);
        own[63] = Digest(2);
        let body = Frames::new(&bytes).unwrap().next().unwrap().unwrap();
        let Answer::Differs {
            holding,
            floor,
            leaves,
        } = Answer::decode(body).unwrap()
        else {
            panic!("another answer")
        };
        assert_eq!((holding, floor), (true, Version::MAX));
        assert_eq!(leaves.differing(&own), 1 << 3 | 1 << 63);
    }
}
