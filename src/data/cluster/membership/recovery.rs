//! Recovery from a lost majority, at an operator's request.
//!
//! Every change of owners needs a live majority of the roster ([`super::placing`]). A node cannot
//! tell members that are gone for good from members beyond a network partition, so without a
//! majority it waits forever. Only an operator knows which is the case.
//!
//! [`Membership::recover`] removes the lost members and settles a roster of the survivors at once,
//! skipping the stages, whose quorums no longer exist. The new epoch is above any that this node
//! has heard of, so the other survivors adopt the roster as if they had missed a rebalance: they
//! sync all partitions before counting towards quorums. That needs nothing new from their release.
//! Replacements then join by an ordinary rebalance.
//!
//! If the removed members were only cut off, both sides now have a majority of their own roster.
//! When they meet, the greater epoch wins and the data is merged by version.
//!
//! With a majority, the same request only removes members that are [awaited](super::tenure), which is safe.
//! Before there is a cluster, it has the seeds found one without [most listed nodes](super::member_list).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Membership;
use super::member::{Member, State};
use super::message::Kind;
use super::situation::Situation;
use crate::cluster::placement::Placed;
use crate::cluster::rng::Rng;
use crate::cluster::zone::Zone;

/// Why a request to recover changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRecovered {
    /// This node has no roster yet.
    #[error("this node has not joined a cluster; send the request to a member")]
    Joining,
    /// It could not found a cluster even without the list of members.
    #[error(
        "this node cannot start a cluster yet; send the request to a seed, once most seeds are up and no longer wait for members with snapshots"
    )]
    NoFounder,
    /// This node is leaving.
    #[error("this node is draining; send the request to another member")]
    Draining,
    /// The cluster can remove members on its own.
    #[error(
        "this node reaches a majority, so the cluster removes dead members on its own after \
         HYPERCACHE_DEAD_GRACE"
    )]
    HasMajority,
    /// The request does not name exactly these members.
    #[error(
        "name exactly the owners that this node cannot reach, once you are sure that they have \
         stopped for good: lost={}",
        .0.join(",")
    )]
    WrongMembers(Vec<Arc<str>>),
}

impl Membership {
    /// The present and future owners that are dead or have left, in id order.
    pub fn unreachable_owners(&self) -> Vec<Arc<str>> {
        let mut down = self.members.ids_where(|state| !state.is_probed());
        down.retain(|id| self.situation().may_own(id));
        down
    }

    /// Makes the reachable members a cluster of their own. `lost` must name exactly the
    /// [unreachable owners](Self::unreachable_owners), which shows that the operator and this node
    /// see the same failure. With a majority, it must name the [awaited](Self::awaited) members.
    ///
    /// # Errors
    ///
    /// [`NotRecovered`] says why nothing was changed.
    pub fn recover(
        &mut self,
        now_ms: u64,
        rng: &mut Rng,
        lost: &[&str],
    ) -> Result<(), NotRecovered> {
        self.advance(now_ms);
        let is_staying = !self.has_stopped() && !self.draining() && !self.has_left();
        if is_staying && !self.missing_founders().is_empty() {
            return self.found_without(lost, rng);
        }
        // An awaited member may have returned since the last tick.
        self.judge_tenure();
        let unreachable = self.check_recovery(lost)?;
        let has_majority = !self.situation().is_majority_lost();
        for id in &unreachable {
            self.members.declare(id, State::Left);
        }
        if !has_majority {
            let epochs = self.members().map(|member| member.standing.epoch);
            let epoch = epochs
                .fold(self.situation().epoch(), u64::max)
                .saturating_add(1);
            let survivors = survivors(self.situation());
            // No majority of the old roster is left to end a stall's fence.
            self.fence.set_stalled(false);
            self.placing
                .force_roster(&mut self.members, epoch, survivors);
        }
        self.review(rng);
        for id in self.members.ids_where(State::is_probed) {
            let (address, ip) = self.members.others[&id].member.address();
            self.post(address, ip, self.compose_everything(Kind::Gossip));
        }
        Ok(())
    }

    fn check_recovery(&self, lost: &[&str]) -> Result<Vec<Arc<str>>, NotRecovered> {
        if !self.members.joined || self.has_stopped() {
            return Err(NotRecovered::Joining);
        }
        if self.draining() || self.members.me.state != State::Alive {
            return Err(NotRecovered::Draining);
        }
        let unreachable = match &self.awaited().members {
            _ if self.situation().is_majority_lost() => self.unreachable_owners(),
            awaited if awaited.is_empty() => return Err(NotRecovered::HasMajority),
            awaited => awaited.clone(),
        };
        check_names(lost, unreachable)
    }

    /// Founds a cluster without the listed nodes that are missing.
    fn found_without(&mut self, lost: &[&str], rng: &mut Rng) -> Result<(), NotRecovered> {
        check_names(lost, self.missing_founders())?;
        self.look_for_cluster(true);
        self.review(rng);
        self.joined().then_some(()).ok_or(NotRecovered::NoFounder)
    }
}

fn check_names(lost: &[&str], expected: Vec<Arc<str>>) -> Result<Vec<Arc<str>>, NotRecovered> {
    let named = BTreeSet::from_iter(lost.iter().copied());
    match named.into_iter().eq(expected.iter().map(|id| &**id)) {
        true => Ok(expected),
        false => Err(NotRecovered::WrongMembers(expected)),
    }
}

/// The live members that have the data. If there are none, all members that serve.
fn survivors(situation: Situation<'_>) -> Vec<Placed> {
    let mut survivors = situation.reading().members().to_vec();
    survivors.retain(|member| {
        member.id == situation.members.me.identity.id
            || situation
                .members
                .state_of(&member.id)
                .is_some_and(State::is_probed)
    });
    if !survivors.is_empty() {
        return survivors;
    }
    let others = situation.members.others.values().map(|peer| &peer.member);
    let serving = others.filter(|member| member.state.is_probed() && member.standing.serves());
    let place = |member: &Member| Placed {
        id: Arc::clone(&member.identity.id),
        zone: Zone::NONE,
    };
    serving.chain([&situation.members.me]).map(place).collect()
}
