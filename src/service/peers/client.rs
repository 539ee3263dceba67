//! One connection to one peer: one request at a time, kept open between them.
//!
//! It connects to the peer's observed address or to its advertised one, which is resolved each time
//! ([`address`](super::address)). The one that worked last is tried first, for half of the timeout.
//! A request that fails closes the connection. If that had been idle, and no byte of an answer has
//! come, the request is sent once more over a new connection: the peer may just have closed the old
//! one. All requests between peers may be repeated.
//!
//! **TLS.** With [`PeerAuth::tls`] the peer must show a certificate of a trusted CA, for the expected
//! name or else for the host of its address, which may be an IP address. When these settings change,
//! the next request goes over a new connection.
//!
//! **Deadlines.** Resolving and connecting, to both addresses, take at most [`Dialing::timeout`]
//! together; a handshake [`Timeouts::read`](crate::runtime::Timeouts); writing a request and reading
//! its answer [`Timeouts::exchange`](crate::runtime::Timeouts), and a second more for each MiB. The
//! core's [`Deadlines`] keep the last two, to a tick: an overdue connection is shut down, so that the
//! pending call ends by itself.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::address::PeerAddress;
use super::answer::{self, broken};
use super::token::PeerToken;
use crate::http::push_number;
use crate::runtime::{self, Deadlines, Segment, Steering, Stream, Transport, Wait, Watch};
use crate::tls::{self, TlsStream};
use crate::trace_context::Context;

/// Room for the usual head of a request.
pub const HEAD_BYTES: usize = 256;
const HEAD_BYTES_MAX: usize = 8 << 10;
/// How large a buffer a connection keeps for the next answer.
const BUFFER_BYTES_KEPT: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;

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
    /// Used from the next request on.
    pub auth: Rc<RefCell<PeerAuth>>,
}

/// A connection to one peer, opened when needed.
pub struct Client {
    dialing: Dialing,
    address: PeerAddress,
    /// Which address to try first.
    prefers_advertised: bool,
    steering: Option<Steering>,
    open: Option<Open>,
    buffer: Vec<u8>,
    answered: bool,
    /// See [`Client::has_repeated`].
    repeated: bool,
}

enum Channel {
    Plain(Stream),
    Tls(Box<TlsStream>),
}

impl Channel {
    async fn read(&mut self, buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        match self {
            Self::Plain(stream) => stream.read(buf).await,
            Self::Tls(stream) => stream.read(buf).await,
        }
    }

    async fn write(&mut self, request: &mut Request) -> io::Result<()> {
        match self {
            Self::Plain(stream) => request.write_to(stream).await,
            Self::Tls(stream) => request.write_to(&mut **stream).await,
        }
    }
}

/// The head and the body of a request.
pub enum Request {
    Whole(Vec<u8>),
    Parts(Vec<Segment>),
}

impl From<Vec<u8>> for Request {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Whole(bytes)
    }
}

impl Request {
    fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Parts(parts) => parts.iter().map(|part| part.as_ref().len()).sum(),
        }
    }

    async fn write_to(&mut self, stream: &mut impl Transport) -> io::Result<()> {
        let written;
        match self {
            Self::Whole(bytes) => (written, *bytes) = stream.write_all(std::mem::take(bytes)).await,
            Self::Parts(parts) => {
                (written, *parts) = stream.write_vectored_all(std::mem::take(parts)).await
            }
        }
        written
    }
}

struct Open {
    channel: Channel,
    /// The other end.
    ip: Option<IpAddr>,
    watch: Watch,
    /// What it was made with.
    tls: Option<TlsAuth>,
}

impl Client {
    pub fn new(dialing: Dialing, address: PeerAddress, steering: Option<Steering>) -> Self {
        Self {
            dialing,
            address,
            prefers_advertised: false,
            steering,
            open: None,
            buffer: Vec::new(),
            answered: false,
            repeated: false,
        }
    }

    /// The advertised address.
    pub fn address(&self) -> &Arc<str> {
        &self.address.advertised
    }

    /// The IP address of the other end, while connected.
    pub fn connected_to(&self) -> Option<IpAddr> {
        self.open.as_ref()?.ip
    }

    /// Goes on with another address.
    pub fn set_address(&mut self, address: &PeerAddress) {
        if *address == self.address {
            return;
        }
        // A request over the old connection could wait for its deadline: a machine that is gone
        // does not reset connections.
        let leads_there = address.advertised == self.address.advertised
            && address.observed.is_some()
            && address.observed == self.connected_to();
        if !leads_there {
            self.open = None;
        }
        self.address = address.clone();
        self.prefers_advertised = false;
    }

    /// Lets resolving and connecting take at least this long.
    pub fn extend_timeout(&mut self, timeout: Duration) {
        self.dialing.timeout = self.dialing.timeout.max(timeout);
    }

    /// Another node has answered than was meant: tries the peer's other address next.
    pub fn try_other_address(&mut self) {
        self.open = None;
        self.prefers_advertised = !self.prefers_advertised;
    }

