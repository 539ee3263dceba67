//! Broadcasts the latest immutable value, such as the cluster view or the security configuration,
//! to every thread.
//!
//! A busy thread skips intermediate values. Its mailbox reserves only a few slots for these
//! messages, so each carries a reference that counts how many are queued.

use std::sync::Arc;

/// Which threads have yet to be told.
pub(super) struct Newest {
    /// By their numbers.
    untold: Vec<usize>,
    /// One reference for each thread, and one more for each message that waits in its mailbox.
    waiting: Vec<Arc<()>>,
    waiting_max: usize,
}

impl Newest {
    /// All threads know the newest.
    pub(super) fn new(threads: usize, waiting_max: usize) -> Self {
        Self {
            untold: Vec::new(),
            waiting: (0..threads).map(|_| Arc::default()).collect(),
            waiting_max,
        }
    }

    /// There is something newer.
    pub(super) fn replaced(&mut self) {
        self.untold = (0..self.waiting.len()).collect();
    }

    pub(super) fn is_told(&self) -> bool {
        self.untold.is_empty()
    }

    /// Tells the threads that have room. `send` returns whether its message was taken.
    pub(super) fn tell(&mut self, mut send: impl FnMut(usize, Arc<()>) -> bool) {
        let (waiting, waiting_max) = (&self.waiting, self.waiting_max);
        self.untold.retain(|&thread| {
            let waits = &waiting[thread];
            Arc::strong_count(waits) > waiting_max || !send(thread, Arc::clone(waits))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_thread_is_told_once_it_has_read_what_waits() {
        let mut newest = Newest::new(1, 1);
        let mut mailbox = Vec::new();
        let tell = |newest: &mut Newest, mailbox: &mut Vec<_>| {
            newest.tell(|_, waits| {
                mailbox.push(waits);
                true
            });
            newest.is_told()
        };
        newest.replaced();
        assert!(tell(&mut newest, &mut mailbox));
        newest.replaced();
        assert!(!tell(&mut newest, &mut mailbox));
        mailbox.clear();
        assert!(tell(&mut newest, &mut mailbox));
        assert_eq!(mailbox.len(), 1);
    }
}
