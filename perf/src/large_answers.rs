//! How long small requests take while their core sends answers of 1 MiB: a part of `stalls`.
//!
//! Several clients ask for a large value at the same moment. Another one asks for a small value again
//! and again, until the large ones have arrived. The large answers wait in their sockets meanwhile
//! and are read afterwards, so that this program's own work is not taken for the node's.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::cases::timed;
use crate::load::{Load, Pipeline};
use crate::report::{Rounds, Table, Targets};

const LARGE_BYTES: usize = 1 << 20;

/// How many clients ask for a large value at once.
const CLIENTS: [usize; 2] = [1, 16];

const ROUNDS: u32 = 5;

/// Sockets may take less than a whole answer. Then a burst ends when nothing has arrived for this long.
const SILENCE: Duration = Duration::from_millis(2);

const SLOWEST: &str = "slowest small GET of a burst, us";
const SLOWEST_US_MAX: f64 = 1000.0;

pub fn measure(loads: [Load; 2], duration: Duration, targets: &mut Targets) -> io::Result<()> {
    let (mut cases, mut table) = (Vec::new(), Table::default());
    for small in loads {
        for clients in CLIENTS {
            let name = format!("{clients} x 1 MiB {}", small.name);
            let load = small.variant(name, |load| load.value_bytes = LARGE_BYTES);
            let large = (1..=clients).map(|key| Reader::new(&load, key));
            let large = large.collect::<io::Result<Vec<_>>>()?;
            cases.push((load.name, Reader::new(&small, 0)?, large));
        }
    }
    for _ in 0..ROUNDS {
        for (name, small, large) in &mut cases {
            let (mut slowest, started) = (Vec::new(), Instant::now());
            while started.elapsed() < duration / ROUNDS {
                slowest.push(burst(small, large)?);
            }
            table.push(name, SLOWEST, 1e6 * Rounds(slowest).median());
        }
    }
    print!("{table}");
    for row in &table.rows {
        targets.figure_at_most(&table, row, SLOWEST, SLOWEST_US_MAX);
    }
    Ok(())
}

/// A client, and the request for its value.
struct Reader {
    connection: Pipeline,
    get: Vec<u8>,
}

impl Reader {
    fn new(load: &Load, key: usize) -> io::Result<Self> {
        let (mut connection, mut put, mut get) = (load.open()?, Vec::new(), Vec::new());
        load.write(key, true, &mut put);
        load.write(key, false, &mut get);
        connection.ask(&put, 1)?;
        Ok(Self { connection, get })
    }

    /// How many bytes wait in its socket.
    fn arrived(&self) -> io::Result<u64> {
        Ok(rustix::io::ioctl_fionread(&self.connection.stream.tcp)?)
    }
}

/// Returns the seconds of the slowest small request.
fn burst(small: &mut Reader, large: &mut [Reader]) -> io::Result<f64> {
    for Reader { connection, get } in &mut *large {
        connection.stream.write_all(get)?;
        connection.stream.flush()?;
    }
    let (mut slowest, mut arrived, mut progressed) = (0.0, 0, Instant::now());
    while arrived < (large.len() * LARGE_BYTES) as u64 && progressed.elapsed() < SILENCE {
        slowest = timed(|| small.connection.ask(&small.get, 1))?.max(slowest);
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
