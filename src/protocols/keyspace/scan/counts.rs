//! How many keys the nodes have reported for each partition, and whether its owners agree.

use crate::cluster::{NodeIx, View};
use crate::commands::Consistency;
use crate::hash::PartitionId;

/// The counts of all cores and nodes that have answered. A node is `None` if it is this one.
#[derive(Debug, Default)]
pub struct Counts {
    answered: Vec<Option<NodeIx>>,
    /// A node leaves out the partitions in which it has no key.
    reports: Vec<Report>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    partition: PartitionId,
    peer: Option<NodeIx>,
    keys: u32,
}

/// What the owners of one partition say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    pub partition: PartitionId,
    /// The count that they agree on, or else the likeliest.
    pub keys: usize,
    /// The largest count.
    pub most: usize,
    pub is_disputed: bool,
}

impl Counts {
    /// Adds the counts of a peer, or of one of this node's cores.
    pub(super) fn add(&mut self, peer: Option<NodeIx>, counts: Vec<(PartitionId, u32)>) {
        if let Err(at) = self.answered.binary_search(&peer) {
            self.answered.insert(at, peer);
        }
        let report = |(partition, keys)| Report {
            partition,
            peer,
            keys,
        };
        self.reports.extend(counts.into_iter().map(report));
    }

    /// Each count above zero, of any node.
    pub fn reported(&self) -> impl Iterator<Item = (PartitionId, u32)> {
        self.reports.iter().map(|it| (it.partition, it.keys))
    }

    /// A tally for each partition in which a node has keys. Only the owners in `view` have a say.
    pub fn into_tallies(mut self, view: &View) -> Vec<Tally> {
        self.reports.sort_by_key(|it| it.partition);
        let (mut holders, mut copying) = (Vec::new(), Vec::new());
        let tally = |reports: &[Report]| {
            let partition = reports[0].partition;
            let owners = view.owners(partition);
            holders.clear();
            copying.clear();
            for &owner in owners {
                let peer = Some(owner).filter(|&it| it != view.me());
                if self.answered.binary_search(&peer).is_ok() {
                    let report = reports.iter().find(|it| it.peer == peer);
                    let keys = report.map_or(0, |it| it.keys as usize);
                    match view.node(owner).is_some_and(|it| it.holding) {
                        true => holders.push(keys),
                        false => copying.push(keys),
                    }
                }
            }
            Tally::of(partition, owners.len(), &mut holders, &copying)
        };
        let partitions = self.reports.chunk_by(|a, b| a.partition == b.partition);
        partitions.map(tally).collect()
    }
}

impl Tally {
    /// From the counts of the owners that hold the partition, and of those that may still be copying it.
    fn of(partition: PartitionId, owners: usize, holders: &mut [usize], copying: &[usize]) -> Self {
        holders.sort_unstable();
        // Then every acknowledged write is on one of them, and a partial or outdated copy does not matter.
        let has_all_writes = holders.len() + Consistency::Quorum.needed(owners) > owners;
        let others = if has_all_writes { &[] } else { copying };
        let counts = || holders.iter().chain(others).copied();
        let most = counts().max().unwrap_or(0);
        let median = holders.get(holders.len() / 2).filter(|_| has_all_writes);
        Self {
            partition,
            keys: median.copied().unwrap_or(most),
            most,
            is_disputed: counts().any(|keys| keys != most),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The count among three owners, and whether it is disputed.
    fn tally(holders: &[usize], copying: &[usize]) -> (usize, bool) {
        let tally = Tally::of(PartitionId::FIRST, 3, &mut holders.to_vec(), copying);
        (tally.keys, tally.is_disputed)
    }

    #[test]
    fn a_silent_owner_disputes_nothing() {
        assert_eq!(tally(&[7, 7], &[]), (7, false));
    }

    #[test]
    fn two_holders_need_no_owner_that_is_copying() {
        for copied in [0, 9] {
            assert_eq!(tally(&[7, 7], &[copied]), (7, false));
        }
    }

    #[test]
    fn an_owner_that_has_missed_writes_or_deletes_is_outvoted() {
        for lagging in [0, 9] {
            assert_eq!(tally(&[7, lagging, 7], &[]), (7, true));
        }
    }

    #[test]
    fn partial_copies_do_not_outvote_the_last_holder() {
        assert_eq!(tally(&[7], &[2, 2]), (7, true));
    }
}
