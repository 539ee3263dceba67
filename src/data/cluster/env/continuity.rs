//! Whether today's owners know every vote that was cast since an earlier view.
//!
//! If they do, an inquiry can go on under the present view. Planned operations see to that: an old roster and a
//! member that leaves both stop voting, and stay until all operations that began before have ended
//! (`membership::placing`, `membership::abstention`). A crash takes votes along.

use super::owner_set::OwnerSet;
use super::targets::Targets;
use crate::clock::Version;
use crate::cluster::membership::{Abstention, ProcessId, Stage};
use crate::cluster::view::{NodeIx, View};
use crate::mutation::{Mutation, planted};

/// Counts the views of one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ViewNumber(u64);

impl ViewNumber {
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// What one core remembers of its former views.
#[derive(Debug, Default)]
pub struct Continuity {
    /// Before this view, a roster that is gone may have voted.
    rosters_since: ViewNumber,
    /// Since when the old roster of a rebalance is known not to vote.
    closing_since: Option<ViewNumber>,
    /// By [`NodeIx`].
    voters: Vec<Voter>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Voter {
    /// The process that votes under this node's id.
    process: Option<ProcessId>,
    /// Before this view, another one may have voted.
    since: ViewNumber,
    /// The newest version that this core knew when a process last ended without having abstained.
    lost_up_to: Version,
}

impl Continuity {
    /// Follows the step from `old` to `view`. `newest` is the newest version that this core knows.
    pub fn follow(&mut self, old: &View, view: &View, number: ViewNumber, newest: Version) {
        if old.stage() == Stage::Switched && view.rosters() != old.rosters() {
            let has_finished = view.rosters().reading == old.rosters().reading;
            let closed = self.closing_since.take().filter(|_| has_finished);
            if !planted(Mutation::ForgetOldRoster) {
                self.rosters_since = closed.unwrap_or(number).max(self.rosters_since);
            }
        }
        if view.is_closing() {
            self.closing_since.get_or_insert(number);
        }
        if view.has_jumped_from(old) {
            self.rosters_since = number;
        }

        let count = view
            .nodes()
            .map(|(ix, _)| ix.index() + 1)
            .fold(self.voters.len(), usize::max);
        self.voters.resize(count, Voter::default());
        for (ix, voter) in (0..).map(NodeIx).zip(&mut self.voters) {
            let node = view
                .node(ix)
                .filter(|it| it.process != ProcessId::default());
            let voting = node
                .filter(|it| it.abstention != Abstention::Complete)
                .map(|it| it.process);
            let former = std::mem::replace(&mut voter.process, voting);
            if former.is_some() && former != voting {
                voter.since = number;
                if former != node.map(|it| it.process) {
                    voter.lost_up_to = newest;
                }
            }
        }
    }

    fn voter(&self, node: NodeIx) -> Voter {
        self.voters.get(node.index()).copied().unwrap_or_default()
    }

    /// Whether the present processes of `targets` have cast all votes since that view.
    pub fn is_unbroken(&self, since: ViewNumber, targets: &Targets) -> bool {
        // An owner that has stopped voting since then tells its votes itself, or is found unreachable.
        let has_successor = |owner| {
            let voter = self.voter(owner);
            voter.since > since && voter.process.is_some()
        };
        self.rosters_since <= since && targets.filter(targets.all(), has_successor).is_empty()
    }

    /// The owners that have cast no vote since that view.
    pub fn abstainers(&self, since: ViewNumber, targets: &Targets) -> OwnerSet {
        let abstains = |owner| {
            let voter = self.voter(owner);
            voter.since <= since && voter.process.is_none()
        };
        targets
            .filter(targets.all(), abstains)
            .when(!planted(Mutation::AbsentOwnerMayVote))
    }

    /// Whether an owner may have voted for a write of this version, and crashed. Its coordinator need never have
    /// heard of that process.
    pub fn may_lack_votes(&self, version: Version, targets: &Targets) -> bool {
        targets
            .filter(targets.all(), |owner| {
                self.voter(owner).lost_up_to >= version
            })
            .any()
    }
}
