//! Accepts clients: within the node's limit, on the core that has the fewest, under TLS where it is
//! configured.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Core;
use super::key_service::Clients;
use super::sampling::Source;
use crate::clients::redis::cluster::{Port, Routing};
use crate::clients::{ClientProtocol, memcached, redis};
use crate::hash::CoreId;
use crate::node::access::{ListenerKind, Session};
use crate::node::limits;
use crate::node::messages::CoreMessage;
use crate::runtime::{
    self, CHOSEN_PORTS, Deadlines, Listener, Party, Stream, Timeouts, Transport, Watch,
};
use crate::server::http::Http;
use crate::server::{self, connection};
use crate::tls;

/// How many connections above the limit a core accepts for liveness probes. Kubelets send these to
/// the client port, and would otherwise restart one node after the other because it has too many
/// clients.
pub const OVER_LIMIT_MAX: usize = 64;

/// How long such a connection may take for each step.
const OVER_LIMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a new connection waits for items to make room, and how often it looks.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// How long after its start a node lets cluster clients wait for it to join.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(3);

/// The response to connections beyond those.
const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    Content-Type: application/json\r\nContent-Length: 61\r\nRetry-After: 1\r\n\
    Connection: close\r\n\r\n\
    {\"error\":\"too many connections; try again\",\"code\":\"INTERNAL\"}";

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
    fn protocol(self) -> ClientProtocol {
        match self {
            Self::Http => ClientProtocol::Http,
            Self::Redis | Self::Cluster(_) => ClientProtocol::Redis,
            Self::Memcached => ClientProtocol::Memcached,
        }
    }
}

pub(super) fn over_limit_deadlines(timeouts: Timeouts) -> Rc<Deadlines> {
    Deadlines::new(Timeouts {
        read: OVER_LIMIT_TIMEOUT,
        write: OVER_LIMIT_TIMEOUT,
        idle: OVER_LIMIT_TIMEOUT,
        ..timeouts
    })
}

impl Core {
    pub(super) async fn accept(self: Rc<Self>, port: ClientPort, listener: Listener) {
        let opened = Instant::now();
        server::accept(listener, port.protocol().name(), async |stream, from| {
            self.wait_for_connection_room().await;
            // Clients of a restarted node reconnect by their old slot map, and most do not retry LOADING.
            while matches!(port, ClientPort::Cluster(_))
                && !self.view().joined()
                && opened.elapsed() < JOIN_WAIT_MAX
            {
                runtime::sleep(CHECK_EVERY).await;
            }
            self.note_activity();
            let others = self.node.connections.fetch_add(1, Ordering::Relaxed);
            if others >= self.connections_max() {
                self.node.connections.fetch_sub(1, Ordering::Relaxed);
                self.counters.connections_refused.add(1);
                return self.serve_over_limit(port, stream);
            }
            self.counters.connections_accepted.add(1);
            let of_core = ClientPort::Cluster(Port::OfCore);
            // Where a node is one shard, the ports of its cores are replicas of it.
            let port = match &self.slot_map {
                Some(map) if port == of_core && !map.is_per_core() => {
                    ClientPort::Cluster(Port::Spare)
                }
                _ => port,
            };
            let is_chosen = port == of_core || CHOSEN_PORTS.contains(&from.port());
            match self.node.balancer.place(self.id, is_chosen) {
                core if core == self.id => self.open_connection(port, stream),
                core => self.pass_on(port, stream, core),
            }
        })
        .await;
    }

    fn connections_max(&self) -> usize {
        let fitting = self.node.memory.connections_max.get() as usize;
        self.node.settings.connections.min(fitting)
    }

    /// Slows a storm of connections to the pace at which items give way. The kernel queues the rest.
    async fn wait_for_connection_room(&self) {
        let (node, since) = (&self.node, Instant::now());
        let waiting = || node.memory.connections_now.get() as usize..self.connections_max();
        while waiting().contains(&node.connections.load(Ordering::Relaxed))
            && since.elapsed() < ROOM_WAIT_MAX
        {
            runtime::sleep(CHECK_EVERY).await;
        }
    }

    /// Serves a connection above the limit for a moment, if it may be a liveness probe. Else closes
    /// it.
    fn serve_over_limit(self: &Rc<Self>, port: ClientPort, mut stream: Stream) {
        if port == ClientPort::Http && self.over_limit.open() < OVER_LIMIT_MAX {
            let watch = self.over_limit.watch(stream.aborter());
            self.serve(port, stream, watch, true);
        } else if self.access.security().tls(ListenerKind::Client).is_none() {
            // Without TLS the reason can be sent without waiting.
            stream.discard_now();
            let _ = stream.write_now(match port.protocol() {
                ClientProtocol::Http => TOO_MANY_CONNECTIONS,
                ClientProtocol::Redis => redis::TOO_MANY_CONNECTIONS,
                ClientProtocol::Memcached => memcached::TOO_MANY_CONNECTIONS,
            });
            let _ = stream.shutdown_write();
        }
    }

