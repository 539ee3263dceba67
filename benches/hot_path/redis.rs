//! The hot path of clients that speak the protocol of Redis.

use std::error::Error;
use std::rc::Rc;

use hypercache::budget::{Budget, ConnectionBudget, CoreBudget};
use hypercache::hash::{CoreCount, CoreId};
use hypercache::redis::{Connection, RedisFormat};
use hypercache::requests::{Handled, KeyProtocol};
use hypercache::server::Pipeline;
use hypercache::server::connection::{Limits, Service};
use hypercache::server::hosts::Hosts;
use hypercache::telemetry::latency::{Latencies, Via};

use super::fake_core::FakeCore;
use super::{Case, LIMITS, NOW, READS, Turns, draw, filled, settings, view};

/// A node of one core, and a connection to it.
pub struct RedisPath {
    core: FakeCore<RedisFormat, ()>,
    connection: Connection,
    budget: ConnectionBudget,
    latencies: Latencies,
    pipeline: Pipeline<RedisFormat>,
    reads: Vec<Vec<u8>>,
    next: usize,
}

impl RedisPath {
    /// A node that has all keys.
    pub fn new(case: Case) -> Result<Self, Box<dyn Error>> {
        let view = view();
        let cluster = filled(CoreId::new(0), CoreCount::ONE, &view)?;
        let core = FakeCore::new(cluster, view, settings()?.into(), NOW, ());
        let limits = Limits {
            request: LIMITS,
            pipeline_depth: 128,
            copied_bytes_max: 0,
            idle_seconds: 60,
            hosts: Hosts::Any,
        };
        Ok(Self {
            connection: Connection::new(&limits),
            budget: ConnectionBudget::new(Rc::new(CoreBudget::new(Budget::unlimited()))),
            latencies: Latencies::default(),
            pipeline: core.pipeline(),
            core,
            reads: draw(case, CoreCount::ONE, CoreId::new(0)),
            next: 0,
        })
    }
}

impl Turns for RedisPath {
    fn turn(&mut self) -> usize {
        self.next = (self.next + 1) % READS;
        self.pipeline.begin();
        let mut rest = &self.reads[self.next][..];
        for others in 0.. {
            let (core, pipeline) = (&self.core, &mut self.pipeline);
            let handled = self
                .connection
                .handle(rest, others, core, &(), &self.budget, pipeline);
            let Handled::Done(length) = handled else {
                return 0;
            };
            rest = &rest[length..];
            if rest.is_empty() {
                break;
            }
        }
        let tally = &mut self.pipeline.measured.tally;
        tally.record(&self.latencies, Via::Local, 1000);
        let bytes = self.pipeline.responses.len();
        self.pipeline.responses.clear(64 << 10);
        bytes
    }
}
