//! `/cluster/status`: every member with its figures.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::figures::Figures;
use crate::server::ApiError;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    /// The node that answers. Everything but the members' figures is its view.
    pub node: String,
    pub replication: usize,
    pub joining: bool,
    pub fenced: bool,
    pub rebalancing: bool,
    /// Partitions with too many dead owners for a quorum.
    pub partitions_without_quorum: usize,
    pub members: Vec<Member>,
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

impl Status {
    /// Reads what the [collector](super::reports::Collector) returns.
    pub(super) fn of(collected: &Value) -> Result<Self, ApiError> {
        let unreadable = |_| ApiError::internal("the reports could not be read");
        let mut status = Self::deserialize(collected).map_err(unreadable)?;
        for (index, member) in status.members.iter_mut().enumerate() {
            let entry = &collected["members"][index];
            member.silent = matches!(entry["reporting"].as_str(), Some("late" | "silent"));
            let figures = Figures::deserialize(&entry["report"]).ok();
            member.figures = figures.filter(|_| !member.silent);
        }
        Ok(status)
    }
}
