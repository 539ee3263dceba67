//! Nodes talking to nodes: HTTP/1.1 over the peer listener.
//!
//! * [`address`]: where a peer is reached.
//! * [`receiver`]: which node a request is for.
//! * [`token`]: how a node proves the peer token.
//! * [`dialer`]: opens connections to it.
//! * [`pipelined`]: a connection with several requests in flight, for the coordinator's frames.
//! * [`round_trips`]: what those take, and how many may therefore be in flight.
//! * [`client`]: one keep-alive connection to one peer, one request at a time.
//! * [`calls`]: lends those connections to every request but the coordinator's frames.
//! * [`answer`]: the heads of the answers it gets.
//!
//! This module is only the transport. [`cluster::message`](crate::cluster::message) and
//! [`cluster::membership`](crate::cluster::membership) define the messages, and
//! `node::core::peer_service` handles them.
//!
//! | request | body | answer |
//! |---|---|---|
//! | `POST /peer/v1/operations/{core}/{cores}?to&from` | a frame | the answers to it |
//! | `POST /peer/v1/membership?to&name&seed&digest` | a message | the reply, or nothing |
//! | `GET /peer/v1/keys?q&max&receiver` | | keys of this node |
//! | `GET /peer/v1/figures` | | its load, memory and latency, in JSON |
//! | `POST /peer/v1/messages?to&from` | [published messages](crate::cluster::pubsub::Frame) | how many subscribers got each |
//! | `POST /peer/v1/subscriptions?to&from` | a [question](crate::cluster::pubsub::Question) | names and their subscriber counts |
//! | `POST /peer/v1/unsent?to&from` | an [inquiry](crate::cluster::pubsub::Inquiry) about a key | the oldest write whose messages are unsent |
//! | `POST /peer/v1/changes?to&from` | a [cursor](crate::cluster::tracking::Cursor) | the hashes of the keys changed since |
//! | `POST /peer/v1/listeners?to&from` | a [notice](crate::cluster::key_events::Notice) of wanted key events | nothing |
//! | `POST /peer/v1/relays?to&from` | [redirected invalidations](crate::cluster::tracking::Relay) | whether their target is there |
//! | `POST /peer/v1/map-reads?to&from` | a client and a slot map | which maps this node has given to that client |
//! | `POST /peer/v1/close-clients?to&from` | the filter of a `CLIENT KILL`, in JSON | how many connections it has closed |
//! | `GET /peer/v1/reports/{topic}` | | its part of the dashboard, in JSON |
//! | `POST /dist/drain` | | `draining`; for operators, as is `/health` |
//! | `GET /health` | | `ok`, or 503 and why not; needs no token |
//!
//! Everything but `/health` needs a proof of the peer token where one is configured. Every
//! request has a deadline; a node that does not answer within it is taken to have failed.

pub mod address;
pub mod answer;
pub mod calls;
pub mod client;
pub mod dialer;
pub mod head;
pub mod keys;
pub mod pipelined;
pub mod receiver;
pub mod round_trips;
pub mod token;

/// For frames. The sender's core and its number of cores follow.
pub const OPERATIONS_PATH: &str = "/peer/v1/operations/";
/// The parameter that names the node a frame is for: its address may lead to another one by now.
pub const RECEIVER: &str = "to=";
/// The parameter that names the process a frame comes from: another may have its place by now.
pub const SENDER: &str = "from=";
pub const MEMBERSHIP_PATH: &str = "/peer/v1/membership";
pub const KEYS_PATH: &str = "/peer/v1/keys";
pub const KEYS_PARAMETERS: &[&str] = &[
    "q",
    "match",
    "from",
    "offset",
    "page",
    "count",
    "occupancy",
    "alone",
    "scope",
    "to",
    "max",
    "namespace",
    "versions",
    "receiver",
    "type",
];
/// The same as [`RECEIVER`] for a listing, where `to` is a partition.
pub const KEYS_RECEIVER: &str = "receiver=";
/// The same as [`receiver::NAME`] for a listing.
pub const KEYS_NAME: &str = "versions=name.";

pub const MESSAGES_PATH: &str = "/peer/v1/messages";
pub const SUBSCRIPTIONS_PATH: &str = "/peer/v1/subscriptions";
pub const UNSENT_PATH: &str = "/peer/v1/unsent";
pub const CHANGES_PATH: &str = "/peer/v1/changes";
pub const LISTENERS_PATH: &str = "/peer/v1/listeners";
pub const RELAYS_PATH: &str = "/peer/v1/relays";
pub const MAP_READS_PATH: &str = "/peer/v1/map-reads";
pub const CLOSE_CLIENTS_PATH: &str = "/peer/v1/close-clients";
pub const DRAIN_PATH: &str = "/dist/drain";

/// The largest body of a request between peers, not counting the largest value.
pub const BODY_BYTES_MAX: u64 = 64 << 20;
