//! CLIENT TRACKING with REDIRECT: invalidations go to another connection, the *target*, on any node.
//!
//! The clients of one core that redirect to one target share a [`Link`]. It is what tracks their keys, so
//! those stay tracked when a pool closes a connection. The core relays its invalidations until the target
//! has gone, and the target's core closes the target when they stop.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use super::channels::INVALIDATIONS;
use crate::budget::{ConnectionBudget, CoreBudget};
use crate::connected::Profile;
use crate::redis::reply::{
    Resp, push_array, push_bulk, push_integer, push_invalidation, push_null,
};
use crate::runtime::Alarm;
use crate::server::pushes::{NotQueued, Position, Pushes};

/// The keys that wait in one link may take 1/N of the node's budget.
const BACKLOG_SHARE: usize = 8;

/// What a waiting key takes besides its name.
const KEY_BYTES: usize = 32;

/// How many keys are relayed at once.
const KEYS_AT_ONCE: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    New,
    /// The nodes are being asked for the target.
    Searching,
    Open,
    /// No node has the target.
    Refused,
    /// The target has gone, or may have missed an invalidation.
    Broken,
}

pub struct Link {
    pub target: u64,
    /// The identity of its clients, which the target must have too.
    pub user: Box<str>,
    pub state: Cell<LinkState>,
    /// Rings when there are keys to take.
    pub alarm: Alarm,
    readers: RefCell<Vec<(Rc<Pushes>, Resp)>>,
    keys: RefCell<VecDeque<Box<[u8]>>>,
    bytes: Cell<usize>,
    budget: RefCell<ConnectionBudget>,
}

impl Link {
    pub(super) fn new(target: u64, user: &str, budget: &Rc<CoreBudget>) -> Self {
        Self {
            target,
            user: user.into(),
            state: Cell::new(LinkState::New),
            alarm: Alarm::default(),
            readers: RefCell::default(),
            keys: RefCell::default(),
            bytes: Cell::new(0),
            budget: RefCell::new(ConnectionBudget::new(Rc::clone(budget))),
        }
    }

    pub(super) fn add_reader(&self, pushes: &Rc<Pushes>, resp: Resp) {
        self.readers.borrow_mut().push((Rc::clone(pushes), resp));
    }

    pub(super) fn remove_reader(&self, pushes: &Rc<Pushes>) {
        (self.readers.borrow_mut()).retain(|(other, _)| !Rc::ptr_eq(other, pushes));
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.state.get(), LinkState::Refused | LinkState::Broken)
    }

    pub(super) fn push(&self, key: &[u8]) -> Result<(), NotQueued> {
        if self.has_ended() {
            return Err(NotQueued::Closed);
        }
        if self.bytes.get() > self.budget.borrow().core().budget().limit() / BACKLOG_SHARE {
            self.end();
            return Err(NotQueued::TooSlow);
        }
        self.keys.borrow_mut().push_back(key.into());
        self.hold(self.bytes.get() + KEY_BYTES + key.len());
        Ok(())
    }

    /// The next keys to relay. An empty one stands for all.
    pub fn take_keys(&self) -> Vec<Box<[u8]>> {
        let mut keys = self.keys.borrow_mut();
        let count = keys.len().min(KEYS_AT_ONCE);
        let taken = Vec::from_iter(keys.drain(..count));
        let left = keys.len();
        keys.shrink_to(2 * left);
        self.hold(self.bytes.get() - taken.iter().map(|it| KEY_BYTES + it.len()).sum::<usize>());
        taken
    }

    fn hold(&self, bytes: usize) {
        self.bytes.set(bytes);
        self.budget.borrow_mut().hold(bytes);
        if bytes > 0 {
            self.alarm.ring();
        }
    }

    /// For each client, the position behind the replies to its reads so far. An invalidation that overtook
    /// one would leave its value cached.
    pub fn mark_readers(&self) -> Vec<(Rc<Pushes>, Position)> {
        let readers = self.readers.borrow();
        Vec::from_iter(readers.iter().map(|(it, _)| (Rc::clone(it), it.mark())))
    }

    pub fn has_reader(&self, pushes: &Rc<Pushes>) -> bool {
        (self.readers.borrow().iter()).any(|(other, _)| Rc::ptr_eq(other, pushes))
    }

    /// Tells the clients that invalidations have stopped. RESP2 has no push for that.
    pub fn end(&self) {
        let tell = |out: &mut Vec<u8>| {
            out.extend_from_slice(b">2\r\n$21\r\ntracking-redir-broken\r\n");
            push_integer(out, self.target as i64);
        };
        match self.state.get() {
            LinkState::New | LinkState::Searching => self.state.set(LinkState::Refused),
            LinkState::Refused | LinkState::Broken => {}
            LinkState::Open => {
                self.state.set(LinkState::Broken);
                for (pushes, resp) in self.readers.take() {
                    match resp {
                        Resp::V2 => drop(pushes.close()),
                        Resp::V3 => drop(pushes.push(tell, None)),
                    }
                }
            }
        }
        self.keys.take();
        self.hold(0);
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Link({}, {:?})", self.target, self.state.get())
    }
}

/// Queues an invalidation for a target. As in Redis, one that speaks RESP2 misses it unless it has
/// subscribed.
///
/// # Errors
///
/// If the target has to be disconnected, or is.
pub fn receive_redirected(target: &Profile, key: &[u8]) -> Result<(), NotQueued> {
    let is_resp3 = target.activity.get().is_some_and(|it| it.resp == 3);
    if !is_resp3 && !target.is_subscriber() {
        return Ok(());
    }
    let pushes = target.pushes.borrow().upgrade().ok_or(NotQueued::Closed)?;
    let write = |out: &mut Vec<u8>| {
        if is_resp3 {
            return push_invalidation(out, key);
        }
        out.extend_from_slice(b"*3\r\n$7\r\nmessage\r\n");
        push_bulk(out, INVALIDATIONS);
        if key.is_empty() {
            return push_null(out, Resp::V2);
        }
        // Some clients take the payload for one name.
        push_array(out, 1);
        push_bulk(out, key);
    };
    pushes.push(write, None)
}
