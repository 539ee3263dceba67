//! HTTP requests to one listener of a server.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::Agent;
use ureq::http::{Request, Uri};

use super::access::Access;
use super::failure::Failure;
use super::retry::retrying;
use crate::auth::mistakes::unquoted;
use crate::http_client;
use crate::namespace::Namespace;

/// The largest value in base64, with room to spare.
const RESPONSE_BYTES_MAX: u64 = 2 << 30;

/// A larger body is announced first. A server that refuses it midway may close the connection
/// before we read why.
const UNANNOUNCED_BYTES_MAX: usize = 1 << 20;

/// More than a copy uses at once: a few for each host, and the Go server has one host for each member.
const IDLE_CONNECTIONS_MAX: usize = 256;

pub struct Server {
    agent: Agent,
    /// Without credentials or a trailing slash, so it can be shown.
    url: String,
    authorization: Option<String>,
}

pub struct Response {
    pub status: u16,
    pub body: Vec<u8>,
    /// The server's URL, for errors.
    from: String,
}

/// Which listener of which server is at a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The client listener of a node.
    Node,
    /// The client listener of [the Go server](super::go_server).
    GoClients,
    GoManagement,
}

impl Server {
    /// `url` may have a user and password, and a path prefix. Its scheme defaults to `http`, and a
    /// port alone is one of this machine.
    pub fn new(url: &str, access: &Access) -> Result<Self, Failure> {
        let url = unquoted(url.trim()).unwrap_or(url.trim());
        let url = match url.trim_start_matches(':').parse::<u16>() {
            Ok(port) => &format!("localhost:{port}"),
            Err(_) => url,
        };
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (login, address) = match rest.rsplit_once('@') {
            Some((login, address)) => (Some(login), address),
            None => (None, rest),
        };
        let url = format!(
            "{}://{}",
            scheme.to_ascii_lowercase(),
            address.trim_end_matches('/')
        );
        // The paths of our requests would become part of a fragment.
        if url.contains('#') || !url.parse::<Uri>().is_ok_and(|uri| is_server(&uri)) {
            let url = url.split('?').next().unwrap_or_default();
            return Err(Failure::Usage(format!(
                "{url}: expected one URL such as http://localhost:8080"
            )));
        }
        // Below these, the paths of our requests would pass for keys.
        if ["/v1/cache/", "/v1/ns/"]
            .iter()
            .any(|path| format!("{url}/").contains(path))
        {
            return Err(Failure::Usage(format!(
                "{url}: leave out /v1/ and what follows; --namespace selects a namespace"
            )));
        }
        let is_visible = |token: &String| token.bytes().all(|byte| byte.is_ascii_graphic());
        let authorization = match (login, &access.token) {
            (Some(login), _) => {
                let login: Vec<u8> = percent_decode_str(login).collect();
                Some(format!("Basic {}", STANDARD.encode(login)))
            }
            (None, Some(token)) if is_visible(token) => Some(format!("Bearer {token}")),
            (None, Some(_)) => {
                let message = "the token has spaces or characters that are not visible ASCII";
                return Err(Failure::Usage(message.into()));
            }
            (None, None) => None,
        };
        let pair = access.cert_and_key_pem.as_ref();
        let pair = pair.map(|(cert, key)| (&cert[..], &key[..]));
        let config =
            http_client::client_with(access.ca_pem.as_deref(), pair, access.verifies_server)
                .map_err(|error| Failure::Usage(format!("a TLS file cannot be used: {error}")))?
                .timeout_global(Some(access.timeout))
                .max_idle_connections(IDLE_CONNECTIONS_MAX)
                .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
                .user_agent(concat!("hypercache/", env!("CARGO_PKG_VERSION")));
        Ok(Self {
            agent: config.build().into(),
            url,
            authorization,
        })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Plain HTTP with the same credentials at another `host:port`. A listen address without a
    /// host, such as `:7946`, is on this server's.
    pub fn at(&self, address: &str) -> Self {
        let uri: Uri = self.url.parse().unwrap_or_default();
        let url = match address.rsplit_once(':') {
            Some(("" | "0.0.0.0" | "[::]", port)) => {
                format!("http://{}:{port}", uri.host().unwrap_or_default())
            }
            _ => format!("http://{address}"),
        };
        Self {
            agent: self.agent.clone(),
            url,
            authorization: self.authorization.clone(),
        }
    }

    /// Sends one request. Any status is a response.
    pub fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &[u8])],
        body: &[u8],
    ) -> Result<Response, Failure> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{target}", self.url));
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization);
        }
        if body.len() > UNANNOUNCED_BYTES_MAX {
            request = request.header("Expect", "100-continue");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let invalid = |error| Failure::Usage(format!("the request cannot be sent: {error}"));
        let response = match method {
            "PUT" | "POST" => self.agent.run(request.body(body).map_err(invalid)?),
            _ => self.agent.run(request.body(()).map_err(invalid)?),
        };
        let (head, mut body) = response.map_err(|error| self.failure(&error))?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        Ok(Response {
            status: head.status.as_u16(),
            body: body.map_err(|error| self.failure(&error))?,
            from: self.url.clone(),
        })
    }

    pub fn get(&self, target: &str) -> Result<Response, Failure> {
        self.send("GET", target, &[], &[])
    }

    /// Like [`Server::send`], but tries again while the server is unreachable or busy.
    pub fn send_retrying(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &[u8])],
        body: &[u8],
    ) -> Result<Response, Failure> {
        retrying(|| match self.send(method, target, headers, body)? {
            response if is_transient(response.status) => Err(response.failure()),
            response => Ok(response),
        })
    }

    /// Finds out what the server is. Fails at once if it is unreachable.
    pub fn api(&self) -> Result<Api, Failure> {
        // A caller that may not read gets 403 from a route that exists.
        let exists = |target| match self.get(target)? {
            response if response.status == 401 => Err(response.failure()),
            response => Ok(response.status != 404 || response.message() == "key not found"),
        };
        if exists("/v1/scan?namespace=0&partitions=1")? {
            return Ok(Api::Node);
        }
        // A Go server that cannot list takes this for a key.
        match (exists("/v1/cache/keys?max=1")?, exists("/cluster/members")?) {
            (true, false) => Ok(Api::GoClients),
            (true, true) => Err(Failure::Failed(format!(
                "{} runs a release before 0.3.0, which is too old for this command; \
                 use the hypercache binary of release 0.11.0",
                self.url
            ))),
            (false, true) if !exists("/stats/cores")? => Ok(Api::GoManagement),
            (false, _) => Err(self.wrong_listener("client", 8080)),
        }
    }

    /// Like [`Server::api`], but fails unless the server serves clients.
    pub fn client_api(&self) -> Result<Api, Failure> {
        match self.api()? {
            Api::GoManagement => Err(self.wrong_listener("client", 8080)),
            api => Ok(api),
        }
    }

    pub fn has(&self, path: &str) -> Result<bool, Failure> {
        let quorum = [("X-Cache-Consistency", &b"QUORUM"[..])];
        match self.send_retrying("HEAD", path, &quorum, &[])? {
            response if response.status == 404 => Ok(false),
            response => response.ok().map(|_| true),
        }
    }

    pub fn wrong_listener(&self, expected: &str, port: u16) -> Failure {
        let has_path = self.url.parse::<Uri>().is_ok_and(|uri| uri.path() != "/");
        let advice = match has_path {
            true => "; leave out the path, unless a proxy needs it",
            false => "",
        };
        let hint = match self
            .url
            .parse::<Uri>()
            .is_ok_and(|uri| uri.port_u16() == Some(port))
        {
            true => "; a node logs its addresses in the line `serving`".to_owned(),
            false => format!(", whose default port is {port}"),
        };
        Failure::Failed(format!(
            "{} is not the {expected} listener of a node{hint}{advice}",
            self.url
        ))
    }

    fn failure(&self, error: &ureq::Error) -> Failure {
        let url = &self.url;
        match (http_client::tls_failure(error), error) {
            // How rustls reports a first byte that starts no TLS record.
            (Some(why), _) if why.contains("InvalidContentType") => Failure::Failed(format!(
                "{url} did not answer in TLS; does it need http://?"
            )),
            (Some(why), _) if why.contains("CaUsedAsEndEntity") => Failure::Failed(format!(
                "TLS with {url} failed: its certificate is marked as a CA, as `openssl req -x509` does by \
                 default. Make it again with `-addext basicConstraints=CA:FALSE` and give it with --cacert, \
                 or skip the check with --insecure"
            )),
            (Some(why), _) => Failure::Failed(format!(
                "TLS with {url} failed: {why}; see --cacert, --cert and --key"
            )),
            (None, ureq::Error::Protocol(_)) => Failure::Failed(format!(
                "{url} did not answer in HTTP; does it need https://, or is it a port of Redis or \
                 memcached? Only `copy` reads redis://"
            )),
            (None, ureq::Error::Io(error)) => unreachable(url, error),
            (None, error) => unreachable(url, error),
        }
    }
}

