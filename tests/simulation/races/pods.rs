//! Real membership for the nodes of a [`Race`]. Gossip and views arrive in any order, and about as late as frames.

use std::sync::Arc;

use hypercache_data::cluster::coordinator::Lane;
use hypercache_data::cluster::invalidation::{self, Ledger};
use hypercache_data::cluster::membership::{
    Action, Config, Identity, Membership, Message, ProcessId, Seed, State,
};
use hypercache_data::cluster::view::{Placements, Views};
use hypercache_data::cluster::zone::Zone;

use super::{Race, ix};
use crate::rounds::Invalidation;

const HEARTBEAT_MS: u64 = 200;
pub const GRACE_MS: u64 = 10 * HEARTBEAT_MS;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Phase {
    Starting,
    Ready,
    Draining,
    Abstaining,
    Stopped,
}

struct Pod {
    phase: Phase,
    membership: Membership,
    invalidation: Invalidation,
    views: Views,
}

pub struct Pods {
    pods: Vec<Option<Pod>>,
    seeds: usize,
    placements: Placements,
    /// Messages on their way, each with its receiver.
    gossip: Vec<(usize, Message)>,
}

fn id(pod: usize) -> Arc<str> {
    format!("n{pod}").into()
}

fn number(id: &str) -> usize {
    id[1..].parse().unwrap()
}

impl Pods {
    /// Starts the first `seeds` nodes anew, and stops the others.
    pub fn install(race: &mut Race, seeds: usize) -> Self {
        let mut pods = Self {
            pods: race.nodes.iter().map(|_| None).collect(),
            seeds,
            placements: Placements::default(),
            gossip: Vec::new(),
        };
        race.stopped = (0..race.nodes.len()).collect();
        (0..seeds).for_each(|pod| pods.start(race, pod));
        pods
    }

    pub fn phase(&self, pod: usize) -> Phase {
        self.pods[pod]
            .as_ref()
            .map_or(Phase::Stopped, |it| it.phase)
    }

    pub fn ready(&self) -> Vec<usize> {
        (0..self.pods.len())
            .filter(|&pod| self.phase(pod) == Phase::Ready)
            .collect()
    }

    /// Whether no pod is starting or stopping, and no owners change.
    pub fn are_settled(&self) -> bool {
        let count = self.ready().len();
        self.pods.iter().flatten().all(|pod| {
            let members = pod
                .membership
                .members()
                .filter(|it| it.state == State::Alive && it.standing.holding);
            pod.phase == Phase::Ready && pod.membership.placed() && members.count() == count
        })
    }

    pub fn start(&mut self, race: &mut Race, pod: usize) {
        race.lives[pod] += 1;
        let identity = Identity {
            id: id(pod),
            peer_address: id(pod),
            client_address: id(pod),
            cluster_port: None,
            process: ProcessId::new(race.now, race.rng.next_u64()),
        };
        let config = Config {
            heartbeat_ms: HEARTBEAT_MS,
            gossip_interval_ms: HEARTBEAT_MS,
            dead_grace_ms: GRACE_MS,
            zone: Zone::parse(&format!("zone-{}", pod % 3)).unwrap(),
            ..crate::configs::MEMBERSHIP
        };
        let seeds = (0..self.seeds).map(|seed| Seed {
            id: Some(id(seed)),
            address: id(seed),
        });
        let mut membership =
            Membership::new(config, identity, race.now.0, seeds.collect(), race.now.0);
        membership.clock_mut().set_wall(race.now.0, race.now);
        let mut views = Views::new(3, config.virtual_nodes);
        for other in 0..self.pods.len() {
            assert_eq!(views.number(&id(other)), Some(ix(other)));
        }
        let invalidation = Invalidation::new(Ledger::default());
        let view = views.of(&membership, invalidation.ledger(), &mut self.placements);
        race.nodes[pod] = race.node_with(pod, Arc::new(view));
        race.stopped.retain(|&it| it != pod);
        self.pods[pod] = Some(Pod {
            phase: Phase::Starting,
            membership,
            invalidation,
            views,
        });
    }

    pub fn drain(&mut self, race: &mut Race, pod: usize) {
        let pod = self.pods[pod].as_mut().unwrap();
        pod.phase = Phase::Draining;
        pod.membership.drain(race.now.0, &mut race.rng);
    }

    /// Delivers about one in four messages.
    pub fn gossip(&mut self, race: &mut Race) {
        for (to, message) in std::mem::take(&mut self.gossip) {
            let Some(pod) = &mut self.pods[to] else {
                continue;
            };
            if race.rng.below(4) > 0 {
                self.gossip.push((to, message));
                continue;
            }
            let reply =
                pod.invalidation
                    .receive(&mut pod.membership, race.now.0, &mut race.rng, &message);
            self.gossip
                .extend(reply.map(|reply| (number(&message.from.id), reply)));
        }
    }

    /// Does what a pod's control thread does in a tick.
    pub fn control(&mut self, race: &mut Race, index: usize) {
        let Some(Pod {
            phase,
            membership,
            invalidation,
            views,
        }) = &mut self.pods[index]
        else {
            return;
        };
        let (core, now, rng) = (&mut race.nodes[index], race.now, &mut race.rng);
        membership.tick(now.0, rng);
        if core.view().version() != membership.version() {
            core.set_view(
                Arc::new(views.of(membership, invalidation.ledger(), &mut self.placements)),
                now,
            );
        }
        let (version, holding) = (
            core.view().version(),
            core.view().joined() && core.sync().missing() == 0,
        );
        if core.is_drained() {
            membership.set_drained(version);
        }
        membership.set_has_retired(!core.retired().is_empty());
        membership.follow(now.0, rng, version, holding);
        *phase = match *phase {
            Phase::Starting if holding && membership.is_reached() => Phase::Ready,
            Phase::Draining
                if core.unsent() == 0
                    && membership.version() == version
                    && core.view().can_spare_me() =>
            {
                Phase::Abstaining
            }
            Phase::Abstaining if membership.abstain(now.0, rng) => {
                membership.leave(now.0);
                Phase::Stopped
            }
            phase => phase,
        };
        while let Some(action) = invalidation.poll_action(membership) {
            if let invalidation::Action::Member(Action::Send { to, message, .. }) = action {
                self.gossip.push((number(&to), *message));
            }
        }
        if *phase == Phase::Stopped {
            self.pods[index] = None;
            race.stop(index);
        }
    }
}

impl Race {
    /// Ends a process, and breaks its connections.
    fn stop(&mut self, node: usize) {
        self.stopped.push(node);
        self.followers
            .retain(|&(from, to), _| from != node && to != node);
        for ((from, to), flight) in self
            .flights
            .extract_if(.., |&(from, to), _| from == node || to == node)
        {
            self.nodes[from].failed(ix(to), Lane::Data, flight.sequence, self.now);
        }
    }
}
