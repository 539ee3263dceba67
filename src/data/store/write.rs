//! Writes to a shard, and their results.

use std::sync::Arc;

use super::attributes::Attributes;
use super::block::{SHARED_VALUE_BYTES, Shape};
use super::item::{Body, NewItem};
use super::shared::Large;
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::KeyHash;

/// A write as it comes from a client or a replica.
#[derive(Clone, Debug)]
pub struct Write<'a> {
    /// The hash of `key`.
    pub hash: KeyHash,
    /// The key, of 1 to [`KEY_BYTES_MAX`](super::KEY_BYTES_MAX) bytes.
    pub key: &'a [u8],
    /// When it was written.
    pub version: Version,
    /// The node that stamped the version.
    pub origin: Origin,
    /// What was written.
    pub content: Content<'a>,
}

/// The payload of a write: a value or a tombstone.
#[derive(Clone, Debug)]
pub enum Content<'a> {
    /// The key has this value.
    Value {
        /// The value.
        value: ValueIn<'a>,
        /// The item's attributes.
        attributes: Attributes<'a>,
        /// When the value expires. An absolute time, so that replicas agree.
        expires_at: Option<UnixMs>,
    },
    /// The key was deleted.
    Tombstone {
        /// Until when the deletion must be remembered.
        expires_at: UnixMs,
        /// Whether the deleted item was kept. Implied on a shard that stores the kept item.
        kept: bool,
    },
}

/// An incoming value. It is stored shared if it has at least [`SHARED_VALUE_BYTES`], and otherwise
/// inline after its key.
#[derive(Clone, Debug)]
pub enum ValueIn<'a> {
    /// Borrowed bytes.
    Bytes(&'a [u8]),
    /// A shared buffer that the store may retain without copying.
    Shared(Arc<[u8]>),
}

impl ValueIn<'_> {
    /// The bytes behind a handle, which copies them unless they have one.
    pub fn to_shared(&self) -> Arc<[u8]> {
        match self {
            Self::Bytes(bytes) => Arc::from(*bytes),
            Self::Shared(bytes) => Arc::clone(bytes),
        }
    }

    /// The value's bytes.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// The result of applying a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The write is now the key's current state.
    Stored,
    /// The shard has this write or a newer one, or its version was cleared; nothing changed.
    Stale,
    /// The value is a patch, and the shard lacks its base; nothing changed.
    NoBase,
}

/// The write is larger than this shard accepts; nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{bytes} bytes, at most {bytes_max} fit")]
pub struct TooLarge {
    /// The offending length or charge.
    pub bytes: usize,
    /// The limit it exceeds.
    pub bytes_max: usize,
}

impl<'a> Write<'a> {
    /// The value's attributes; none for a tombstone.
    pub(crate) fn attributes(&self) -> Attributes<'a> {
        match &self.content {
            Content::Value { attributes, .. } => *attributes,
            Content::Tombstone { .. } => Attributes::NONE,
        }
    }

    /// The shape of the item this write would make, if that is flat.
    pub(super) fn shape(&self) -> Shape {
        let (value_len, attributes, expiring) = match &self.content {
            Content::Value {
                value,
                attributes,
                expires_at,
            } => (
                attributes.size_of(value.bytes()),
                *attributes,
                expires_at.is_some(),
            ),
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
        self.item_with(kept, None)
    }

    /// The same, with another form of its value.
    #[inline(always)]
    pub(super) fn item_with<'i>(&'i self, kept: bool, form: Option<Body<'i>>) -> NewItem<'i> {
        let (body, attributes, expires_at) = match &self.content {
            Content::Tombstone { expires_at, .. } => {
                // The attribute travels with the tombstone, so replicas treat it as kept too.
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
                let body = form.unwrap_or_else(|| match value {
                    ValueIn::Shared(shared) if shared.len() >= SHARED_VALUE_BYTES => {
                        Body::Shared(Large::Bytes(Arc::clone(shared)))
                    }
                    _ => Body::of(value.bytes()),
                });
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
