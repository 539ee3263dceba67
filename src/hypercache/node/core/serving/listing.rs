//! Gathers the keys of all nodes.
//!
//! Every acknowledged write is on a quorum of its owners, so a listing is complete without a
//! minority of them. Redis listings use that to go on without slow nodes. At ONE they first try
//! one owner of each partition, this node if possible.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Serving;
use crate::budget::ConnectionBudget;
use crate::clock::NodeHash;
use crate::cluster::coordinator::Lane;
use crate::cluster::membership::State;
use crate::cluster::{NodeIx, View};
use crate::commands::Consistency;
use crate::hash::PartitionId;
use crate::job::Awaited;
use crate::keyspace::partition_set::PartitionSet;
use crate::keyspace::scan::{KeyScan, Matches, Request};
use crate::node::core::connection::ConnectionState;
use crate::peers::calls::Call;
use crate::peers::{KEYS_NAME, KEYS_PATH, KEYS_RECEIVER};
use crate::runtime::{self, Alarm};
use crate::server::memory_queue::hold_in_turn;
use crate::store::Shard;
use crate::telemetry::work::Work;

/// The least time that the last nodes get after the others have answered.
const GRACE_MIN: Duration = Duration::from_millis(20);

/// How long a listing goes without any answer before it asks a slow node too.
const STALL: Duration = Duration::from_millis(50);

/// The answers of other nodes to one listing.
#[derive(Default)]
struct Gathered {
    /// The nodes that have yet to answer.
    open: RefCell<Vec<NodeIx>>,
    /// `None` once the listing has gone on without them.
    matches: RefCell<Option<Matches>>,
    /// The ids of nodes that are dead or have failed.
    silent: RefCell<Vec<String>>,
    /// The nodes that are copying their data, whose answers may lack keys.
    copying: Vec<NodeIx>,
    answered: Alarm,
}

impl Gathered {
    /// See [`Matches::merge`].
    fn merge(&self, scan: KeyScan, shard: &Shard) -> Option<KeyScan> {
        self.matches.borrow_mut().as_mut()?.merge(scan, shard)
    }

    /// How many nodes may have keys missing from the listing, if it does without `nodes`.
    fn gaps_without<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeIx>) -> usize {
        let holders = nodes.into_iter().filter(|ix| !self.copying.contains(ix));
        holders.count() + self.copying.len() + self.silent.borrow().len()
    }

    /// Whether the listing is complete without the nodes that have not answered.
    fn suffices(&self, unasked: &[NodeIx], spare: usize) -> bool {
        let open = self.open.borrow();
        open.is_empty() && unasked.is_empty()
            || self.gaps_without(open.iter().chain(unasked)) <= spare
    }
}

