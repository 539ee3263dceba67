//! The open connections of clients, as an operator lists and closes them.
//!
//! Each core keeps a register of its own connections. A [`Query`] visits the cores, so a connection
//! shares nothing with another thread.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::rc::Weak;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ClientProtocol;
use crate::server::pushes::Pushes;

/// What a connection's protocol shows of it. The connection and its core's register share it.
#[derive(Debug)]
pub struct Profile {
    /// Unique in the cluster, and larger for later connections to the same process.
    pub id: u64,
    pub labels: RefCell<Labels>,
    /// As of the last requests that were handled. `None` before the first, and for protocols that
    /// have no session.
    pub activity: Cell<Option<Activity>>,
    /// How many channels, patterns and sharded channels it is subscribed to.
    pub subscriptions: Cell<[u32; 3]>,
    /// While it gets pushes.
    pub pushes: RefCell<Weak<Pushes>>,
    /// See [`KeyProtocol::must_stay_open`](super::requests::KeyProtocol::must_stay_open).
    pub must_stay_open: Cell<bool>,
    pub closing: Cell<Closing>,
    /// Whether it must not be shed: it has watched a key, has come to a cluster port, or has pipelined over HTTP.
    pub is_pinned: Cell<bool>,
    reply_use: Cell<ReplyUse>,
}

/// What its requests tell about a client's use of replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyUse {
    /// It has only sent writes that are of use without their replies, and harmless to repeat.
    #[default]
    Unknown,
    Reads,
    /// It has asked for a write without a reply, and for nothing since that needs one.
    Declines,
    /// It has declined a reply, and needed a later one.
    Alternates,
    /// It ends its runs of quiet requests with one that is answered.
    Confirms,
    /// It has turned all replies off.
    Off,
}

/// When a node closes a connection, from the latest to the soonest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Closing {
    #[default]
    NotYet,
    /// With the response to the next HTTP request that overlaps no other.
    WithLoneReply,
    /// That request has come.
    WithThisReply,
    /// The node drains.
    AfterReply,
    /// After a reply, even if it [must stay open](Profile::must_stay_open), because the node stops.
    AfterAnyReply,
    /// No further request runs.
    Now,
}

impl Closing {
    /// Whether the connection closes after the replies so far.
    #[inline]
    pub fn is_due(self, must_stay_open: bool) -> bool {
        self >= Self::WithThisReply && (self > Self::AfterReply || !must_stay_open)
    }
}

impl Profile {
    pub fn new(id: u64) -> Self {
        Self {
            id,
            labels: RefCell::default(),
            activity: Cell::default(),
            subscriptions: Cell::default(),
            pushes: RefCell::default(),
            must_stay_open: Cell::default(),
            closing: Cell::default(),
            is_pinned: Cell::default(),
            reply_use: Cell::default(),
        }
    }

    #[inline]
    pub fn note_reply_use(&self, shown: ReplyUse) {
        use ReplyUse::{Alternates, Confirms, Declines, Off, Reads, Unknown};
        self.reply_use.set(match (self.reply_use.get(), shown) {
            (kept @ (Confirms | Off), _) | (kept, Unknown) => kept,
            (Declines | Alternates, Reads) => Alternates,
            _ => shown,
        });
    }

    pub fn reply_use(&self) -> ReplyUse {
        self.reply_use.get()
    }

    /// If not, the client may notice a close only when a write fails.
    #[inline]
    pub fn reads_replies(&self) -> bool {
        use ReplyUse::{Alternates, Confirms, Reads};
        matches!(self.reply_use.get(), Reads | Alternates | Confirms)
    }

    pub fn close_no_later_than(&self, closing: Closing) {
        self.closing.set(self.closing.get().max(closing));
    }

    /// Whether it has subscriptions or tracking.
    pub fn gets_pushes(&self) -> bool {
        self.pushes.borrow().strong_count() > 0
    }

    pub fn is_subscriber(&self) -> bool {
        self.subscriptions.get() != [0; 3]
    }
}

