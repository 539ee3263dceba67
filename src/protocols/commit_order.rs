//! Keeps published messages in the order of their commits.
//!
//! The key's core decides its changes one after another, and each that has messages takes a
//! [`Ticket`] there. The messages are still sent by their connection's core, because other nodes keep
//! only one core's messages in order, and the connection's next ones must not overtake them. That
//! core waits until the ticket before has been used or dropped.
//!
//! A ticket also enters its write among the node's [`Unsent`] messages, which order it among those of other nodes.
//!
//! A request must hold one ticket at most, or two could wait for each other. And it must not wait
//! for its client meanwhile.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use crate::clock::Version;
use crate::cluster::pubsub::{Unsent, UnsentId};
use crate::commands::Outcome;
use crate::hash::{CoreId, KeyHash};
use crate::runtime::oneshot::{self, Receiver, Sender};

thread_local! {
    /// Keys share the line of their partition, which bounds this map.
    static LINES: RefCell<HashMap<usize, Line>> = RefCell::default();
}

/// A ticket passes between cores, and any core answers for it. Only writes that publish take this lock.
pub fn unsent() -> MutexGuard<'static, Unsent> {
    static UNSENT: LazyLock<Mutex<Unsent>> = LazyLock::new(Mutex::default);
    UNSENT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps a write among the [`unsent`] ones.
#[derive(Debug)]
pub struct Write {
    id: UnsentId,
    version: Option<Version>,
}

impl Drop for Write {
    fn drop(&mut self) {
        unsent().remove(self.id);
    }
}

/// What a ticket tells the next one. If it tells nothing, there is nothing to wait for.
#[derive(Debug)]
enum Handover {
    /// It was dropped, so the next one waits for the one before.
    Skipped(Receiver<Handover>),
    /// This node's subscribers have its messages. The receiver ends once the prompt nodes have them.
    Delivered(CoreId, Receiver<()>),
}

/// A place in a [`Line`].
#[derive(Debug)]
pub struct Ticket {
    before: Option<Receiver<Handover>>,
    next: Option<Sender<Handover>>,
    write: Option<Write>,
}

/// The publishers of a key, or the PUBLISH requests of one connection.
#[derive(Debug, Default)]
pub struct Line(Option<Receiver<Handover>>);

impl Line {
    pub fn take_ticket(&mut self) -> Ticket {
        let (next, end) = oneshot::channel();
        Ticket {
            before: self.0.replace(end),
            next: Some(next),
            write: None,
        }
    }
}

impl Ticket {
    /// Call it while deciding a change of `key`. A later decision takes a new ticket.
    pub fn take(key: &[u8]) -> Self {
        let hash = KeyHash::of(key);
        let line = hash.partition().index();
        let mut ticket =
            LINES.with_borrow_mut(|lines| lines.entry(line).or_default().take_ticket());
        let id = unsent().enter(hash);
        ticket.write = Some(Write { id, version: None });
        ticket
    }

    /// Call it with the outcome of that change. Only a write has a place among those of other nodes.
    pub fn settle<V>(&mut self, outcome: &Outcome<V>) {
        match (&mut self.write, outcome) {
            (
                Some(write),
                &(Outcome::Stored(version)
                | Outcome::Deleted(version)
                | Outcome::Counted { version, .. }),
            ) => {
                write.version = Some(version);
                unsent().commit(write.id, version);
            }
            _ => self.write = None,
        }
    }

    /// The write that it is for, once that is committed.
    pub fn write(&self) -> Option<(UnsentId, Version)> {
        let write = self.write.as_ref()?;
        Some((write.id, write.version?))
    }

    /// Waits until messages that `core` sends cannot overtake those of earlier tickets.
    pub async fn wait(&mut self, core: CoreId) {
        self.write.take_if(|write| write.version.is_none());
        while let Some(before) = self.before.take() {
            match before.await {
                Ok(Handover::Skipped(earlier)) => self.before = Some(earlier),
                // One core's messages reach other nodes in order, so its publishers can share a frame.
                Ok(Handover::Delivered(other, elsewhere)) if other != core => drop(elsewhere.await),
                Ok(Handover::Delivered(..)) | Err(_) => {}
            }
        }
    }

    /// Tells that this node's subscribers have the messages. Drop the result once other nodes have them.
    pub fn delivered(mut self, core: CoreId) -> (Sender<()>, Option<Write>) {
        let (guard, elsewhere) = oneshot::channel();
        self.hand_over(Handover::Delivered(core, elsewhere));
        (guard, self.write.take())
    }

    fn hand_over(&mut self, handover: Handover) {
        if let Some(next) = self.next.take() {
            let _ = next.send(handover);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // Passes over those that were dropped too, or failing writes would leave an endless chain.
        while let Some(mut before) = self.before.take() {
            match before.try_recv() {
                Ok(Some(Handover::Skipped(earlier))) => self.before = Some(earlier),
                Ok(Some(delivered)) => self.hand_over(delivered),
                Ok(None) => self.hand_over(Handover::Skipped(before)),
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(wait: Pin<&mut impl Future>) -> bool {
        wait.poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    #[test]
    fn a_ticket_waits_for_those_before_dropped_ones() {
        let [first, second, third, mut last] = [(); 4].map(|()| Ticket::take(b"key"));
        drop((second, third));
        let mut wait = pin!(last.wait(CoreId::new(0)));
        assert!(!is_ready(wait.as_mut()));
        drop(first);
        assert!(is_ready(wait));
    }

    #[test]
    fn only_a_ticket_on_another_core_waits_for_other_nodes() {
        for core in [0, 1] {
            let [first, dropped, mut last] = [(); 3].map(|()| Ticket::take(b"key"));
            let elsewhere = first.delivered(CoreId::new(0));
            drop(dropped);
            let mut wait = pin!(last.wait(CoreId::new(core)));
            assert_eq!(is_ready(wait.as_mut()), core == 0);
            drop(elsewhere);
            assert!(core == 0 || is_ready(wait));
        }
    }

    #[test]
    fn dropped_tickets_leave_no_chain() {
        let _first = Ticket::take(b"key");
        (0..100).for_each(|_| drop(Ticket::take(b"key")));
        let before = Ticket::take(b"key").before.take().unwrap().try_recv();
        let Ok(Some(Handover::Skipped(mut first))) = before else {
            panic!("{before:?}");
        };
        assert!(matches!(first.try_recv(), Ok(None)));
    }
}
