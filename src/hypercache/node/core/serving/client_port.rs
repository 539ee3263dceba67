//! The ports that clients connect to, and their protocols.

use crate::ClientProtocol;
use crate::redis::cluster::Port;

/// A port that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientPort {
    Http,
    Redis,
    /// One for clients of Redis Cluster.
    Cluster(Port),
    Memcached,
}

impl ClientPort {
    pub(super) fn protocol(self) -> ClientProtocol {
        match self {
            Self::Http => ClientProtocol::Http,
            Self::Redis | Self::Cluster(_) => ClientProtocol::Redis,
            Self::Memcached => ClientProtocol::Memcached,
        }
    }
}
