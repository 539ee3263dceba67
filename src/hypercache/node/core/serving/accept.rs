//! Accepts clients: within the node's limit, on the core that has the fewest, under TLS where it is
//! configured.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Serving;
use super::client_port::ClientPort;
use super::key_service::Clients;
use crate::hash::CoreId;
use crate::node::access::Session;
use crate::node::core::connection::Source;
use crate::node::limits;
use crate::node::messages::CoreMessage;
use crate::node::security::ListenerKind;
use crate::redis::cluster::{Port, Routing};
use crate::runtime::{
    self, CHOSEN_PORTS, Deadlines, Listener, Party, Stream, Timeouts, Transport, Watch,
};
use crate::server::http::Http;
use crate::server::{self, connection};
use crate::tls;
use crate::{ClientProtocol, memcached, redis};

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

pub(super) fn over_limit_deadlines(timeouts: Timeouts) -> Rc<Deadlines> {
    Deadlines::new(Timeouts {
        read: OVER_LIMIT_TIMEOUT,
        write: OVER_LIMIT_TIMEOUT,
        idle: OVER_LIMIT_TIMEOUT,
        ..timeouts
    })
}

impl Serving {
    pub async fn accept(self: Rc<Self>, port: ClientPort, listener: Listener) {
        let opened = Instant::now();
        server::accept(listener, port.protocol().name(), async |stream, from| {
            self.wait_for_connection_room().await;
            // Clients of a restarted node reconnect by their old slot map, and most do not retry LOADING.
            while matches!(port, ClientPort::Cluster(_))
                && !self.env.view().joined()
                && opened.elapsed() < JOIN_WAIT_MAX
            {
                runtime::sleep(CHECK_EVERY).await;
            }
            self.env.note_activity();
            let others = self.env.node.connections.fetch_add(1, Ordering::Relaxed);
            if others >= self.connections_max() {
                self.env.node.connections.fetch_sub(1, Ordering::Relaxed);
                self.env.counters.connections_refused.add(1);
                return self.serve_over_limit(port, stream);
            }
            self.env.counters.connections_accepted.add(1);
            let of_core = ClientPort::Cluster(Port::OfCore);
            // Where a node is one shard, the ports of its cores are replicas of it.
            let port = match &self.slot_map {
                Some(map) if port == of_core && !map.is_per_core() => {
                    ClientPort::Cluster(Port::Spare)
                }
                _ => port,
            };
            let is_chosen = port == of_core || CHOSEN_PORTS.contains(&from.port());
            match self.env.node.balancer.place(self.env.id, is_chosen) {
                core if core == self.env.id => self.open_connection(port, stream),
                core => self.pass_on(port, stream, core),
            }
        })
        .await;
    }

    fn connections_max(&self) -> usize {
        let fitting = self.env.node.memory.connections_max.get() as usize;
        self.env.node.settings.connections.min(fitting)
    }

    /// Slows a storm of connections to the pace at which items give way. The kernel queues the rest.
    async fn wait_for_connection_room(&self) {
        let (node, since) = (&self.env.node, Instant::now());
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
        let security = self.env.access.security();
        if port == ClientPort::Http && self.over_limit.open() < OVER_LIMIT_MAX {
            let watch = self.over_limit.watch(stream.aborter());
            self.serve(port, stream, watch, true);
        } else if security.tls(ListenerKind::Client).is_none() {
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
        let watch = self.register.deadlines.watch(stream.aborter());
        // At once, because a monitor's first request asks for it.
        self.env
            .counters
            .connections_open
            .set(self.register.deadlines.open() as u64);
        self.serve(port, stream, watch, false);
    }

    /// Hands a connection to another core, to which it is counted already.
    fn pass_on(&self, port: ClientPort, stream: Stream, core: CoreId) {
        match stream.into_std() {
            Ok(stream) => {
                self.env.counters.connections_moved.add(1);
                self.env.send(core, CoreMessage::Adopt(port, stream));
            }
            // There are too many open files.
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                self.env.node.balancer.arrived(core);
                self.end_counted(core);
            }
        }
    }

