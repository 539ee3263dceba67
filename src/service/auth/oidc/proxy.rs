//! The proxy between a node and its issuer: `HTTPS_PROXY` and `NO_PROXY`.
//!
//! ureq can read these itself, but it prefers `ALL_PROXY`, and its `NO_PROXY` knows neither the
//! subdomains of `example.com` nor networks, both of which Kubernetes clusters list.

use std::net::IpAddr;

use ureq::http::Uri;
use ureq::{Proxy, ProxyProtocol};

#[derive(Clone, Debug)]
pub struct HttpsProxy {
    proxy: Proxy,
    no_proxy: String,
}

impl HttpsProxy {
    /// The proxy that this process's environment names. One that cannot be used is logged.
    pub fn from_env() -> Option<Self> {
        let read = |name: &str| {
            let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let proxy = Self::new(&read("HTTPS_PROXY")?, &read("NO_PROXY").unwrap_or_default());
        if proxy.is_none() {
            // Without the value, which may have a password in it.
            tracing::warn!("HTTPS_PROXY is ignored: expected an http:// or https:// URL");
        }
        proxy
    }

    fn new(url: &str, no_proxy: &str) -> Option<Self> {
        let proxy = Proxy::new(url).ok()?;
        let no_proxy = no_proxy.to_ascii_lowercase();
        matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https)
            .then_some(Self { proxy, no_proxy })
    }

    /// The proxy for a URL, unless it is to be fetched directly.
    pub(super) fn for_url(&self, url: &str) -> Option<&Proxy> {
        let uri: Uri = url.parse().ok()?;
        let host = uri.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let with_port = format!("{host}:{}", uri.port_u16().unwrap_or(443));
        let mut entries = self.no_proxy.split(',').map(str::trim);
        let is_exempt = entries.any(|entry| covers(entry, &host) || covers(entry, &with_port));
        (url.starts_with("https://") && !is_exempt).then_some(&self.proxy)
    }
}

/// Whether an entry of `NO_PROXY` is `*`, the host, a domain above it, or its network.
fn covers(entry: &str, host: &str) -> bool {
    let domain = entry.trim_start_matches(['*', '.']);
    let below = host.strip_suffix(domain).filter(|_| !domain.is_empty());
    entry == "*"
        || below.is_some_and(|below| below.is_empty() || below.ends_with('.'))
        || is_in_network(entry, host) == Some(true)
}

fn is_in_network(network: &str, host: &str) -> Option<bool> {
    let (network, prefix_bits) = network.split_once('/')?;
    let same_bits = match (network.parse().ok()?, host.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(same_bits >= prefix_bits.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_exempts_hosts_domains_and_networks() {
        let no_proxy = "Example.com, .svc,10.96.0.0/12,fd00::/8,id.test:8443,";
        let proxy = HttpsProxy::new("proxy:3128", no_proxy).unwrap();
        for (url, is_proxied) in [
            ("https://example.com", false),
            ("https://id.EXAMPLE.com/keys", false),
            ("https://notexample.com", true),
            ("https://kubernetes.default.svc", false),
            ("https://10.100.0.1:6443", false),
            ("https://10.112.0.1", true),
            ("https://[fd00::1]", false),
            ("https://id.test:8443", false),
            ("https://id.test", true),
            ("http://id.test", false),
        ] {
            assert_eq!(proxy.for_url(url).is_some(), is_proxied, "{url}");
        }
        let all = HttpsProxy::new("http://proxy", "*").unwrap();
        assert!(all.for_url("https://id.test").is_none());
        assert!(HttpsProxy::new("socks5://proxy", "").is_none());
    }
}
