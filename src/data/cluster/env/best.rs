//! The newest item that the owners have reported to a read or a change.

use super::{Env, Stamp};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::message::{Held, HeldBody};
use crate::cluster::view::NodeIx;
use crate::collections::pages::Base;
use crate::commands::Command;
use crate::commands::change::Present;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, ItemView, Resident, ValueView};

/// The newest item that a read has seen so far.
#[derive(Debug)]
pub struct Best {
    pub version: Version,
    pub origin: Origin,
    pub expires_at: Option<UnixMs>,
    /// The item's predecessor, if a conditional write made it and an owner remembers.
    pub made_from: Option<Stamp>,
    pub body: BestBody,
    /// The encoded attributes. Unless they came with a peer's value, only the kept flag.
    pub attributes: Vec<u8>,
}

#[derive(Debug)]
pub enum BestBody {
    Tombstone,
    /// In this core's store.
    Local,
    /// On the given node, not fetched yet.
    At(NodeIx),
    /// Evicted locally, and no other owner reported it.
    Gone,
    Value(Vec<u8>),
    /// What an owner has computed for a query.
    Reply(Vec<u8>),
}

impl Best {
    /// The item that `node` reported. Its value is copied if it fits in `room` bytes.
    pub fn from_held(held: &Held<'_>, node: NodeIx, room: usize) -> Self {
        Self {
            version: held.version,
            origin: held.origin,
            expires_at: held.expires_at,
            made_from: held.made_from,
            attributes: held.attributes.bytes().to_vec(),
            body: match held.body {
                HeldBody::Tombstone => BestBody::Tombstone,
                HeldBody::Value(value) if value.len() <= room => BestBody::Value(value.to_vec()),
                HeldBody::Reply(reply) if reply.len() <= room => BestBody::Reply(reply.to_vec()),
                HeldBody::Value(_) | HeldBody::Reply(_) | HeldBody::Omitted => BestBody::At(node),
            },
        }
    }

    /// The item that this node, `me`, reported.
    pub fn local(held: &Held<'_>, me: NodeIx) -> Self {
        let mut best = Self::from_held(held, me, 0);
        if best.is_elsewhere() {
            best.body = BestBody::Local;
        }
        best
    }

    pub fn stamp(&self) -> Stamp {
        (self.version, self.origin)
    }

    pub fn is_visible(&self, now: UnixMs) -> bool {
        !matches!(self.body, BestBody::Tombstone | BestBody::Gone)
            && self.expires_at.is_none_or(|at| at > now)
    }

    /// Whether `held` is newer, or is the same item with the value that is missing here.
    pub fn yields_to(&self, held: &Held<'_>) -> bool {
        let stamp = (held.version, held.origin);
        if planted(Mutation::KeepFirstReply) && matches!(self.body, BestBody::Reply(_)) {
            return false;
        }
        let fills = self.is_elsewhere() && held.body.contents().is_some();
        self.stamp() < stamp || self.stamp() == stamp && fills
    }

    pub fn is_denial(&self) -> bool {
        self.origin == Origin::DENIAL
    }

    /// Whether this is a kept value that has not expired.
    pub fn is_kept_value(&self, now: UnixMs) -> bool {
        self.is_visible(now) && Attributes::of(&self.attributes).is_kept()
    }

    pub fn resident(&self) -> Resident {
        Resident {
            version: self.version,
            origin: self.origin,
            tombstone: matches!(self.body, BestBody::Tombstone),
            expires_at: self.expires_at,
        }
    }

    /// Whether this is a rope or a large string on other nodes, of which this one has only the stub.
    pub fn is_stub(&self) -> bool {
        matches!(&self.body, BestBody::Value(value) if Attributes::of(&self.attributes).patch(value).is_some())
    }

    pub fn is_elsewhere(&self) -> bool {
        matches!(self.body, BestBody::At(_))
    }

    pub fn bytes(&self) -> usize {
        match &self.body {
            BestBody::Value(value) | BestBody::Reply(value) => value.len(),
            _ => 0,
        }
    }
}

impl Env {
    /// An item as the input of a change.
    #[inline]
    pub fn present<'a>(
        &self,
        stamp: Stamp,
        (value, attributes): (ValueView<'a>, Attributes<'a>),
        expires_at: Option<UnixMs>,
    ) -> Present<'a> {
        let bytes = value.bytes();
        let takes_patches =
            bytes.len() >= self.config.rope_bytes_min && attributes.allow_string_patch();
        let shared = match value {
            ValueView::Shared(shared) => Some(shared),
            _ => None,
        };
        Present {
            version: stamp.0,
            origin: Some(stamp.1),
            value: bytes,
            rope: value.rope(),
            base: takes_patches.then_some(Base {
                stamp,
                bytes,
                shared,
            }),
            attributes,
            expires_at,
        }
    }

    /// [`Env::present`] for an item of this core.
    #[inline]
    pub fn present_here<'a>(&self, item: ItemView<'a>) -> Present<'a> {
        let (stamp, value) = ((item.version, item.origin), (item.value, item.attributes));
        self.present(stamp, value, item.expires_at)
    }

    /// The base for patches of an item, if it is a large string that is on this core.
    pub fn base_of<'a>(
        &'a self,
        command: &Command<'_>,
        item: &'a Best,
        now: UnixMs,
    ) -> Option<Base<'a>> {
        let value = self.value_of(command, item, now)?;
        self.present(item.stamp(), value, None).base
    }

    /// An item's value and attributes, if they are on this core.
    pub fn value_of<'a>(
        &'a self,
        command: &Command<'_>,
        item: &'a Best,
        now: UnixMs,
    ) -> Option<(ValueView<'a>, Attributes<'a>)> {
        match &item.body {
            BestBody::Value(value) => {
                Some((ValueView::Bytes(value), Attributes::of(&item.attributes)))
            }
            BestBody::Local => {
                let here = self.local.shard().peek(command.hash, command.key, now)?;
                let is_same = (here.version, here.origin) == item.stamp();
                is_same.then_some((here.value, here.attributes))
            }
            _ => None,
        }
    }
}
