//! What reaches clients unasked: published messages, key events and invalidations.

mod earlier_writes;
pub mod exchange;
mod key_events;
pub mod pubsub;
mod redirects;
mod tracking;

use std::rc::Rc;

use super::env::Env;
use super::other_cores::OtherCores;
use super::peers::Peers;
use super::register::Register;
use crate::cluster::pubsub::StreamId;
use crate::redis::messaging::{Broker, Invalidator};
use key_events::Announcing;
use pubsub::PubSub;
use redirects::Targets;
use tracking::Polling;

pub struct Messaging {
    env: Rc<Env>,
    other_cores: Rc<OtherCores>,
    peers: Rc<Peers>,
    register: Rc<Register>,
    pubsub: PubSub,
    announcing: Announcing,
    polling: Polling,
    targets: Targets,
}

impl Messaging {
    pub fn new(
        env: &Rc<Env>,
        other_cores: &Rc<OtherCores>,
        peers: &Rc<Peers>,
        register: &Rc<Register>,
    ) -> Rc<Self> {
        let stream = StreamId {
            process: env.view().process(),
            core: env.id.index() as u16,
        };
        Rc::new(Self {
            env: Rc::clone(env),
            other_cores: Rc::clone(other_cores),
            peers: Rc::clone(peers),
            register: Rc::clone(register),
            pubsub: PubSub::new(env, stream),
            announcing: Announcing::new(stream),
            polling: Polling::new(env),
            targets: Targets::default(),
        })
    }

    pub fn broker(&self) -> Rc<Broker> {
        Rc::clone(&self.pubsub.broker)
    }

    pub fn invalidator(&self) -> Rc<Invalidator> {
        Rc::clone(&self.polling.invalidator)
    }
}
