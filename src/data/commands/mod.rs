//! Commands and outcomes: the protocol-independent interface between clients and the cluster.
//!
//! Each protocol turns a request on a key into a [`Command`] and encodes its
//! [`Outcome`]. The [`Coordinator`] of the core that owns the key executes the command. Commands
//! for other cores of the node travel in [`batch`]es, which a connection's [`schedule`] starts.
//!
//! [`Coordinator`]: crate::cluster::Coordinator

pub mod batch;
mod batch_pool;
pub mod change;
pub mod chunks;
mod claims;
mod clearing;
mod consistency;
mod events;
pub mod lease;
pub mod moves;
pub mod queued_read;
pub mod route;
pub mod schedule;
mod series;
pub mod staged;
pub mod transaction;
pub mod waypoints;

pub use batch::{Batch, CommandId, Fanout, ReplyTo, Sighting};
pub use batch_pool::BatchPool;
pub use change::{Addition, Beyond, Change, Condition};
pub use clearing::NotCleared;
pub use consistency::Consistency;
pub use events::{Event, EventFlags, Events};
pub use lease::{LeaseAsk, LeaseToken, Refresh};
pub use queued_read::QueuedRead;
pub use schedule::Schedule;
pub use series::Series;
pub use transaction::Transact;

use std::convert::Infallible;

use crate::clock::{Origin, UnixMs, Version};
use crate::collections::Rope;
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Attributes, ItemView, TooLarge, ValueIn, ValueView};

/// An action on a key, and how many owners must carry it out.
#[derive(Debug)]
pub struct Command<'a> {
    pub hash: KeyHash,
    pub key: &'a [u8],
    pub action: Action<'a>,
    pub consistency: Consistency,
}

impl<'a> Command<'a> {
    #[inline(always)]
    pub fn new(key: &'a [u8], action: Action<'a>, consistency: Consistency) -> Self {
        Self {
            hash: KeyHash::of(key),
            key,
            action,
            consistency,
        }
    }
}

/// A [`KeyAction`] whose values come straight from the request.
pub type Action<'a> = KeyAction<ValueIn<'a>>;

/// An operation on one key. `V` is the value's representation.
#[derive(Debug)]
pub enum KeyAction<V> {
    /// Of a rope it finds only the [stub](crate::collections::patch), unless it stays on the rope's core.
    Get,
    /// A read that needs a part of the value. The key's core or an owner may pass this request to
    /// [`AnswerQuery`], and return [`Outcome::Computed`] instead of a large value. Otherwise it finds
    /// the whole value, flat.
    Query(V),
    /// Reads the key, and requests a lease if its value is due for recomputation.
    Lease(LeaseAsk),
    Put {
        value: V,
        /// See [`NewAttributes::to_put`](crate::store::NewAttributes::to_put).
        attributes: Option<V>,
        /// In cluster time; `None` for never.
        expires_at: Option<UnixMs>,
    },
    Delete,
    /// Atomically changes the key if it meets the condition.
    Change(Condition, Change<V>),
}

impl<V> KeyAction<V> {
    /// A plain put for [`Condition::Any`], otherwise a conditional one.
    #[inline]
    pub fn put_if(
        condition: Condition,
        value: V,
        attributes: Option<V>,
        expires_at: Option<UnixMs>,
    ) -> Self {
        if condition == Condition::Any {
            return Self::Put {
                value,
                attributes,
                expires_at,
            };
        }
        let put = Change::Put {
            value,
            attributes,
            expires_at,
        };
        Self::Change(condition, put)
    }

    /// A write as a change. `None` for a read.
    #[inline]
    pub fn into_change(self) -> Option<(Condition, Change<V>)> {
        match self {
            Self::Get | Self::Query(_) | Self::Lease(_) => None,
            Self::Put {
                value,
                attributes,
                expires_at,
            } => Some((
                Condition::Any,
                Change::Put {
                    value,
                    attributes,
                    expires_at,
                },
            )),
            Self::Delete => Some((Condition::Any, Change::Delete)),
            Self::Change(condition, change) => Some((condition, change)),
        }
    }

    #[inline]
    pub fn reads(&self) -> bool {
        matches!(self, Self::Get | Self::Query(_) | Self::Lease(_))
    }

    #[inline]
    pub fn is_plain_read(&self) -> bool {
        matches!(self, Self::Get | Self::Query(_))
    }

    #[inline]
    pub fn deletes(&self) -> bool {
        matches!(self, Self::Delete | Self::Change(_, Change::Delete))
    }

    /// Whether it may be an attempt to take a lock.
    #[inline]
    pub fn is_only_if_absent(&self) -> bool {
        matches!(self, Self::Change(Condition::Absent, _))
    }