impl Serving {
    /// The keys of the cluster, and the ids of the nodes that are dead or have failed to answer.
    pub(super) async fn list_everywhere(
        &self,
        state: &ConnectionState,
        request: &Request,
        awaited: Awaited,
    ) -> (Matches, Vec<String>) {
        let _turn = self.listings.acquire(1).await;
        if awaited == Awaited::One
            && let Some(matches) = self.list_at_one_owner(state, request).await
        {
            return (matches, Vec::new());
        }
        let (view, began) = (self.env.view(), Instant::now());
        let spare = match awaited {
            Awaited::All => 0,
            Awaited::Quorum | Awaited::One => spare_nodes(&view),
        };
        let no_matches = || request.matches(self.env.node.buffers.limit());
        let gathered = Rc::new(Gathered {
            matches: RefCell::new(Some(no_matches())),
            copying: view.nodes_copying().map(|(ix, _)| ix).collect(),
            ..Gathered::default()
        });
        let others = view
            .nodes()
            .filter(|(ix, node)| *ix != view.me() && node.placed && !view.is_away(*ix));
        // Requests would pile up at a slow node, so it is asked only if it is needed.
        let mut unasked = Vec::new();
        for (ix, node) in others {
            match node.state {
                State::Dead => gathered.silent.borrow_mut().push(node.id.to_string()),
                _ if self.env.cluster.borrow().is_slow(ix) => unasked.push(ix),
                _ => self.ask_for_keys(&view, ix, request, &gathered),
            }
        }
        let nodes = 1 + gathered.open.borrow().len() as u64;
        let merge = |scan, shard: &Shard| gathered.merge(scan, shard);
        // The other nodes have about as many keys to look through.
        state.add_work(nodes * self.other_cores.list_here(state, request, merge).await);
        while !gathered.suffices(&unasked, spare) {
            let is_needed = gathered.gaps_without(&unasked) > spare;
            match unasked.pop_if(|_| is_needed) {
                Some(node) => self.ask_for_keys(&view, node, request, &gathered),
                // One that was asked may be the slow one by now.
                None if let Some(node) = unasked.last().copied() => {
                    let answered = runtime::timeout(STALL, gathered.answered.rung());
                    if answered.await.is_none() {
                        self.ask_for_keys(&view, node, request, &gathered);
                        unasked.pop();
                    }
                }
                None => gathered.answered.rung().await,
            }
        }
        // A write at ONE may be on the last node alone, so it gets as long again.
        let deadline = Instant::now() + began.elapsed().max(GRACE_MIN);
        while self.awaits_prompt_node(&gathered)
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            gathered.answered.pause(left).await;
        }
        for &node in gathered.open.borrow().iter() {
            self.env.cluster.borrow_mut().note_slow(node);
        }
        let matches = gathered.matches.take().unwrap_or_else(no_matches);
        (matches, gathered.silent.take())
    }

    /// `None` if an owner may lack writes, or does not answer soon.
    async fn list_at_one_owner(
        &self,
        state: &ConnectionState,
        request: &Request,
    ) -> Option<Matches> {
        let (view, began) = (self.env.view(), Instant::now());
        let others = choose_owners(&view, request, |it| self.env.cluster.borrow().is_slow(it))?;
        let mut request = request.clone();
        request.is_alone = true;
        let gathered = Rc::new(Gathered {
            matches: RefCell::new(Some(request.matches(self.env.node.buffers.limit()))),
            ..Gathered::default()
        });
        for (node, partitions) in others {
            let mut part = request.clone();
            part.scope = Some(Arc::new(partitions));
            self.ask_for_keys(&view, node, &part, &gathered);
        }
        let nodes = 1 + gathered.open.borrow().len() as u64;
        let merge = |scan, shard: &Shard| gathered.merge(scan, shard);
        state.add_work(nodes * self.other_cores.list_here(state, &request, merge).await);
        let deadline = Instant::now() + began.elapsed().max(STALL);
        while !gathered.open.borrow().is_empty()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            gathered.answered.pause(left).await;
        }
        let is_whole = gathered.open.borrow().is_empty() && gathered.silent.borrow().is_empty();
        (gathered.matches.take()).filter(|it| is_whole && !it.is_declined())
    }

    fn awaits_prompt_node(&self, gathered: &Gathered) -> bool {
        let cluster = self.env.cluster.borrow();
        gathered
            .open
            .borrow()
            .iter()
            .any(|&node| !cluster.is_slow(node))
    }

    fn ask_for_keys(&self, view: &View, ix: NodeIx, request: &Request, gathered: &Rc<Gathered>) {
        let Some(node) = view.node(ix) else {
            return;
        };
        gathered.open.borrow_mut().push(ix);
        let (id, gathered, request) = (node.id.to_string(), Rc::clone(gathered), request.clone());
        let call = self.peers.begin_call(Lane::Bulk, node);
        let (hash, name) = (node.hash, NodeHash::of(&node.peer_address));
        let target = format!(
            "{KEYS_PATH}?{KEYS_RECEIVER}{hash}&{KEYS_NAME}{name}&{}",
            request.query()
        );
        let (env, mut memory) = (Rc::clone(&self.env), self.peers.answer_memory());
        runtime::spawn(async move {
            let answer = keys_of(call, &target, &mut memory).await;
            let piece = env.meter.begin(Work::Jobs);
            match answer
                .ok()
                .and_then(|body| request.found_elsewhere(ix, &body).ok())
            {
                Some(scan) => drop(gathered.merge(scan, env.cluster.borrow().local().shard())),
                None => gathered.silent.borrow_mut().push(id),
            }
            env.meter.end(piece);
            gathered.open.borrow_mut().retain(|&open| open != ix);
            gathered.answered.ring();
        });
    }
}

/// A few other nodes, each with the partitions to list there, for those that this node lacks. `None` if a
/// partition has no owner that is fit for that.
fn choose_owners(
    view: &View,
    request: &Request,
    is_slow: impl Fn(NodeIx) -> bool,
) -> Option<Vec<(NodeIx, PartitionSet)>> {
    (!view.is_rebalancing() && view.away().next().is_none()).then_some(())?;
    let is_fit = |&ix: &NodeIx| {
        let node = view.node(ix);
        node.is_some_and(|it| it.state == State::Alive && it.holding) && !is_slow(ix)
    };
    let mut chosen: Vec<(NodeIx, PartitionSet)> = Vec::new();
    for partition in request.partitions().filter(|&it| !view.owns(it)) {
        let owners = view.owners(partition);
        match chosen.iter_mut().find(|it| owners.contains(&it.0)) {
            Some((_, partitions)) => partitions.insert(partition),
            None => {
                let fit = owners.iter().copied().filter(is_fit);
                let owner = fit.max_by_key(|&it| view.is_near(it))?;
                chosen.push((owner, PartitionSet::from_iter([partition])));
            }
        }
    }
    Some(chosen)
}

/// The answer of one node, which `memory` then holds.
async fn keys_of(
    mut call: Call,
    target: &str,
    memory: &mut ConnectionBudget,
) -> io::Result<Vec<u8>> {
    let mut ask = async || {
        let request = call.client.head("GET", target, 0);
        let admit = async |bytes| hold_in_turn(memory, bytes).await;
        call.client.exchange_within(request, admit).await
    };
    let answer = match ask().await {
        // Another node has answered, so the client now tries the peer's other address.
        Err(error) if error.kind() == io::ErrorKind::NotFound => ask().await,
        answered => answered,
    };
    call.end();
    answer
}

/// How many nodes a listing can do without: none while owners change.
fn spare_nodes(view: &View) -> usize {
    let owners = view.fewest_owners();
    match view.owners_also(PartitionId::FIRST).is_none() {
        true => owners.saturating_sub(Consistency::Quorum.needed(owners)),
        false => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copying_node_is_the_one_that_a_listing_can_spare() {
        let [copying, holder] = [NodeIx(1), NodeIx(2)];
        let gathered = Gathered {
            copying: vec![copying],
            ..Gathered::default()
        };
        assert!(gathered.suffices(&[copying], 1));
        assert!(!gathered.suffices(&[holder], 1));
        assert!(!gathered.suffices(&[copying], 0));
        assert!(gathered.suffices(&[], 0));
    }
}
