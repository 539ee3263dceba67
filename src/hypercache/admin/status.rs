//! `/cluster/status`: every member with its figures, which this node collects over the peer port.

use std::rc::Rc;

use serde::{Deserialize, Serialize};

use crate::cluster::View;
use crate::cluster::membership::{Stage, State};
use crate::commands::Consistency;
use crate::hash::PartitionId;
use crate::node::core::peer_links::address_of;
use crate::node::figures::{Figures, KNOWS_FIGURES};
use crate::peers::FIGURES_PATH;
use crate::peers::calls::{Call, PeerCalls};
use crate::runtime::{self, oneshot};
use crate::server::ApiError;

/// How many of these requests may be in progress. Each has a connection to every member.
const REQUESTS_MAX: usize = 8;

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

/// Counts the requests in progress by its references.
#[derive(Default)]
pub struct Collector(Rc<()>);

impl Collector {
    pub async fn status(
        &self,
        view: &View,
        own: Figures,
        calls: &PeerCalls,
    ) -> Result<Status, ApiError> {
        let permit = Rc::clone(&self.0);
        if Rc::strong_count(&permit) > REQUESTS_MAX + 1 {
            return Err(ApiError::unavailable(
                "too many status requests are in progress; try again",
            ));
        }
        let mut asked = Vec::new();
        for node in view.members() {
            let answers =
                *node.id != own.node && node.state != State::Dead && node.protocol >= KNOWS_FIGURES;
            asked.push((node, answers.then(|| ask(calls.begin(&address_of(node))))));
        }
        let mut members = Vec::new();
        for (node, answer) in asked {
            let was_asked = answer.is_some();
            let figures = match answer {
                Some(answer) => answer.await.ok(),
                None => Some(own.clone()),
            };
            // An address may lead to another node by now.
            let figures = figures.filter(|figures| figures.node == *node.id);
            members.push(Member {
                id: node.id.to_string(),
                zone: node.zone.name().to_owned(),
                state: node.state.name().to_owned(),
                draining: node.draining,
                silent: was_asked && figures.is_none(),
                figures,
            });
        }
        Ok(Status {
            node: own.node,
            replication: view.replication_wanted(),
            joining: !view.joined(),
            fenced: view.fenced(),
            rebalancing: view.stage() != Stage::Settled,
            partitions_without_quorum: partitions_without_quorum(view),
            members,
        })
    }
}

/// Asks a peer for its figures. The receiver fails if the peer does not tell them in time.
fn ask(mut call: Call) -> oneshot::Receiver<Figures> {
    let (reply, answer) = oneshot::channel();
    runtime::spawn(async move {
        if let Ok(body) = call.send("GET", FIGURES_PATH, &[]).await
            && let Ok(figures) = serde_json::from_slice(&body)
        {
            let _ = reply.send(figures);
        }
    });
    answer
}

pub(super) fn partitions_without_quorum(view: &View) -> usize {
    let partitions = PartitionId::all();
    partitions.filter(|&one| !has_quorum(view, one)).count()
}

fn has_quorum(view: &View, partition: PartitionId) -> bool {
    let owners = view.owners(partition);
    let nodes = owners.iter().filter_map(|&owner| view.node(owner));
    nodes.filter(|node| node.state != State::Dead).count()
        >= Consistency::Quorum.needed(owners.len())
}
