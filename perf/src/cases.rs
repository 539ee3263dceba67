//! Servers and loads measured side by side.
//!
//! Each round goes over all cases, so that what changes on the machine meanwhile reaches all of them,
//! and begins with another one.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use hypercache_perf::load::Load;
use hypercache_perf::report::Table;

/// Bytes of all values together, at most: of large ones there are fewer keys.
const VALUES_BYTES_MAX: usize = 128 << 20;

/// How long to measure.
#[derive(Clone, Copy, clap::Args)]
pub struct Timing {
    /// How often to measure each case
    #[arg(long, default_value_t = 9)]
    pub rounds: u32,
    /// For how long each time
    #[arg(long, default_value = "0.5", value_parser = seconds)]
    pub seconds: Duration,
}

pub fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| *seconds >= 0.01);
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| "expected a number from 0.01".to_owned())
}

/// One load on servers that have all keys.
pub struct Case {
    pub name: String,
    pub load: Load,
    pub pids: Vec<u32>,
}

impl Timing {
    /// Measures all cases in each round; a row for each.
    pub fn measure(self, cases: &[Case]) -> io::Result<Table> {
        let mut table = Table::default();
        for round in 0..self.rounds as usize {
            for turn in 0..cases.len() {
                let Case { name, load, pids } = &cases[(round + turn) % cases.len()];
                let load = Load {
                    duration: self.seconds,
                    ..load.clone()
                };
                let outcome = load.measure(pids);
                let outcome =
                    outcome.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
                table.push_outcome(name, &outcome);
            }
        }
        Ok(table)
    }
}

/// A load by its name: `get`, `put` or `mix` (10 % PUT), then what differs from 10,000 keys used
/// alike, 100 bytes, 64 connections and no pipelining.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    pub load: Load,
}

/// How the parts of a scenario's name are written.
pub const SCENARIOS: &str = "\
A scenario is get, put or mix (10 % PUT), and what differs from 10,000 keys of 100 bytes, used alike, \
over 64 connections, one request at a time on each, as many as the server answers: \
get-16b, get-64k, get-million (keys), get-zipf (0.99), get-c1000 (connections), get-p16 (pipelined), get-m100 (by MGET), \
get-50000/s (a fixed rate), or several of these: mix-zipf-16k-c8.";

impl FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let mut load = Load::default();
        for (index, part) in name.split('-').enumerate() {
            let (count, unit): (String, String) = part.chars().partition(char::is_ascii_digit);
            match (index, &*unit, count.parse().unwrap_or(0)) {
                (0, "get", 0) => {}
                (0, "put", 0) => load.put_percent = 100,
                (0, "mix", 0) => load.put_percent = 10,
                (1.., "zipf", 0) => load.zipf = 0.99,
                (1.., "million", 0) => load.keys = 0..1_000_000,
                (1.., "b", bytes @ 1..) => load.value_bytes = bytes,
                (1.., "k", kib @ 1..) => load.value_bytes = kib << 10,
                (1.., "c", connections @ 1..) => load.connections = connections,
                (1.., "p", pipeline @ 1..) => load.pipeline = pipeline,
                (1.., "m", keys @ 1..) => (load.pipeline, load.is_mget) = (keys, true),
                (1.., "/s", rate @ 1..) => load.rate = u32::try_from(rate).ok(),
                _ => return Err(format!("{part:?} is no part of a scenario: see --help")),
            }
        }
        load.keys.end = load.keys.end.min(VALUES_BYTES_MAX / load.value_bytes);
        let name = name.to_owned();
        Ok(Self { name, load })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_what_its_name_says() {
        let scenario: Scenario = "mix-zipf-64k-c1000-p16-50000/s".parse().unwrap();
        let load = scenario.load;
        assert_eq!((load.put_percent, load.zipf), (10, 0.99));
        assert_eq!((load.value_bytes, load.keys), (65_536, 0..2048));
        assert_eq!((load.connections, load.pipeline), (1000, 16));
        assert_eq!(load.rate, Some(50_000));
        for wrong in ["", "zipf", "get-", "get-got", "get-c0", "get-put", "get-16"] {
            assert!(wrong.parse::<Scenario>().is_err(), "{wrong}");
        }
    }
}
