//! The requests between MULTI and EXEC.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::auth::Scope;
use crate::budget::working::WorkingGrant;
use crate::clients::redis::execution::Command;
use crate::clients::redis::execution::plan::Seen;
use crate::clients::redis::parser::{Args, ArgsList};

/// Requests that are waiting for EXEC.
#[derive(Debug, Default)]
pub struct Queue {
    pub requests: Requests,
    /// The distinct scopes that the requests need.
    pub scopes: Vec<Scope>,
    /// Whether a request was rejected, which aborts the transaction.
    pub is_refused: bool,
}

/// The requests of a transaction.
#[derive(Debug, Default)]
pub struct Requests {
    commands: Vec<&'static Command>,
    args: ArgsList,
    pub working_memory: Option<Arc<WorkingGrant>>,
}

impl Requests {
    pub fn push(&mut self, command: &'static Command, args: Args<'_>) {
        self.commands.push(command);
        self.args.push(args);
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// The request at `index`, which must be below [`Requests::count`].
    #[inline]
    pub fn get(&self, index: usize) -> (&'static Command, Args<'_>) {
        (self.commands[index], self.args.get(index))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static Command, Args<'_>)> {
        (0..self.count()).map(|index| self.get(index))
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.commands.capacity() * size_of::<&Command>() + self.args.held()
    }
}

/// The watched keys in stored form, each with the version that WATCH saw.
pub type Watched = BTreeMap<Box<[u8]>, Seen>;
