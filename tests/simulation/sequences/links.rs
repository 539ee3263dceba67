//! The links between zones, which break and are mended.

use std::collections::VecDeque;

use super::install::ZONES;
use crate::world::World;

#[derive(Default)]
pub struct Links {
    /// When each fault began, and the pairs of zones (from, to) that nothing passes. The oldest comes first.
    faults: VecDeque<(u64, Vec<(usize, usize)>)>,
}

/// Whether two pods can exchange a request and its answer.
pub fn are_linked(world: &World, one: usize, other: usize) -> bool {
    !world.cut.contains(&(one, other)) && !world.cut.contains(&(other, one))
}

impl Links {
    pub fn faults(&self) -> usize {
        self.faults.len()
    }

    pub fn block(&mut self, world: &mut World, pairs: Vec<(usize, usize)>) {
        self.faults.push_back((world.now, pairs));
        self.follow_pods(world);
    }

    pub fn mend_oldest(&mut self, world: &mut World) {
        self.faults.pop_front();
        self.follow_pods(world);
    }

    fn blocked_since(&self, from: usize, to: usize) -> Option<u64> {
        let fault = self
            .faults
            .iter()
            .find(|(_, pairs)| pairs.contains(&(from, to)));
        fault.map(|(since, _)| *since)
    }

    /// Since when a zone has no working link to any other that `has_pods`.
    pub fn cut_off_since(&self, zone: usize, has_pods: impl Fn(usize) -> bool) -> Option<u64> {
        let (first, _) = *self.faults.front()?;
        (0..ZONES)
            .filter(|&other| other != zone && has_pods(other))
            .try_fold(first, |latest, other| {
                let since = self
                    .blocked_since(zone, other)
                    .or(self.blocked_since(other, zone))?;
                Some(since.max(latest))
            })
    }

    /// Applies the faults to the pods, in the zones where they are now.
    pub fn follow_pods(&self, world: &mut World) {
        let (zones, pods) = (&world.pod_zones, 0..world.nodes.len());
        let pairs = pods
            .clone()
            .flat_map(|from| pods.clone().map(move |to| (from, to)));
        world.cut = pairs
            .filter(|&(from, to)| self.blocked_since(zones[from], zones[to]).is_some())
            .collect();
    }
}
