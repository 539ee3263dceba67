//! The servers of a Redis source or destination, each with one session.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::connection::{Address, Dialer};
use super::sentinel;
use super::session::Session;
use crate::cli::failure::Failure;

pub struct Members {
    pub dialer: Dialer,
    sessions: BTreeMap<Address, Session>,
}

impl Members {
    /// Fails at once if the server of the URL is unreachable. If that is a Sentinel, its primary takes its place.
    pub fn open(mut dialer: Dialer, url: &str) -> Result<Self, Failure> {
        let mut seed = Session::open(&dialer, &dialer.seed)?;
        if seed.greeting.is_sentinel() {
            let primary = sentinel::primary(&mut seed, &dialer, sentinel::name_in(url))?;
            dialer.turn_to(primary);
            seed = Session::open(&dialer, &dialer.seed).map_err(|failure| match failure {
                Failure::Unavailable(why) => Failure::Failed(format!(
                    "{why}; the primary must answer at the address that the Sentinel announces"
                )),
                failure => failure,
            })?;
        }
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
