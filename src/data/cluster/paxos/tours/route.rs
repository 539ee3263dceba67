//! Which nodes a tour visits, and in what order.
//!
//! All owners are stops, so that they know whom to refuse. The other nodes are stops while they use their turns.
//! Neighbours are in different zones where possible: the tour then takes as long to the next stop as the write does to
//! the owners, and no write overtakes the one that it was made from.

use crate::clock::Origin;
use crate::cluster::env::Env;
use crate::cluster::membership::{Abstention, ProcessId};
use crate::cluster::message::Stop;
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Tour;
use crate::cluster::view::NodeIx;
use crate::hash::KeyHash;

/// A node counts as a rival for so many laps after it has used its turn.
const IDLE_LAPS_MAX: u8 = 4;
/// Beyond so many stops, nodes use the line.
const STOPS_MAX: usize = 64;

pub fn node_of(env: &Env, process: ProcessId) -> Option<NodeIx> {
    let mut nodes = env.view.nodes();
    nodes.find_map(|(ix, node)| (node.process == process).then_some(ix))
}

/// Whether a node can be trusted to pass a tour on: it is prompt, and not about to leave.
pub fn takes_part(env: &Env, node: NodeIx) -> bool {
    let stays =
        (env.view.node(node)).is_some_and(|it| !it.draining && it.abstention == Abstention::None);
    stays && (node == env.view.me() || env.view.reachable(node) && !env.is_stalled(node))
}

/// The owner whose promise a node can get without leaving its zone: itself, or else the only one there.
pub fn sponsor_of(env: &Env, hash: KeyHash, node: NodeIx) -> Option<NodeIx> {
    let owners = env.view.owners(hash.partition());
    if owners.contains(&node) {
        return Some(node);
    }
    let zone = |node| Some(env.view.node(node)?.zone).filter(|it| !it.is_none());
    let own = zone(node)?;
    let mut near = owners.iter().filter(|&&it| zone(it) == Some(own));
    near.next().copied().filter(|_| near.next().is_none())
}

fn is_active(stop: &Stop) -> bool {
    stop.idle_laps <= IDLE_LAPS_MAX
}

/// Whether the key needs no tour any more.
pub fn is_quiet(tour: &Tour) -> bool {
    let rivals = tour.route.iter().filter(|it| is_active(it));
    rivals.count() < 2 || tour.lap.unwritten_laps > IDLE_LAPS_MAX
}

/// Whether the tour brings a turn to one who waits in the line. A stop that is passed over turns idle.
pub fn serves(env: &Env, tour: &Tour, waiting: Origin) -> bool {
    tour.stop_of(env, waiting).is_some_and(is_active)
}

/// The route of the lap that this node begins, after one that had the stops `before`.
pub fn next_route(here: &Here<'_>, hash: KeyHash, before: &[Stop]) -> Vec<Stop> {
    let (env, owners) = (&*here.env, here.env.view.owners(hash.partition()));
    let rank = |node| {
        let sponsor = sponsor_of(env, hash, node);
        owners.iter().position(|&it| Some(it) == sponsor)
    };
    // Each with its place: the owners, then one further node of each zone, then another, and so on.
    let mut placed: Vec<((usize, Option<usize>), Stop)> = Vec::new();
    for (ix, node) in env.view.nodes() {
        let waits =
            || (here.replica.lines().waiting(hash, here.now)).any(|it| it.node() == node.hash);
        let idle_laps = match before.iter().find(|it| it.process == node.process) {
            Some(stop) => stop.idle_laps.saturating_add(1),
            None if waits() => 0,
            None => u8::MAX,
        };
        let process = node.process;
        let stop = Stop { process, idle_laps };
        let place = match rank(ix) {
            _ if ix == env.view.me() => (0, None),
            _ if !takes_part(env, ix) => continue,
            rank if owners.contains(&ix) => (0, rank),
            _ if !is_active(&stop) => continue,
            rank => {
                let beside = placed
                    .iter()
                    .filter(|((nth, of), _)| *nth > 0 && *of == rank);
                (1 + beside.count(), rank)
            }
        };
        placed.push((place, stop));
    }
    placed.sort_by_key(|&(place, _)| place);
    placed.into_iter().take(STOPS_MAX).map(|it| it.1).collect()
}
