//! The keys of which this owner has refused a patch, because it lacks the base. It serves no read of
//! them alone until `repair::pull` has caught up.

use std::collections::{HashMap, VecDeque};

use crate::cluster::env::Stamp;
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
    pub fn add(&mut self, hash: KeyHash, key: &[u8], wanted: Stamp) -> bool {
        if let Some(lack) = self.keys.get_mut(&hash) {
            lack.wanted = lack.wanted.max(wanted);
            lack.asked.clear();
        } else if self.keys.len() < KEYS_MAX {
            let (key, asked) = (key.into(), Vec::new());
            self.keys.insert(
                hash,
                Lack {
                    key,
                    wanted,
                    asked,
                    is_offered: false,
                },
            );
            self.order.push_back(hash);
        }
        self.keys.contains_key(&hash)
    }

    pub fn first(&mut self) -> Option<(KeyHash, &mut Lack)> {
        let hash = *self.order.front()?;
        Some((hash, self.keys.get_mut(&hash)?))
    }

    pub fn remove_first(&mut self) {
        if let Some(hash) = self.order.pop_front() {
            self.keys.remove(&hash);
        }
    }

    /// Gives the other keys their turn before the first.
    pub fn rotate(&mut self) {
        self.order.rotate_left(usize::from(!self.is_empty()));
    }
}
