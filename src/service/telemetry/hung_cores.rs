//! Finds a core that is *hung*: for a long time it has neither ticked nor moved a byte for a client.
//!
//! An overloaded core may tick late, but it goes on answering. Time is counted in readings, so a pause of the
//! whole process does not count.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A core is hung after so many equal readings, which are at least a second apart.
const READINGS_MAX: u32 = 10;
const NONE: usize = usize::MAX;

static FIRST: AtomicUsize = AtomicUsize::new(NONE);

/// The first core of this process that is hung.
pub fn first() -> Option<usize> {
    Some(FIRST.load(Ordering::Relaxed)).filter(|&core| core != NONE)
}

/// For each core, its progress at the last reading, and for how many readings that has been the same.
#[derive(Debug, Default)]
pub struct Watchdog(Vec<(Option<u64>, u32)>);

impl Watchdog {
    /// Takes a number of each core that grows while it works, or `None` while it loads or saves its snapshot.
    pub fn watch(&mut self, progress: &[Option<u64>]) {
        let core = self.find(progress).unwrap_or(NONE);
        if FIRST.swap(core, Ordering::Relaxed) != core && core != NONE {
            tracing::error!(core, "a core is hung: this node fails its health checks");
        }
    }

    fn find(&mut self, progress: &[Option<u64>]) -> Option<usize> {
        self.0.resize(progress.len(), (None, 0));
        for ((last, equal), &now) in self.0.iter_mut().zip(progress) {
            let stands_still = now.is_some() && now == *last;
            (*last, *equal) = (now, if stands_still { *equal + 1 } else { 0 });
        }
        self.0.iter().position(|&(_, equal)| equal >= READINGS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_serving_core_without_any_progress_is_hung() {
        let mut watchdog = Watchdog::default();
        for reading in 0..40 {
            let (saving, slow, stopped) = (None, Some(reading / 10), Some(reading / 35));
            let expected = (10..35).contains(&reading).then_some(2);
            assert_eq!(
                watchdog.find(&[saving, slow, stopped]),
                expected,
                "{reading}"
            );
        }
    }
}
