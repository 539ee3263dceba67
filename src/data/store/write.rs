//! What goes into a shard and what comes of it.

use std::fmt;
use std::sync::Arc;

use super::attributes::Attributes;
use super::block::Shape;
use super::item::{Body, NewItem};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::KeyHash;

/// The longest key.
pub const KEY_BYTES_MAX: usize = 1024;

/// From this length on a value is kept in a block of its own that readers share
/// instead of copying.
pub const SHARED_VALUE_BYTES: usize = 16 * 1024;

/// A write as it comes from a client or a replica.
#[derive(Clone, Debug)]
pub struct Write<'a> {
    /// The hash of `key`.
    pub hash: KeyHash,
    /// The key, of 1 to [`KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// When it was written.
    pub version: Version,
    /// Who stamped that version.
    pub origin: Origin,
    /// What was written.
    pub content: Content<'a>,
}

/// What a write says about its key.
#[derive(Clone, Debug)]
pub enum Content<'a> {
    /// The key has this value.
    Value {
        /// The value.
        value: ValueIn<'a>,
        /// What the item carries beside it.
        attributes: Attributes<'a>,
        /// From when on it is invisible; a point in time, so that replicas agree.
        expires_at: Option<UnixMs>,
    },
    /// The key was deleted.
    Tombstone {
        /// Until when the deletion must be remembered.
        expires_at: UnixMs,
        /// Whether it is that of an item that was kept from eviction; where that is stored, nobody need say so.
        kept: bool,
    },
}

/// A value on its way in. The store decides how it is kept: in a shared block from
/// [`SHARED_VALUE_BYTES`] on, else copied next to its key.
#[derive(Clone, Debug)]
pub enum ValueIn<'a> {
    /// Bytes that belong to someone else.
    Bytes(&'a [u8]),
    /// A block that may be kept as it is.
    Shared(Arc<[u8]>),
}

impl ValueIn<'_> {
    /// The bytes, wherever they are.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Shared(shared) => shared.len(),
        }
    }
}

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// It is now what the shard holds for its key.
    Stored,
    /// The shard holds this very write or a newer one; nothing changed.
    Stale,
}

/// The write is larger than this shard accepts; nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge {
    /// The length or charge that was too much.
    pub bytes: usize,
    /// What it may be at most.
    pub bytes_max: usize,
}

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes, at most {} fit", self.bytes, self.bytes_max)
    }
}

impl std::error::Error for TooLarge {}

impl<'a> Write<'a> {
    /// What the item will carry beside its value.
    pub(super) fn attributes(&self) -> Attributes<'a> {
        match &self.content {
            Content::Value { attributes, .. } => *attributes,
            Content::Tombstone { .. } => Attributes::NONE,
        }
    }

    /// The shape of the item this write would make.
    pub(super) fn shape(&self) -> Shape {
        let (value_len, attributes, expiring) = match &self.content {
            Content::Value {
                value,
                attributes,
                expires_at,
            } => (value.len(), *attributes, expires_at.is_some()),
            Content::Tombstone { .. } => (0, Attributes::NONE, true),
        };
        let shared = value_len >= SHARED_VALUE_BYTES;
        Shape {
            key_len: self.key.len(),
            value_len,
            attributes_len: attributes.bytes().len(),
            expiring,
            shared,
        }
    }

    /// The item this write makes.
    #[inline]
    pub(super) fn item(&self, kept: bool) -> NewItem<'_> {
        let (body, attributes, expires_at) = match &self.content {
            Content::Tombstone { expires_at, .. } => {
                // Wherever it goes, it is among those of kept items.
                let attributes = if kept {
                    Attributes::KEPT
                } else {
                    Attributes::NONE
                };
                (Body::Tombstone, attributes, Some(*expires_at))
            }
            Content::Value {
                value,
                attributes,
                expires_at,
            } => {
                let body = match value {
                    ValueIn::Bytes(bytes) if bytes.len() >= SHARED_VALUE_BYTES => {
                        Body::Shared(Arc::from(*bytes))
                    }
                    ValueIn::Bytes(bytes) => Body::Inline(bytes),
                    ValueIn::Shared(shared) if shared.len() >= SHARED_VALUE_BYTES => {
                        Body::Shared(Arc::clone(shared))
                    }
                    ValueIn::Shared(shared) => Body::Inline(shared),
                };
                (body, *attributes, *expires_at)
            }
        };
        NewItem {
            key: self.key,
            version: self.version,
            origin: self.origin,
            expires_at,
            attributes,
            kept,
            body,
        }
    }
}
