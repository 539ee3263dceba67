//! The addresses of a peer. Pure.
//!
//! A peer's advertised address is usually a host name, whose DNS record may be stale or missing.
//! Its observed source IP may belong to a router. Nodes keep both, and try the other if one fails.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAddress {
    /// `host:port`.
    pub advertised: Arc<str>,
    /// Where it spoke from.
    pub observed: Option<IpAddr>,
}

impl From<&str> for PeerAddress {
    fn from(advertised: &str) -> Self {
        Self {
            advertised: Arc::from(advertised),
            observed: None,
        }
    }
}

impl PeerAddress {
    /// The peer's port at the observed address; `None` where the advertised address is an IP
    /// address anyway.
    pub fn observed_listener(&self) -> Option<SocketAddr> {
        let is_name = self.advertised.parse::<SocketAddr>().is_err();
        let (_, port) = self.advertised.rsplit_once(':')?;
        Some(SocketAddr::new(
            self.observed.filter(|_| is_name)?,
            port.parse().ok()?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_another_way_than_the_address_that_was_seen() {
        let listener = |advertised: &str, observed: Option<[u8; 4]>| {
            let observed = observed.map(IpAddr::from);
            let advertised = Arc::from(advertised);
            PeerAddress {
                advertised,
                observed,
            }
            .observed_listener()
        };
        let here = SocketAddr::from(([10, 0, 0, 1], 7946));
        assert_eq!(listener("node-1:7946", Some([10, 0, 0, 1])), Some(here));
        assert_eq!(listener("node-1:7946", None), None);
        assert_eq!(listener("10.0.0.2:7946", Some([10, 0, 0, 1])), None);
        assert_eq!(listener("node-1", Some([10, 0, 0, 1])), None);
    }
}
