//! Accepts the connections of other nodes, and has what they share.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::PeerService;
use crate::budget::CoreBudget;
use crate::clock::NodeHash;
use crate::node::access::Session;
use crate::node::core::env::Env;
use crate::node::core::messaging::Messaging;
use crate::node::core::observation::costs::FrameWork;
use crate::node::core::other_cores::{OtherCores, SCANS_MAX};
use crate::node::core::register::Register;
use crate::node::limits;
use crate::node::security::ListenerKind;
use crate::peers::address;
use crate::peers::receiver::domain;
use crate::runtime::{self, Credits, Deadlines, Listener, Party, Stream, Transport, Wait, Watch};
use crate::server;
use crate::server::connection::{self, Shared};
use crate::server::http::Http;
use crate::server::pipeline::NoFormat;
use crate::tls::{self, Handshakes};

/// Peer connections of one core: one with each node of the largest cluster. For another one, the
/// longest idle is closed.
pub const CONNECTIONS_MAX: usize = 1024;

/// The first byte of a TLS connection (RFC 8446, section 5.1), which no HTTP request begins with.
const TLS_HANDSHAKE: u8 = 22;

pub struct PeerListener {
    env: Rc<Env>,
    pub(super) other_cores: Rc<OtherCores>,
    pub(super) register: Rc<Register>,
    pub(super) messaging: Rc<Messaging>,
    /// This node's ID and its advertised address, as requests name them.
    pub(super) me: [String; 2],
    /// Whether it advertises a name in a domain. If not, such a name may be its next one.
    pub(super) has_domain: bool,
    /// Counts the changes of members and of credentials.
    pub(super) terms: Cell<u64>,
    pub(super) shared: Rc<Shared<NoFormat>>,
    /// Listings in progress. Those of clients count apart, because they wait for other nodes.
    pub(super) listings: Credits,
    pub deadlines: Rc<Deadlines>,
    /// Apart from those of clients, so that clients cannot keep peers out.
    pub handshakes: Rc<Handshakes>,
}

impl PeerListener {
    pub fn new(
        env: &Rc<Env>,
        other_cores: &Rc<OtherCores>,
        register: &Rc<Register>,
        messaging: &Rc<Messaging>,
    ) -> Rc<Self> {
        let (settings, view) = (&env.node.settings, env.view());
        let address = view.node(view.me()).map_or("", |me| &me.peer_address);
        let budget = Rc::new(CoreBudget::new(Arc::clone(&env.node.peer_buffers)));
        Rc::new(Self {
            env: Rc::clone(env),
            other_cores: Rc::clone(other_cores),
            register: Rc::clone(register),
            messaging: Rc::clone(messaging),
            me: [&*settings.node_id, address].map(|it| NodeHash::of(it).to_string()),
            has_domain: domain(address).is_some(),
            terms: Cell::new(0),
            shared: Shared::new(limits::peers(settings), budget),
            listings: Credits::new(SCANS_MAX),
            deadlines: Deadlines::new(limits::peer_timeouts(settings)),
            handshakes: env.handshakes(),
        })
    }

    /// Has each connection's next frame checked in full.
    pub fn admit_again(&self) {
        self.terms.update(|it| it + 1);
    }

    pub async fn accept(self: Rc<Self>, listener: Listener) {
        server::accept(listener, "peers", async |stream, from| {
            self.env.note_activity();
            match server::make_room(&self.deadlines, CONNECTIONS_MAX, &stream).await {
                Some(watch) => runtime::spawn(Rc::clone(&self).serve(stream, from.ip(), watch)),
                None => self.env.counters.peer_connections_refused.add(1),
            }
        })
        .await;
    }

    async fn serve(self: Rc<Self>, mut stream: Stream, from: IpAddr, watch: Watch) {
        let rto_min = self.env.node.settings.peer_rto_min;
        stream.aborter().bound_buffers(Party::Peers);
        if !rto_min.is_zero() {
            stream.aborter().set_rto_min(rto_min);
        }
        let ip = address::source(from, stream.local_addr().ok().map(|local| local.ip()));
        let security = self.env.access.security();
        let in_the_clear = Session::in_the_clear(ListenerKind::Peer);
        let Some(tls) = security.tls(ListenerKind::Peer) else {
            return self.serve_http(in_the_clear, ip, stream, watch).await;
        };
        if security.peers_in_the_clear {
            watch.wait_for(Wait::Idle);
            let first = stream.peek().await;
            watch.wait_for(Wait::Nothing);
            match first {
                Ok(Some(TLS_HANDSHAKE)) => {}
                Ok(Some(_)) => return self.serve_http(in_the_clear, ip, stream, watch).await,
                Ok(None) | Err(_) => return,
            }
        }
        match tls::accept(stream, tls, &self.handshakes, &watch).await {
            Ok(stream) => {
                let session = Session::over_tls(ListenerKind::Peer, &stream, &security);
                self.serve_http(session, ip, stream, watch).await;
            }
            Err(error) => tracing::debug!(%error, "a handshake of a peer failed"),
        }
    }

    fn serve_http(
        self: Rc<Self>,
        session: Session,
        ip: Option<IpAddr>,
        stream: impl Transport,
        watch: Watch,
    ) -> impl Future<Output = ()> {
        let mut state = self.env.connections.open(session);
        state.ip = ip;
        let shared = Rc::clone(&self.shared);
        let protocol = Http::new(&shared.limits);
        let service = PeerService {
            env: Rc::clone(&self.env),
            listener: self,
            admitted: RefCell::default(),
            work: FrameWork::default(),
        };
        connection::serve(Rc::new(service), state, protocol, shared, stream, watch)
    }
}
