//! A list of requests, each with its database.

use std::borrow::Cow;
use std::sync::Arc;

use super::Command;
use crate::budget::working::WorkingGrant;
use crate::namespace::Namespace;
use crate::redis::parser::{Args, ArgsList};

/// The requests of a transaction.
#[derive(Debug, Default)]
pub struct Requests {
    commands: Vec<&'static Command>,
    args: ArgsList,
    /// The database of the first request.
    database: Namespace,
    /// Each further one, after the index of its first request.
    selected: Vec<(usize, Namespace)>,
    pub working_memory: Option<Arc<WorkingGrant>>,
}

impl Requests {
    pub fn new(database: Namespace) -> Self {
        Self {
            database,
            ..Self::default()
        }
    }

    /// Sets the database of the requests that are pushed from now on.
    pub fn select(&mut self, database: &Namespace) {
        if database != self.database(self.count()) {
            self.selected.push((self.count(), *database));
        }
    }

    /// The database of the request at `index`, or of the next one.
    #[inline]
    pub fn database(&self, index: usize) -> &Namespace {
        let earlier = &self.selected[..self.selected.partition_point(|it| it.0 <= index)];
        earlier.last().map_or(&self.database, |it| &it.1)
    }

    /// The keys that the request at `index` names, in stored form.
    pub fn stored_keys(&self, index: usize) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let (command, args) = self.get(index);
        command.stored_keys(args, self.database(index))
    }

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
        self.commands.capacity() * size_of::<&Command>()
            + self.args.held()
            + size_of_val(&*self.selected)
    }
}
