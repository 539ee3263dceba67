//! Passes the turn on a contended key straight from node to node, as a *tour*.
//!
//! In the first owner's line a node polls for its turn, and then needs two more rounds. On a tour it proposes at once
//! (`register::propose`), and hands the tour on in the frame of that proposal. The next node thus has the new item when
//! its turn begins, half a round trip later. A transaction takes its usual rounds, and hands the tour on with the writes of
//! its keys.
//!
//! | event | what follows |
//! |---|---|
//! | the key is free, and a node asks while another waits in the line | the first owner starts a tour, and *leads* it |
//! | the tour comes to a node | the first operation of the key's queue has a few tries; an idle node only passes it on |
//! | it returns to the leader | the next *lap* begins, with the nodes that wait in the line, and without idle ones (`route`) |
//! | another node asks for a promise | the owners refuse, so it joins the line |
//! | the line has a transaction, or a node that cannot be a stop | the tour ends, and all nodes use the line for a while |
//! | the tour is a commit record's, and its transactions hold up a request on one key | the same |
//! | the key has become quiet, owners change, or a frame to a stop fails | the tour ends |
//! | it stays away for too long | it has *lapsed*, and each node goes back to the line |
//!
//! A tour only says when to ask, and binds no owner. So one that is lost, late or doubled costs only time.

mod route;

pub use self::route::sponsor_of;
use self::route::{is_quiet, next_route, node_of, serves, takes_part};
use super::proposer::first_owner;
use crate::cluster::env::{Call, Env, Lane, Targets};
use crate::cluster::message::{Lap, PeerOp, Stop, TourOp};
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::{Tour, Turn, may_run};
use crate::cluster::view::NodeIx;
use crate::hash::KeyHash;
use crate::namespace::is_record;

/// Begins the first lap.
pub fn start(here: &mut Here<'_>, hash: KeyHash, key: Box<[u8]>) {
    if here.replica.tours().turn(hash) == Turn::Open {
        let (lap, route) = (Lap::default(), Vec::new());
        begin_lap(here, hash, Tour { key, lap, route });
        here.env.counters.tours += u64::from(here.replica.tours().turn(hash) == Turn::Held);
    }
}

/// Takes a tour, or its end, from a peer.
pub fn receive(here: &mut Here<'_>, hash: KeyHash, op: &TourOp<'_>) {
    let tour = Tour {
        key: op.key.into(),
        lap: op.lap,
        route: op.stops().collect(),
    };
    let (tours, Lap { number, stop, .. }) = (here.replica.tours(), op.lap);
    let (turn, next) = (tours.turn(hash), tour.route[usize::from(stop)].process);
    let known = tours.get(hash).filter(|it| it.leader() == tour.leader());
    let known = known.map(|it| it.lap.number);
    if op.has_ended {
        // An end can come after the first lap of the next tour.
        if known.is_some_and(|known| known <= number) {
            forget(here, hash, &tour);
        }
    } else if next != here.env.view.process() {
        // This node is the sponsor of the next.
        if let Some(next) = node_of(here.env, next) {
            send(here.env, next, &tour, false);
        }
    } else if stop > 0 {
        if known < Some(number) {
            begin_turn(here, hash, tour);
        }
    } else if known == Some(number) && turn == Turn::Awaited {
        begin_lap(here, hash, tour);
    } else if turn == Turn::Open {
        // It has lapsed here, and its other stops expect it again.
        end(here, hash, &tour);
    }
}

fn begin_lap(here: &mut Here<'_>, hash: KeyHash, mut tour: Tour) {
    let route = next_route(here, hash, &tour.route);
    let before = std::mem::replace(&mut tour.route, route);
    tour.lap.number = here.replica.tours_mut().next_lap_number();
    tour.lap.unwritten_laps = tour.lap.unwritten_laps.saturating_add(1);
    let is_dropped = |old: &&Stop| tour.route.iter().all(|it| it.process != old.process);
    announce_end(here.env, before.iter().filter(is_dropped), &tour);
    let (me, targets) = (
        here.env.view.me(),
        Targets::of(&here.env.view, hash.partition()),
    );
    let leads = first_owner(here.env, here.replica, &targets) == Some(me);
    match leads && !is_quiet(&tour) {
        true => begin_turn(here, hash, tour),
        false => end(here, hash, &tour),
    }
}

