//! A member: who it is, and whether it lives.

use std::net::IpAddr;
use std::sync::Arc;

use super::standing::{Places, Standing};
use crate::clock::UnixMs;
use crate::hash::CoreCount;

/// Identifies a process, even among those with the same node id. A smaller value most likely
/// started earlier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

impl ProcessId {
    /// Builds an id from the start time. Random bits from `chance` distinguish processes started in
    /// the same millisecond.
    pub fn new(started: UnixMs, chance: u64) -> Self {
        const CHANCE_BITS: u32 = 22;
        Self(started.0 << CHANCE_BITS | chance >> (u64::BITS - CHANCE_BITS))
    }
}

impl std::fmt::Display for ProcessId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Where a node serves clients of Redis Cluster, under slot placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPort {
    /// A name or an IP address, without brackets.
    pub host: Arc<str>,
    /// The port that all cores share. Core `i` also listens on `seed + 1 + i`.
    pub seed: u16,
    pub cores: CoreCount,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RedisAddress {
    /// A name or an IP address, without brackets.
    pub host: Arc<str>,
    pub port: u16,
}

/// A node's id, addresses and process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The node id.
    pub id: Arc<str>,
    /// Where peers reach it, `host:port`; a name is resolved on each connect.
    pub peer_address: Arc<str>,
    /// Where clients reach it.
    pub client_address: Arc<str>,
    /// Where clients of Redis Cluster reach it, if slots lead them there.
    pub cluster_port: Option<Arc<ClusterPort>>,
    /// The process running as this node.
    pub process: ProcessId,
}

/// A member's liveness, ordered by precedence within one incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// Responding.
    Alive,
    /// Failed a probe, but may still refute.
    Suspect,
    /// Presumed down, but keeps its place in the roster.
    Dead,
    /// Left permanently, or was removed after the grace period.
    Left,
}

impl State {
    /// The name in the public API, which reports Left as dead.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead | Self::Left => "dead",
        }
    }

    pub(in crate::cluster) fn is_probed(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    pub(super) fn is_placed(self) -> bool {
        self != Self::Left
    }
}

/// A member as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its id, addresses and process.
    pub identity: Identity,
    /// Its observed source IP.
    pub ip: Option<IpAddr>,
    /// Its liveness.
    pub state: State,
    /// Its SWIM incarnation, raised by restarts and refutations.
    pub incarnation: u64,
    /// Its last known rebalance status.
    pub standing: Standing,
    /// When it entered this state, on the state machine's clock (`now_ms` minus process stalls).
    pub since_ms: u64,
}

impl Member {
    pub(super) fn new(update: Update, since_ms: u64) -> Self {
        Self {
            identity: update.identity,
            ip: update.ip,
            state: update.state,
            incarnation: update.incarnation,
            standing: update.standing,
            since_ms,
        }
    }

    pub(super) fn enter(&mut self, state: State, now_ms: u64) {
        if self.state != state {
            self.state = state;
            self.since_ms = now_ms;
        }
    }

    /// The advertised peer address and the observed source IP.
    pub(super) fn address(&self) -> (Arc<str>, Option<IpAddr>) {
        (Arc::clone(&self.identity.peer_address), self.ip)
    }

    /// Whether it stands for a member of the first roster that nobody has met.
    pub(super) fn is_placeholder(&self) -> bool {
        self.identity.process == ProcessId::default()
    }

    /// Whether the member declared itself dead.
    pub(super) fn said_goodbye(&self) -> bool {
        self.state == State::Dead && self.standing.gone
    }

    pub(super) fn to_update(&self) -> Update {
        Update {
            identity: self.identity.clone(),
            ip: self.ip,
            state: self.state,
            incarnation: self.incarnation,
            standing: self.standing,
            places: Places::default(),
        }
    }
}

/// The sender's record of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update {
    /// The member.
    pub identity: Identity,
    /// Its observed source IP.
    pub ip: Option<IpAddr>,
    /// Its liveness.
    pub state: State,
    /// The incarnation `state` applies to.
    pub incarnation: u64,
    /// Its last known rebalance status.
    pub standing: Standing,
    /// Its role in the sender's rosters.
    pub places: Places,
}

impl Update {
    /// A placeholder for a roster member not met yet. Any real update overrides it.
    pub(super) fn of_nobody(id: Arc<str>, address: Arc<str>, places: Places) -> Self {
        Self {
            identity: Identity {
                id,
                peer_address: address,
                client_address: Arc::from(""),
                cluster_port: None,
                process: ProcessId::default(),
            },
            ip: None,
            state: State::Left,
            incarnation: 0,
            standing: Standing::default(),
            places,
        }
    }
}
