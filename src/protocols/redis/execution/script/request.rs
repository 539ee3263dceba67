//! Which script a client has asked for, and in what setting.

use std::sync::Arc;

use crate::namespace::Namespace;
use crate::redis::execution::{Command, Table};
use crate::redis::lua::Script;
use crate::redis::messaging::channels::Publisher;
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::reply::Resp;

/// A request for a script, without its arguments.
#[derive(Clone, Debug)]
pub struct Request {
    pub script: Arc<Script>,
    /// EVAL, or one of its variants.
    pub command: &'static Command,
    /// `None` on an owner that runs it on one key for another node.
    pub database: Option<Namespace>,
    pub table: &'static Table,
    pub resp: Resp,
    pub publisher: Publisher,
    pub reads: ScriptReads,
    /// Every run of one request draws the same random numbers.
    pub seed: u64,
    /// Whether it can [start over later](super::host::Restart::Later).
    pub may_be_put_off: bool,
}
