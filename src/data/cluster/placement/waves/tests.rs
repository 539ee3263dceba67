use std::collections::BTreeSet;

use super::super::Partners::{self, Fixed, Spread};
use super::*;
use crate::cluster::zone::Zone;
use crate::hash::SLOT_RUNS;

#[derive(Clone)]
struct Layout {
    members: Vec<Placed>,
    table: Table,
}

impl Layout {
    /// Pod `n` is in zone `n % zones`.
    fn new(name: &str, pods: &[usize], zones: usize, copies: usize, partners: Partners) -> Self {
        let members = Vec::from_iter(pods.iter().map(|pod| Placed {
            id: format!("{name}-{pod}").into(),
            zone: Zone::parse(&format!("z{}", pod % zones)).unwrap(),
        }));
        let table = Table::of_runs(SLOT_RUNS, partners, &members, 64, copies);
        Self { members, table }
    }

    fn replicas(&self) -> BTreeSet<(Arc<str>, usize)> {
        let owners = self.table.owners.iter().enumerate();
        let id = |owner: u16| Arc::clone(&self.members[usize::from(owner)].id);
        owners
            .map(|(place, &owner)| (id(owner), place / self.table.replication))
            .collect()
    }

    fn zones_of_runs(&self) -> Vec<usize> {
        let zone = |&owner: &u16| self.members[usize::from(owner)].zone.name();
        let runs = self.table.owners.chunks(self.table.replication);
        runs.map(|run| BTreeSet::from_iter(run.iter().map(zone)).len())
            .collect()
    }

    /// The layout after each wave.
    fn waves_to(&self, goal: &Self) -> Vec<Self> {
        let mut waves: Vec<Self> = Vec::new();
        while waves.last().is_none_or(|last| last.table != goal.table) {
            let from = waves.last().unwrap_or(self);
            let interim = Interim::plan((&from.members, &from.table), (&goal.members, &goal.table));
            let table = goal.table.with_interim(&interim, goal.members.len());
            waves.push(Self {
                table,
                ..goal.clone()
            });
            assert!(waves.len() <= PROGRESS_SHARE + 1);
        }
        waves
    }
}

fn most_runs(replicas: impl IntoIterator<Item = (Arc<str>, usize)>) -> usize {
    let replicas = Vec::from_iter(replicas);
    let members = replicas.chunk_by(|one, other| one.0 == other.0);
    members.map(<[_]>::len).max().unwrap()
}

/// Losses of one pod, a loss of three, the joins that undo them, and a change of the partners.
fn changes(zones: usize, copies: usize, partners: Partners) -> Vec<(Layout, Layout)> {
    let mut changes = Vec::new();
    for count in [4, 6, 7, 9, 12] {
        let layout =
            |pods: &[usize], rule| Layout::new("hyc-hypercache", pods, zones, copies, rule);
        let all = Vec::from_iter(0..count);
        let whole = layout(&all, partners);
        let without = |lost| Vec::from_iter((0..count).filter(|&pod| pod != lost));
        let fewer = [1, count - 1]
            .into_iter()
            .map(without)
            .chain([all[..(count - 3).max(3)].to_vec()]);
        for fewer in fewer.map(|pods| layout(&pods, partners)) {
            changes.extend([(whole.clone(), fewer.clone()), (fewer, whole.clone())]);
        }
        changes.push((
            whole,
            layout(&all, if partners == Fixed { Spread } else { Fixed }),
        ));
    }
    changes
}

fn all_changes() -> impl Iterator<Item = (Layout, Layout)> {
    let shapes = [(1, 2), (1, 3), (3, 2), (3, 3)].into_iter();
    shapes
        .flat_map(|(zones, copies)| [Fixed, Spread].map(|it| changes(zones, copies, it)))
        .flatten()
}

#[test]
fn waves_fit_members_that_are_nine_tenths_full() {
    for (from, goal) in all_changes() {
        let at_rest = most_runs(from.replicas()).max(most_runs(goal.replicas()));
        let mut before = from.replicas();
        for wave in from.waves_to(&goal) {
            let peak = most_runs(before.union(&wave.replicas()).cloned());
            assert!(
                9 * peak <= 10 * at_rest,
                "{peak} runs, and {at_rest} at rest: {:?}",
                goal.members
            );
            before = wave.replicas();
        }
    }
}

