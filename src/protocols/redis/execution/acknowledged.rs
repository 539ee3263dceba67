//! How many owners are known to have a connection's writes, for WAIT.
//!
//! A write is answered only once enough owners have it. So the count follows from its consistency
//! level and the cluster, and needs no message. It is a lower bound: usually all owners have it.

use super::Command;
use super::command::Group;
use crate::cluster::View;
use crate::commands::Consistency;
use crate::redis::parser::Args;
use crate::redis::time::ExpiryUnit;
use crate::server::Context;
use crate::settings::Settings;

/// Covers the writes since the last WAIT or, if there are none, those that it covered.
#[derive(Debug, Default)]
pub struct Acknowledged {
    /// The least of each count over these writes.
    least: Option<Counts>,
    /// The version of the view and the level of the last write, unless a WAIT came after it.
    last: Option<(u64, Consistency)>,
}

#[derive(Clone, Copy, Debug)]
struct Counts {
    /// The owners that have acknowledged a write.
    owners: u16,
    /// Those plus the [`losses`] so far. Any later loss may be that of one of the owners.
    with_losses: [u16; 2],
}

impl Counts {
    fn of(level: Consistency, view: &View) -> Self {
        let owners = view.level_for(level).needed(view.fewest_owners()) as u16;
        let with_losses = losses(view).map(|lost| lost.saturating_add(owners));
        Self {
            owners,
            with_losses,
        }
    }
}

/// How many nodes are dead, and how many are dead or have yet to copy their data. The second count
/// alone would miss the death of a node that has caught up sooner than this one heard of it.
fn losses(view: &View) -> [u16; 2] {
    let mut losses = [0; 2];
    for (ix, node) in view.nodes().filter(|(_, node)| node.placed) {
        losses[0] += u16::from(!view.reachable(ix));
        losses[1] += u16::from(!view.reachable(ix) || !node.holding);
    }
    losses
}

#[inline]
fn configured(settings: &Settings) -> Consistency {
    (settings.redis_consistency).unwrap_or(settings.write_consistency)
}

/// Whether a write does not depend on what its key holds. Any other needs only a quorum.
fn is_plain(command: &Command, args: Args<'_>) -> bool {
    match command.name {
        "set" => args.len() == 3 || args.len() == 5 && ExpiryUnit::of_option(args.get(3)).is_some(),
        "mset" => args.len() == 3,
        name => matches!(name, "setex" | "psetex"),
    }
}

impl Acknowledged {
    /// Notes a command that writes, or an EXEC of such commands.
    #[inline]
    pub fn note(&mut self, command: &Command, args: Args<'_>, context: &Context<'_>) {
        let level = match (command.group, configured(context.settings)) {
            (Group::PubSub, _) => return,
            // A flush is answered even if no other node has confirmed it.
            (Group::Server, _) => Consistency::One,
            (_, Consistency::All) if !is_plain(command, args) => Consistency::Quorum,
            (_, level) => level,
        };
        if self.last != Some((context.view.version(), level)) {
            self.note_level(level, context.view);
        }
    }

    #[cold]
    fn note_level(&mut self, level: Consistency, view: &View) {
        let new = Counts::of(level, view);
        let old = self.last.replace((view.version(), level)).and(self.least);
        self.least = Some(old.map_or(new, |old| Counts {
            owners: old.owners.min(new.owners),
            with_losses: [0, 1].map(|it| old.with_losses[it].min(new.with_losses[it])),
        }));
    }

    /// Notes that one of the writes has failed. It may be on a single owner.
    pub fn note_failure(&mut self) {
        self.least = Some(Counts {
            owners: 1,
            with_losses: [1; 2],
        });
    }

    /// The number of owners beyond the first.
    pub fn replicas(&self, context: &Context<'_>) -> u16 {
        let view = context.view;
        if !view.joined() || view.fenced() {
            return 0;
        }
        let now = Counts::of(configured(context.settings), view);
        let least = self.least.unwrap_or(now);
        let lost = least.with_losses.into_iter().zip(losses(view));
        let left = lost.fold(least.owners, |left, (sum, lost)| {
            left.min(sum.saturating_sub(lost))
        });
        let reachable = view.nodes().filter(|(ix, _)| view.reachable(*ix)).count() as u16;
        let owners = left.min(now.owners).min(reachable);
        owners.saturating_sub(1)
    }

    /// Lets the next write begin a new count.
    pub fn end(&mut self) {
        self.last = None;
    }
}
