//! How long small requests take while their core sends answers of 1 MiB: a part of `stalls`.
//!
//! Several clients ask for a large value at the same moment. Another one asks for a small value again
//! and again, until the large ones have arrived. The large answers wait in their sockets meanwhile
//! and are read afterwards, so that this program's own work is not taken for the node's.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use hypercache_perf::load::{Load, Pipeline};
use hypercache_perf::protocol::Protocol;
use hypercache_perf::report::{Rounds, Table, Targets};
use hypercache_perf::servers::{Server, beside};
use rustls::version::TLS13;

use crate::tls::Secured;

const LARGE_BYTES: usize = 1 << 20;

/// How many clients ask for a large value at once.
const CLIENTS: [usize; 2] = [1, 16];

const ROUNDS: u32 = 5;

/// Sockets may take less than a whole answer. Then a burst ends when nothing has arrived for this long.
const SILENCE: Duration = Duration::from_millis(2);

const SLOWEST: &str = "slowest small GET of a burst, us";
const SLOWEST_US_MAX: f64 = 1000.0;

pub fn measure(duration: Duration, targets: &mut Targets) -> io::Result<()> {
    let clear = Server::node(&beside("hypercache")?, &[0], &[])?;
    let secured = Secured::start(&[])?;
    let mut cases = Vec::new();
    for (name, server, tls) in [
        ("in the clear", &clear, None),
        (
            "under TLS",
            &secured.server,
            Some(secured.client(&TLS13, false)),
        ),
    ] {
        for clients in CLIENTS {
            let load = Load {
                targets: vec![server.address.clone()],
                tls: tls.clone(),
                ..Load::default()
            };
            let large = (1..=clients).map(|key| Reader::new(&load, key, LARGE_BYTES));
            let large = large.collect::<io::Result<Vec<_>>>()?;
            let small = Reader::new(&load, 0, load.value_bytes)?;
            cases.push((format!("{clients} x 1 MiB {name}"), small, large));
        }
    }
    let mut table = Table::default();
    for _ in 0..ROUNDS {
        for (name, small, large) in &mut cases {
            let (mut all, mut slowest, started) =
                (Rounds::default(), Rounds::default(), Instant::now());
            while started.elapsed() < duration / ROUNDS {
                slowest.push(burst(small, large, &mut all)?);
            }
            table.push(name, "small GETs, p50 us", all.median());
            table.push(name, "p99 us", all.quantile(0.99));
            table.push(name, SLOWEST, slowest.median());
        }
    }
    print!("{table}");
    for (name, ..) in cases {
        let slowest = table.get(&name, SLOWEST).median();
        targets.at_most(&format!("{name}: {SLOWEST}"), slowest, SLOWEST_US_MAX);
    }
    Ok(())
}

/// A client, and the request for its value.
struct Reader {
    connection: Pipeline,
    get: Vec<u8>,
}

impl Reader {
    fn new(load: &Load, key: usize, value_bytes: usize) -> io::Result<Self> {
        let mut connection =
            Pipeline::connect(&load.targets[0], Protocol::Http, load.tls.as_ref())?;
        let (mut put, mut get) = (Vec::new(), Vec::new());
        Protocol::Http.write_put(key, value_bytes, "", "", &mut put);
        Protocol::Http.write_get(key, "", &mut get);
        connection.ask(&put, 1)?;
        Ok(Self { connection, get })
    }

    /// How many bytes wait in its socket.
    fn arrived(&self) -> io::Result<u64> {
        Ok(rustix::io::ioctl_fionread(
            self.connection.stream.tcp.as_fd(),
        )?)
    }
}

/// Adds the microseconds of each small request to `all`, and returns those of the slowest.
fn burst(small: &mut Reader, large: &mut [Reader], all: &mut Rounds) -> io::Result<f64> {
    for Reader { connection, get } in &mut *large {
        connection.stream.write_all(get)?;
        connection.stream.flush()?;
    }
    let (mut slowest, mut arrived, mut progressed) = (0.0, 0, Instant::now());
    while arrived < (large.len() * LARGE_BYTES) as u64 && progressed.elapsed() < SILENCE {
        let began = Instant::now();
        small.connection.ask(&small.get, 1)?;
        let us = began.elapsed().as_secs_f64() * 1e6;
        all.push(us);
        slowest = us.max(slowest);
        let now = large.iter().map(Reader::arrived).sum::<io::Result<u64>>()?;
        if now > arrived {
            (arrived, progressed) = (now, Instant::now());
        }
    }
    for reader in large {
        reader.connection.ask(&[], 1)?;
    }
    Ok(slowest)
}
