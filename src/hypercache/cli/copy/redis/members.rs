//! The servers of a Redis source or destination, each with one session.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::connection::{Address, Dialer};
use super::session::Session;
use crate::cli::failure::Failure;

pub struct Members {
    pub dialer: Dialer,
    sessions: BTreeMap<Address, Session>,
}

impl Members {
    /// Fails at once if the server of the URL is unreachable.
    pub fn open(dialer: Dialer) -> Result<Self, Failure> {
        let seed = Session::open(&dialer, &dialer.seed)?;
        Ok(Self {
            sessions: [(dialer.seed.clone(), seed)].into(),
            dialer,
        })
    }

    pub fn get(&mut self, address: &Address) -> Result<(&mut Session, &Dialer), Failure> {
        let explained = |failure| match failure {
            Failure::Unavailable(why) => Failure::Failed(format!(
                "{why}; every primary must answer at the address that the cluster announces"
            )),
            failure => failure,
        };
        let session = match self.sessions.entry(address.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(Session::open(&self.dialer, address).map_err(explained)?)
            }
        };
        Ok((session, &self.dialer))
    }
}
