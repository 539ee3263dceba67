//! Keeps the messages of one key's writes in the order of their versions, whichever nodes coordinate them.
//!
//! A node enters a write's messages here before it proposes that write, and removes them once all nodes have them. So
//! whoever commits a later write finds them by asking: it publishes when no node has [`Unsent`] messages of a lower version.
//!
//! A write whose version is not known yet may be such a one, unless it was entered after the first [`Inquiry`].

use std::collections::BTreeMap;

use crate::bytes::{Malformed, Reader};
use crate::clock::Version;
use crate::hash::KeyHash;

/// Names the messages of one write on its node.
#[derive(Clone, Copy, Debug)]
pub struct UnsentId {
    key: KeyHash,
    number: u64,
}

/// Asks a node for the oldest unsent messages of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    key: KeyHash,
    /// Entries from this number on came after the first inquiry.
    end: u64,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Oldest {
    /// The node has sent the messages of all lower versions.
    pub version: Version,
    /// What to ask next.
    pub again: Inquiry,
}

#[derive(Debug, Default)]
struct Key {
    /// The versions by the numbers of their entries. They are zero until the write is committed.
    writes: BTreeMap<u64, Version>,
    /// The writes up to this version need not wait for another node.
    cleared: Version,
}

/// The messages of one node that have not reached all others.
#[derive(Debug, Default)]
pub struct Unsent {
    keys: BTreeMap<KeyHash, Key>,
    next: u64,
}

impl Unsent {
    pub fn enter(&mut self, key: KeyHash) -> UnsentId {
        let number = self.next;
        self.next += 1;
        let writes = &mut self.keys.entry(key).or_default().writes;
        writes.insert(number, Version::ZERO);
        UnsentId { key, number }
    }

    pub fn commit(&mut self, id: UnsentId, version: Version) {
        if let Some(key) = self.keys.get_mut(&id.key) {
            key.writes.insert(id.number, version);
        }
    }

    pub fn remove(&mut self, id: UnsentId) {
        if let Some(key) = self.keys.get_mut(&id.key) {
            key.writes.remove(&id.number);
            if key.writes.is_empty() {
                self.keys.remove(&id.key);
            }
        }
    }

    /// The first inquiry for these messages, and the newest version that its answers can [clear](Self::clear).
    /// `None` if earlier answers have cleared them.
    pub fn inquiry(&self, id: UnsentId) -> Option<(Inquiry, Version)> {
        let key = self.keys.get(&id.key)?;
        let inquiry = Inquiry {
            key: id.key,
            end: u64::MAX,
        };
        let newest = *key.writes.values().max()?;
        (*key.writes.get(&id.number)? > key.cleared).then_some((inquiry, newest))
    }

    /// Lets the writes that shared a commit share the answers too.
    pub fn clear(&mut self, id: UnsentId, version: Version) {
        if let Some(key) = self.keys.get_mut(&id.key) {
            key.cleared = key.cleared.max(version);
        }
    }

    pub fn answer(&self, Inquiry { key, end }: Inquiry) -> Oldest {
        let end = end.min(self.next);
        let writes = self.keys.get(&key).map(|it| it.writes.range(..end));
        let oldest = writes.and_then(|it| it.map(|(_, &version)| version).min());
        Oldest {
            version: oldest.unwrap_or(Version::MAX),
            again: Inquiry { key, end },
        }
    }
}

impl Inquiry {
    pub fn encode(self) -> Vec<u8> {
        [self.key.0, self.end].map(u64::to_le_bytes).concat()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        let (key, end) = (KeyHash(reader.u64()?), reader.u64()?);
        reader.end().map(|()| Self { key, end })
    }
}

impl Oldest {
    pub fn encode(self) -> Vec<u8> {
        [&self.version.get().to_le_bytes()[..], &self.again.encode()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        Ok(Self {
            version: Version::new(reader.u64()?).ok_or(Malformed)?,
            again: Inquiry::decode(reader.0)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rng::Rng;

    const KEY: KeyHash = KeyHash(7);

    enum Stage {
        Proposed,
        Committed,
        /// The inquiries that are open, and the newest version that the answers so far clear.
        Asks(Vec<(usize, Inquiry)>, Version),
    }

    /// Nodes decide 200 writes in order, and take all their other steps in any order. Returns the versions as published.
    fn published(seed: u64, nodes: usize) -> Vec<u64> {
        let mut rng = Rng::new(seed);
        let mut unsent = Vec::from_iter((0..nodes).map(|_| Unsent::default()));
        let mut writes: Vec<(usize, UnsentId, Version, Stage)> = Vec::new();
        let (mut decided, mut published) = (0, Vec::new());
        for _ in 0..1_000_000 {
            if decided < 200 && (writes.is_empty() || rng.below(30) == 0) {
                decided += 1;
                let (node, version) = (rng.below(nodes), Version::new(decided).unwrap());
                writes.push((node, unsent[node].enter(KEY), version, Stage::Proposed));
            } else if writes.is_empty() {
                break;
            }
            let at = rng.below(writes.len());
            let leads_line = writes[..at].iter().all(|it| it.0 != writes[at].0);
            let (node, id, version, ref mut stage) = writes[at];
            let is_clear = match stage {
                Stage::Proposed => {
                    unsent[node].commit(id, version);
                    *stage = Stage::Committed;
                    false
                }
                Stage::Committed if !leads_line => false,
                Stage::Committed => (unsent[node].inquiry(id))
                    .map(|(inquiry, newest)| {
                        let others = (0..nodes).filter(|&it| it != node);
                        *stage = Stage::Asks(others.map(|it| (it, inquiry)).collect(), newest);
                    })
                    .is_none(),
                Stage::Asks(open, cleared) => {
                    let (peer, inquiry) = open.swap_remove(rng.below(open.len()));
                    let inquiry = Inquiry::decode(&inquiry.encode()).unwrap();
                    let oldest = Oldest::decode(&unsent[peer].answer(inquiry).encode()).unwrap();
                    match oldest.version < version {
                        true => open.push((peer, oldest.again)),
                        false => *cleared = oldest.version.min(*cleared),
                    }
                    if open.is_empty() {
                        unsent[node].clear(id, *cleared);
                    }
                    open.is_empty()
                }
            };
            if is_clear {
                published.push(version.get());
                unsent[node].remove(id);
                writes.remove(at);
            }
        }
        assert!(unsent.iter().all(|it| it.keys.is_empty()), "seed {seed}");
        published
    }

    #[test]
    fn all_messages_are_published_in_the_order_of_their_versions() {
        for seed in 0..12 {
            let nodes = 2 + seed as usize % 4;
            assert_eq!(published(seed, nodes), Vec::from_iter(1..=200));
        }
    }

    #[test]
    fn a_write_that_is_entered_after_the_first_inquiry_holds_nobody_up() {
        let (mut asker, mut asked) = (Unsent::default(), Unsent::default());
        let (own, earlier) = (asker.enter(KEY), asked.enter(KEY));
        asker.commit(own, Version::new(5).unwrap());
        let first = asked.answer(asker.inquiry(own).unwrap().0);
        assert_eq!(first.version, Version::ZERO);
        asked.enter(KEY);
        asked.remove(earlier);
        assert_eq!(asked.answer(first.again).version, Version::MAX);
    }
}
