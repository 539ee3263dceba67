//! What `hypercache status` makes of the members' knowledge. `tests/deploy/runbooks` runs the command itself.

use hypercache_data::cluster::membership::State;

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
        let reports_no_trouble = |id: &str| {
            world.up().any(|other| {
                let node = &world.nodes[other];
                node.id == id
                    && world.takes_writes(other)
                    && are_linked(world, pod, other)
                    && node.membership.broken_links().next().is_none()
            })
        };
        let are_well = view
            .members()
            .iter()
            .all(|it| it.state == State::Alive && reports_no_trouble(&it.id));
        Self {
            is_healthy: are_well && view.joined() && !view.fenced() && !view.is_rebalancing(),
            warns_of_zone: membership.critical_zone().is_some(),
        }
    }
}
