//! What the node sends to a client without being asked: published messages and invalidations.
//!
//! | file | |
//! |---|---|
//! | this one | the state of one connection, which it has only while it needs it |
//! | [`broker`] | the subscriptions of one core, and delivery to them |
//! | [`channels`] | who may use which channel |
//! | [`patterns`] | which patterns a message has to try |
//! | [`key_events`] | the channels of key events |
//! | [`audience`] | which keys a connection may be told of |
//! | [`topology`] | news of slots and primaries |
//! | [`tracking`] | which keys a connection caches |
//! | [`script_reads`] | which keys its scripts have read |
//! | [`invalidator`] | the tracking clients of one core |
//! | [`redirect`] | invalidations on their way to another connection |
//!
//! [`cluster::pubsub`](crate::cluster::pubsub) takes messages to other nodes, and
//! [`cluster::tracking`](crate::cluster::tracking) learns of their changes.

mod audience;
mod broker;
pub mod channels;
mod invalidator;
mod key_events;
mod patterns;
mod redirect;
pub mod script_reads;
mod topology;
mod tracking;

pub use broker::{Broker, Delivery};
pub use invalidator::{Home, Invalidator, WRITE_MS_MAX};
pub use redirect::{Link, LinkState, receive_redirected};
pub use tracking::{Mode, Tracking};

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::Routing;
use super::reply::{Error, Resp, push_bulk, push_integer, push_length, push_null};
use crate::auth::{Identity, PartialScope, Scope};
use crate::budget::ConnectionBudget;
use crate::cluster::Prefixes;
use crate::cluster::pubsub::Topic;
use crate::connected::Profile;
use crate::runtime::Aborter;
use crate::server::pushes::Pushes;
use crate::telemetry::counters::CoreCounters;
use audience::Audience;
use broker::Subscriber;

/// What a subscription costs besides its name, here and in the broker.
const SUBSCRIPTION_BYTES: usize = 192;

/// What a connection needs of its core to get pushes. The default one is attached to nothing.
#[derive(Default)]
pub struct Endpoint {
    pub broker: Rc<Broker>,
    pub invalidator: Rc<Invalidator>,
    pub socket: Aborter,
    /// Whether the client has yet to log in.
    pub is_anonymous: bool,
}

/// `count` is the number of subscriptions that the connection then has.
pub fn push_confirmation(
    out: &mut Vec<u8>,
    command: &str,
    name: Option<&[u8]>,
    count: usize,
    resp: Resp,
) {
    push_length(out, resp.push_marker(), 3);
    push_bulk(out, command.as_bytes());
    match name {
        Some(name) => push_bulk(out, name),
        None => push_null(out, resp),
    }
    push_integer(out, count as i64);
}

/// The subscriptions and the tracking of one connection. Dropping it ends them.
#[derive(Debug)]
pub struct Messaging {
    pub pushes: Rc<Pushes>,
    pub tracking: Option<Tracking>,
    broker: Rc<Broker>,
    invalidator: Rc<Invalidator>,
    profile: Rc<Profile>,
    /// By [`Topic`].
    names: [BTreeSet<Rc<[u8]>>; 3],
    names_bytes: usize,
    /// The partial scopes that are known to cover all subscriptions.
    covered_by: Option<Arc<[PartialScope]>>,
    /// Set while pushes may name keys that the client has not named.
    audience: Option<Rc<Audience>>,
}

impl Messaging {
    pub fn new(endpoint: Endpoint, profile: &Rc<Profile>) -> Self {
        let pushes = Rc::new(Pushes::new(endpoint.socket, endpoint.broker.budget()));
        profile.pushes.replace(Rc::downgrade(&pushes));
        Self {
            pushes,
            tracking: None,
            broker: endpoint.broker,
            invalidator: endpoint.invalidator,
            profile: Rc::clone(profile),
            names: Default::default(),
            names_bytes: 0,
            covered_by: None,
            audience: None,
        }
    }

    pub fn broker(&self) -> Rc<Broker> {
        Rc::clone(&self.broker)
    }

    pub fn invalidator(&self) -> Rc<Invalidator> {
        Rc::clone(&self.invalidator)
    }

    /// Turns tracking on, unless it is on with this `redirect`: the ID of a connection, and the caller's name.
    pub fn start_tracking(&mut self, redirect: Option<(u64, &str)>, resp: Resp) -> &mut Tracking {
        let target = redirect.map(|(target, _)| target);
        (self.tracking).take_if(|it| it.redirect != target || it.has_lost_target());
        self.tracking.get_or_insert_with(|| {
            Tracking::new(
                &self.invalidator,
                (&self.pushes, &self.profile, resp),
                redirect,
            )
        })
    }

    /// Adds prefixes to those that its tracking follows. Call [`Messaging::set_audience`] first.
    pub fn follow_prefixes(&mut self, prefixes: Prefixes) {
        if let Some((tracking, audience)) = self.tracking.as_mut().zip(self.audience.as_ref()) {
            tracking.follow(prefixes, audience);
        }
    }

    /// Call it before a subscription that [is filtered](channels::is_filtered), and before BCAST.
    pub fn set_audience(&mut self, caller: Option<&Identity>, shard: Option<Routing>) {
        if !self.has_audience() {
            let reader = caller.cloned().unwrap_or_else(Identity::anonymous);
            let audience = Audience {
                reader,
                shard,
                standby: Default::default(),
            };
            (self.audience, self.covered_by) = (Some(Rc::new(audience)), None);
        }
    }