impl Default for Profile {
    /// For a connection that is in no register, and so the only one.
    fn default() -> Self {
        Self::new(1)
    }
}

/// What a client says about itself.
#[derive(Debug, Default)]
pub struct Labels {
    /// For HTTP, the `User-Agent` of the last request.
    pub name: Vec<u8>,
    pub library: Box<[u8]>,
    pub library_version: Box<[u8]>,
    pub began_with_ping: bool,
}

impl Labels {
    pub fn held(&self) -> usize {
        self.name.len() + self.library.len() + self.library_version.len()
    }
}

/// The session of a Redis connection.
#[derive(Clone, Copy, Debug)]
pub struct Activity {
    pub database: u8,
    pub resp: u8,
    /// How many commands are queued since MULTI.
    pub queued: Option<u32>,
    pub last_command: Option<&'static str>,
    pub commands: u64,
}

/// One connection, at the time of a query.
pub struct Client<'a> {
    pub profile: &'a Profile,
    pub protocol: ClientProtocol,
    pub address: SocketAddr,
    pub local_address: SocketAddr,
    /// The identity behind its last request.
    pub user: &'a str,
    pub age: Duration,
    /// How long it has been waiting for a request.
    pub idle: Duration,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// Selects the connections that meet all of its conditions.
///
/// Nodes exchange this as JSON. One that left out a condition of a later release would close too many connections.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// Sorted.
    pub ids: Option<Vec<u64>>,
    pub address: Option<SocketAddr>,
    pub local_address: Option<SocketAddr>,
    pub ip: Option<IpAddr>,
    pub name: Option<Box<[u8]>>,
    pub user: Option<Box<[u8]>>,
    pub age_min: Duration,
    pub is_subscriber: Option<bool>,
    pub except_id: Option<u64>,
}

impl Filter {
    /// The part of [`Filter::matches`] that needs no system call.
    pub fn matches_id(&self, id: u64) -> bool {
        let is_named = |ids: &Vec<u64>| ids.binary_search(&id).is_ok();
        self.except_id != Some(id) && self.ids.as_ref().is_none_or(is_named)
    }

    pub fn matches(&self, client: &Client<'_>) -> bool {
        self.matches_id(client.profile.id)
            && self.address.is_none_or(|it| it == client.address)
            && (self.local_address).is_none_or(|it| it == client.local_address)
            && (self.ip).is_none_or(|it| it.to_canonical() == client.address.ip().to_canonical())
            && (self.name.as_ref()).is_none_or(|it| **it == *client.profile.labels.borrow().name)
            && (self.user.as_deref()).is_none_or(|it| it == client.user.as_bytes())
            && (self.is_subscriber).is_none_or(|it| it == client.profile.is_subscriber())
            && client.age >= self.age_min
    }

    /// Whether so many connections are all that it can select in the cluster.
    pub fn is_complete_with(&self, selected: usize) -> bool {
        let named = self.ids.as_ref().map(Vec::len);
        let most = self.address.map(|_| 1).into_iter().chain(named).min();
        most.is_some_and(|most| selected >= most)
    }
}

/// What to do with each connection that a filter selects.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Describe it with this function, on its own core.
    Describe(fn(&Client<'_>) -> String),
    /// Close it. The connection that asks is only reported: it has yet to send its reply.
    Close,
}

/// A request about the connections of a node.
#[derive(Clone, Debug)]
pub struct Query {
    /// The id of the connection that asks.
    pub asker: u64,
    pub filter: Filter,
    pub action: Action,
}

impl Query {
    /// Whether the asker's core can answer alone.
    pub fn is_about_asker(&self) -> bool {
        self.filter.ids.as_deref() == Some(&[self.asker])
    }
}

/// A connection that a query has selected.
#[derive(Debug)]
pub struct Selected {
    pub id: u64,
    /// Empty if the action was to close it.
    pub description: String,
}

/// What the other nodes have done for a filter.
#[derive(Debug, Default)]
pub struct ClosedElsewhere {
    pub count: usize,
    /// The IDs of the nodes that have not answered.
    pub silent: Vec<String>,
}
