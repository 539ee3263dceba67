//! Tables of what was measured and of targets, in Markdown.

use std::fmt;
use std::io;
use std::process::Command;

use crate::load::Outcome;

/// Values of one figure over the rounds of a run.
#[derive(Clone, Debug, Default)]
pub struct Rounds(Vec<f64>);

impl Rounds {
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// What each value is to that of another figure in the same round: the machine is quicker in
    /// some rounds than in others.
    pub fn to(&self, other: &Self) -> Self {
        let pairs = self.0.iter().zip(&other.0);
        Self(pairs.map(|(value, other)| value / other).collect())
    }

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
#[derive(Debug, Default)]
pub struct Table {
    columns: Vec<&'static str>,
    rows: Vec<(String, Vec<Rounds>)>,
}

impl Table {
    /// Adds a round's value to a figure.
    pub fn push(&mut self, row: &str, column: &'static str, value: f64) {
        self.place(row, column).push(value);
    }

    /// Gives a figure the values of all rounds.
    pub fn set(&mut self, row: &str, column: &'static str, values: Rounds) {
        *self.place(row, column) = values;
    }

    fn place(&mut self, row: &str, column: &'static str) -> &mut Rounds {
        let at = self.columns.iter().position(|known| *known == column);
        let at = at.unwrap_or_else(|| {
            self.columns.push(column);
            self.columns.len() - 1
        });
        let place = self.rows.iter().position(|(name, _)| name == row);
        let place = place.unwrap_or_else(|| {
            self.rows.push((row.to_owned(), Vec::new()));
            self.rows.len() - 1
        });
        let figures = &mut self.rows[place].1;
        figures.resize(self.columns.len().max(figures.len()), Rounds::default());
        &mut figures[at]
    }

    /// Adds a round of a load.
    pub fn push_outcome(&mut self, row: &str, outcome: &Outcome) {
        self.push(row, CPU_US, outcome.cpu_us);
        self.push(row, PER_S, outcome.per_s);
        self.push(row, "waited for CPU, %", 100.0 * outcome.waited);
        if !outcome.latency_ns.is_empty() {
            let us = |ns: u64| ns as f64 / 1e3;
            for (column, quantile) in [("p50 us", 0.5), ("p99 us", 0.99), (P999_US, 0.999)] {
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
        let column = self.columns.iter().position(|known| *known == column);
        let row = self.rows.iter().find(|(name, _)| name == row);
        let figure = row.zip(column).and_then(|((_, row), at)| row.get(at));
        figure.cloned().unwrap_or_default()
    }

    /// A figure of one row to that of another, in each round.
    pub fn ratio(&self, row: &str, other: &str, column: &str) -> Rounds {
        self.get(row, column).to(&self.get(other, column))
    }
}

/// Processor time of all servers' threads.
pub const CPU_US: &str = "CPU us/request";
pub const PER_S: &str = "requests/s";
pub const P999_US: &str = "p99.9 us";

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        writeln!(f, "\n| | {} |", self.columns.join(" | "))?;
        writeln!(f, "|{}", "---|".repeat(self.columns.len() + 1))?;
        for (name, figures) in &self.rows {
            write!(f, "| {name} |")?;
            for at in 0..self.columns.len() {
                let figure = figures.get(at).map(Rounds::to_string);
                write!(f, " {} |", figure.unwrap_or_default())?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// What was to be reached, printed as it is judged.
#[derive(Debug, Default)]
pub struct Targets {
    judged: u32,
    missed: u32,
}

impl Targets {
    pub fn at_most(&mut self, what: &str, reached: f64, bound: f64) {
        self.judge(what, reached, &format!("at most {bound}"), reached <= bound);
    }

    pub fn at_least(&mut self, what: &str, reached: f64, bound: f64) {
        self.judge(
            what,
            reached,
            &format!("at least {bound}"),
            reached >= bound,
        );
    }

    fn judge(&mut self, what: &str, reached: f64, bound: &str, met: bool) {
        if self.judged == 0 {
            println!("\n| target | reached | bound |\n|---|---|---|");
        }
        let verdict = if met { "" } else { ", **missed**" };
        println!("| {what} | {}{verdict} | {bound} |", figure(reached));
        self.judged += 1;
        self.missed += u32::from(!met);
    }

    /// An error if any was missed.
    pub fn finish(self) -> io::Result<()> {
        match self.missed {
            0 => Ok(()),
            missed => Err(io::Error::other(format!(
                "{missed} of {} targets missed",
                self.judged
            ))),
        }
    }
}

/// Prints what the figures are measured on.
pub fn print_machine() {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let (cpus, kernel) = (read("/proc/cpuinfo"), read("/proc/sys/kernel/osrelease"));
    let mut names = cpus
        .lines()
        .filter_map(|line| line.strip_prefix("model name"));
    let name = names
        .next()
        .unwrap_or_default()
        .trim_start_matches(['\t', ':', ' ']);
    let rustc = Command::new("rustc").arg("--version").output();
    let rustc = rustc.map(|output| output.stdout).unwrap_or_default();
    println!(
        "{} x {name}, Linux {}, {}; load average {}",
        1 + names.count(),
        kernel.trim(),
        String::from_utf8_lossy(&rustc).trim(),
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