    /// Takes over a connection that another core has accepted.
    pub fn adopt(self: &Rc<Self>, port: ClientPort, stream: std::net::TcpStream) {
        self.env.node.balancer.arrived(self.env.id);
        match Stream::from_std(stream) {
            // Unless the listener has closed meanwhile.
            Ok(stream) if !self.register.deadlines.stopping() => self.open_connection(port, stream),
            _ => self.end_counted(self.env.id),
        }
    }

    /// A connection counted to a core has ended.
    fn end_counted(&self, core: CoreId) {
        self.env.note_activity();
        self.env.node.connections.fetch_sub(1, Ordering::Relaxed);
        self.env.node.balancer.ended(core);
    }

    /// A task keeps the memory of its largest state for life. So the handshake has a task of its
    /// own, and so has each pair of protocol and transport.
    fn serve(self: &Rc<Self>, port: ClientPort, stream: Stream, watch: Watch, is_over_limit: bool) {
        let security = self.env.access.security();
        let Some(tls) = security.tls(ListenerKind::Client).cloned() else {
            let session = Session::in_the_clear(ListenerKind::Client);
            return self.speak(port, session, stream, watch, is_over_limit);
        };
        let serving = Rc::clone(self);
        runtime::spawn(async move {
            // `handshakes` counts failures.
            let Ok(stream) = tls::accept(stream, &tls, &serving.handshakes, &watch).await else {
                drop(watch);
                return serving.closed(is_over_limit);
            };
            let session = Session::over_tls(ListenerKind::Client, &stream, &security);
            serving.speak(port, session, stream, watch, is_over_limit);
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
            if matches!(port, ClientPort::Cluster(_)) {
                self.register.profile(&watch).is_pinned.set(true);
            }
        }
        match port.protocol() {
            ClientProtocol::Http => self.spawn_connection(slot, move |serving| {
                serving.serve_http(session, stream, watch, is_over_limit)
            }),
            ClientProtocol::Redis => self.spawn_connection(slot, move |serving| {
                let routing = match (&serving.slot_map, port) {
                    (Some(map), ClientPort::Cluster(port)) => {
                        Some(Routing::new(Rc::clone(map), port))
                    }
                    _ => None,
                };
                let shared = Rc::clone(&serving.redis);
                let protocol = redis::Connection::new(&shared.limits)
                    .within(limits::buffers_max(&serving.env.node.settings) as u64)
                    .known_as(serving.register.profile(&watch))
                    .with_open_discovery(serving.env.node.settings.sentinel_anonymous)
                    .routed_by(routing);
                serving.serve_keys(protocol, shared, session, stream, watch)
            }),
            ClientProtocol::Memcached => self.spawn_connection(slot, |serving| {
                let shared = Rc::clone(&serving.memcached);
                let protocol = memcached::Connection::new(&shared.limits)
                    .known_as(serving.register.profile(&watch));
                serving.serve_keys(protocol, shared, session, stream, watch)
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
        let serving = Rc::clone(self);
        runtime::spawn(async move {
            serve(Rc::clone(&serving)).await;
            if let Some(slot) = slot {
                serving.register.remove(slot);
            }
            serving.closed(slot.is_none());
        });
    }

    /// A connection of this core has ended, and its [`Watch`] is gone.
    fn closed(&self, is_over_limit: bool) {
        if !is_over_limit {
            self.end_counted(self.env.id);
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
        let mut state = self.env.connections.open(session);
        state.is_over_limit = is_over_limit;
        state.source = Some(Source::new(
            ClientProtocol::Http,
            watch.socket(),
            self.register.profile(&watch),
        ));
        let shared = Rc::clone(&self.http);
        let protocol = Http::new(&shared.limits);
        let service = Clients::new(self, ClientProtocol::Http, &shared, &watch);
        connection::serve(service, state, protocol, shared, stream, watch)
    }
}