fn begin_turn(here: &mut Here<'_>, hash: KeyHash, tour: Tour) {
    let env = &mut *here.env;
    // Whoever waits here in vain would starve. Nodes can disagree on the first owner, so every stop checks.
    let is_fair = (here.replica.lines().waiting(hash, here.now)).all(|it| serves(env, &tour, it));
    if !is_fair
        || here.replica.tours().is_in_the_way(hash)
        || !may_run(env)
        || !takes_part(env, env.view.me())
    {
        return end(here, hash, &tour);
    }
    if tour.lap.ballot.is_credible(here.now) {
        env.local.observe(tour.lap.ballot);
    }
    here.replica.tours_mut().hold(env, hash, tour);
}

/// Hands the tour on, if it is here. A stop that is late with its frames is passed over.
pub fn pass(here: &mut Here<'_>, hash: KeyHash) {
    let (env, Some(tour)) = (&mut *here.env, here.replica.tours_mut().release(hash)) else {
        return;
    };
    while let Some((stop, next)) = next_stop(env, tour) {
        tour.lap.stop = stop;
        // Through its sponsor, the tour cannot overtake the write that the next node needs from there.
        let sponsor = sponsor_of(env, hash, next);
        let sponsor = sponsor.filter(|&it| it != env.view.me() && takes_part(env, it));
        if send(env, sponsor.unwrap_or(next), tour, false) || stop == 0 {
            return;
        }
    }
}

/// Whether the next stop needs the owner at which this node's write is stored last. It then has to wait for that.
pub fn is_next_beside(here: &Here<'_>, hash: KeyHash) -> bool {
    let (env, tour) = (&*here.env, here.replica.tours().get(hash));
    let next = tour.and_then(|tour| sponsor_of(env, hash, next_stop(env, tour)?.1));
    next.is_some() && next == sponsor_of(env, hash, env.view.me())
}

/// The next stop up to the leader that can take the tour, with its position.
fn next_stop(env: &Env, tour: &Tour) -> Option<(u8, NodeIx)> {
    let mut positions = (tour.lap.stop + 1..tour.route.len() as u8).chain([0]);
    positions.find_map(|position| {
        let node = node_of(env, tour.route[usize::from(position)].process)?;
        (node != env.view.me() && takes_part(env, node)).then_some((position, node))
    })
}

fn end(here: &mut Here<'_>, hash: KeyHash, tour: &Tour) {
    announce_end(here.env, tour.route.iter(), tour);
    forget(here, hash, tour);
}

fn announce_end<'a>(env: &mut Env, stops: impl Iterator<Item = &'a Stop>, tour: &Tour) {
    for stop in stops {
        if let Some(node) = node_of(env, stop.process).filter(|&it| it != env.view.me()) {
            send(env, node, tour, true);
        }
    }
}

/// Has the key's operations go on without the tour: in the line, unless the key is quiet.
fn forget(here: &mut Here<'_>, hash: KeyHash, tour: &Tour) {
    here.replica.tours_mut().remove(hash);
    let lines = here.replica.lines_mut();
    match is_quiet(tour) && lines.waiting(hash, here.now).next().is_none() {
        true => lines.forget(hash),
        false => lines.keep_for_a_while(hash, here.now),
    }
}

/// Ends the tours that come by a node, and returns their keys.
pub fn end_through(here: &mut Here<'_>, node: NodeIx) -> Vec<KeyHash> {
    let Some(process) = here.env.view.node(node).map(|it| it.process) else {
        return Vec::new();
    };
    let tours = here.replica.tours_mut().take_through(process);
    let end_one = |tour: Tour| {
        let hash = KeyHash::of(&tour.key);
        end(here, hash, &tour);
        hash
    };
    tours.into_iter().map(end_one).collect()
}

/// Sends the keys whose tours have lapsed back to the line, and returns them.
pub fn take_lapsed(here: &mut Here<'_>) -> Vec<KeyHash> {
    let lapsed = here.replica.tours_mut().take_lapsed(here.env.steady.now());
    let back_to_line = |tour: Tour| {
        let hash = KeyHash::of(&tour.key);
        here.env.counters.tours_lapsed += u64::from(tour.leader() == here.env.view.process());
        // In the line, each node soon learns which peer is late. A new tour would find that out stop by stop.
        here.replica.lines_mut().keep_for_a_while(hash, here.now);
        // The keys of a transaction would go on waiting for it.
        if !is_record(&tour.key) {
            here.replica.end_turn(here.env, hash, here.now);
        }
        hash
    };
    lapsed.into_iter().map(back_to_line).collect()
}

fn send(env: &mut Env, to: NodeIx, tour: &Tour, has_ended: bool) -> bool {
    let mut route = Vec::new();
    tour.route.iter().for_each(|it| it.encode(&mut route));
    let op = TourOp {
        key: &tour.key,
        lap: tour.lap,
        has_ended,
        route: &route,
    };
    env.push(to, Lane::Data, Call::Repair, &PeerOp::Tour(op))
}
