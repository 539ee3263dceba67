//! Tables of what was measured and of targets, in Markdown.

use std::collections::HashMap;
use std::process::Command;
use std::{fmt, io};

use hypercache_perf::fail;
use hypercache_perf::servers::output;

use crate::load::Outcome;

/// Values of one figure over the rounds of a run.
#[derive(Clone, Debug, Default)]
pub struct Rounds(pub Vec<f64>);

impl Rounds {
    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    pub fn min(&self) -> f64 {
        self.quantile(0.0)
    }

    pub fn max(&self) -> f64 {
        self.quantile(1.0)
    }

    /// NaN without any value.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let place = (sorted.len().saturating_sub(1) as f64 * share).round();
        sorted.get(place as usize).copied().unwrap_or(f64::NAN)
    }
}

/// The median, and where there were several rounds the least and the greatest value.
impl fmt::Display for Rounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [median, min, max] = [self.median(), self.min(), self.max()].map(figure);
        match self.0.len() {
            0 => Ok(()),
            1 => f.write_str(&median),
            _ => write!(f, "{median} ({min} to {max})"),
        }
    }
}

/// A number with as many digits as tell something.
pub fn figure(value: f64) -> String {
    let digits = match value.abs() {
        0.0 => 0,
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    format!("{value:.digits$}")
}

/// Figures by row and column, in the order in which they first came.
#[derive(Default)]
pub struct Table {
    pub rows: Vec<String>,
    pub columns: Vec<String>,
    figures: HashMap<[String; 2], Rounds>,
}

impl Table {
    /// Adds a round's value to a figure.
    pub fn push(&mut self, row: &str, column: &str, value: f64) {
        self.figure(row, column).0.push(value);
    }

    pub fn figure(&mut self, row: &str, column: &str) -> &mut Rounds {
        for (names, name) in [(&mut self.rows, row), (&mut self.columns, column)] {
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
        }
        self.figures.entry([row.into(), column.into()]).or_default()
    }

    /// Adds the figures of another table.
    pub fn extend(&mut self, other: &Self) {
        for column in &other.columns {
            for row in &other.rows {
                self.figure(row, column).0.extend(other.get(row, column).0);
            }
        }
    }

    /// Adds a round of a load.
    pub fn push_outcome(&mut self, row: &str, outcome: &Outcome) {
        self.push(row, CPU_US, outcome.cpu_us);
        self.push(row, PER_S, outcome.per_s);
        self.push(row, "waited for CPU, %", 100.0 * outcome.waited);
        if !outcome.latency_ns.is_empty() {
            let us = |ns: u64| ns as f64 / 1e3;
            for (column, quantile) in [("p50 us", 0.5), ("p99 us", 0.99), ("p99.9 us", 0.999)] {
                let latency = outcome.latency_ns.value_at_quantile(quantile);
                self.push(row, column, us(latency));
            }
            let late = outcome.late_ns.value_at_quantile(0.99);
            self.push(row, "sent late, p99 us", us(late));
            self.push(row, "unanswered", outcome.unanswered as f64);
        }
    }

    /// A figure; empty where there is none.
    pub fn get(&self, row: &str, column: &str) -> Rounds {
        let figure = self.figures.get(&[row.into(), column.into()]);
        figure.cloned().unwrap_or_default()
    }

    /// A figure of one row to that of another in the same round: the machine is quicker in some
    /// rounds than in others.
    pub fn ratio(&self, row: &str, other: &str, column: &str) -> Rounds {
        let pairs = std::iter::zip(self.get(row, column).0, self.get(other, column).0);
        Rounds(pairs.map(|(value, other)| value / other).collect())
    }

    /// The same for two columns of one row.
    pub fn column_ratio(&self, row: &str, column: &str, other: &str) -> Rounds {
        let pairs = std::iter::zip(self.get(row, column).0, self.get(row, other).0);
        Rounds(pairs.map(|(value, other)| value / other).collect())
    }
}

/// Processor time of all servers' threads.
pub const CPU_US: &str = "CPU us/request";
pub const PER_S: &str = "requests/s";

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        writeln!(f, "\n| | {} |", self.columns.join(" | "))?;
        writeln!(f, "|{}", "---|".repeat(self.columns.len() + 1))?;
        for row in &self.rows {
            write!(f, "| {row} |")?;
            for column in &self.columns {
                write!(f, " {} |", self.get(row, column))?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// What was to be reached, as the rows of a table.
#[derive(Default)]
pub struct Targets {
    rows: Vec<String>,
    missed: u32,
}

impl Targets {
    pub fn at_most(&mut self, what: &str, reached: f64, bound: f64) {
        self.judge(what, reached, format!("at most {bound}"), reached <= bound);
    }

    pub fn at_least(&mut self, what: &str, reached: f64, bound: f64) {
        self.judge(what, reached, format!("at least {bound}"), reached >= bound);
    }

    /// Bounds the median of a figure.
    pub fn figure_at_most(&mut self, table: &Table, row: &str, column: &str, bound: f64) {
        let reached = table.get(row, column).median();
        self.at_most(&format!("{row}: {column}"), reached, bound);
    }

    /// Bounds the processor time of one row's requests, to that of another's.
    pub fn cost_at_most(&mut self, table: &Table, row: &str, other: &str, bound: f64) {
        let reached = table.ratio(row, other, CPU_US).median();
        self.at_most(&format!("{row}, to {other}"), reached, bound);
    }

    fn judge(&mut self, what: &str, reached: f64, bound: String, met: bool) {
        let reached = figure(reached) + if met { "" } else { ", **missed**" };
        self.rows.push(format!("| {what} | {reached} | {bound} |"));
        self.missed += u32::from(!met);
    }

    /// Prints them; an error if any was missed.
    pub fn finish(self) -> io::Result<()> {
        if !self.rows.is_empty() {
            println!("\n| target | reached | bound |\n|---|---|---|");
            println!("{}", self.rows.join("\n"));
        }
        match self.missed {
            0 => Ok(()),
            missed => fail(format!("{missed} of {} targets missed", self.rows.len())),
        }
    }
}

/// Prints what the figures are measured on.
pub fn print_machine() {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let names = cpus.split("model name\t: ").skip(1);
    let rustc = output(Command::new("rustc").arg("--version"));
    println!(
        "{} x {}, Linux {}, {}; load average {}",
        names.clone().count(),
        names.flat_map(str::lines).next().unwrap_or_default(),
        read("/proc/sys/kernel/osrelease").trim(),
        rustc.unwrap_or_default().trim(),
        read("/proc/loadavg").trim()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_medians_and_what_they_lay_between() {
        let mut table = Table::default();
        for (slow, quick) in [(4.0, 2.0), (8.0, 2.0), (6.0, 6.0)] {
            table.push("slow", "us", slow);
            table.push("quick", "us", quick);
        }
        table.push("quick", "MiB", 512.0);
        assert_eq!(
            table.to_string(),
            "\n| | us | MiB |\n|---|---|---|\n\
             | slow | 6.00 (4.00 to 8.00) |  |\n| quick | 2.00 (2.00 to 6.00) | 512 |\n"
        );
        let ratio = table.ratio("slow", "quick", "us");
        assert_eq!(ratio.0, [2.0, 4.0, 1.0], "of one round each");
        assert!(table.get("slow", "MiB").median().is_nan());
    }
}
