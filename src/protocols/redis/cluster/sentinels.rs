//! The nodes as Sentinels. Every node takes writes, so each client has a primary of its own.
//!
//! Clients ask several Sentinels and expect one answer. So the primary follows from the client's IP
//! address, by rendezvous hashing: when a node stops, only its own clients move. A node that has crashed
//! stays in the view for seconds, so SENTINEL also probes a node before it names it.
//!
//! With `HYPERCACHE_SENTINEL_LOCAL_ZONE`, a node prefers its own zone, so only the nodes of one zone agree.

use std::cmp::Reverse;
use std::net::IpAddr;

use crate::cluster::membership::{RedisAddress, State};
use crate::cluster::zone::Zone;
use crate::cluster::{NodeIx, View};
use crate::hash::{KeyHash, splitmix64};

/// The channel on which Sentinels announce a new primary.
pub const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// Whether clients subscribe to this channel at a Sentinel.
pub fn is_channel(name: &[u8]) -> bool {
    matches!(
        name,
        SWITCH_CHANNEL
            | b"+replica-reconf-done"
            | b"+slave-reconf-done"
            | b"+slave"
            | b"+sdown"
            | b"-sdown"
            | b"+reboot"
            | b"+sentinel"
    )
}

/// What a node makes of a request that asks for nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    Answered,
    /// Its process has ended, or is a new one.
    Refused,
    Silent,
}

/// The distinct addresses of the nodes that serve clients, with their zones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sentinels(pub Vec<(RedisAddress, Zone)>);

impl Sentinels {
    pub fn of(view: &View) -> Self {
        let mut nodes =
            Vec::from_iter(serving(view).map(|(_, address, zone)| (address.clone(), zone)));
        nodes.sort_by(|one, other| one.0.cmp(&other.0));
        nodes.dedup_by(|one, other| one.0 == other.0);
        Self(nodes)
    }

    pub fn primary_of(&self, client: Asker) -> Option<&RedisAddress> {
        let best = self.0.iter().max_by_key(|it| client.rank(&it.0, it.1));
        best.map(|(address, _)| address)
    }

    /// The primaries that the client would get in each zone, if its zone matters.
    pub fn zonal_primaries(&self, client: Asker) -> Vec<RedisAddress> {
        let mut nodes = Vec::from_iter(self.0.iter().filter(|_| client.zone.is_some()));
        nodes.sort_by_cached_key(|&it| (it.1.name(), Reverse(client.rank(&it.0, it.1))));
        nodes.dedup_by_key(|it| it.1);
        nodes.into_iter().map(|it| it.0.clone()).collect()
    }
}

/// What a client's primary depends on.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    pub ip: Option<IpAddr>,
    /// The zone whose nodes come first.
    pub zone: Option<Zone>,
}

impl Asker {
    fn rank(self, RedisAddress { host, port }: &RedisAddress, zone: Zone) -> (bool, u64) {
        let ip = self.ip.map(|ip| ip.to_canonical().to_string());
        let text = format!("{} {host} {port}", ip.unwrap_or_default());
        (
            self.zone == Some(zone),
            splitmix64(KeyHash::of(text.as_bytes()).0),
        )
    }
}

/// The nodes that a client prefers to the one at `own`, best first.
pub fn preferred_to(own: &RedisAddress, client: Asker, view: &View) -> Vec<(NodeIx, RedisAddress)> {
    let mut nodes = Vec::from_iter(serving(view));
    nodes.sort_by_cached_key(|&(_, address, zone)| Reverse(client.rank(address, zone)));
    let better = nodes.into_iter().take_while(|it| it.1 != own);
    better.map(|it| (it.0, it.1.clone())).collect()
}

fn serving(view: &View) -> impl Iterator<Item = (NodeIx, &RedisAddress, Zone)> {
    view.nodes()
        .filter(|(_, node)| node.state == State::Alive && !node.draining)
        .filter_map(|(ix, node)| Some((ix, node.redis_address.as_ref()?, node.zone)))
}

/// The primary that a connection knows of.
#[derive(Debug)]
pub struct KnownPrimary {
    pub names: Vec<Box<[u8]>>,
    pub address: RedisAddress,
    /// A subscriber may use any of [these](Sentinels::zonal_primaries), and a crashed one announces nothing.
    pub alternatives: Vec<RedisAddress>,
    pub client: Asker,
}

impl KnownPrimary {
    /// Follows the cluster. Returns what follows the name on [`SWITCH_CHANNEL`], if the primary has changed.
    pub fn switch(&mut self, sentinels: &Sentinels) -> Option<String> {
        let new = sentinels.primary_of(self.client)?;
        let old = std::mem::replace(&mut self.address, new.clone());
        let mut gone = std::mem::replace(
            &mut self.alternatives,
            sentinels.zonal_primaries(self.client),
        );
        gone.retain(|address| sentinels.0.iter().all(|it| it.0 != *address));
        let old = Some(old).filter(|old| old != new).or(gone.pop())?;
        Some(format!(
            " {} {} {} {}",
            old.host, old.port, new.host, new.port
        ))
    }
}
