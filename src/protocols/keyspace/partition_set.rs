//! A set of partitions, such as those to which a listing is limited.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::hash::{PARTITION_COUNT, PartitionId};

/// One bit for each partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSet([u8; PARTITION_COUNT / 8]);

impl PartitionSet {
    pub const EMPTY: Self = Self([0; _]);

    pub fn insert(&mut self, partition: PartitionId) {
        self.0[partition.index() / 8] |= 1 << (partition.index() % 8);
    }

    #[inline]
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.0[partition.index() / 8] & 1 << (partition.index() % 8) != 0
    }

    /// The set as the value of a query parameter.
    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// The inverse of [`PartitionSet::encode`].
    pub fn decode(text: &[u8]) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        bytes.try_into().ok().map(Self)
    }
}

impl FromIterator<PartitionId> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(partitions: I) -> Self {
        let mut set = Self::EMPTY;
        partitions.into_iter().for_each(|it| set.insert(it));
        set
    }
}