    /// Converts the values to another representation.
    #[inline(always)]
    pub fn map<'v, W>(&'v self, mut value_of: impl FnMut(&'v V) -> W) -> KeyAction<W> {
        match self {
            Self::Get => KeyAction::Get,
            Self::Query(request) => KeyAction::Query(value_of(request)),
            Self::Lease(ask) => KeyAction::Lease(*ask),
            Self::Put {
                value,
                attributes,
                expires_at,
            } => KeyAction::Put {
                value: value_of(value),
                attributes: attributes.as_ref().map(value_of),
                expires_at: *expires_at,
            },
            Self::Delete => KeyAction::Delete,
            Self::Change(condition, change) => KeyAction::Change(*condition, change.map(value_of)),
        }
    }
}

/// The request of a query that nobody computes.
pub const WHOLE: &[u8] = &[u8::MAX];

/// The same as a [second read](is_second_read).
pub const WHOLE_AGAIN: &[u8] = &[u8::MAX, 0];

/// The first byte of the request for a value up to a size, which follows as u64.
pub const UP_TO: u8 = 2;

/// The request for as little of a value as will do, as a [second read](is_second_read). It finds the item's version.
pub const VERSION_AGAIN: &[u8] = &[UP_TO, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// The query for a whole value. A rope above `bytes_max` replies with its stub and first elements.
pub fn up_to(bytes_max: usize) -> Vec<u8> {
    [&[UP_TO][..], &(bytes_max as u64).to_le_bytes()].concat()
}

/// The same as a [second read](is_second_read).
pub fn again_up_to(bytes_max: usize) -> Vec<u8> {
    [up_to(bytes_max), vec![0]].concat()
}

/// Whether a query belongs to a command that has read its key before, and so has counted its hit.
/// Those are [`WHOLE_AGAIN`], and the requests with anything after that size.
#[inline]
pub fn is_second_read(request: &[u8]) -> bool {
    request == WHOLE_AGAIN || matches!(request, [UP_TO, rest @ ..] if rest.len() > size_of::<u64>())
}

impl Action<'_> {
    /// See [`is_second_read`].
    pub fn reads_again(&self) -> bool {
        matches!(self, Self::Query(request) if is_second_read(request.bytes()))
    }

    /// Reads the whole value, also of a rope.
    pub fn get_whole() -> Self {
        Self::Query(ValueIn::Bytes(WHOLE))
    }
}

/// Computes the reply to the request of an [`Action::Query`] from the key and its item. `None` if
/// it does not know the request, or if that fails: the asking node then gets the value.
///
/// For a client of this node, it may leave a `snapshot` of the elements of a long reply instead. That is then
/// the value of the [`Outcome::Computed`].
pub type AnswerQuery = fn(
    request: &[u8],
    key: &[u8],
    change::Present<'_>,
    snapshot: Option<&mut Option<Rope>>,
) -> Option<Vec<u8>>;

/// Rebuilds a change from what [`change::Decide::delegate`] wrote on another node.
pub type ReadChange = fn(&[u8]) -> Option<Change<ValueIn<'static>>>;

/// The result of a command.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<V> {
    /// The key holds no value.
    Missing,
    Found(Found<V>),
    /// The item that an [`Action::Query`] found, with the reply in place of its value.
    Computed(Found<V>),
    /// The result of [`Action::Lease`] when the value is missing or due for recomputation.
    Due {
        /// `None` if another client holds the lease.
        lease: Option<LeaseToken>,
        /// The current value, if any.
        found: Option<Found<V>>,
    },
    Stored(Version),
    Deleted(Version),
    /// The write exceeds this node's size limits; nothing was changed.
    TooLarge(TooLarge),
    /// A change succeeded; `number` is the new counter value or the new length.
    Counted {
        version: Version,
        number: i128,
    },
    /// The key does not meet the condition; nothing was changed.
    Unmet {
        /// The version of the current value.
        present: Option<Version>,
    },
    /// The key holds no number, or the result would be out of bounds; nothing was changed.
    /// For [`Change::Extend`], the value has another encoding.
    NotANumber,
    /// The operation needs a string, and the key holds a collection; nothing was changed.
    WrongType,
    /// The write is a lock that could be evicted, and the node is set to refuse those; nothing was
    /// changed.
    NoRoomForLock,
    /// A conditional change is indeterminate: it may have been applied, or may still be.
    Unknown,
    /// The value was found, but the request has used up its memory budget.
    OverRequestLimit,
    /// The value was found, but the node has used up its memory budget.
    OverBudget,
    /// Too few owners answered. A plain write may have reached some of them and may survive; a
    /// conditional one was not made.
    TooFewOwners {
        reached: usize,
        needed: usize,
    },
    /// This node has not found its cluster yet.
    Joining,
    /// It has changed nothing and has to run again, like all later commands of its batch on its key. No client sees this.
    PutOff,
    /// A transaction has done nothing, because one of a lower record has or awaits this key. No client sees this.
    Met {
        key: KeyHash,
        record: PartitionId,
    },
}

