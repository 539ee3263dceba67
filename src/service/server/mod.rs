//! The connection loop that all listeners share.
//!
//! | file | what it does |
//! |---|---|
//! | [`connection`] | the loop: read, respond, wait for other cores, write once. Begin here |
//! | [`http`] | parses, authorizes and dispatches HTTP requests |
//! | [`pipeline`] | keeps responses in the order of their requests |
//! | [`pushes`] | what a connection has to send without being asked |
//! | [`response`] | writes HTTP responses |
//! | [`errors`] | the errors clients see |
//! | [`checks`], [`parameters`] | reject headers and query parameters that are unsafe to ignore |
//! | [`owners`] | the members, and the owners of a key, as the client and management listeners report them |
//! | [`routes`] | tables of endpoints, for listeners with fixed paths |
//! | [`accept`](accept()) | accepts connections |
//! | [`input`] | the receive buffer |
//! | [`memory_queue`] | large requests and responses wait here for memory |
//! | [`backlog`] | large requests wait here while writes wait for other nodes |
//! | [`calendar`] | wall clock timestamps for responses |
//!
//! A listener is a [`Service`](connection::Service): the client API, the peer listener and the
//! management listener.

mod accept;
mod backlog;
pub mod calendar;
pub mod checks;
pub mod connection;
pub mod errors;
pub mod hosts;
pub mod http;
pub mod input;
pub mod memory_queue;
pub mod owners;
pub mod parameters;
pub mod pipeline;
pub mod pushes;
pub mod response;
pub mod routes;

pub use accept::{accept, make_room};
pub use calendar::Calendar;
pub use errors::ApiError;
pub use pipeline::{Pipeline, Responses};
pub use response::ResponseWriter;

use crate::auth::Identity;
use crate::clock::UnixMs;
use crate::cluster::View;
use crate::commands::Consistency;
use crate::settings::Settings;

/// What requests are handled with.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub settings: &'a Settings,
    pub view: &'a View,
    /// Cluster time.
    pub now: UnixMs,
    /// The same for people.
    pub calendar: &'a Calendar,
    /// Whether this node is about to leave.
    pub draining: bool,
    /// Who asks. Endpoints with a scope always have a caller.
    pub caller: Option<&'a Identity>,
}

impl Context<'_> {
    /// The level of a read, given the one that its request or its listener names.
    #[inline]
    pub fn read_level(&self, named: Option<Consistency>) -> Consistency {
        match named {
            Some(level) => level,
            // An only copy has its lease. Without that it counts as missing, where a quorum would fail.
            None if self.is_cut_off() && self.view.replication() > 1 => Consistency::Quorum,
            None if !self.settings.is_read_consistency_set
                && !self.view.may_read_alone(self.now) =>
            {
                Consistency::Unleased
            }
            None => self.settings.read_consistency,
        }
    }

    /// Whether this node's items may be old, and no setting accepts that.
    #[inline]
    pub fn is_cut_off(&self) -> bool {
        self.view.is_cut_off(self.now) && !self.settings.is_read_consistency_set
    }
}
