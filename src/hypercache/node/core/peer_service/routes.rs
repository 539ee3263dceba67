//! The routes of the peer listener.

use crate::cluster::key_events::Notice;
use crate::cluster::pubsub::{Frame, Inquiry, Question};
use crate::cluster::tracking::{Changes, Cursor, Relay};
use crate::commit_order::unsent;
use crate::hash::{CoreCount, CoreId};
use crate::http::Method;
use crate::node::core::env::Env;
use crate::node::core::messaging::exchange::Request;
use crate::node::figures::Topic;
use crate::peers::{
    CHANGES_PATH, CLOSE_CLIENTS_PATH, DRAIN_PATH, KEYS_PATH, LISTENERS_PATH, MAP_READS_PATH,
    MEMBERSHIP_PATH, MESSAGES_PATH, OPERATIONS_PATH, RELAYS_PATH, SUBSCRIPTIONS_PATH, UNSENT_PATH,
};
use crate::redis::cluster::map_reads::MapRead;

/// Kubelets ask for it, without credentials.
const HEALTH_PATH: &[u8] = b"/health";

/// The functions return `None` for a malformed body.
#[derive(Clone, Copy)]
pub enum PeerRoute {
    Health,
    /// A frame of operations, from this core of a node with so many. `None` if the path does not
    /// say so.
    Frame(Option<(CoreId, CoreCount)>),
    Membership,
    Keys,
    /// A member's request for the cores that have subscribers, and how it is decoded.
    Subscribers(fn(&[u8]) -> Option<Request>),
    /// A member's question that any core can answer at once, and how.
    Question(fn(&Env, &[u8]) -> Option<Vec<u8>>),
    CloseClients,
    Report(Topic),
    Drain,
    Unknown,
}

const POSTS: [(&str, PeerRoute); 10] = [
    (MEMBERSHIP_PATH, PeerRoute::Membership),
    (
        MESSAGES_PATH,
        PeerRoute::Subscribers(|body| Some(Request::Receive(Frame::decode(body).ok()?.into()))),
    ),
    (
        SUBSCRIPTIONS_PATH,
        PeerRoute::Subscribers(|body| Some(Request::Count(Question::decode(body).ok()?.into()))),
    ),
    (
        LISTENERS_PATH,
        PeerRoute::Subscribers(|body| Some(Request::Hear(Notice::decode(body).ok()?.into()))),
    ),
    (
        RELAYS_PATH,
        PeerRoute::Subscribers(|body| Some(Request::Relay(Relay::decode(body).ok()?.into()))),
    ),
    (UNSENT_PATH, PeerRoute::Question(oldest_unsent)),
    (CHANGES_PATH, PeerRoute::Question(changes)),
    (MAP_READS_PATH, PeerRoute::Question(map_reads)),
    (CLOSE_CLIENTS_PATH, PeerRoute::CloseClients),
    (DRAIN_PATH, PeerRoute::Drain),
];

pub(super) fn route(method: Method, path: &[u8]) -> PeerRoute {
    match (method, path.strip_prefix(OPERATIONS_PATH.as_bytes())) {
        (Method::Post, Some(from)) => PeerRoute::Frame(sender(from)),
        (Method::Post, None) => {
            let row = POSTS.iter().find(|(known, _)| path == known.as_bytes());
            row.map_or(PeerRoute::Unknown, |&(_, route)| route)
        }
        (Method::Get | Method::Head, _) if path == HEALTH_PATH => PeerRoute::Health,
        (Method::Get, _) if path == KEYS_PATH.as_bytes() => PeerRoute::Keys,
        (Method::Get, _) => {
            let mut topics = Topic::ALL.into_iter();
            let topic = topics.find(|topic| path == topic.path().as_bytes());
            topic.map_or(PeerRoute::Unknown, PeerRoute::Report)
        }
        _ => PeerRoute::Unknown,
    }
}

/// The sender's core and how many it has, as they follow [`OPERATIONS_PATH`].
fn sender(path: &[u8]) -> Option<(CoreId, CoreCount)> {
    let (core, cores) = std::str::from_utf8(path).ok()?.split_once('/')?;
    let cores = CoreCount::new(cores.parse().ok()?)?;
    let core: u16 = core.parse().ok()?;
    (usize::from(core) < cores.get()).then(|| (CoreId::new(core), cores))
}

fn oldest_unsent(_: &Env, body: &[u8]) -> Option<Vec<u8>> {
    let inquiry = Inquiry::decode(body).ok()?;
    Some(unsent().answer(inquiry).encode())
}

fn changes(env: &Env, body: &[u8]) -> Option<Vec<u8>> {
    let cursor = Cursor::decode(body).ok()?;
    Some(Changes::since(&cursor, env.view().process(), &env.node.change_logs).encode())
}

fn map_reads(env: &Env, body: &[u8]) -> Option<Vec<u8>> {
    let given = env.node.map_reads.given(MapRead::decode(body)?);
    Some(given.encode().to_vec())
}
