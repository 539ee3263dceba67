//! Whether this node is ready for clients: its cores have the data that they own, and the other nodes
//! reach it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::telemetry::hung_cores;

/// What each core has reported, in a word of its own, so that no thread waits.
///
/// A node becomes ready once. If it lacks data later, because members came or went, it reads from
/// the other owners meanwhile, and clients need not go elsewhere.
#[derive(Debug)]
pub struct Readiness {
    ready: AtomicBool,
    reached: AtomicBool,
    incompatible_peer: AtomicBool,
    /// For each core the version of its view, [`STUCK`], [`RETIRED`], [`DRAINED`], and how many of its partitions lack data:
    /// in one word, so that they belong together.
    cores: Vec<AtomicU64>,
}

#[derive(Clone, Copy, Debug)]
pub struct CoreReport {
    /// The version of its view.
    pub version: u64,
    /// How many of its partitions lack data; `None` while the node looks for its cluster.
    pub missing: Option<usize>,
    /// Whether it has made no progress for too long.
    pub stuck: bool,
    /// Whether it still has partitions that it no longer owns.
    pub has_retired: bool,
    /// Whether its operations from earlier views have ended.
    pub is_drained: bool,
}

const VERSION_SHIFT: u32 = 19;
const DRAINED: u64 = 1 << 18;
const RETIRED: u64 = 1 << 17;
const STUCK: u64 = 1 << 16;
const MISSING: u64 = STUCK - 1;
/// A core does not know yet which data it should have.
const UNKNOWN: u64 = MISSING;

impl Readiness {
    pub fn new(cores: usize) -> Self {
        Self {
            ready: AtomicBool::new(false),
            reached: AtomicBool::new(false),
            incompatible_peer: AtomicBool::new(false),
            cores: (0..cores).map(|_| AtomicU64::new(UNKNOWN)).collect(),
        }
    }

    pub fn report(&self, core: usize, report: CoreReport) {
        let missing = report.missing.map_or(UNKNOWN, |missing| {
            u64::try_from(missing).unwrap_or(UNKNOWN).min(UNKNOWN - 1)
        });
        let stuck = if report.stuck { STUCK } else { 0 };
        let retired = if report.has_retired { RETIRED } else { 0 };
        let drained = if report.is_drained { DRAINED } else { 0 };
        if let Some(cell) = self.cores.get(core) {
            cell.store(
                report.version << VERSION_SHIFT | drained | retired | stuck | missing,
                Ordering::Release,
            );
        }
        self.update();
    }

    /// The other nodes reach this one, or took too long.
    pub fn reached(&self) {
        self.reached.store(true, Ordering::Release);
        self.update();
    }

    /// Whether this node has no cluster and knows a peer that it cannot speak to.
    pub fn set_incompatible_peer(&self, is_known: bool) {
        self.incompatible_peer.store(is_known, Ordering::Release);
    }

    pub fn is_reached(&self) -> bool {
        self.reached.load(Ordering::Acquire)
    }

    fn update(&self) {
        let has_what_it_can = |cell: &AtomicU64| {
            let core = cell.load(Ordering::Acquire);
            core & MISSING == 0 || core & STUCK != 0 && core & MISSING != UNKNOWN
        };
        if self.is_reached() && self.cores.iter().all(has_what_it_can) {
            self.ready.store(true, Ordering::Release);
        }
    }

    /// The oldest view that a core still has, and whether all cores have their data.
    pub fn followed(&self) -> (u64, bool) {
        let cores = self.cores.iter().map(|cell| cell.load(Ordering::Acquire));
        cores.fold((u64::MAX, true), |(version, holding), core| {
            let (followed, missing) = (core >> VERSION_SHIFT, core & MISSING);
            (version.min(followed), holding && missing == 0)
        })
    }

    /// Whether a core has retired partitions, in the view of an earlier [`Self::followed`] or a later one.
    pub fn has_retired(&self) -> bool {
        let mut cores = self.cores.iter();
        cores.any(|cell| cell.load(Ordering::Acquire) & RETIRED != 0)
    }

    /// Whether all operations have ended that began before the view of an earlier [`Self::followed`].
    pub fn is_drained(&self) -> bool {
        let mut cores = self.cores.iter();
        cores.all(|cell| cell.load(Ordering::Acquire) & DRAINED != 0)
    }

    /// Why the node is not ready for clients, if it is not.
    pub fn unready(&self, draining: bool) -> Option<&'static str> {
        match (draining, self.bootstrapping()) {
            (true, _) => Some("draining"),
            _ if hung_cores::first().is_some() => Some("hung"),
            _ if self.incompatible_peer.load(Ordering::Acquire) => Some("incompatible peer"),
            (false, true) => Some("bootstrapping"),
            (false, false) => None,
        }
    }

    /// Whether the node has yet to find its cluster, copy its data, or be reached.
    pub fn bootstrapping(&self) -> bool {
        !self.ready.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(readiness: &Readiness, core: usize, version: u64, missing: Option<usize>) {
        let report = CoreReport {
            version,
            missing,
            stuck: false,
            has_retired: false,
            is_drained: true,
        };
        readiness.report(core, report);
    }

    #[test]
    fn a_node_is_ready_when_every_core_has_its_data_and_stays_so() {
        let readiness = Readiness::new(2);
        readiness.reached();
        report(&readiness, 0, 5, Some(0));
        report(&readiness, 1, 5, None);
        assert!(
            readiness.bootstrapping(),
            "core 1 has not found its cluster"
        );
        report(&readiness, 1, 5, Some(7));
        assert!(readiness.bootstrapping());
        report(&readiness, 1, 5, Some(0));
        assert!(!readiness.bootstrapping());
        report(&readiness, 0, 6, Some(3));
        assert!(!readiness.bootstrapping());
    }

    #[test]
    fn one_that_cannot_get_its_data_serves_at_last_but_does_not_pass_for_holding_it() {
        let readiness = Readiness::new(1);
        readiness.reached();
        let stuck = |missing| CoreReport {
            version: 5,
            missing,
            stuck: true,
            has_retired: false,
            is_drained: true,
        };
        readiness.report(0, stuck(None));
        assert!(readiness.bootstrapping(), "it has found no cluster");
        readiness.report(0, stuck(Some(7)));
        assert!(!readiness.bootstrapping());
        assert_eq!(readiness.followed(), (5, false));
    }

    #[test]
    fn one_that_others_do_not_reach_is_not_ready_whatever_it_has() {
        let readiness = Readiness::new(1);
        report(&readiness, 0, 5, Some(0));
        assert!(readiness.bootstrapping());
        readiness.reached();
        assert!(!readiness.bootstrapping());
    }

    #[test]
    fn the_slowest_core_says_how_far_the_node_has_come() {
        let readiness = Readiness::new(2);
        assert_eq!(readiness.followed(), (0, false));
        report(&readiness, 0, 9, Some(0));
        report(&readiness, 1, 7, Some(0));
        assert_eq!(readiness.followed(), (7, true));
        report(&readiness, 1, 9, Some(4096));
        assert_eq!(readiness.followed(), (9, false));
    }
}