    /// The head of a request with a body of `body_len` bytes, and room for that.
    pub fn head(&self, method: &str, target: &str, body_len: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + body_len);
        self.put_head(&mut out, None, method, target, body_len);
        out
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
        let address = &*self.address.advertised;
        for part in [method, " ", target, " HTTP/1.1\r\nHost: ", address, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
        out.extend_from_slice(self.dialing.auth.borrow().token.header().as_bytes());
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

    /// Whether the last request was sent twice, because an idle connection turned out to be closed:
    /// the other node may have carried it out twice.
    pub fn has_repeated(&self) -> bool {
        self.repeated
    }

    /// Sends a request, head and body, and returns the body of the answer. Fails unless that comes
    /// in time and with status 200.
    pub async fn exchange(&mut self, request: impl Into<Request>) -> io::Result<Vec<u8>> {
        let mut request = request.into();
        // Closes a connection that was made with other TLS settings.
        self.open
            .take_if(|open| open.tls != self.dialing.auth.borrow().tls);
        let reused = self.open.is_some();
        (self.answered, self.repeated) = (false, false);
        let error = match self.try_exchange(&mut request).await {
            Ok(body) => return Ok(body),
            Err(error) => error,
        };
        let timed_out = self.timed_out();
        self.open = None;
        if self.answered && error.kind() == io::ErrorKind::NotFound {
            self.try_other_address();
        }
        if !reused || self.answered || timed_out {
            return Err(error);
        }
        self.repeated = true;
        let retried = self.try_exchange(&mut request).await;
        retried.inspect_err(|_| self.open = None)
    }

    fn timed_out(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.watch.expired().is_some())
    }

    /// Leaves `request` as it was, so that it can be sent again.
    async fn try_exchange(&mut self, request: &mut Request) -> io::Result<Vec<u8>> {
        self.begin().await?;
        let open = self.open.as_mut().ok_or_else(|| broken("not connected"))?;
        open.watch.allow_transfer(request.len());
        open.channel.write(request).await?;
        let body = self.read_answer().await?;
        if self.timed_out() {
            // The answer was there already when the connection was shut down.
            self.open = None;
        }
        if let Some(open) = &self.open {
            open.watch.wait_for(Wait::Nothing);
        }
        Ok(body)
    }

    /// Connects if necessary, and starts the deadline of the exchange.
    async fn begin(&mut self) -> io::Result<()> {
        if let Some(open) = &self.open {
            open.watch.wait_for(Wait::Exchange);
            return Ok(());
        }
        self.buffer.clear();
        let stream = self.connect().await?;
        let ip = stream.peer_addr().ok().map(|address| address.ip());
        let watch = self.dialing.deadlines.watch(stream.aborter());
        let tls = self.dialing.auth.borrow().tls.clone();
        let channel = match &tls {
            None => Channel::Plain(stream),
            Some(tls) => {
                let shaken = self.shake_hands(stream, tls, &watch).await;
                self.prefers_advertised ^= shaken.is_err();
                shaken?
            }
        };
        watch.wait_for(Wait::Exchange);
        self.open = Some(Open {
            channel,
            ip,
            watch,
            tls,
        });
        Ok(())
    }

    async fn connect(&mut self) -> io::Result<Stream> {
        let (begun, limit) = (Instant::now(), self.dialing.timeout);
        let Some(observed) = self.address.observed_listener() else {
            return self.connect_to(None, limit).await;
        };
        let ways = match self.prefers_advertised {
            false => [Some(observed), None],
            true => [None, Some(observed)],
        };
        if let Ok(stream) = self.connect_to(ways[0], limit / 2).await {
            return Ok(stream);
        }
        self.prefers_advertised = !self.prefers_advertised;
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
                let resolved = runtime::resolve(&self.address.advertised, limit).await;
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
            match runtime::connect(address, left, self.steering).await {
                Err(error) if begun.elapsed() < limit => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    async fn shake_hands(
        &self,
        stream: Stream,
        tls: &TlsAuth,
        watch: &Watch,
    ) -> io::Result<Channel> {
        let name = match &tls.server_name {
            Some(name) => name.clone(),
            None => server_name(&self.address.advertised)?,
        };
        watch.wait_for(Wait::Handshake);
        match tls::connect(stream, Arc::clone(&tls.config), name).await {
            Ok(stream) => Ok(Channel::Tls(Box::new(stream))),
            Err(_) if watch.expired().is_some() => Err(io::ErrorKind::TimedOut.into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn read_answer(&mut self) -> io::Result<Vec<u8>> {
        let head = loop {
            if let Some(head) = answer::parse_head(&self.buffer)? {
                break head;
            }
            if self.buffer.len() > HEAD_BYTES_MAX {
                return Err(broken("the answer's head is too long"));
            }
            self.fill(READ_BYTES).await?;
        };
        let whole = head.len + head.body_len;
        if let Some(open) = &self.open {
            open.watch.allow_transfer(head.body_len);
        }
        while self.buffer.len() < whole {
            self.fill((whole - self.buffer.len()).min(1 << 20)).await?;
        }
        if self.buffer.len() > whole {
            return Err(broken("more than one answer"));
        }
        let body = self.buffer[head.len..].to_vec();
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        if head.closes {
            self.open = None;
        }
        Ok(body)
    }

    async fn fill(&mut self, room: usize) -> io::Result<()> {
        let open = self.open.as_mut().ok_or_else(|| broken("not connected"))?;
        self.buffer.reserve(room);
        let (read, buffer) = open.channel.read(std::mem::take(&mut self.buffer)).await;
        self.buffer = buffer;
        match read? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => {
                self.answered = true;
                Ok(())
            }
        }
    }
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
