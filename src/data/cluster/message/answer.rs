//! The answers to operations, and their encoding.

use super::codec::{
    ABSENT_HERE, DOUBTFUL, EXPIRES, HOLDING, MADE_FROM, STAMP_BYTES, TOMBSTONE, WITH_CONFIGURATION,
    WITH_FLOOR, WITH_FULL_TIERS, WITH_VALUE, age_in, flag, flags_of_age, kind_len, put_body,
    put_kind, put_length, put_stamp,
};
use super::comparison::{HASH_BYTES, Hashes, Items, LEAVES, Leaves, Verdicts};
use super::{Fingerprints, ShareState, Testimony, WriteOp};
use crate::bytes::{Malformed, Reader};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::view::Configuration;
use crate::commands::lease::LeaseToken;
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Age, Attributes, Digest, Resident, Tiers};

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
    /// The receiver has no room for a batch, or lacks the base of a patch and has too many keys to pull.
    Full = 7,
    /// The receiver's configuration differs, or it has no recent promise for this write.
    Reconfigured = 8,
    /// Another conditional write to the key is in progress, or the promise table is full.
    Busy = 9,
    /// The receiver may lack acknowledged writes: ask another owner.
    Behind = 10,
    /// The receiver lacks the value that a delta refers to: send the whole operation.
    NoBase = 11,
    /// The receiver lacks the base of a patch. It pulls the key, and until then serves no read of it alone.
    Pulling = 12,
    /// A transaction that may yet commit writes the key.
    InTransaction = 13,
    /// Votes on the write may be forgotten.
    Forgotten = 14,
    /// The receiver has stood still, and has yet to hear that it is current: ask a quorum.
    Stalled = 15,
    /// The receiver's item is a conditional write that may yet fail: hold a vote.
    Tentative = 16,
    /// A transaction has held the key for so long that waiting is of no use.
    Stuck = 17,
    /// The receiver would not serve a read of the key alone.
    Unreadable = 18,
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
            10 => Self::Behind,
            11 => Self::NoBase,
            12 => Self::Pulling,
            13 => Self::InTransaction,
            14 => Self::Forgotten,
            15 => Self::Stalled,
            16 => Self::Tentative,
            17 => Self::Stuck,
            18 => Self::Unreadable,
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
    /// What a query has computed from the value.
    Reply(&'a [u8]),
}

