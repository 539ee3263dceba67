//! Mixes of commands.
//!
//! Those with a number are clusters in Twitter's published statistics (Yang, Yue and Rashmi, "A large scale
//! analysis of hundreds of in-memory cache clusters at Twitter", OSDI 2020; CC BY 4.0). Their `add` is
//! `SET NX` here, and their `cas` is `SET`.

use hypercache_perf::chance::Random;

use super::application::Verb::{self, Add, Delete, Incr, Set};

#[derive(Clone, Copy)]
pub struct Trace {
    pub name: &'static str,
    pub value_bytes: usize,
    pub zipf: f64,
    /// In per cent. The other requests are `GET`s.
    writes: &'static [(Verb, usize)],
    /// Whether a miss is followed by a `SET`.
    pub fills: bool,
    /// How many keys it has, if not as many as suit its values.
    keys: Option<usize>,
}

pub const TWITTER: &str = "4,12,14,19,22,23,25,29,37,52";

pub static TRACES: &[Trace] = &[
    Trace::new("4", 2_439, 1.10, &[(Set, 7)]),
    Trace::new("12", 1_030, 0.30, &[(Set, 80)]),
    Trace::new("14", 414, 1.30, &[(Set, 13), (Delete, 22)]),
    Trace::new("19", 101, 0.74, &[(Set, 25)]),
    Trace::new("22", 4, 0.76, &[(Set, 10), (Incr, 18)]),
    Trace::new("23", 224, 0.27, &[(Set, 31), (Incr, 30), (Delete, 2)]),
    Trace::new("25", 28, 0.99, &[(Add, 2), (Set, 2)]),
    Trace::new("29", 799, 1.23, &[(Set, 13)]),
    Trace::new("37", 20_134, 0.43, &[(Set, 37)]),
    Trace::new("52", 273, 1.21, &[(Add, 4), (Set, 2)]),
    Trace {
        fills: true,
        ..Trace::new("aside", 1_000, 0.99, &[(Delete, 10)])
    },
    Trace::new("get", 100, 0.0, &[]),
    Trace::new("get-set", 100, 0.0, &[(Set, 10)]),
    Trace::new("set", 100, 0.0, &[(Set, 100)]),
    Trace::new("set-500k", 500_000, 0.0, &[(Set, 100)]),
    Trace::new("add-del", 100, 0.0, &[(Add, 50), (Delete, 50)]),
];

impl Trace {
    const fn new(
        name: &'static str,
        value_bytes: usize,
        zipf: f64,
        writes: &'static [(Verb, usize)],
    ) -> Self {
        Self {
            name,
            value_bytes,
            zipf,
            writes,
            fills: false,
            keys: None,
        }
    }

    /// Only reads, each of which stores the value if it misses.
    pub fn read_through(value_bytes: usize, zipf: f64) -> Self {
        Self {
            fills: true,
            ..Self::new("read", value_bytes, zipf, &[])
        }
    }

    pub fn named(name: &str) -> Result<&'static Self, String> {
        let names = || Vec::from_iter(TRACES.iter().map(|it| it.name)).join(", ");
        let found = TRACES.iter().find(|it| it.name == name);
        found.ok_or_else(|| format!("expected one of {}", names()))
    }

    pub fn title(&self) -> String {
        let writes: usize = self.writes.iter().map(|(_, percent)| percent).sum();
        format!(
            "mix {}: {writes} % writes, {} bytes",
            self.name, self.value_bytes
        )
    }

    pub fn with_keys(self, keys: Option<usize>) -> Self {
        Self { keys, ..self }
    }

    pub fn keys(&self) -> usize {
        self.keys
            .unwrap_or(((32 << 20) / self.value_bytes).min(20_000))
    }

    pub fn verb(&self, random: &mut Random) -> Verb {
        let mut drawn = random.below(100);
        for &(verb, percent) in self.writes {
            match drawn.checked_sub(percent) {
                Some(left) => drawn = left,
                None => return verb,
            }
        }
        Verb::Get
    }
}
