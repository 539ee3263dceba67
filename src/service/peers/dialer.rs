//! Opens connections to one peer.
//!
//! It connects to the peer's observed address or to its advertised one, which is resolved each time
//! ([`address`](super::address)). The one that worked last is tried first, for half of the timeout.
//!
//! **TLS.** With [`PeerAuth::tls`] the peer must show a certificate of a trusted CA, for the expected
//! name or else for the host of its address, which may be an IP address. When these settings change,
//! the next request goes over a new connection.
//!
//! **Deadlines.** Resolving and connecting, to both addresses, take at most [`Dialing::timeout`]
//! together, and a handshake [`Timeouts::read`](crate::runtime::Timeouts).

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::address::PeerAddress;
use super::answer::broken;
use super::token::PeerToken;
use crate::http::push_number;
use crate::runtime::{self, Deadlines, Party, Steering, Stream, Wait, Watch};
use crate::tls::{self, TlsStream};
use crate::trace_context::Context;

/// The first attempts to connect end after 1/N of the time limit.
const EARLY_ATTEMPTS: [u32; 2] = [40, 10];
/// A connection is suspected after a silence of 1/N of that limit.
const SILENCE_SHARE: u32 = 10;

/// What this node shows its peers. Replaced whole when it changes.
#[derive(Clone, Debug, Default)]
pub struct PeerAuth {
    pub token: PeerToken,
    /// `None` to connect without TLS.
    pub tls: Option<TlsAuth>,
}

/// How to connect to peers under TLS.
#[derive(Clone)]
pub struct TlsAuth {
    /// The trusted CA and this node's certificate.
    pub config: Arc<ClientConfig>,
    /// The name in every peer's certificate; without it, the host of the peer's address.
    pub server_name: Option<ServerName<'static>>,
}

impl PartialEq for TlsAuth {
    /// Whether connections made with one are as good as those made with the other.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.server_name == other.server_name
    }
}

impl fmt::Debug for TlsAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsAuth({:?})", self.server_name)
    }
}

/// How the connections of one thread to its peers are made.
#[derive(Clone)]
pub struct Dialing {
    pub deadlines: Rc<Deadlines>,
    /// For resolving an address and connecting to it.
    pub timeout: Duration,
    /// The shortest retransmission timeout to ask the kernel for; zero leaves its own.
    pub rto_min: Duration,
    /// Used from the next request on.
    pub auth: Rc<RefCell<PeerAuth>>,
}

/// How one peer is reached. Several tasks may dial at once.
pub struct Dialer {
    dialing: Dialing,
    address: RefCell<PeerAddress>,
    /// Which address to try first.
    prefers_advertised: Cell<bool>,
    steering: Option<Steering>,
    last_proof: RefCell<Proof>,
}

/// All frames to one peer have the same target, so their proof is made once.
#[derive(Default)]
struct Proof {
    token: PeerToken,
    target: String,
    authorization: String,
}

/// What a connection was made with.
pub struct Route {
    address: PeerAddress,
    /// The other end.
    pub ip: Option<IpAddr>,
    tls: Option<TlsAuth>,
}

/// A connection that has just been made.
pub(super) struct Dialed {
    pub(super) stream: Stream,
    pub(super) watch: Watch,
    pub(super) route: Route,
}

impl Dialer {
    pub fn new(dialing: Dialing, address: PeerAddress, steering: Option<Steering>) -> Self {
        Self {
            dialing,
            address: RefCell::new(address),
            prefers_advertised: Cell::new(false),
            steering,
            last_proof: RefCell::default(),
        }
    }

    /// The advertised address.
    pub fn address(&self) -> Arc<str> {
        Arc::clone(&self.address.borrow().advertised)
    }

    /// Goes on with another address.
    pub fn set_address(&self, address: &PeerAddress) {
        if *address != *self.address.borrow() {
            self.address.replace(address.clone());
            self.prefers_advertised.set(false);
        }
    }

    /// Whether a connection is as good as a new one. A request to a former address could wait for its
    /// deadline: a machine that is gone does not reset connections.
    pub fn is_current(&self, route: &Route) -> bool {
        let address = self.address.borrow();
        let is_there = address.observed.is_some() && address.observed == route.ip;
        address.advertised == route.address.advertised
            && (is_there || address.observed == route.address.observed)
            && route.tls == self.dialing.auth.borrow().tls
    }

    /// Lets resolving and connecting take at least this long.
    pub fn extend_timeout(&mut self, timeout: Duration) {
        self.dialing.timeout = self.dialing.timeout.max(timeout);
    }

    /// After how long a silent connection may be one that a NAT has forgotten.
    pub fn silence_max(&self) -> Duration {
        self.dialing.timeout / SILENCE_SHARE
    }

    /// Tries the peer's other address next.
    pub fn try_other_address(&self) {
        self.prefers_advertised.set(!self.prefers_advertised.get());
    }

