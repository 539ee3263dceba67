//! The requests between MULTI and EXEC.

use std::collections::BTreeMap;

use crate::auth::Scope;
use crate::namespace::Namespace;
use crate::redis::execution::plan::Seen;
use crate::redis::execution::requests::Requests;

/// Requests that are waiting for EXEC.
#[derive(Debug, Default)]
pub struct Queue {
    pub requests: Requests,
    /// The distinct scopes that the requests need.
    pub scopes: Vec<Scope>,
    /// Whether a request was rejected, which aborts the transaction.
    pub is_refused: bool,
}

impl Queue {
    pub fn new(database: Namespace) -> Self {
        Self {
            requests: Requests::new(database),
            ..Self::default()
        }
    }
}

/// The watched keys in stored form, each with the version that WATCH saw.
pub type Watched = BTreeMap<Box<[u8]>, Seen>;
