//! Messages between a node's threads.
//!
//! ```text
//!  main thread ◄─ Event ── data cores, control thread, signals
//!              ── CoreMessage ─► data core ◄─ CoreMessage ─► data core
//!              ── ControlMessage ─► control thread ◄─ ControlMessage ── data cores
//! ```

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, mpsc};

use super::core::admin::AdminRequest;
use super::core::{ClientPort, Exchange, Shed, Visit};
use super::figures::Topic;
use super::security::Security;
use crate::clock::Version;
use crate::cluster::pubsub::Messages;
use crate::cluster::{Forget, View};
use crate::commands::{Batch, ReplyTo};
use crate::hash::CoreId;
use crate::keyspace::scan::KeyScan;
use crate::runtime::{self, oneshot};
use crate::store::TagMarks;

/// Work that one core has another one do.
#[derive(Debug)]
pub enum Task {
    /// Commands of clients.
    Batch(Box<Batch>),
    /// A look through all keys.
    Scan(CoreId, Box<KeyScan>),
    /// Operations of another node.
    Frame(Box<PeerFrame>),
    /// Messages for subscribers, or a question about them.
    Subscribers(Box<Exchange>),
    /// A query on the connections of clients.
    Clients(Box<Visit>),
}

/// Operations of another node for one core, and the answer to them.
#[derive(Debug)]
pub struct PeerFrame {
    pub(super) core: CoreId,
    pub(super) bytes: Vec<u8>,
    pub(super) answer: Vec<u8>,
    pub(super) malformed: bool,
    pub(super) worked_ns: u64,
}

impl PeerFrame {
    pub fn new(core: CoreId, bytes: Vec<u8>) -> Self {
        Self {
            core,
            bytes,
            answer: Vec::new(),
            malformed: false,
            worked_ns: 0,
        }
    }
}

#[derive(Debug)]
pub enum CoreMessage {
    /// Carry out this task and send it back.
    Ask(Task, ReplyTo),
    /// A task that this core has sent, carried out.
    Done(Task, ReplyTo),
    /// Publish these events of this core's keys. Counted as views are, by each sender.
    KeyEvents(Box<Messages>, Arc<()>),
    /// Serve this connection: another core has accepted it.
    Adopt(ClientPort, std::net::TcpStream),
    /// The cluster has changed. The `Arc<()>` counts such messages that wait here.
    View(Box<(Arc<View>, TagMarks)>, Arc<()>),
    /// Credentials, certificates or policy have changed. Counted as views are.
    Security(Arc<Security>, Arc<()>),
    Admin(AdminRequest),
    /// Forget this, and return the version up to which it is forgotten. The control thread sends
    /// one of these, or of the next, at a time.
    Forget(Arc<Forget>, oneshot::Sender<Version>),
    /// Apply these marks, and confirm that all earlier messages were taken in, with the newest
    /// version that this core had before.
    Reached(Box<TagMarks>, oneshot::Sender<Version>),
    /// Close some connections. The control thread sends one of these at a time.
    Shed(Box<Shed>),
    /// The limit for items has fallen: follow it before the next tick.
    Shrink,
    /// Accept nothing more, and close connections as they become idle.
    Stop,
    /// End now.
    Exit,
}

#[derive(Debug)]
pub enum ControlMessage {
    /// A membership message of another node, its address, and where the reply goes.
    Membership(Vec<u8>, Option<IpAddr>, oneshot::Sender<Vec<u8>>),
    /// This node is about to leave, and its cores know: hand its data over, then send
    /// [`Event::HandedOver`]. May come more than once.
    Drain,
    /// This node has handed over, and will stop: have it stop voting, then send [`Event::Abstained`].
    Abstain,
    /// Another node asks for this report, in JSON. The sender is dropped if there is none.
    Report(Topic, oneshot::Sender<Vec<u8>>),
    /// Counted as views are.
    Security(Arc<Security>, Arc<()>),
    /// Tell the other nodes that this one leaves, and confirm it.
    Leave(mpsc::Sender<()>),
}

#[derive(Debug)]
pub enum Event {
    /// A core serves, with this I/O driver.
    Ready(CoreId, runtime::DriverReport),
    /// After [`CoreMessage::Stop`], a core has no connection left.
    Drained(CoreId),
    /// The other nodes have all data of this one.
    HandedOver,
    /// No write of another node needs the votes of this one any more.
    Abstained,
    /// A thread has ended, and why if something went wrong.
    Ended(Thread, Option<String>),
    /// Another process, at this address, has the id of this node, which has to end.
    IdTaken(String),
    /// This node was cut off for so long that it must start again, empty.
    Outdated,
    Signal(i32),
}

/// A thread that a node cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Thread {
    Core(CoreId),
    /// The thread of membership and of the management listener.
    Control,
}

impl fmt::Display for Thread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Core(core) => write!(f, "core {}", core.index()),
            Self::Control => f.write_str("the control thread"),
        }
    }
}
