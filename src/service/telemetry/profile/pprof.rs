//! The format of pprof: the fields of its profile.proto that a CPU profile needs, gzipped.

use std::io::{self, Write};
use std::time::SystemTime;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use super::{PERIOD, Profile};

/// The beginning of the string table. The names follow.
const WORDS: [&str; 6] = ["", "samples", "count", "cpu", "nanoseconds", "hypercache"];
const SAMPLES: ValueType = ValueType { kind: 1, unit: 2 };
const CPU: ValueType = ValueType { kind: 3, unit: 4 };
const PROGRAM: Mapping = Mapping {
    id: 1,
    filename: 5,
    has_functions: true,
};

#[derive(Message)]
struct Encoded {
    #[prost(message, repeated, tag = 1)]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = 2)]
    samples: Vec<Sample>,
    #[prost(message, required, tag = 3)]
    mapping: Mapping,
    #[prost(message, repeated, tag = 4)]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = 5)]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = 6)]
    strings: Vec<String>,
    #[prost(uint64, tag = 9)]
    time_nanos: u64,
    #[prost(uint64, tag = 10)]
    duration_nanos: u64,
    #[prost(message, required, tag = 11)]
    period_type: ValueType,
    #[prost(uint64, tag = 12)]
    period: u64,
}

#[derive(Message)]
struct ValueType {
    #[prost(uint64, tag = 1)]
    kind: u64,
    #[prost(uint64, tag = 2)]
    unit: u64,
}

#[derive(Message)]
struct Sample {
    /// The innermost first.
    #[prost(uint64, repeated, tag = 1)]
    locations: Vec<u64>,
    #[prost(uint64, repeated, tag = 2)]
    values: Vec<u64>,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 5)]
    filename: u64,
    #[prost(bool, tag = 7)]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    mapping: u64,
    #[prost(message, required, tag = 4)]
    line: Line,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = 1)]
    function: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    name: u64,
}

impl Profile {
    /// # Errors
    ///
    /// If compression fails.
    pub fn to_pprof(&self) -> io::Result<Vec<u8>> {
        let period = PERIOD.as_nanos() as u64;
        let sample = |(stack, &count): (&Vec<u32>, &u64)| Sample {
            locations: stack
                .iter()
                .rev()
                .map(|&name| u64::from(name) + 1)
                .collect(),
            values: vec![count, count * period],
        };
        let location = |id| Location {
            id,
            mapping: PROGRAM.id,
            line: Line { function: id },
        };
        let function = |id| Function {
            id,
            name: WORDS.len() as u64 + id - 1,
        };
        let ids = 1..=self.names.len() as u64;
        let encoded = Encoded {
            sample_types: vec![SAMPLES, CPU],
            samples: self.stacks.iter().map(sample).collect(),
            mapping: PROGRAM,
            locations: ids.clone().map(location).collect(),
            functions: ids.map(function).collect(),
            strings: [&WORDS.map(str::to_owned), &self.names[..]].concat(),
            time_nanos: self
                .began
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_nanos() as u64,
            duration_nanos: self.duration.as_nanos() as u64,
            period_type: CPU,
            period,
        };
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&encoded.encode_to_vec())?;
        gzip.finish()
    }
}