    /// Serves a connection that is counted to this core.
    fn open_connection(self: &Rc<Self>, port: ClientPort, stream: Stream) {
        if port != ClientPort::Http {
            // These connections have no idle timeout that would end a dead one.
            stream.keep_alive();
        }
        stream.aborter().bound_buffers(Party::Clients);
        let watch = self.deadlines.watch(stream.aborter());
        // At once, because a monitor's first request asks for it.
        self.counters
            .connections_open
            .set(self.deadlines.open() as u64);
        self.serve(port, stream, watch, false);
    }

    /// Hands a connection to another core, to which it is counted already.
    fn pass_on(&self, port: ClientPort, stream: Stream, core: CoreId) {
        match stream.into_std() {
            Ok(stream) => {
                self.counters.connections_moved.add(1);
                self.send(core, CoreMessage::Adopt(port, stream));
            }
            // There are too many open files.
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                self.node.balancer.arrived(core);
                self.end_counted(core);
            }
        }
    }

    /// Takes over a connection that another core has accepted.
    pub(super) fn adopt(self: &Rc<Self>, port: ClientPort, stream: std::net::TcpStream) {
        self.node.balancer.arrived(self.id);
        match Stream::from_std(stream) {
            // Unless the listener has closed meanwhile.
            Ok(stream) if !self.deadlines.stopping() => self.open_connection(port, stream),
            _ => self.end_counted(self.id),
        }
    }

    /// A connection counted to a core has ended.
    fn end_counted(&self, core: CoreId) {
        self.note_activity();
        self.node.connections.fetch_sub(1, Ordering::Relaxed);
        self.node.balancer.ended(core);
    }

    /// A task keeps the memory of its largest state for life. So the handshake has a task of its
    /// own, and so has each pair of protocol and transport.
    fn serve(self: &Rc<Self>, port: ClientPort, stream: Stream, watch: Watch, is_over_limit: bool) {
        let security = self.access.security();
        let Some(tls) = security.tls(ListenerKind::Client).cloned() else {
            let session = Session::in_the_clear(ListenerKind::Client);
            return self.speak(port, session, stream, watch, is_over_limit);
        };
        let core = Rc::clone(self);
        runtime::spawn(async move {
            // `handshakes` counts failures.
            let Ok(stream) = tls::accept(stream, &tls, &core.handshakes, &watch).await else {
                drop(watch);
                return core.closed(is_over_limit);
            };
            let session = Session::over_tls(ListenerKind::Client, &stream, &security);
            core.speak(port, session, stream, watch, is_over_limit);
        });
    }

    fn speak(
        self: &Rc<Self>,
        port: ClientPort,
        session: Session,
        stream: impl Transport + 'static,
        watch: Watch,
        is_over_limit: bool,
    ) {
        let session = Rc::new(session);
        // A connection above the limit is no client's, and has its slot among other deadlines.
        let slot = (!is_over_limit).then(|| watch.slot());
        if slot.is_some() {
            self.register.add(port.protocol(), &session, &watch);
        }
        match port.protocol() {
            ClientProtocol::Http => self.spawn_connection(slot, move |core| {
                core.serve_http(session, stream, watch, is_over_limit)
            }),
            ClientProtocol::Redis => self.spawn_connection(slot, move |core| {
                let routing = match (&core.slot_map, port) {
                    (Some(map), ClientPort::Cluster(port)) => {
                        Some(Routing::new(Rc::clone(map), port))
                    }
                    _ => None,
                };
                let shared = Rc::clone(&core.redis);
                let protocol = redis::Connection::new(&shared.limits)
                    .within(limits::buffers_max(&core.node.settings) as u64)
                    .known_as(core.register.profile(&watch))
                    .routed_by(routing);
                core.serve_keys(protocol, shared, session, stream, watch)
            }),
            ClientProtocol::Memcached => self.spawn_connection(slot, |core| {
                let shared = Rc::clone(&core.memcached);
                let protocol = memcached::Connection::new(&shared.limits);
                core.serve_keys(protocol, shared, session, stream, watch)
            }),
        }
    }

    /// The future is made inside the task: one that is moved in would be stored twice. `slot` is
    /// the connection's place in the register, unless it is above the limit.
    fn spawn_connection<F: Future<Output = ()>>(
        self: &Rc<Self>,
        slot: Option<usize>,
        serve: impl FnOnce(Rc<Self>) -> F + 'static,
    ) {
        let core = Rc::clone(self);
        runtime::spawn(async move {
            serve(Rc::clone(&core)).await;
            if let Some(slot) = slot {
                core.register.remove(slot);
            }
            core.closed(slot.is_none());
        });
    }

    /// A connection of this core has ended, and its [`Watch`] is gone.
    fn closed(&self, is_over_limit: bool) {
        if !is_over_limit {
            self.end_counted(self.id);
            self.report_if_drained();
        }
    }

    fn serve_http(
        self: Rc<Self>,
        session: Rc<Session>,
        stream: impl Transport,
        watch: Watch,
        is_over_limit: bool,
    ) -> impl Future<Output = ()> {
        let mut state = self.connection(session);
        state.is_over_limit = is_over_limit;
        state.source = Some(Source::new(
            ClientProtocol::Http,
            watch.socket(),
            self.register.profile(&watch),
        ));
        let shared = Rc::clone(&self.clients);
        let protocol = Http::new(&shared.limits);
        let service = Clients::new(self, ClientProtocol::Http, &shared, &watch);
        connection::serve(service, state, protocol, shared, stream, watch)
    }
}
