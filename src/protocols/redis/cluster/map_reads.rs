//! Records which slot maps a node has given to which clients.
//!
//! A client may keep a map for ever, so a shard also lists the slots that older maps gave it. That repeats
//! keys. A shard leaves those slots out only if the records of all nodes show that a client has been given the
//! current map, and no other. Every doubt, such as two readers in one cell, keeps the slots in the listing.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::hash::{KeyHash, splitmix64};

/// The table takes 64 KiB.
const CELLS: usize = 1 << 14;

const NO_MAP: u32 = 0;
const SEVERAL_MAPS: u32 = 1;

/// That the clients of one library at one IP address have been given one map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapRead {
    reader: u32,
    /// A hash of the reader and the map. It is neither [`NO_MAP`] nor [`SEVERAL_MAPS`].
    mark: u32,
}

impl MapRead {
    /// `layout` is the map's [hash](super::SlotMap::layout).
    pub fn new(client: IpAddr, library: &[u8], layout: u64) -> Self {
        let address = client.to_canonical().to_string();
        let reader = KeyHash::of(&[address.as_bytes(), b" ", library].concat()).0;
        let reader = splitmix64(reader);
        Self {
            reader: reader as u32,
            mark: (splitmix64(reader ^ layout) as u32).max(SEVERAL_MAPS + 1),
        }
    }

    /// That a client has read the map as Redisson does. No library's name has a space.
    pub fn with_standbys(client: IpAddr) -> Self {
        Self::new(client, b"with standbys", 0)
    }

    pub fn encode(self) -> [u8; 8] {
        (u64::from(self.reader) << 32 | u64::from(self.mark)).to_le_bytes()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let both = u64::from_le_bytes(bytes.try_into().ok()?);
        Some(Self {
            reader: (both >> 32) as u32,
            mark: both as u32,
        })
    }
}

/// The maps that a reader has been given. The greatest answer of all nodes holds for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MapsGiven {
    None = 0,
    OnlyThis = 1,
    /// Also the answer of a node that cannot tell.
    Another = 2,
}

impl MapsGiven {
    pub fn encode(self) -> [u8; 1] {
        [self as u8]
    }

    pub fn decode(bytes: &[u8]) -> Self {
        match bytes {
            [0] => Self::None,
            [1] => Self::OnlyThis,
            _ => Self::Another,
        }
    }
}

/// The records of all cores of a node.
#[derive(Debug)]
pub struct MapReads(Box<[AtomicU32]>);

impl Default for MapReads {
    fn default() -> Self {
        Self((0..CELLS).map(|_| AtomicU32::new(NO_MAP)).collect())
    }
}

impl MapReads {
    fn cell(&self, read: MapRead) -> &AtomicU32 {
        &self.0[read.reader as usize % CELLS]
    }

    pub fn record(&self, read: MapRead) {
        let cell = self.cell(read);
        let first = cell.compare_exchange(NO_MAP, read.mark, Relaxed, Relaxed);
        if first.is_err_and(|mark| mark != read.mark) {
            cell.store(SEVERAL_MAPS, Relaxed);
        }
    }

    /// Which maps the reader of `read` has been given here.
    pub fn given(&self, read: MapRead) -> MapsGiven {
        match self.cell(read).load(Relaxed) {
            NO_MAP => MapsGiven::None,
            mark if mark == read.mark => MapsGiven::OnlyThis,
            _ => MapsGiven::Another,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(host: u32, layout: u64) -> MapRead {
        MapRead::new(IpAddr::V4(host.into()), b"redis-py", layout)
    }

    #[test]
    fn a_second_map_is_never_forgotten() {
        let reads = MapReads::default();
        assert_eq!(reads.given(read(1, 7)), MapsGiven::None);
        (0..2).for_each(|_| reads.record(read(1, 7)));
        assert_eq!(reads.given(read(1, 7)), MapsGiven::OnlyThis);
        assert_eq!(reads.given(read(1, 8)), MapsGiven::Another);
        for layout in [8, 7] {
            reads.record(read(1, layout));
            assert_eq!(reads.given(read(1, layout)), MapsGiven::Another);
        }
    }

    #[test]
    fn a_crowded_table_credits_no_reader_with_the_map_of_another() {
        let reads = MapReads::default();
        (0..CELLS as u32).for_each(|host| reads.record(read(2 * host, 7)));
        let strangers = (0..CELLS as u32).map(|host| reads.given(read(2 * host + 1, 7)));
        assert_eq!(strangers.filter(|&it| it == MapsGiven::OnlyThis).count(), 0);
    }

    #[test]
    fn questions_and_answers_survive_the_wire() {
        assert_eq!(MapRead::decode(&read(1, 7).encode()), Some(read(1, 7)));
        assert_eq!(MapRead::decode(b"short"), None);
        for given in [MapsGiven::None, MapsGiven::OnlyThis, MapsGiven::Another] {
            assert_eq!(MapsGiven::decode(&given.encode()), given);
        }
        assert_eq!(MapsGiven::decode(b""), MapsGiven::Another);
    }
}