    /// Appends the head of a request, which is traced if it has a context.
    pub fn put_head(
        &self,
        out: &mut Vec<u8>,
        context: Option<&Context>,
        method: &str,
        target: &str,
        body_len: usize,
    ) {
        let address = &*self.address.borrow().advertised;
        for part in [method, " ", target, " HTTP/1.1\r\nHost: ", address, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
        self.put_authorization(out, target);
        out.extend_from_slice(b"Content-Length: ");
        push_number(out, body_len as u64);
        out.extend_from_slice(b"\r\n");
        if let Some(context) = context {
            out.extend_from_slice(b"traceparent: ");
            out.extend_from_slice(&context.header());
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(b"\r\n");
    }

    fn put_authorization(&self, out: &mut Vec<u8>, target: &str) {
        let token = &self.dialing.auth.borrow().token;
        if !token.is_set() {
            return;
        }
        out.extend_from_slice(b"Authorization: ");
        let mut last = self.last_proof.borrow_mut();
        if last.token != *token || last.target != target {
            *last = Proof {
                token: token.clone(),
                target: target.to_owned(),
                authorization: token.proof(target),
            };
        }
        out.extend_from_slice(last.authorization.as_bytes());
        out.extend_from_slice(b"\r\n");
    }

    /// Connects, without a handshake.
    pub(super) async fn dial(&self) -> io::Result<Dialed> {
        let address = self.address.borrow().clone();
        let stream = self.connect(&address).await?;
        stream.aborter().bound_buffers(Party::Peers);
        if !self.dialing.rto_min.is_zero() {
            stream.aborter().set_rto_min(self.dialing.rto_min);
        }
        Ok(Dialed {
            watch: self.dialing.deadlines.watch(stream.aborter()),
            route: Route {
                address,
                ip: stream.peer_addr().ok().map(|address| address.ip()),
                tls: self.dialing.auth.borrow().tls.clone(),
            },
            stream,
        })
    }

    async fn connect(&self, address: &PeerAddress) -> io::Result<Stream> {
        let (begun, limit) = (Instant::now(), self.dialing.timeout);
        let Some(observed) = address.observed_listener() else {
            return self.connect_to(None, limit).await;
        };
        let prefers_advertised = self.prefers_advertised.get();
        let ways = match prefers_advertised {
            false => [Some(observed), None],
            true => [None, Some(observed)],
        };
        if let Ok(stream) = self.connect_to(ways[0], limit / 2).await {
            return Ok(stream);
        }
        self.prefers_advertised.set(!prefers_advertised);
        let left = limit.saturating_sub(begun.elapsed());
        self.connect_to(ways[1], left).await
    }

    /// Connects to this address, or else to the first one of the advertised name that accepts. A
    /// name may have an IPv6 address on which the peer does not listen.
    async fn connect_to(&self, address: Option<SocketAddr>, limit: Duration) -> io::Result<Stream> {
        let begun = Instant::now();
        let addresses = match address {
            Some(address) => vec![address],
            None => {
                let resolved = runtime::resolve(&self.address(), limit).await;
                let unresolved = |error: io::Error| {
                    let why = format!("the name does not resolve: {error}");
                    io::Error::new(error.kind(), why)
                };
                resolved.map_err(unresolved)?
            }
        };
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for address in addresses {
            let left = limit.saturating_sub(begun.elapsed());
            match self.connect_repeatedly(address, left).await {
                Err(error) if begun.elapsed() < limit => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    /// The kernel waits a second before it sends a lost SYN again, so the first attempts end early.
    async fn connect_repeatedly(&self, address: SocketAddr, limit: Duration) -> io::Result<Stream> {
        let mut left = limit;
        for early in EARLY_ATTEMPTS.map(|share| limit / share) {
            match runtime::connect(address, early, self.steering).await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => left -= early,
                result => return result,
            }
        }
        runtime::connect(address, left, self.steering).await
    }

    /// Shakes hands if the route has TLS, and otherwise returns the stream.
    pub(super) async fn secure(
        &self,
        stream: Stream,
        route: &Route,
        watch: &Watch,
    ) -> io::Result<Channel> {
        let Some(tls) = &route.tls else {
            return Ok(Channel::Plain(stream));
        };
        let name = match &tls.server_name {
            Some(name) => name.clone(),
            None => server_name(&route.address.advertised)?,
        };
        watch.wait_for(Wait::Handshake);
        let shaken = tls::connect(stream, Arc::clone(&tls.config), name).await;
        watch.wait_for(Wait::Nothing);
        match shaken.inspect_err(|_| self.try_other_address()) {
            Ok(stream) => Ok(Channel::Tls(Box::new(stream))),
            Err(_) if watch.expired().is_some() => Err(io::ErrorKind::TimedOut.into()),
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) enum Channel {
    Plain(Stream),
    Tls(Box<TlsStream>),
}

/// The host of `host:port`.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| broken("the peer's host is no server name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_expected_to_be_the_host_of_its_address() {
        for (address, name) in [
            ("node-0.nodes.svc:7002", "node-0.nodes.svc"),
            ("10.0.0.1:7002", "10.0.0.1"),
            ("[::1]:7002", "::1"),
        ] {
            assert_eq!(server_name(address).unwrap().to_str(), name);
        }
        assert!(server_name("a b:7002").is_err());
    }
}
