//! Servers and loads measured side by side.
//!
//! Each round goes over all cases, so that what changes on the machine meanwhile reaches all of them,
//! and begins with another one.

use std::io;
use std::str::FromStr;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::fail;

use crate::load::Load;
use crate::report::Table;

/// Bytes of all values together, at most: of large ones there are fewer keys.
const VALUES_BYTES_MAX: usize = 128 << 20;

/// How long to measure.
#[derive(Clone, Copy, clap::Args)]
pub struct Timing {
    /// How often to measure each case
    #[arg(long, default_value_t = 9)]
    pub rounds: usize,
    /// For how long each time
    #[arg(long, default_value = "0.5", value_parser = seconds)]
    pub seconds: Duration,
}

pub fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| *seconds >= 0.01);
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| "expected a number from 0.01".to_owned())
}

/// What a choice is called on the command line.
pub fn name_of(choice: &impl ValueEnum) -> String {
    let value = choice.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// How many seconds something takes.
pub fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64())
}

impl Timing {
    /// Measures all cases in each round; a row for each.
    pub fn measure(self, cases: &[Load]) -> io::Result<Table> {
        let mut table = Table::default();
        (0..self.rounds).try_for_each(|round| self.round(round, cases, &mut table))?;
        Ok(table)
    }

    pub fn round(self, round: usize, cases: &[Load], table: &mut Table) -> io::Result<()> {
        for case in cases.iter().cycle().skip(round).take(cases.len()) {
            match case.measure(self.seconds) {
                Ok(outcome) => table.push_outcome(&case.name, &outcome),
                Err(error) => return fail(format!("{}: {error}", case.name)),
            }
        }
        Ok(())
    }
}

/// How the parts of a scenario's name are written.
pub const SCENARIOS: &str = "\
A scenario is get, put, mix (10 % PUT) or incr, and what differs from 10,000 keys of 100 bytes, used alike, \
over 64 connections, one request at a time on each, as many as the server answers: \
get-16b, get-64k, get-million (keys), get-zipf (0.99), get-c1000 (connections), get-p16 (pipelined), get-m100 (by MGET or an HTTP batch), \
get-50000/s (a fixed rate), or several of these: mix-zipf-16k-c8.";

/// A scenario by its name.
impl FromStr for Load {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let mut load = Load::default().scenario(name)?;
        load.keys.end = (load.keys.end.min(VALUES_BYTES_MAX / load.value_bytes)).max(1);
        Ok(load)
    }
}

impl Load {
    /// This load, changed as the name of a scenario says.
    pub fn scenario(&self, name: &str) -> Result<Self, String> {
        let mut load = self.clone();
        for (index, part) in name.split('-').enumerate() {
            let (count, unit): (String, String) = part.chars().partition(char::is_ascii_digit);
            let is_plain = !load.is_incr;
            match (index, &*unit, count.parse().unwrap_or(0)) {
                (0, "get", 0) => {}
                (0, "put", 0) => load.put_percent = 100,
                (0, "mix", 0) => load.put_percent = 10,
                (0, "incr", 0) => (load.put_percent, load.is_incr) = (100, true),
                (1.., "hot", 0) => load.keys = 0..1,
                (1.., "zipf", 0) => load.zipf = 0.99,
                (1.., "million", 0) => load.keys = 0..1_000_000,
                (1.., "b", bytes @ 1..) if is_plain => load.value_bytes = bytes,
                (1.., "k", kib @ 1..) if is_plain => load.value_bytes = kib << 10,
                (1.., "c", connections @ 1..) => load.connections = connections,
                (1.., "p", pipeline @ 1..) => load.pipeline = pipeline,
                (1.., "m", keys @ 1..) if is_plain => (load.pipeline, load.is_mget) = (keys, true),
                (1.., "/s", rate @ 1..) => load.rate = u32::try_from(rate).ok(),
                _ => return Err(format!("{part:?} is no part of a scenario: see --help")),
            }
        }
        load.name = name.to_owned();
        Ok(load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_what_its_name_says() {
        let load: Load = "mix-zipf-64k-c1000-p16-50000/s".parse().unwrap();
        assert_eq!((load.put_percent, load.zipf), (10, 0.99));
        assert_eq!((load.value_bytes, load.keys), (65_536, 0..2048));
        assert_eq!((load.connections, load.pipeline), (1000, 16));
        assert_eq!(load.rate, Some(50_000));
        for wrong in ["", "zipf", "get-", "get-got", "get-c0", "get-put", "get-16"] {
            assert!(wrong.parse::<Load>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_scenario_can_increment() {
        let load: Load = "incr-hot-p16".parse().unwrap();
        assert!(load.is_incr);
        assert_eq!(
            (load.keys, load.pipeline, load.put_percent),
            (0..1, 16, 100)
        );
        for wrong in ["incr-16k", "incr-m100", "get-incr"] {
            assert!(wrong.parse::<Load>().is_err(), "{wrong}");
        }
    }
}
