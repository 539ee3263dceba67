//! Where the HTTP, management and peer listeners bind.
//!
//! An address that was not set opens every interface only if credentials guard its listener. Otherwise it is
//! the loopback, and the listener serves only local host names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::security::{AuthMode, ListenerTls};
use super::{ListenAddr, Settings};
use crate::tls::ClientAuth;

impl Settings {
    pub fn api_listener(&self) -> ListenAddr {
        loopback_unless(self.is_api_open(), &self.api_addr)
    }

    pub fn mgmt_listener(&self) -> ListenAddr {
        loopback_unless(self.is_mgmt_open(), &self.mgmt_addr)
    }

    pub fn peer_listener(&self) -> ListenAddr {
        let address = ListenAddr {
            host: self.dist_addr.host.as_deref().and_then(bound_for_peers),
            port: self.dist_addr.port,
        };
        loopback_unless(self.is_peer_port_open(), &address)
    }

    pub fn is_api_open(&self) -> bool {
        self.set_addresses.api || self.guards(self.security.api_tls.as_ref())
    }

    pub fn is_mgmt_open(&self) -> bool {
        self.set_addresses.mgmt || self.guards(self.security.mgmt_tls.as_ref())
    }

    /// A node that names other nodes cannot work without this port, so it stays open.
    pub fn is_peer_port_open(&self) -> bool {
        let security = &self.security;
        let has_token = !security.peer_token.is_empty() || security.peer_token_file.is_some();
        self.set_addresses.dist
            || has_token
            || self.guards(security.peer_tls.as_ref())
            || !self.seeds.is_empty()
            || self.listed_nodes().is_ok_and(|nodes| !nodes.is_empty())
    }

    /// Whether the callers of a listener with this TLS need credentials.
    fn guards(&self, tls: Option<&ListenerTls>) -> bool {
        let security = &self.security;
        let has_identities = !security.auth_token.is_empty()
            || security.auth_token_file.is_some()
            || security.auth_config.is_some()
            || security.oidc.is_some();
        let needs_certificate =
            tls.is_some_and(|it| it.client_ca.is_some() && it.client_auth == ClientAuth::Require);
        has_identities && security.auth_mode == AuthMode::Require || needs_certificate
    }
}

fn loopback_unless(is_open: bool, address: &ListenAddr) -> ListenAddr {
    match is_open {
        true => address.clone(),
        false => ListenAddr {
            host: Some(Ipv4Addr::LOCALHOST.to_string()),
            port: address.port,
        },
    }
}

/// The IP address to bind for the host that peers are told. Another name than the loopback's may not resolve
/// yet, so it stands for all addresses.
fn bound_for_peers(host: &str) -> Option<String> {
    let ip = match host.trim_end_matches('.').to_ascii_lowercase().as_str() {
        "localhost" | "localhost.localdomain" | "localhost4" => Ipv4Addr::LOCALHOST.into(),
        "localhost6" | "ip6-localhost" | "ip6-loopback" => Ipv6Addr::LOCALHOST.into(),
        // RFC 6761, section 6.3.
        name if name.ends_with(".localhost") => Ipv4Addr::LOCALHOST.into(),
        name => name.parse::<IpAddr>().ok()?,
    };
    Some(ip.to_string())
}
