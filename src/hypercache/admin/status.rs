//! `/cluster/status`: every member with its figures.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::health::{ClusterFacts, MemberFacts};
use crate::node::figures::Figures;
use crate::node::lost::LostMember;
use crate::server::ApiError;
use crate::telemetry::peers::PeerCounts;
use crate::telemetry::refusals::RefusalUsage;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    /// The node that answers. Everything but the members' figures is its view.
    pub node: String,
    pub replication: usize,
    /// The rule of the placement.
    pub partners: String,
    /// See [`Settings::members_min`](crate::settings::Settings::members_min).
    pub members_min: usize,
    /// The IDs of the seeds that are no members.
    pub absent_seeds: Vec<String>,
    /// Those that any member remembers.
    pub lost_members: Vec<LostMember>,
    pub joining: bool,
    pub fenced: bool,
    pub majority_lost: bool,
    /// `None` if the release lacks the setting.
    pub full_grace_seconds: Option<u64>,
    /// See [`Awaited`](crate::cluster::membership::Awaited).
    pub awaited: Vec<String>,
    pub awaited_seconds_left: u64,
    pub misplaced: Vec<String>,
    /// The zone whose loss would stop writes; empty if there is none.
    pub critical_zone: String,
    /// The listed nodes for lack of which the node founds no cluster.
    pub missing_founders: Vec<String>,
    pub rebalancing: bool,
    /// Partitions with too many dead owners for a quorum.
    pub partitions_without_quorum: usize,
    pub members: Vec<Member>,
    /// The sums of all members.
    pub refusals: Vec<RefusalUsage>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Member {
    pub id: String,
    pub zone: String,
    pub state: String,
    pub draining: bool,
    /// Whether it was asked for its figures and did not answer.
    pub silent: bool,
    /// `None` if it is dead or silent, or runs a release that does not tell them.
    pub figures: Option<Figures>,
}

impl Member {
    /// Its state in one word; `alive` if all is well.
    pub fn condition(&self) -> &str {
        self.facts().condition()
    }

    fn facts(&self) -> MemberFacts<'_> {
        let figures = self.figures.as_ref();
        MemberFacts {
            state: &self.state,
            draining: self.draining,
            silent: self.silent,
            unready: figures.and_then(|it| it.unready.as_deref()),
            has_broken_links: figures.is_some_and(|it| !it.broken_links.is_empty()),
        }
    }
}

impl Status {
    pub(super) fn facts(&self) -> ClusterFacts<'_> {
        ClusterFacts {
            joining: self.joining,
            fenced: self.fenced,
            majority_lost: self.majority_lost,
            rebalancing: self.rebalancing,
            has_critical_zone: !self.critical_zone.is_empty(),
            members: self.members.iter().map(Member::facts).collect(),
        }
    }

    /// The network to a member, as all others see it. `None` if none tells.
    pub fn network_to(&self, member: &Member) -> Option<PeerCounts> {
        let others = self.members.iter().flat_map(|other| &other.figures);
        let seen = others.filter_map(|figures| figures.peers.get(&member.id).copied());
        seen.reduce(PeerCounts::with)
    }

    /// Reads what the [collector](super::reports::Collector) returns. Of the figures, a report for
    /// the dashboard has only those that the verdict needs.
    pub(super) fn of(collected: &Value) -> Result<Self, ApiError> {
        let unreadable = |_| ApiError::internal("the reports could not be read");
        let mut status = Self::deserialize(collected).map_err(unreadable)?;
        for (index, member) in status.members.iter_mut().enumerate() {
            let entry = &collected["members"][index];
            member.silent = matches!(entry["reporting"].as_str(), Some("late" | "silent"));
            let figures = Figures::deserialize(&entry["report"]).ok();
            member.figures = figures.filter(|_| !member.silent);
        }
        status.refusals = status.sum_refusals();
        status.lost_members = status.gather_lost_members();
        Ok(status)
    }

    fn gather_lost_members(&self) -> Vec<LostMember> {
        let figures = self.members.iter().flat_map(|member| &member.figures);
        let mut lost = Vec::from_iter(figures.flat_map(|it| &it.lost_members).cloned());
        lost.retain(|it| self.members.iter().all(|member| member.id != it.id));
        lost.sort_unstable();
        lost.dedup_by(|next, last| next.id == last.id);
        lost
    }

    /// The cure and the client are those of the member that has refused most in the last minute.
    fn sum_refusals(&self) -> Vec<RefusalUsage> {
        let figures = self.members.iter().flat_map(|member| &member.figures);
        let mut rows = Vec::from_iter(figures.flat_map(|it| &it.refusals));
        rows.sort_by_key(|it| (&it.reason, Reverse(it.last_minute)));
        let sum = |rows: &[&RefusalUsage]| {
            let commands = BTreeSet::from_iter(rows.iter().flat_map(|it| &it.commands));
            RefusalUsage {
                commands: commands.into_iter().cloned().collect(),
                count: rows.iter().map(|it| it.count).sum(),
                last_minute: rows.iter().map(|it| it.last_minute).sum(),
                client: rows.iter().find_map(|it| it.client.clone()),
                ..rows[0].clone()
            }
        };
        rows.chunk_by(|one, next| one.reason == next.reason)
            .map(sum)
            .collect()
    }

    pub(super) fn hide_clients(&mut self) {
        let figures = self.members.iter_mut().flat_map(|it| &mut it.figures);
        for row in figures
            .flat_map(|it| &mut it.refusals)
            .chain(&mut self.refusals)
        {
            row.client = None;
        }
    }
}
