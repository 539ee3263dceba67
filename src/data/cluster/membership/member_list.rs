//! The nodes that an install has now, which an operator or the chart lists in a file.
//!
//! Seeds alone cannot tell a first start from their own restart: a cluster that has grown goes on without them. So
//! [founders](super::founding) call every listed node, and need more than half of them. Those are all starting too,
//! so a cluster that still runs is out of their reach, and has less than half of the nodes.
//!
//! An *optional* node may exist, as when an autoscaler has added it. It is called, but counts neither here nor as a seed.

use std::sync::Arc;

use super::member::State;
use super::members::Members;
use super::{Seed, later};
use crate::mutation::{Mutation, planted};

/// How long a majority waits for an answer of the other listed nodes.
const ANSWER_HEARTBEATS: u64 = 3;

/// One node of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedNode {
    pub id: Arc<str>,
    /// The peer address that it advertises.
    pub address: Arc<str>,
    pub is_optional: bool,
}

impl ListedNode {
    fn as_seed(&self) -> Seed {
        Seed {
            id: Some(Arc::clone(&self.id)),
            address: Arc::clone(&self.address),
        }
    }

    fn is_me(&self, members: &Members) -> bool {
        let me = &members.me.identity;
        self.id == me.id || self.address == me.peer_address
    }

    fn is_up(&self, members: &Members) -> bool {
        self.is_me(members)
            || members
                .find(&self.as_seed(), |it| it.state == State::Alive)
                .is_some()
    }
}

#[derive(Debug, Default)]
pub(super) struct MemberList {
    nodes: Vec<ListedNode>,
    /// Since when most are up.
    majority_since_ms: Option<u64>,
}

impl MemberList {
    /// Returns whether the list is new.
    pub(super) fn replace(&mut self, nodes: Vec<ListedNode>) -> bool {
        let is_new = nodes != self.nodes && !planted(Mutation::FoundBySeedsAlone);
        if is_new {
            (self.nodes, self.majority_since_ms) = (nodes, None);
        }
        is_new
    }

    pub(super) fn nodes(&self) -> &[ListedNode] {
        &self.nodes
    }

    fn required(&self) -> impl Iterator<Item = &ListedNode> {
        self.nodes.iter().filter(|it| !it.is_optional)
    }

    pub(super) fn requires_others(&self, members: &Members) -> bool {
        self.required().any(|it| !it.is_me(members))
    }

    pub(super) fn is_optional(&self, seed: &Seed) -> bool {
        self.nodes
            .iter()
            .any(|it| it.is_optional && seed.id.as_ref() == Some(&it.id))
    }

    /// The nodes to call. Most optional names do not resolve, so only a node that is about to found tries them.
    pub(super) fn contacts(&self, members: &Members) -> impl Iterator<Item = Seed> {
        self.nodes
            .iter()
            .filter(|it| !it.is_optional || self.majority_since_ms.is_some())
            .filter(|it| !it.is_me(members))
            .map(ListedNode::as_seed)
    }

    /// The required nodes that are not up, in id order; none if the others are a majority.
    pub(super) fn missing(&self, members: &Members) -> Vec<Arc<str>> {
        let absent = self.required().filter(|it| !it.is_up(members));
        let mut absent = Vec::from_iter(absent.map(|it| Arc::clone(&it.id)));
        if 2 * absent.len() < self.required().count() {
            absent.clear();
        }
        absent.sort_unstable();
        absent
    }

    /// For how long the list has allowed a new cluster; `None` while it does not.
    pub(super) fn poll(&mut self, members: &Members) -> Option<u64> {
        if self.nodes.is_empty() {
            return Some(u64::MAX);
        }
        let since_ms = self.majority_since_ms.unwrap_or(members.now_ms);
        self.majority_since_ms = self.missing(members).is_empty().then_some(since_ms);
        let answered_ms = later(
            self.majority_since_ms?,
            members.config.heartbeat_ms,
            ANSWER_HEARTBEATS,
        );
        let are_all_up = self.nodes.iter().all(|it| it.is_up(members));
        members
            .now_ms
            .checked_sub(answered_ms)
            .or(are_all_up.then_some(0))
    }

    /// Starts the wait for answers anew.
    pub(super) fn reset(&mut self) {
        self.majority_since_ms = None;
    }
}
