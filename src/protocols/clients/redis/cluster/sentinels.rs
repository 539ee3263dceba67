//! The nodes as Sentinels. Every node takes writes, so each client has a primary of its own.
//!
//! Clients ask several Sentinels and expect one answer. So the primary follows from the client's IP
//! address, by rendezvous hashing: when a node stops, only its own clients move. A node that has crashed
//! stays in the view for seconds, so SENTINEL also probes a node before it names it.

use std::cmp::Reverse;
use std::net::IpAddr;

use crate::cluster::membership::{RedisAddress, State};
use crate::cluster::{NodeIx, View};
use crate::hash::{KeyHash, splitmix64};

/// The name that MASTERS lists, which is the usual one. The other subcommands accept any.
pub const DEFAULT_NAME: &[u8] = b"mymaster";

/// The channel on which Sentinels announce a new primary.
pub const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// What a node makes of a request that asks for nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Answered,
    /// Its process has ended, or is a new one.
    Refused,
    Silent,
}

/// The distinct addresses of the nodes that serve clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sentinels(pub Vec<RedisAddress>);

impl Sentinels {
    pub fn of(view: &View) -> Self {
        let mut addresses = Vec::from_iter(serving(view).map(|(_, address)| address.clone()));
        addresses.sort();
        addresses.dedup();
        Self(addresses)
    }

    pub fn primary_of(&self, client: Option<IpAddr>) -> Option<&RedisAddress> {
        self.0.iter().max_by_key(|address| weight(client, address))
    }
}

/// The nodes that a client prefers to the one at `own`, best first.
pub fn preferred_to(
    own: &RedisAddress,
    client: Option<IpAddr>,
    view: &View,
) -> Vec<(NodeIx, RedisAddress)> {
    let mut nodes = Vec::from_iter(serving(view).map(|(node, address)| (node, address.clone())));
    nodes.sort_by_cached_key(|(_, address)| Reverse(weight(client, address)));
    nodes.into_iter().take_while(|it| it.1 != *own).collect()
}

fn serving(view: &View) -> impl Iterator<Item = (NodeIx, &RedisAddress)> {
    view.nodes()
        .filter(|(_, node)| node.state == State::Alive && !node.draining)
        .filter_map(|(ix, node)| Some((ix, node.redis_address.as_ref()?)))
}

fn weight(client: Option<IpAddr>, RedisAddress { host, port }: &RedisAddress) -> u64 {
    let client = client
        .map(|ip| ip.to_canonical().to_string())
        .unwrap_or_default();
    splitmix64(KeyHash::of(format!("{client} {host} {port}").as_bytes()).0)
}

/// The primary that a connection knows of.
#[derive(Debug)]
pub struct KnownPrimary {
    pub name: Box<[u8]>,
    pub address: RedisAddress,
    pub client: Option<IpAddr>,
}

impl KnownPrimary {
    /// Follows the cluster. Returns the message for [`SWITCH_CHANNEL`], if the primary has changed.
    pub fn switch(&mut self, sentinels: &Sentinels) -> Option<Vec<u8>> {
        let new = sentinels
            .primary_of(self.client)
            .filter(|&new| *new != self.address)?;
        let old = std::mem::replace(&mut self.address, new.clone());
        let addresses = format!(" {} {} {} {}", old.host, old.port, new.host, new.port);
        Some([&self.name, addresses.as_bytes()].concat())
    }
}