    pub fn audience(&self) -> Option<Rc<Audience>> {
        self.audience.clone()
    }

    /// Whether a subscription or a prefix depends on it.
    fn has_audience(&self) -> bool {
        (self.audience.as_ref()).is_some_and(|audience| Rc::strong_count(audience) > 1)
    }

    /// Whether its pushes need the read scope.
    pub fn needs_read_scope(&self) -> bool {
        self.is_subscribed() || self.has_audience()
    }

    /// Makes room for those of `names` that are new. `caller` has been authorized for all of them,
    /// and must [subscribe](Self::subscribe) to each.
    ///
    /// # Errors
    ///
    /// If the connection, or the node with these `cores`, would have too many subscriptions, or
    /// memory is over budget.
    pub fn admit<'a>(
        &mut self,
        topic: Topic,
        names: impl Iterator<Item = &'a [u8]>,
        caller: Option<&Identity>,
        budget: &ConnectionBudget,
        cores: &[Arc<CoreCounters>],
    ) -> Result<(), Error> {
        let known = &self.names[topic as usize];
        let new: BTreeSet<_> = names.filter(|name| !known.contains(*name)).collect();
        let bytes = new.iter().map(|name| SUBSCRIPTION_BYTES + name.len()).sum();
        self.broker.reserve(self.names_bytes, bytes, cores)?;
        budget
            .admit(bytes)
            .inspect_err(|_| self.broker.release(bytes))?;
        self.names_bytes += bytes;
        // Checking all subscriptions again after each new one would be quadratic.
        let restricted = caller.filter(|caller| !caller.scopes.contains(Scope::Read));
        (self.covered_by)
            .take_if(|known| restricted.is_none_or(|it| !Arc::ptr_eq(known, &it.partial)));
        Ok(())
    }

    /// `uptime` is that of the core.
    pub fn subscribe(&mut self, topic: Topic, name: &[u8], resp: Resp, uptime: Duration) {
        if self.names[topic as usize].contains(name) {
            return;
        }
        let audience = (self.audience.clone()).filter(|_| channels::is_filtered(topic, name));
        let subscriber = Subscriber::new(&self.pushes, resp, uptime, audience);
        let name = self.broker.subscribe(topic, name, subscriber);
        self.names[topic as usize].insert(name);
        self.update_profile();
    }

    pub fn unsubscribe(&mut self, topic: Topic, name: &[u8]) {
        if self.names[topic as usize].remove(name) {
            self.broker.unsubscribe(topic, name, &self.pushes);
            self.broker.release(SUBSCRIPTION_BYTES + name.len());
            self.names_bytes -= SUBSCRIPTION_BYTES + name.len();
            self.update_profile();
        }
    }

    fn update_profile(&self) {
        let counts = self.names.each_ref().map(|names| names.len() as u32);
        self.profile.subscriptions.set(counts);
    }

    pub fn names(&self, topic: Topic) -> Vec<Rc<[u8]>> {
        self.names[topic as usize].iter().cloned().collect()
    }

    /// The count in the confirmations of `topic`. Sharded channels are counted apart.
    pub fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, sharded] = self.names.each_ref().map(BTreeSet::len);
        match topic {
            Topic::Channel | Topic::Pattern => channels + patterns,
            Topic::ShardChannel => sharded,
        }
    }

    pub fn is_subscribed(&self) -> bool {
        self.names_bytes > 0
    }

    /// Whether the connection can do without this state.
    pub fn is_unused(&self) -> bool {
        !self.is_subscribed() && self.tracking.is_none() && self.pushes.is_empty()
    }

    /// Whether there are pushes to take, reads of scripts to track, or this state to drop.
    pub fn needs_turn(&self) -> bool {
        !self.pushes.is_empty()
            || self.is_unused()
            || self
                .tracking
                .as_ref()
                .is_some_and(Tracking::has_script_reads)
    }

    /// Whether a caller with partial scopes may have all these subscriptions.
    pub fn is_within(&mut self, caller: &Identity) -> bool {
        let known = self.covered_by.as_ref();
        if known.is_some_and(|known| Arc::ptr_eq(known, &caller.partial)) {
            return true;
        }
        let is_within = Topic::ALL.into_iter().all(|topic| {
            let mut names = self.names[topic as usize].iter();
            names.all(|name| channels::may_subscribe(caller, topic, name))
        });
        let audience = self.audience.as_ref().filter(|_| self.has_audience());
        let is_within = is_within && audience.is_none_or(|it| caller.reads_all_of(&it.reader));
        self.covered_by = is_within.then(|| Arc::clone(&caller.partial));
        is_within
    }

    /// Memory use in bytes, without the pushes.
    pub fn held(&self) -> usize {
        self.names_bytes + self.tracking.as_ref().map_or(0, Tracking::held)
    }
}

impl Drop for Messaging {
    fn drop(&mut self) {
        for topic in Topic::ALL {
            for name in &self.names[topic as usize] {
                self.broker.unsubscribe(topic, name, &self.pushes);
            }
        }
        self.broker.release(self.names_bytes);
        self.profile.subscriptions.take();
    }
}
