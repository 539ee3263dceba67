//! Serves clients over HTTP, Redis and memcached.
//!
//! | file | what it does |
//! |---|---|
//! | [`accept`] | accepts clients, on each [`client_port`] |
//! | [`key_service`] | serves a connection of any protocol; [`http_service`] adds the steps of HTTP |
//! | [`pipelines`] | runs the commands that a connection's schedule starts |
//! | [`jobs`] | runs requests of several steps, with [`listing`] and [`clearing`] |
//! | [`topology`] | keeps what clients of Redis Cluster and Sentinel are told |
//! | [`prefetch`], [`balance`] | for speed only: skip them at first |

pub mod accept;
pub mod balance;
mod clearing;
pub mod client_port;
mod http_service;
mod jobs;
mod key_service;
mod listing;
mod pipelines;
mod prefetch;
mod topology;

use std::rc::Rc;
use std::sync::Arc;

use super::connection::ConnectionState;
use super::env::Env;
use super::messaging::Messaging;
use super::other_cores::{OtherCores, SCANS_MAX};
use super::peers::{Peers, Replies};
use super::register::Register;
use crate::api::HttpFormat;
use crate::clock::UnixMs;
use crate::cluster::coordinator::Lane;
use crate::connected::{ClosedElsewhere, Filter};
use crate::hash::KeyHash;
use crate::memcached::MemcachedFormat;
use crate::node::limits;
use crate::node::messages::Event;
use crate::peers::CLOSE_CLIENTS_PATH;
use crate::redis::RedisFormat;
use crate::redis::cluster::{CurrentMap, SlotMap};
use crate::runtime::{Credits, Deadlines};
use crate::server::connection::Shared;
use crate::server::pipeline::Format;
use crate::tls::Handshakes;
use prefetch::Prefetcher;

pub struct Serving {
    env: Rc<Env>,
    other_cores: Rc<OtherCores>,
    peers: Rc<Peers>,
    register: Rc<Register>,
    messaging: Rc<Messaging>,
    http: Rc<Shared<HttpFormat>>,
    redis: Rc<Shared<RedisFormat>>,
    memcached: Rc<Shared<MemcachedFormat>>,
    /// Only on a node with a cluster port.
    slot_map: Option<Rc<CurrentMap>>,
    /// Listings in progress.
    listings: Credits,
    prefetcher: Prefetcher,
    /// Of connections above the limit.
    pub over_limit: Rc<Deadlines>,
    pub handshakes: Rc<Handshakes>,
}

impl Serving {
    pub fn new(
        env: &Rc<Env>,
        other_cores: &Rc<OtherCores>,
        peers: &Rc<Peers>,
        register: &Rc<Register>,
        messaging: &Rc<Messaging>,
    ) -> Rc<Self> {
        let settings = &env.node.settings;
        let slot_map = env.node.cluster_port.as_ref().map(|own| {
            let (map, reads) = (SlotMap::of(&env.view(), own, settings), &env.node.map_reads);
            CurrentMap::new(
                env.id,
                env.cores,
                settings.heartbeat,
                map,
                Arc::clone(reads),
            )
        });
        Rc::new(Self {
            env: Rc::clone(env),
            other_cores: Rc::clone(other_cores),
            peers: Rc::clone(peers),
            register: Rc::clone(register),
            messaging: Rc::clone(messaging),
            http: shared(env),
            redis: shared(env),
            memcached: shared(env),
            slot_map,
            listings: Credits::new(SCANS_MAX),
            prefetcher: Prefetcher::default(),
            over_limit: accept::over_limit_deadlines(limits::timeouts(settings)),
            handshakes: env.handshakes(),
        })
    }

    /// Closes connections after their next response.
    pub fn stop(&self) {
        self.register.stop();
        self.over_limit.stop();
        self.env.cluster.borrow_mut().leases_mut().wake_everybody();
        self.report_if_drained();
    }

    fn report_if_drained(&self) {
        if self.register.deadlines.stopping() && self.register.deadlines.open() == 0 {
            let _ = self.env.node.events.send(Event::Drained(self.env.id));
        }
    }

    pub fn stale_answers(&self) -> u64 {
        self.http.stale.get() + self.redis.stale.get() + self.memcached.stale.get()
    }

    /// See [`JobService::close_elsewhere`](crate::job::JobService::close_elsewhere).
    pub(super) async fn close_elsewhere(&self, filter: &Filter) -> ClosedElsewhere {
        let (view, mut replies) = (self.env.view(), Replies::new());
        let body = Rc::<[u8]>::from(serde_json::json!(filter).to_string().into_bytes());
        for (ix, node) in view.nodes() {
            if ix != view.me() && view.reachable(ix) {
                let (peers, body, id) = (
                    Rc::clone(&self.peers),
                    Rc::clone(&body),
                    node.id.to_string(),
                );
                replies.ask(async move {
                    (
                        id,
                        peers.post(Lane::Data, ix, CLOSE_CLIENTS_PATH, &body).await,
                    )
                });
            }
        }
        drop(view);
        let mut closed = ClosedElsewhere::default();
        while let Some((id, answer)) = replies.next().await {
            match answer
                .ok()
                .and_then(|it| serde_json::from_slice::<u32>(&it).ok())
            {
                Some(count) => closed.count += count as usize,
                None => closed.silent.push(id),
            }
            // A frozen node does not hold up the close of one connection elsewhere.
            if filter.is_complete_with(closed.count) {
                break;
            }
        }
        closed
    }

    /// Waits until the key may have a value, and no longer than `until`. `again` if this request
    /// has waited for it before.
    pub(super) async fn wait_for_value(
        &self,
        state: &ConnectionState,
        hash: KeyHash,
        until: UnixMs,
        again: bool,
    ) {
        state.answers.expect_one();
        self.env
            .cluster
            .borrow_mut()
            .leases_mut()
            .wait(hash, state.index, until, again);
        state.answers.all().await;
    }
}

fn shared<F: Format>(env: &Env) -> Rc<Shared<F>> {
    let limits = limits::clients(&env.node.settings);
    Shared::counting(limits, Rc::clone(&env.budget), &env.counters)
}