fn unreachable(url: &str, error: &dyn std::error::Error) -> Failure {
    let advice = match url.parse::<Uri>().is_ok_and(|uri| uri.port().is_none()) {
        true => {
            "; the URL has no port: by default a node serves clients on 8080 and management on 8081"
        }
        false => "",
    };
    Failure::Unavailable(format!("cannot reach {url}: {error}{advice}"))
}

fn is_server(uri: &Uri) -> bool {
    let has_host = uri.host().is_some_and(|host| !host.is_empty());
    // An invalid port would otherwise be taken for no port.
    let authority = uri.authority().map(|authority| authority.as_str());
    let has_valid_port = uri.port().is_some() || authority == uri.host();
    matches!(uri.scheme_str(), Some("http" | "https"))
        && has_host
        && has_valid_port
        && uri.query().is_none()
}

/// Whether the same request may succeed later.
pub fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 502..=504)
}

impl Response {
    /// Fails unless the status is 200.
    pub fn ok(self) -> Result<Self, Failure> {
        match self.status {
            200 => Ok(self),
            _ => Err(self.failure()),
        }
    }

    /// The body of a response with status 200.
    pub fn json<T: DeserializeOwned>(self) -> Result<T, Failure> {
        let response = self.ok()?;
        serde_json::from_slice(&response.body).map_err(|_| response.malformed())
    }

