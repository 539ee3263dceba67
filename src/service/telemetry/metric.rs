//! A metric's definition: its name, help text and data source.
//!
//! A metric has one name, in the style of OpenTelemetry (`dist.members.alive`). Its names in
//! Prometheus and OTLP follow from that, its kind and its unit. The list of all metrics is
//! [`METRICS`](super::table::METRICS).

use std::borrow::Cow;

use super::histogram::Counts;
use super::snapshot::{CoreCounts, Snapshot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// They only grow, until the process ends.
    Counter,
    Gauge,
    /// Durations, counted by their length.
    Histogram,
    /// Facts as labels of a constant 1.
    Info,
}

#[derive(Clone, Copy, Debug)]
pub struct Unit {
    /// Its UCUM code, as OpenTelemetry has it.
    pub ucum: &'static str,
    /// The base unit; Prometheus knows no other.
    pub base: &'static str,
    /// How many make one of the base unit.
    pub per_base: f64,
}

impl Unit {
    /// A plain number. Its code is not "1", which collectors take for a ratio.
    pub const NONE: Self = Self::new("", "", 1.0);
    pub const BYTES: Self = Self::new("By", "bytes", 1.0);
    /// A ratio, counted in parts per million.
    pub const PPM: Self = Self::new("[ppm]", "ratio", 1e6);
    pub const SECONDS: Self = Self::new("s", "seconds", 1.0);
    pub const MS: Self = Self::new("ms", "seconds", 1e3);
    pub const US: Self = Self::new("us", "seconds", 1e6);
    pub const NS: Self = Self::new("ns", "seconds", 1e9);

    const fn new(ucum: &'static str, base: &'static str, per_base: f64) -> Self {
        Self {
            ucum,
            base,
            per_base,
        }
    }
}

/// Where the numbers of a metric come from.
#[derive(Clone, Copy)]
pub enum Read {
    /// Each core has one; the label `core` tells which.
    PerCore(fn(&CoreCounts) -> u64),
    /// The sum over the cores.
    Sum(fn(&CoreCounts) -> u64),
    /// The greatest of the cores.
    Max(fn(&CoreCounts) -> u64),
    /// The node has one.
    Node(fn(&Snapshot) -> u64),
    /// Several that labels tell apart.
    Points(fn(&Snapshot) -> Vec<Point>),
}

#[derive(Clone, Copy)]
pub struct Metric {
    /// Its name: words with underscores, parts with dots.
    pub name: &'static str,
    /// What it means, without a full stop.
    pub help: &'static str,
    pub unit: Unit,
    pub kind: Kind,
    /// Its field in `/dist/metrics`, if it has one there.
    pub field: Option<&'static str>,
    pub read: Read,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Of a counter, a gauge or, always 1, of facts.
    Number(u64),
    Histogram(Counts),
}

impl Value {
    /// As one number: of a histogram, how many durations it has.
    pub fn number(&self) -> u64 {
        match self {
            Self::Number(number) => *number,
            Self::Histogram(counts) => counts.count(),
        }
    }
}

/// Tell the series of a metric apart.
pub type Labels = Vec<Label>;

pub type Label = (&'static str, String);

pub fn label(name: &'static str, value: impl ToString) -> Label {
    (name, value.to_string())
}

/// One series of a metric.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    pub labels: Labels,
    pub value: Value,
}

impl Point {
    pub fn number(labels: Labels, number: u64) -> Self {
        Self {
            labels,
            value: Value::Number(number),
        }
    }
}

impl Metric {
    pub const fn new(kind: Kind, name: &'static str, help: &'static str, read: Read) -> Self {
        Self {
            name,
            help,
            unit: Unit::NONE,
            kind,
            field: None,
            read,
        }
    }

    pub const fn unit(mut self, unit: Unit) -> Self {
        self.unit = unit;
        self
    }

    pub const fn field(mut self, field: &'static str) -> Self {
        self.field = Some(field);
        self
    }

    pub fn points(&self, snapshot: &Snapshot) -> Vec<Point> {
        let cores = snapshot.cores.iter();
        let number = match self.read {
            Read::Points(read) => return read(snapshot),
            Read::PerCore(read) => {
                let numbers = cores.map(read).enumerate();
                let point = |(core, number)| Point::number(vec![label("core", core)], number);
                return numbers.map(point).collect();
            }
            Read::Sum(read) => cores.map(read).sum(),
            Read::Max(read) => cores.map(read).max().unwrap_or(0),
            Read::Node(read) => read(snapshot),
        };
        vec![Point::number(Labels::new(), number)]
    }

    /// The sum of its series.
    pub fn total(&self, snapshot: &Snapshot) -> u64 {
        let points = self.points(snapshot);
        points.iter().map(|point| point.value.number()).sum()
    }

    /// Its name in OpenTelemetry: `hypercache.` stands before all but what belongs to the
    /// cluster and the process.
    pub fn otel_name(&self) -> Cow<'static, str> {
        if self.name.starts_with("dist.") || self.name.starts_with("process.") {
            Cow::Borrowed(self.name)
        } else {
            Cow::Owned(format!("hypercache.{}", self.name))
        }
    }

    /// Its name in Prometheus without the unit and the kind.
    pub fn prometheus_stem(&self) -> String {
        // A unit that ends the name gives way to the base unit.
        let mut units = [self.unit.base, self.unit.ucum].into_iter();
        let stem = units.find_map(|unit| self.name.strip_suffix(unit)?.strip_suffix(['_', '.']));
        let name = stem.unwrap_or(self.name).replace('.', "_");
        match self.name.starts_with("process.") {
            true => name,
            false => format!("hypercache_{name}"),
        }
    }

    /// Its name in Prometheus. The series of a histogram add to it.
    pub fn prometheus_name(&self) -> String {
        let suffix = match self.kind {
            Kind::Counter => "_total",
            Kind::Info => "_info",
            Kind::Gauge | Kind::Histogram => "",
        };
        let gap = if self.unit.base.is_empty() { "" } else { "_" };
        self.prometheus_stem() + gap + self.unit.base + suffix
    }
}
