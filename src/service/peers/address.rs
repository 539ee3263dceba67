//! The addresses of a peer. Pure.
//!
//! A peer's advertised address is usually a host name, whose DNS record may be stale or missing.
//! Its observed source IP may belong to a router. Nodes keep both, and try the other if one fails.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

/// Where Istio's sidecar connects from in an IPv6 pod. For IPv4 it uses a loopback address.
const ISTIO_IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 6));

/// The IP address of the peer behind a connection that was accepted at `local`. `None` if it comes
/// from this host, as from a sidecar proxy: dialing that address would reach this node itself.
pub fn source(remote: IpAddr, local: Option<IpAddr>) -> Option<IpAddr> {
    let is_this_host = remote.is_loopback() || remote == ISTIO_IPV6 || Some(remote) == local;
    (!is_this_host).then_some(remote)
}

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
        let observed = self.observed.filter(|_| is_name)?;
        Some(SocketAddr::new(observed, port.parse().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_sidecar_is_not_that_of_a_peer() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (remote, local) in [
            ("10.0.0.1", "10.0.0.1"),
            ("fd00::1", "fd00::1"),
            ("127.0.0.6", "10.0.0.1"),
            ("::6", "fd00::1"),
        ] {
            assert_eq!(source(ip(remote), Some(ip(local))), None, "{remote}");
        }
        let peer = ip("10.0.0.2");
        assert_eq!(source(peer, Some(ip("10.0.0.1"))), Some(peer));
    }

    #[test]
    fn a_name_is_another_way_than_the_address_that_was_seen() {
        let listener = |advertised: &str, observed: Option<[u8; 4]>| {
            let observed = observed.map(IpAddr::from);
            PeerAddress {
                observed,
                ..advertised.into()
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
