//! Requests to other nodes run as tasks of their own, because I/O must not be dropped when its caller gives up.

use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::rc::Rc;

use crate::cluster::NodeIx;
use crate::runtime::{self, Alarm};

/// At most one task for each node.
#[derive(Default)]
pub struct PeerTasks(Rc<RefCell<HashSet<NodeIx>>>);

impl PeerTasks {
    /// Runs `task`, unless the node has one.
    pub fn start(&self, node: NodeIx, task: impl Future<Output = ()> + 'static) {
        if self.0.borrow_mut().insert(node) {
            let running = Rc::clone(&self.0);
            runtime::spawn(async move {
                task.await;
                running.borrow_mut().remove(&node);
            });
        }
    }
}

/// The replies to several requests, in the order of their arrival.
pub struct Replies<T> {
    arrived: Rc<(RefCell<VecDeque<T>>, Alarm)>,
    untaken: usize,
}

impl<T: 'static> Replies<T> {
    pub fn new() -> Self {
        Self {
            arrived: Rc::default(),
            untaken: 0,
        }
    }

    pub fn ask(&mut self, request: impl Future<Output = T> + 'static) {
        let arrived = Rc::clone(&self.arrived);
        self.untaken += 1;
        runtime::spawn(async move {
            let (reply, (replies, alarm)) = (request.await, &*arrived);
            replies.borrow_mut().push_back(reply);
            alarm.ring();
        });
    }

    /// `None` once all are taken. A wait that is given up loses none.
    pub async fn next(&mut self) -> Option<T> {
        let (replies, alarm) = &*self.arrived;
        while self.untaken > 0 && replies.borrow().is_empty() {
            alarm.rung().await;
        }
        replies
            .borrow_mut()
            .pop_front()
            .inspect(|_| self.untaken -= 1)
    }
}
