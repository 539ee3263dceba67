//! Requests to other nodes outside the coordinator's lanes.
//!
//! A call has a connection to itself, an idle one or else a new one. So it never waits for another
//! call, however large that is and whichever node hangs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use super::address::PeerAddress;
use super::client::Client;
use super::dialer::Dialing;
use crate::cluster::View;
use crate::runtime::Steering;

/// The connections to one address that are not in use. Each call in flight holds a reference.
type Idle = Rc<RefCell<Vec<Client>>>;

/// The calls of one thread that have the same timeouts.
pub struct PeerCalls {
    dialing: Dialing,
    steering: Option<Steering>,
    /// How many idle connections are kept for each address.
    idle_max: usize,
    /// By advertised address.
    idle: RefCell<BTreeMap<Arc<str>, Idle>>,
}

impl PeerCalls {
    pub fn new(dialing: &Dialing, steering: Option<Steering>, idle_max: usize) -> Self {
        Self {
            dialing: dialing.clone(),
            steering,
            idle_max,
            idle: RefCell::default(),
        }
    }

    pub fn begin(&self, address: &PeerAddress) -> Call {
        let mut all = self.idle.borrow_mut();
        let idle = all.entry(Arc::clone(&address.advertised)).or_default();
        let new = || Client::new(self.dialing.clone(), address.clone(), self.steering);
        let mut client = idle.borrow_mut().pop().unwrap_or_else(new);
        client.set_address(address);
        Call {
            client,
            idle: Rc::clone(idle),
            idle_max: self.idle_max,
        }
    }

    /// `None` when `in_flight_max` calls are in flight to that address.
    pub fn try_begin(&self, address: &PeerAddress, in_flight_max: usize) -> Option<Call> {
        let begun = self
            .idle
            .borrow()
            .get(&address.advertised)
            .map_or(0, in_flight);
        (begun < in_flight_max).then(|| self.begin(address))
    }

    pub fn in_flight(&self) -> usize {
        self.idle.borrow().values().map(in_flight).sum()
    }

    /// Closes the idle connections to all but members: their descriptors would pile up with every
    /// node that comes and goes.
    pub fn follow(&self, view: &View) {
        let members = BTreeSet::from_iter(view.nodes().map(|(_, node)| &node.peer_address));
        self.idle.borrow_mut().retain(|address, idle| {
            if members.contains(address) {
                return true;
            }
            idle.borrow_mut().clear();
            in_flight(idle) > 0
        });
    }
}

fn in_flight(idle: &Idle) -> usize {
    Rc::strong_count(idle) - 1
}

/// A call in flight. Dropping it closes its connection, on which an answer may still come.
pub struct Call {
    pub client: Client,
    idle: Idle,
    idle_max: usize,
}

impl Call {
    /// Sends a request, and returns the body of the answer. The node may get it twice.
    pub async fn send(&mut self, method: &str, target: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut request = self.client.head(method, target, body.len());
        request.extend_from_slice(body);
        self.client.exchange(request).await
    }

    /// Leaves the connection to the next call, with what it has learnt of the peer's addresses.
    pub fn end(self) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() < self.idle_max {
            idle.push(self.client);
        }
    }

    /// Closes the idle connections too: what has broken one has most likely broken them all.
    pub fn close_all(self) {
        self.idle.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::runtime::{Deadlines, Timeouts};

    fn calls(idle_max: usize) -> PeerCalls {
        let timeout = Duration::from_secs(1);
        let dialing = Dialing {
            deadlines: Deadlines::new(Timeouts {
                read: timeout,
                write: timeout,
                idle: timeout,
                exchange: timeout,
            }),
            timeout,
            rto_min: Duration::ZERO,
            auth: Rc::default(),
        };
        PeerCalls::new(&dialing, None, idle_max)
    }

    fn idle(calls: &PeerCalls, address: &str) -> usize {
        calls.idle.borrow()[address].borrow().len()
    }

    #[test]
    fn idle_connections_are_limited_reused_and_closed_together() {
        let (calls, to) = (calls(2), PeerAddress::from("a:1"));
        let begun = [(); 3].map(|()| calls.begin(&to));
        begun.into_iter().for_each(Call::end);
        assert_eq!(idle(&calls, "a:1"), 2);
        let call = calls.begin(&to);
        assert_eq!(idle(&calls, "a:1"), 1);
        call.close_all();
        assert_eq!(idle(&calls, "a:1"), 0);
    }

    #[test]
    fn calls_in_flight_are_limited_for_each_address() {
        let calls = calls(2);
        let begin = |to: &str| calls.try_begin(&to.into(), 2);
        let [first, second, third, other] = ["a:1", "a:1", "a:1", "b:1"].map(begin);
        assert!(third.is_none() && other.is_some());
        first.unwrap().end();
        assert!(begin("a:1").is_some());
        drop((second, other));
        assert_eq!(calls.in_flight(), 0);
    }

    #[test]
    fn connections_are_kept_to_members_only() {
        let (calls, view) = (calls(2), View::alone("me", 3, 64));
        let member = &*view.members()[0].peer_address;
        let [kept, closed, last] = [member, "gone:1", "gone:1"].map(|to| calls.begin(&to.into()));
        kept.end();
        closed.end();
        calls.follow(&view);
        assert_eq!((idle(&calls, member), idle(&calls, "gone:1")), (1, 0));
        assert_eq!(calls.in_flight(), 1);
        last.end();
        calls.follow(&view);
        assert_eq!(calls.idle.borrow().len(), 1);
    }
}