impl<V> Outcome<V> {
    /// Whether the command has failed for lack of owners.
    #[inline]
    pub fn lacks_owners(&self) -> bool {
        match self {
            Self::TooFewOwners { .. } | Self::Unknown => true,
            Self::Missing
            | Self::Found(_)
            | Self::Computed(_)
            | Self::Due { .. }
            | Self::Stored(_)
            | Self::Deleted(_)
            | Self::TooLarge(_)
            | Self::Counted { .. }
            | Self::Unmet { .. }
            | Self::NotANumber
            | Self::WrongType
            | Self::NoRoomForLock
            | Self::OverRequestLimit
            | Self::OverBudget
            | Self::Joining
            | Self::PutOff
            | Self::Met { .. } => false,
        }
    }

    /// The outcome of a read or a plain write that has run as a change. Their clients know no [`Outcome::Unknown`].
    #[must_use]
    pub fn of_plain_command(self, quorum: usize) -> Self {
        match self {
            Self::Unknown => Self::TooFewOwners {
                reached: 1,
                needed: quorum,
            },
            known => known,
        }
    }

    /// Converts the value to another representation.
    #[inline(always)]
    pub fn map<W>(self, mut form: impl FnMut(V) -> W) -> Outcome<W> {
        let Ok(mapped) = self.try_map(
            #[inline(always)]
            |value| Ok::<_, Infallible>(form(value)),
        );
        mapped
    }

    /// Like [`Outcome::map`], with a fallible conversion.
    #[inline(always)]
    pub fn try_map<W, E>(self, form: impl FnMut(V) -> Result<W, E>) -> Result<Outcome<W>, E> {
        Ok(match self {
            Self::Found(found) => Outcome::Found(found.try_map(form)?),
            Self::Computed(found) => Outcome::Computed(found.try_map(form)?),
            Self::Due { lease, found } => Outcome::Due {
                lease,
                found: found.map(|found| found.try_map(form)).transpose()?,
            },
            Self::Missing => Outcome::Missing,
            Self::Stored(version) => Outcome::Stored(version),
            Self::Deleted(version) => Outcome::Deleted(version),
            Self::TooLarge(too_large) => Outcome::TooLarge(too_large),
            Self::Counted { version, number } => Outcome::Counted { version, number },
            Self::Unmet { present } => Outcome::Unmet { present },
            Self::NotANumber => Outcome::NotANumber,
            Self::WrongType => Outcome::WrongType,
            Self::NoRoomForLock => Outcome::NoRoomForLock,
            Self::Unknown => Outcome::Unknown,
            Self::OverRequestLimit => Outcome::OverRequestLimit,
            Self::OverBudget => Outcome::OverBudget,
            Self::TooFewOwners { reached, needed } => Outcome::TooFewOwners { reached, needed },
            Self::Joining => Outcome::Joining,
            Self::PutOff => Outcome::PutOff,
            Self::Met { key, record } => Outcome::Met { key, record },
        })
    }
}

/// An item without its key.
#[derive(Clone, Copy, Debug)]
pub struct Found<V> {
    pub value: V,
    /// See [`Found::attributes`].
    pub attributes: Option<V>,
    pub version: Version,
    pub origin: Origin,
    pub expires_at: Option<UnixMs>,
}

impl<V> Found<V> {
    #[inline(always)]
    fn try_map<W, E>(self, mut form: impl FnMut(V) -> Result<W, E>) -> Result<Found<W>, E> {
        Ok(Found {
            value: form(self.value)?,
            attributes: self.attributes.map(form).transpose()?,
            version: self.version,
            origin: self.origin,
            expires_at: self.expires_at,
        })
    }
}

impl<'a> Found<ValueView<'a>> {
    #[inline]
    pub fn attributes(&self) -> Attributes<'a> {
        let bytes = self.attributes.map(ValueView::bytes);
        bytes.map_or(Attributes::NONE, Attributes::of)
    }

    #[inline]
    pub fn is_collection(&self) -> bool {
        self.attributes.is_some() && self.attributes().is_collection()
    }

    /// The size of the value; of a rope or its stub, that of the flat form.
    #[inline]
    pub fn size(&self) -> usize {
        self.attributes().size_of(self.value.bytes())
    }

    /// The item as the input of a change.
    #[inline]
    pub fn present(&self) -> change::Present<'a> {
        change::Present {
            version: self.version,
            origin: Some(self.origin),
            value: self.value.bytes(),
            rope: self.value.rope(),
            base: None,
            attributes: self.attributes(),
            expires_at: self.expires_at,
        }
    }
}

impl<'a> From<ItemView<'a>> for Found<ValueView<'a>> {
    #[inline]
    fn from(item: ItemView<'a>) -> Self {
        let attributes = item.attributes;
        Self {
            value: item.value,
            attributes: (!attributes.is_empty()).then(|| ValueView::Bytes(attributes.bytes())),
            version: item.version,
            origin: item.origin,
            expires_at: item.expires_at,
        }
    }
}

/// How far a request went until it was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    /// This core answered.
    Local,
    /// Another core of this node answered.
    Remote,
    /// Other nodes were asked.
    Forwarded,
}

impl Via {
    /// All variants, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Local, Self::Remote, Self::Forwarded];

    /// The value of the label `via`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Remote => "remote",
            Self::Forwarded => "forwarded",
        }
    }
}
