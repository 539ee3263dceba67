//! What the owners of a transaction's keys owe it, and how they have answered its writes. Each node counts once, whichever
//! keys it owns.

use crate::cluster::env::{Env, Targets};
use crate::cluster::view::NodeIx;
use crate::commands::Consistency;

#[derive(Debug, Default)]
pub(super) struct Owners {
    all: Vec<Owner>,
    is_mid_answer: bool,
}

#[derive(Debug, Default)]
pub(super) struct Owner {
    node: NodeIx,
    /// The answers on keys that it owes in this round.
    pub owed: u32,
    /// Whether it may lack one of the writes.
    pub has_failed: bool,
    /// Whether that is because it is pulling an item.
    pub is_pulling: bool,
    /// Whether it does not hold one of their partitions.
    pub is_copying: bool,
    /// Whether it is too far behind to keep the lines of keys.
    pub is_behind: bool,
}

impl Owners {
    pub fn get(&mut self, node: NodeIx) -> &mut Owner {
        let known = self.all.iter().position(|it| it.node == node);
        let position = known.unwrap_or_else(|| {
            self.all.push(Owner {
                node,
                ..Owner::default()
            });
            self.all.len() - 1
        });
        &mut self.all[position]
    }

    pub fn count_answer(&mut self, node: NodeIx) {
        let owner = self.get(node);
        owner.owed -= 1;
        self.is_mid_answer = owner.owed > 0;
    }

    /// Whether more answers of the same owner follow the one just counted. There is then nothing to look at yet.
    pub fn take_mid_answer(&mut self) -> bool {
        std::mem::take(&mut self.is_mid_answer)
    }

    pub fn begin_round(&mut self) {
        self.is_mid_answer = false;
        for owner in &mut self.all {
            *owner = Owner {
                node: owner.node,
                is_behind: owner.is_behind,
                ..Owner::default()
            };
        }
    }

    /// The owners that owe answers, each with their number.
    pub fn open(&self) -> impl Iterator<Item = (NodeIx, u32)> {
        let open = self.all.iter().filter(|it| it.owed > 0);
        open.map(|it| (it.node, it.owed))
    }

    pub fn is(&self, node: NodeIx, is_so: impl Fn(&Owner) -> bool) -> bool {
        self.any(|other, it| other == node && is_so(it))
    }

    pub fn any(&self, is_so: impl Fn(NodeIx, &Owner) -> bool) -> bool {
        self.all.iter().any(|it| is_so(it.node, it))
    }

    /// Whether a quorum of these owners has stored all writes.
    pub fn have_stored(&self, targets: &Targets) -> bool {
        self.suffice(targets, |it| it.has_failed || it.owed > 0)
    }

    /// Whether that is worth waiting for. A slow owner is not, if another try could reach the one that has failed.
    pub fn may_store(&self, env: &Env, targets: &Targets) -> bool {
        let has_failure = (self.all.iter()).any(|it| it.has_failed && env.is_in_reach(it.node));
        self.suffice(targets, |it| {
            it.has_failed || has_failure && it.owed > 0 && env.is_slow(it.node)
        })
    }

    fn suffice(&self, targets: &Targets, is_left_out: impl Fn(&Owner) -> bool) -> bool {
        let stored = targets.filter(targets.all(), |node| !self.is(node, &is_left_out));
        let held = targets.filter(stored, |node| !self.is(node, |it| it.is_copying));
        targets.suffice(Consistency::Quorum, stored, held)
    }
}
