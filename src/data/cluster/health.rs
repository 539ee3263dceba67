//! The part of the cluster's verdict that follows from membership. Pure.
//!
//! The management listener adds the members' figures to it. The simulation checks that all nodes come to the same.

use std::collections::BTreeMap;

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Healthy,
    Rebalancing,
    Draining,
    /// It serves clients, but with less than its full redundancy or capacity.
    Degraded,
    /// The node that was asked has no cluster yet.
    Joining,
    /// Quorum requests fail, or soon will.
    Critical,
}

/// What one node knows of the cluster.
pub struct ClusterFacts<'a> {
    pub joining: bool,
    pub fenced: bool,
    pub majority_lost: bool,
    pub rebalancing: bool,
    pub has_critical_zone: bool,
    pub members: Vec<MemberFacts<'a>>,
}

/// What that node knows of a member, and what the member has reported to it.
pub struct MemberFacts<'a> {
    pub state: &'a str,
    pub draining: bool,
    pub silent: bool,
    pub unready: Option<&'a str>,
    pub has_broken_links: bool,
}

/// A number is a place in [`ClusterFacts::members`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    Joining,
    Fenced,
    MajorityLost,
    Rebalancing,
    CriticalZone,
    Member(usize),
    BrokenLinks(usize),
}

impl<'a> MemberFacts<'a> {
    /// Its state in one word; `alive` if all is well.
    pub fn condition(&self) -> &'a str {
        match self.unready {
            // It has left as planned.
            _ if self.state == "dead" && self.draining => "stopped",
            _ if self.state != "alive" => self.state,
            _ if self.silent => "silent",
            _ if self.draining => "draining",
            Some(why) => why,
            None => "alive",
        }
    }
}

/// All that is amiss, each with what the verdict would be for it alone.
pub fn assess(cluster: &ClusterFacts<'_>) -> BTreeMap<Finding, Health> {
    let mut findings = BTreeMap::new();
    let mut when =
        |holds: bool, finding, health| findings.extend(holds.then_some((finding, health)));
    when(cluster.joining, Finding::Joining, Health::Joining);
    // A node without a cluster has lost nothing.
    if !cluster.joining {
        when(cluster.fenced, Finding::Fenced, Health::Critical);
        when(
            cluster.majority_lost,
            Finding::MajorityLost,
            Health::Critical,
        );
    }
    when(
        cluster.rebalancing,
        Finding::Rebalancing,
        Health::Rebalancing,
    );
    when(
        cluster.has_critical_zone,
        Finding::CriticalZone,
        Health::Healthy,
    );
    for (at, member) in cluster.members.iter().enumerate() {
        let health = match member.condition() {
            "bootstrapping" => Health::Rebalancing,
            "draining" => Health::Draining,
            _ => Health::Degraded,
        };
        when(member.condition() != "alive", Finding::Member(at), health);
        // Either end finds the other silent, so a member that reaches both must not call the cluster healthy.
        when(
            member.has_broken_links,
            Finding::BrokenLinks(at),
            Health::Degraded,
        );
    }
    findings
}
