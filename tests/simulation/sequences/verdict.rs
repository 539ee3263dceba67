//! What `hypercache status` makes of the members' knowledge. `tests/deploy/runbooks` runs the command itself.

use hypercache_data::cluster::health::{ClusterFacts, Finding, Health, MemberFacts, assess};

use super::links::are_linked;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub is_healthy: bool,
    pub warns_of_zone: bool,
}

impl Verdict {
    /// The pod asks each member for its report.
    pub fn through(world: &World, pod: usize) -> Self {
        let (view, membership) = (&world.nodes[pod].view, &world.nodes[pod].membership);
        let members = view.members().into_iter().map(|member| {
            let answering = world
                .up()
                .filter(|&other| are_linked(world, pod, other))
                .map(|other| &world.nodes[other])
                .find(|node| node.id == *member.id && !node.paused)
                .map(|node| &node.membership);
            MemberFacts {
                state: member.state.name(),
                draining: member.draining,
                silent: answering.is_none(),
                unready: answering.and_then(|it| it.draining().then_some("draining")),
                has_broken_links: answering.is_some_and(|it| it.broken_links().next().is_some()),
            }
        });
        let findings = assess(&ClusterFacts {
            joining: !view.joined(),
            fenced: view.fenced(),
            majority_lost: view.majority_lost(),
            rebalancing: view.is_rebalancing(),
            has_critical_zone: membership.critical_zone().is_some(),
            members: members.collect(),
        });
        Self {
            is_healthy: findings.values().all(|&it| it == Health::Healthy),
            warns_of_zone: findings.contains_key(&Finding::CriticalZone),
        }
    }
}
