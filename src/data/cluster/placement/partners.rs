//! Fixed partners: a partition's other owners are the members after its primary on a circle.
//!
//! A primary then sends its writes to the same few peers at any cluster size, so more of them share a
//! frame. The ring still chooses the primaries. The circle alternates between zones, and the bounds on
//! zones and loads apply as ever: where they rule out a partner, the next member takes its place.

use super::{Placed, Placement, Ring, Zones, nearest_members};

/// How the owners beside the primary are chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partners {
    /// By the ring, so that a change of members moves the least.
    #[default]
    Spread,
    Fixed,
}

impl Partners {
    pub fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Fixed => "fixed",
        }
    }
}

/// For each partition in turn, all members in order of preference. There are at least three.
pub(super) fn candidates(
    ring: &Ring,
    members: &[Placed],
    zones: &Zones,
    replication: usize,
    runs: usize,
) -> Vec<u16> {
    let no_zones = Zones::new(ring, members, 1, runs);
    let nearest = nearest_members(ring, &no_zones.of, &no_zones.reaches(), runs);
    let primaries = Placement::new(nearest, no_zones, 1, runs).finish();
    let circle = circle(ring, members, zones);
    let mut led = vec![0_usize; circle.len()];
    let mut candidates = Vec::with_capacity(runs * circle.len());
    for (run, primary) in primaries.into_iter().enumerate() {
        let first = candidates.len();
        let from_primary = circle.iter().cycle().skip_while(|&&it| it != primary);
        candidates.extend(from_primary.take(circle.len()));
        led[usize::from(primary)] += 1;
        // Two partners take turns as the second owner, so that they share a dead primary's clients. With two
        // copies a turn decides who has the data, and so must not depend on other partitions.
        let turn = if replication == 2 {
            run
        } else {
            led[usize::from(primary)]
        };
        if turn % 2 == 1 {
            candidates.swap(first + 1, first + 2);
        }
    }
    candidates
}

/// All members, taken from each zone in turn. Shorter ids come first, so that a StatefulSet grows at the end.
fn circle(ring: &Ring, members: &[Placed], zones: &Zones) -> Vec<u16> {
    let member = |rank: u16| &members[usize::from(ring.index_of[usize::from(rank)])];
    let mut ranks = Vec::from_iter(0..ring.member_count() as u16);
    ranks.sort_by_key(|&rank| member(rank).id.len());
    let mut met = vec![0_usize; zones.shares.len()];
    let place = |rank: u16| {
        met[zones.of(rank)] += 1;
        (met[zones.of(rank)], member(rank).zone.name(), rank)
    };
    let mut places = Vec::from_iter(ranks.into_iter().map(place));
    places.sort_unstable();
    places.into_iter().map(|(.., rank)| rank).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::Table;
    use super::*;
    use crate::cluster::zone::Zone;

    const RUNS: usize = 128;

    /// The owners of each run. Member `n` is in zone `n % zones`.
    fn owners(partners: Partners, nodes: usize, zones: usize, copies: usize) -> Vec<Vec<usize>> {
        let member = |n| Placed {
            id: format!("hypercache-{n}").into(),
            zone: Zone::parse(&format!("z{}", n % zones)).unwrap(),
        };
        let table = Table::of_runs(
            RUNS,
            partners,
            &Vec::from_iter((0..nodes).map(member)),
            64,
            copies,
        );
        let runs = table.owners.chunks(copies);
        runs.map(|run| run.iter().map(|&it| it.into()).collect())
            .collect()
    }

    #[test]
    fn a_primary_writes_to_two_peers() {
        for (nodes, zones) in [(5, 1), (12, 1), (30, 1), (6, 3), (12, 3)] {
            let runs = owners(Partners::Fixed, nodes, zones, 3);
            let mut to_partners = 0;
            for node in 0..nodes {
                let led = || runs.iter().filter(|run| run[0] == node);
                let sent = |peer| led().filter(|run| run[1..].contains(&peer)).count();
                let mut sent = Vec::from_iter((0..nodes).map(sent));
                sent.sort_unstable();
                to_partners += sent[nodes - 2..].iter().sum::<usize>();
                // Among a few runs, the bounds on loads can undo every turn.
                let heirs = BTreeSet::from_iter(led().map(|run| run[1]));
                assert!(heirs.len() >= 2 || led().count() <= 5, "{node} of {nodes}");
            }
            assert!(
                to_partners * 100 >= 2 * RUNS * 95,
                "{nodes} in {zones}: {to_partners}"
            );
        }
    }

    #[test]
    fn zones_and_balance_are_kept() {
        for nodes in 4..=24 {
            for (zones, copies) in [(1, 2), (1, 3), (2, 2), (2, 3), (3, 2), (3, 3), (4, 3)] {
                let runs = owners(Partners::Fixed, nodes, zones, copies);
                for run in &runs {
                    assert_eq!(BTreeSet::from_iter(run).len(), copies);
                    assert_eq!(
                        BTreeSet::from_iter(run.iter().map(|it| it % zones)).len(),
                        zones.min(copies)
                    );
                }
                let most = |runs: &[Vec<usize>], places: usize| {
                    let load = |node| {
                        runs.iter()
                            .filter(|run| run[..places].contains(&node))
                            .count()
                    };
                    (0..nodes).map(load).max().unwrap()
                };
                let spread = owners(Partners::Spread, nodes, zones, copies);
                for places in [1, copies] {
                    let bound = (most(&spread, places) * 108).div_ceil(100);
                    assert!(
                        most(&runs, places) <= bound,
                        "{nodes} in {zones}, {places} of {copies}"
                    );
                }
            }
        }
    }

    /// Also pins the tables: all releases must compute the same.
    #[test]
    fn what_a_join_moves() {
        let moved = |(nodes, zones)| {
            [Partners::Spread, Partners::Fixed].map(|partners| {
                let [old, new] = [nodes, nodes + 1].map(|it| owners(partners, it, zones, 3));
                let runs = old.iter().zip(&new);
                runs.flat_map(|(old, new)| new.iter().filter(|it| !old.contains(it)))
                    .count()
            })
        };
        assert_eq!(
            [(5, 1), (12, 1), (6, 3), (12, 3)].map(moved),
            [[64, 78], [39, 59], [52, 78], [35, 81]]
        );
        let table = format!("{:?}", owners(Partners::Fixed, 7, 3, 3));
        assert_eq!(
            xxhash_rust::xxh3::xxh3_64(table.as_bytes()),
            11_230_757_761_869_948_057
        );
    }
}
