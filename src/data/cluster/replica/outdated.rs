//! The keys of which this owner has refused a patch, because it lacks the base. It serves no read of
//! them alone until `repair::pull` has caught up.

use std::collections::{HashMap, VecDeque};

use crate::cluster::env::Stamp;
use crate::cluster::message::WriteOp;
use crate::cluster::view::NodeIx;
use crate::hash::KeyHash;

/// Beyond so many keys, the sender keeps a hint as for any owner that misses a write.
const KEYS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub struct Outdated {
    keys: HashMap<KeyHash, Lack>,
    /// The first is being pulled.
    order: VecDeque<KeyHash>,
}

/// What an owner lacks of one key.
#[derive(Debug)]
pub struct Lack {
    pub key: Box<[u8]>,
    /// The newest write that it has refused.
    pub wanted: Stamp,
    /// The nodes that have had nothing newer since then.
    pub asked: Vec<NodeIx>,
    /// Whether anti-entropy offered the write, perhaps from a former owner.
    pub is_offered: bool,
    pub source: Option<Box<Source>>,
}

/// Where the item of a committed move is (`repair::moves`).
#[derive(Debug)]
pub struct Source {
    pub key: Box<[u8]>,
    pub item: Stamp,
    /// The stamp that it gets under its new name.
    pub write: Stamp,
    pub stage: Stage,
    /// The owners that hold their partition, and have answered without it in this stage.
    pub lacking: Vec<NodeIx>,
}

/// Whom an owner asks for that item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Source,
    /// `is_gone` if a quorum of the source lacks it.
    CoOwners {
        is_gone: bool,
    },
}

impl Lack {
    /// Set while the item is pulled under another name.
    pub fn pulled_source(&self) -> Option<&Source> {
        (self.source.as_deref()).filter(|it| it.stage == Stage::Source)
    }
}

impl Outdated {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    #[inline]
    pub fn contains(&self, hash: KeyHash) -> bool {
        !self.is_empty() && self.keys.contains_key(&hash)
    }

    pub fn get_mut(&mut self, hash: KeyHash) -> Option<&mut Lack> {
        self.keys.get_mut(&hash)
    }

    /// Notes a refused write. Returns false if there is no room.
    pub fn add(&mut self, hash: KeyHash, write: &WriteOp<'_>) -> bool {
        let wanted = (write.version, write.origin);
        if let Some(lack) = self.keys.get_mut(&hash) {
            // A move is asked for again and again. It gets its source once the pull before it has ended.
            if write.source().is_none() || wanted > lack.wanted {
                lack.wanted = lack.wanted.max(wanted);
                lack.asked.clear();
            }
        } else if self.keys.len() < KEYS_MAX {
            let (key, asked) = (write.key.into(), Vec::new());
            let source = write.source().map(|(key, item)| Source {
                key: key.into(),
                item,
                write: wanted,
                stage: Stage::Source,
                lacking: Vec::new(),
            });
            self.keys.insert(
                hash,
                Lack {
                    key,
                    wanted,
                    asked,
                    is_offered: false,
                    source: source.map(Box::new),
                },
            );
            self.order.push_back(hash);
        }
        self.keys.contains_key(&hash)
    }

    /// Records that a quorum has the item of a move by now, so that the co-owners are worth asking again.
    pub fn ask_again(&mut self, hash: KeyHash) {
        if let Some(lack) = self.get_mut(hash).filter(|it| it.pulled_source().is_none()) {
            lack.asked.clear();
            lack.source.iter_mut().for_each(|it| it.lacking.clear());
        }
    }

    pub fn first(&mut self) -> Option<(KeyHash, &mut Lack)> {
        let hash = *self.order.front()?;
        Some((hash, self.keys.get_mut(&hash)?))
    }

    pub fn remove_first(&mut self) -> Option<Lack> {
        self.keys.remove(&self.order.pop_front()?)
    }

    /// Gives the other keys their turn before the first.
    pub fn rotate(&mut self) {
        self.order.rotate_left(usize::from(!self.is_empty()));
    }
}