    pub fn malformed(&self) -> Failure {
        Failure::Failed(format!("{} sent a malformed response", self.from))
    }

    /// What the server says is wrong.
    pub fn message(&self) -> String {
        #[derive(Deserialize)]
        struct Body {
            error: String,
        }
        match serde_json::from_slice::<Body>(&self.body) {
            Ok(body) => body.error,
            Err(_) => String::from_utf8_lossy(self.body.trim_ascii())
                .chars()
                .take(200)
                .collect(),
        }
    }

    pub fn failure(&self) -> Failure {
        let message = format!("{} answered {}: {}", self.from, self.status, self.message());
        match self.status {
            401 => Failure::Denied(format!("{message}; see --token and --token-file")),
            403 => Failure::Denied(message),
            status if is_transient(status) => Failure::Unavailable(message),
            _ => Failure::Failed(message),
        }
    }
}

pub fn encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

/// Escapes a key as Go's `url.PathEscape` does, because the Go server tells spellings apart.
pub fn path_segment(key: &[u8]) -> String {
    let spelling = |byte: &u8| match b"-_.~$&+:=@".contains(byte) {
        true => char::from(*byte).to_string(),
        false => encoded(&[*byte]),
    };
    key.iter().map(spelling).collect()
}

/// The shortest path of a key. In the default namespace, the Go server serves it too.
pub fn key_path(namespace: &Namespace, key: &[u8]) -> String {
    match *namespace {
        Namespace::DEFAULT => format!("/v1/cache/{}", key_segment(key)),
        _ => namespaced_key_path(namespace, key),
    }
}

/// The Go server has no such route.
pub fn namespaced_key_path(namespace: &Namespace, key: &[u8]) -> String {
    format!("/v1/ns/{}/cache/{}", namespace.name(), key_segment(key))
}

fn key_segment(key: &[u8]) -> String {
    match key {
        // Unescaped, this path lists keys.
        b"keys" => "%6Beys".to_owned(),
        b"." | b".." => encoded(key),
        _ => path_segment(key),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};

    use super::*;

    #[test]
    fn a_missing_port_is_named() {
        let said = |url| unreachable(url, &Error::from(ErrorKind::ConnectionRefused)).to_string();
        for url in ["http://cache", "https://[::1]/prefix"] {
            assert!(said(url).contains("has no port"), "{url}");
        }
        assert!(!said("http://cache:80").contains("has no port"));
    }
}
