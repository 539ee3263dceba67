//! Which names a request may give in `Host`.
//!
//! The owner of a web page can make its name resolve to 127.0.0.1 (DNS rebinding). A browser then lets the page read from
//! and write to a node that only the loopback guards. Such a request still has the page's name in `Host`.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::http;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hosts {
    Any,
    /// `localhost` and IP addresses, which nobody else can point here.
    Local,
    /// Also the name that the node tells its peers.
    LocalOr(String),
}

impl Hosts {
    /// Whether the request with this head may be served.
    #[inline]
    pub fn admit(&self, head: &[u8]) -> bool {
        *self == Self::Any || self.has_host_of(head)
    }

    #[inline(never)]
    fn has_host_of(&self, head: &[u8]) -> bool {
        let field = http::list(head, "Host").unwrap_or_default();
        let field = String::from_utf8_lossy(&field);
        let host = match field.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => host,
            _ => &field,
        };
        let is = |name: &str| host.trim_end_matches('.').eq_ignore_ascii_case(name);
        let in_brackets = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        // A browser always names a host.
        host.is_empty()
            || is("localhost")
            || host.parse::<Ipv4Addr>().is_ok()
            || in_brackets.is_some_and(|it| it.parse::<Ipv6Addr>().is_ok())
            || matches!(self, Self::LocalOr(name) if is(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(hosts: &Hosts, host: &str) -> bool {
        hosts.admit(format!("GET / HTTP/1.1\r\nhOsT: {host}\r\n\r\n").as_bytes())
    }

    #[test]
    fn local_hosts_are_localhost_and_addresses() {
        let local = [
            "localhost",
            "LOCALHOST.:1",
            "10.0.0.1:80",
            "[::1]",
            "[::1]:80",
            "",
        ];
        for host in local {
            assert!(admits(&Hosts::Local, host), "{host}");
        }
        for host in [
            "page.example:80",
            "localhost.example",
            "127.0.0.1.example",
            "[a]",
        ] {
            assert!(!admits(&Hosts::Local, host), "{host}");
            assert!(admits(&Hosts::Any, host), "{host}");
        }
    }

    #[test]
    fn peers_may_use_the_name_that_they_were_told() {
        let hosts = Hosts::LocalOr("node-1".into());
        assert!(admits(&hosts, "node-1:7946") && admits(&hosts, "localhost"));
        assert!(!admits(&hosts, "node-1.example:7946"));
    }
}