impl<'a> HeldBody<'a> {
    /// The value, or the reply in its place.
    pub fn contents(self) -> Option<&'a [u8]> {
        match self {
            Self::Value(bytes) | Self::Reply(bytes) => Some(bytes),
            Self::Tombstone | Self::Omitted => None,
        }
    }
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
        /// How long the receiver has had that, if it tells.
        age: Option<Age>,
    },
    /// How the digests of many partitions compare.
    Compared {
        /// One for each partition that was named, in order.
        verdicts: Verdicts<'a>,
        /// The holds that their copies carry (`replica::holds`, rule 4), encoded.
        holds: &'a [u8],
    },
    /// The digests agree.
    Same {
        /// Whether the receiver holds the whole partition.
        holding: bool,
        /// The partition's floor. Zero for a whole partition, whose digest covers it.
        floor: Version,
    },
    /// The span has too many keys to scan at once: ask for its halves.
    Large {
        /// Whether the receiver holds the whole partition.
        holding: bool,
        /// The partition's floor.
        floor: Version,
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
    /// The answer to an inquiry.
    Testimony(Testimony<'a>),
    /// Nothing was done, because a transaction holds the key.
    OnHold {
        /// That transaction's ballot.
        ballot: (Version, Origin),
        /// The partition of its record.
        home: PartitionId,
        /// Whether it is a part of a large transaction, so that the hold lasts long.
        is_staged: bool,
    },
    /// The receiver has staged its share of a batch.
    Staged(Fingerprints<'a>),
    /// A core has staged nothing, because of this key.
    Taken {
        key: KeyHash,
        /// The highest version of its item and its ballots.
        newest: Version,
    },
    /// The answer to a poll.
    Polled(ShareState),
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
const LARGE: u8 = 12;
const REPLY: u8 = 13;
const TESTIMONY: u8 = 14;
const ON_HOLD: u8 = 15;
const COMPARED_WITH_HOLDS: u8 = 16;
const STAGED: u8 = 17;
const TAKEN: u8 = 18;
const POLLED: u8 = 19;
/// No answer, but what may follow the last.
const WORK: u8 = 255;

/// Tells, behind the answers to a frame, how long this node has worked for the sender since it last did so.
pub fn put_work(out: &mut Vec<u8>, nanos: u64) {
    let micros = u32::try_from(nanos / 1000).unwrap_or(u32::MAX);
    put_body(out, &[&[WORK], &micros.to_le_bytes()]);
}

/// The inverse of [`put_work`].
pub fn work_ns(body: &[u8]) -> Option<u64> {
    let micros = body.strip_prefix(&[WORK])?.try_into().ok()?;
    Some(1000 * u64::from(u32::from_le_bytes(micros)))
}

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

/// Appends an answer that has a floor, and then `rest`.
fn put_floor(out: &mut Vec<u8>, kind: u8, holding: bool, floor: Version, rest: &[u8]) {
    let flags = flag(HOLDING, holding) | flag(WITH_FLOOR, floor > Version::ZERO);
    let version = floor.get().to_le_bytes();
    put_body(out, &[&[kind, flags], if_floor(floor, &version), rest]);
}

/// `bytes` if the floor is above zero.
fn if_floor(floor: Version, bytes: &[u8]) -> &[u8] {
    if floor > Version::ZERO { bytes } else { &[] }
}

impl<'a> Answer<'a> {
    /// Whether the owner refused a plain write although it may have nothing newer: the write wins
    /// the version tie, or a promised conditional write may never arrive.
    pub fn outbids(&self, write: &WriteOp<'_>) -> bool {
        matches!(*self, Self::Stale { version, origin, .. }
            if (version, origin) < (write.version, write.origin) || version.is_conditional())
    }

    /// Appends the answer.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Stored { holding } => {
                out.extend_from_slice(&[2, STORED, flag(HOLDING, *holding)]);
            }
            Self::Same { holding, floor } => put_floor(out, SAME, *holding, *floor, &[]),
            Self::Large { holding, floor } => put_floor(out, LARGE, *holding, *floor, &[]),
            Self::Stale {
                holding,
                version,
                origin,
            } => {
                out.extend_from_slice(&[14, STALE, flag(HOLDING, *holding)]);
                put_stamp(out, (*version, *origin));
            }
            Self::Refused(refusal) => out.extend_from_slice(&[2, REFUSED, *refusal as u8]),
            Self::Read { holding, held, age } => match held {
                Some(held) => {
                    let is_reply = matches!(held.body, HeldBody::Reply(_));
                    let kind = if is_reply { REPLY } else { HELD };
                    held.encode(kind, flag(HOLDING, *holding) | flags_of_age(*age), &[], out);
                }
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
            } => put_floor(out, DIFFERS, *holding, *floor, leaves.0),
            Self::Exchanged {
                holding,
                floor,
                denied,
                wanted,
                left,
                items,
            } => {
                let flags = flag(HOLDING, *holding) | flag(WITH_FLOOR, *floor > Version::ZERO);
                let count = |hashes: &Hashes<'_>| (hashes.0.len() / HASH_BYTES) as u32;
                let (version, denied_count) =
                    (floor.get().to_le_bytes(), count(denied).to_le_bytes());
                let denials = [&version[..], &denied_count, denied.0].concat();
                // The first count is unused.
                let counts = [0, count(wanted), count(left)].map(u32::to_le_bytes);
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
            Self::Testimony(testimony) => testimony.encode(TESTIMONY, out),
            Self::Staged(replaced) => put_body(out, &[&[STAGED], replaced.0]),
            Self::Taken { key, newest } => put_body(
                out,
                &[&[TAKEN], &key.0.to_le_bytes(), &newest.get().to_le_bytes()],
            ),
            Self::Polled(state) => put_body(out, &[&[POLLED], &state.bytes()]),
            Self::OnHold {
                ballot,
                home,
                is_staged,
            } => {
                out.extend_from_slice(&[16, ON_HOLD]);
                put_stamp(out, *ballot);
                out.extend_from_slice(&(home.index() as u16).to_le_bytes());
                out.push((*is_staged).into());
            }
            Self::Compared {
                verdicts,
                holds: [],
            } => put_body(out, &[&[COMPARED], verdicts.0]),
            Self::Compared { verdicts, holds } => {
                let length = (holds.len() as u32).to_le_bytes();
                put_body(out, &[&[COMPARED_WITH_HOLDS], &length, holds, verdicts.0]);
            }
        }
    }

    /// Appends the answer to a [`WriteOp`]. Unless it is a refusal, it ends with the owner's
    /// configuration.
    pub fn encode_with(&self, configuration: Configuration, out: &mut Vec<u8>) {
        let start = out.len();
        self.encode(out);
        if let [length, STORED | STALE, flags, ..] = &mut out[start..] {
            *length += 8;
            *flags |= WITH_CONFIGURATION;
            out.extend_from_slice(&configuration.0.to_le_bytes());
        }
    }

    /// Whether this is the body of an [`Answer::Stored`] from an owner that holds the partition.
    #[inline]
    pub fn is_stored_by_holder(body: &[u8]) -> bool {
        matches!(body, [STORED, flags, ..] if flags & HOLDING != 0)
    }

    /// Extracts the configuration added by [`Answer::encode_with`]. `body` has no length prefix.
    #[inline]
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
            SAME | LARGE => {
                let (holding, floor) = reader.holding_and_floor()?;
                Ok(match kind {
                    SAME => Self::Same { holding, floor },
                    _ => Self::Large { holding, floor },
                })
            }
            STALE => Ok(Self::Stale {
                holding: reader.holding()?,
                version: reader.version()?,
                origin: Origin(reader.u32()?),
            }),
            REFUSED => Ok(Self::Refused(Refusal::from_code(reader.u8()?))),
            ON_HOLD => Ok(Self::OnHold {
                ballot: reader.stamp()?,
                home: reader.partition()?,
                is_staged: reader.u8()? != 0,
            }),
            ABSENT => Ok(Self::Read {
                holding: reader.holding()?,
                held: None,
                age: None,
            }),
            HELD | REPLY => {
                let flags = reader.u8()?;
                let mut held = reader.held(flags, attributes)?;
                if kind == REPLY {
                    held.body = HeldBody::Reply(held.body.contents().ok_or(Malformed)?);
                }
                Ok(Self::Read {
                    holding: flags & HOLDING != 0,
                    held: Some(held),
                    age: age_in(flags),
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
                let _unused = reader.u32()?;
                let (wanted, left) = (reader.u32()?, reader.u32()?);
                Ok(Self::Exchanged {
                    holding,
                    floor,
                    denied,
                    wanted: reader.hashes(wanted)?,
                    left: reader.hashes(left)?,
                    items: Items(reader.0),
                })
            }
            FETCHED => Ok(Self::Fetched {
                holding: reader.holding()?,
                done: reader.u32()?,
                items: Items(reader.0),
            }),
            STAGED => Ok(Self::Staged(Fingerprints(reader.0))),
            TAKEN => Ok(Self::Taken {
                key: KeyHash(reader.u64()?),
                newest: reader.version()?,
            }),
            POLLED => ShareState::decode(&mut reader).map(Self::Polled),
            TESTIMONY => Testimony::decode(reader).map(Self::Testimony),
            COMPARED | COMPARED_WITH_HOLDS => Ok(Self::Compared {
                holds: if kind == COMPARED {
                    &[]
                } else {
                    reader.part()?
                },
                verdicts: Verdicts(reader.0),
            }),
            _ => Err(Malformed),
        }
    }
}

impl Held<'_> {
    /// A local item, without its value.
    pub(in crate::cluster) fn of(item: Resident) -> Self {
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
    pub(in crate::cluster) fn stamp(&self) -> (Version, Origin) {
        (self.version, self.origin)
    }

    /// Whether the owner has no item, and reports its floor instead.
    pub(in crate::cluster) fn is_denial(&self) -> bool {
        self.origin == Origin::DENIAL
    }

    /// Whether this is a kept value that has not expired.
    pub(in crate::cluster) fn is_kept_value(&self, now: UnixMs) -> bool {
        self.body != HeldBody::Tombstone
            && self.attributes.is_kept()
            && self.expires_at.is_none_or(|at| at > now)
    }

    /// Appends an answer with this item. `before` goes between the flags and the stamp.
    fn encode(&self, kind: u8, flags: u8, before: &[u8], out: &mut Vec<u8>) {
        let (body_flags, value) = match self.body {
            HeldBody::Tombstone => (TOMBSTONE, &[][..]),
            HeldBody::Omitted => (0, &[][..]),
            HeldBody::Value(value) | HeldBody::Reply(value) => (WITH_VALUE, value),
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

impl<'a> Reader<'a> {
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
}