#[test]
fn waves_keep_copies_and_zones() {
    for (from, goal) in all_changes() {
        let (old, new) = (from.zones_of_runs(), goal.zones_of_runs());
        for wave in from.waves_to(&goal) {
            assert_eq!(wave.replicas().len(), goal.table.owners.len());
            let mut zones = wave.zones_of_runs().into_iter().enumerate();
            assert!(zones.all(|(run, zones)| zones >= old[run].min(new[run])));
        }
    }
}

#[test]
fn spread_partners_move_about_the_least() {
    for zones in [1, 3] {
        let (mut moved, mut least) = (0, 0);
        for (from, goal) in changes(zones, 3, Spread) {
            let (mut before, last) = (from.replicas(), goal.replicas());
            let comes_or_goes = |(id, _): &&(Arc<str>, usize)| {
                [&from, &goal]
                    .iter()
                    .any(|it| it.members.iter().all(|member| member.id != *id))
            };
            if from.members.len().abs_diff(goal.members.len()) != 1 {
                continue;
            }
            least += before.union(&last).filter(comes_or_goes).count();
            for after in from.waves_to(&goal).iter().map(Layout::replicas) {
                moved += after.difference(&before).count();
                before = after;
            }
        }
        assert!(
            2 * moved <= 3 * least,
            "{moved} replicas for {least}, in {zones} zones"
        );
    }
}

/// docs/reference/membership.md has these figures. Other tables would keep earlier releases out of the cluster.
#[test]
fn what_the_loss_of_a_pod_moves() {
    let figures = |(zones, partners)| {
        let layout = |pods: &[usize]| Layout::new("hyc-hypercache", pods, zones, 3, partners);
        let (mut ratios, mut moved, mut elsewhere) = (Vec::new(), 0, 0);
        for (count, lost) in (6..=12).flat_map(|count| (0..count).map(move |it| (count, it))) {
            let before = layout(&Vec::from_iter(0..count));
            let after = layout(&Vec::from_iter((0..count).filter(|&pod| pod != lost)));
            let (old, new, lost) = (before.replicas(), after.replicas(), &before.members[lost]);
            let least = old.iter().filter(|it| it.0 == lost.id).count();
            let is_near = |id| (after.members.iter()).any(|it| it.id == id && it.zone == lost.zone);
            let gained = Vec::from_iter(new.difference(&old).cloned());
            ratios.push(gained.len() as f64 / least as f64);
            moved += gained.len();
            elsewhere += gained
                .into_iter()
                .filter(|it| !is_near(it.0.clone()))
                .count();
        }
        ratios.sort_by(f64::total_cmp);
        let (median, worst) = (ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
        format!("{median:.2} {worst:.2} {} %", 100 * elsewhere / moved)
    };
    assert_eq!(
        [(3, Spread), (3, Fixed), (1, Spread), (1, Fixed)].map(figures),
        [
            "1.21 1.55 12 %",
            "3.27 7.24 49 %",
            "1.15 1.51 0 %",
            "1.90 2.56 0 %"
        ]
    );
}

#[test]
fn plans_are_the_same_in_every_release() {
    let layout = |pods: &[usize]| Layout::new("hypercache", pods, 3, 3, Fixed);
    let waves = layout(&[0, 1, 2, 3, 4, 5, 6, 7, 8]).waves_to(&layout(&[0, 2, 3, 4, 5, 6, 7, 8]));
    let tables = format!(
        "{:?}",
        Vec::from_iter(waves.iter().map(|it| &it.table.owners))
    );
    assert_eq!(
        xxhash_rust::xxh3::xxh3_64(tables.as_bytes()),
        14_108_393_261_636_345_973
    );
}

#[test]
fn invalid_interim_owners_are_ignored() {
    let table = Layout::new("n", &[0, 1, 2, 3], 1, 2, Spread).table;
    let invalid = Interim([128, 0, 1, 5, 2, 2, 6, 0, 4, 7].into());
    assert_eq!(table.with_interim(&invalid, 4), table);
}
