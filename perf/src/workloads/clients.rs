//! The clients of one workload on one cluster, which stay connected from round to round.

use std::io;
use std::time::Duration;

use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{ALL_THREADS, usage};
use hypercache_perf::{fail, in_parallel};

use super::servers::Servers;
use super::workload::{Pace, Workload};
use crate::load::{Load, Run};
use crate::socket::Socket;

pub struct Clients<'a> {
    workload: &'a Workload,
    servers: &'a Servers,
    run: Run<'a>,
    /// It is opened beforehand, so that no round pays for that.
    control: Connection<Socket>,
}

impl<'a> Clients<'a> {
    /// Connects, and makes a round that does not count.
    pub fn warmed_up(
        workload: &'a Workload,
        servers: &'a Servers,
        load: &'a Load,
    ) -> io::Result<Self> {
        let mut clients = Self {
            workload,
            servers,
            run: load.begin()?,
            control: servers.connect()?,
        };
        clients.round().map(|_| clients)
    }

    pub fn name(&self) -> &str {
        &self.run.load.name
    }

    /// The CPU time of all servers for each exchange of one round, in microseconds.
    pub fn round(&mut self) -> io::Result<f64> {
        if self.workload.removes_keys {
            self.servers.prepare(self.workload)?;
        }
        let pids = &self.run.load.pids;
        let before = usage(pids)?[ALL_THREADS];
        let exchanges = self.send()?;
        if self.workload.writes {
            self.servers.await_replicas(&mut self.control)?;
        }
        let used = usage(pids)?[ALL_THREADS].since(before);
        Ok(1e6 * used.ran_s / exchanges as f64)
    }

    /// Returns how many exchanges were made.
    fn send(&mut self) -> io::Result<u64> {
        let each = self.workload.per_connection();
        match self.workload.pace {
            Pace::Eager => self.run.repeat(each as u64),
            Pace::Reconnecting => reconnect(self.run.load, each),
            Pace::Fixed(per_s) => {
                let before = self.run.answered();
                let duration = Duration::from_secs(self.workload.exchanges as u64) / per_s;
                match self.run.measure(Duration::ZERO, duration)?.unanswered {
                    0 => Ok(self.run.answered() - before),
                    unanswered => fail(format!("{unanswered} requests got no reply in time")),
                }
            }
        }
    }
}

/// Has each client make so many exchanges, each over a new connection.
fn reconnect(load: &Load, each: usize) -> io::Result<u64> {
    let Some(exchanges) = &load.exchanges else {
        return fail("the load has no exchanges");
    };
    in_parallel(0..load.connections, |client| {
        let all = (exchanges.of_connection)(client);
        (all.iter().take(each)).try_for_each(|requests| load.open()?.ask(requests, 1))
    })?;
    Ok((load.connections * each) as u64)
}
