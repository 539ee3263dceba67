//! The latencies of some runs as an SVG picture: a panel for each command, a row for each fault.

use super::client::Command;
use super::latencies::{Latencies, TIMEOUT};
use super::{Clients, Runs};
use crate::faults::Fault;

const COMMANDS: [Command; 3] = [Command::Get, Command::Set, Command::Incr];

/// The left end of the logarithmic axis, which ends at the timeout.
const AXIS_MIN_MS: f64 = 0.03;

/// Sizes in pixels.
const LEFT: f64 = 120.0;
const TOP: f64 = 100.0;
const AXIS: f64 = 170.0;
const PANEL: f64 = AXIS + 90.0;
const LINE: f64 = 15.0;

/// Draws the median run of each line.
pub fn svg(runs: &Runs, faults: &[Fault], clients: &[Clients], caption: &str) -> String {
    let row_height = LINE * (clients.len() + 1) as f64;
    let bottom = TOP + row_height * faults.len() as f64;
    let width = LEFT + PANEL * COMMANDS.len() as f64;
    let height = bottom + 35.0 + LINE * caption.lines().count() as f64;
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         font-family='sans-serif' font-size='12'>\n<rect width='100%' height='100%' fill='white'/>\n"
    );
    let title = "Latency when one node has a fault: further left is better";
    svg += &text(LEFT, 22.0, "font-size='15' font-weight='bold'", title);
    for (number, line) in caption.lines().enumerate() {
        svg += &text(
            LEFT,
            bottom + 40.0 + LINE * number as f64,
            "fill='#57606a'",
            line,
        );
    }
    for (number, &clients) in clients.iter().enumerate() {
        let (x, y) = (
            LEFT + 370.0 * (number / 2) as f64,
            44.0 + 16.0 * (number % 2) as f64,
        );
        let style = format!("fill='{}' font-weight='bold'", color(clients));
        svg += &text(x, y, &style, clients.name());
    }
    for (row, &fault) in faults.iter().enumerate() {
        let top = TOP + row_height * row as f64;
        svg += &format!("<path d='M12 {top}H{}' stroke='#eaeef2'/>\n", width - 12.0);
        let y = top + row_height / 2.0 + 4.0;
        svg += &text(LEFT - 12.0, y, "text-anchor='end'", label(fault));
    }
    for (column, command) in COMMANDS.into_iter().enumerate() {
        let left = LEFT + PANEL * column as f64;
        svg += &text(left, TOP - 10.0, "font-weight='bold'", command.name());
        svg += &grid(left, bottom);
        for (row, &fault) in faults.iter().enumerate() {
            let top = TOP + row_height * row as f64;
            for (line, &clients) in (1..).zip(clients) {
                if let Some(latencies) = runs.median(fault, clients, command) {
                    let y = top + LINE * f64::from(line);
                    svg += &range(left, y, latencies, color(clients));
                }
            }
        }
    }
    svg + "</svg>\n"
}

fn color(clients: Clients) -> &'static str {
    match clients {
        Clients::Plain | Clients::PlainOfOthers => "#1f6feb",
        Clients::PlainOfFaulty => "#8250df",
        Clients::Cluster => "#1a7f37",
        Clients::Valkey => "#bc4c00",
    }
}

fn label(fault: Fault) -> &'static str {
    match fault {
        Fault::Healthy => "all healthy",
        Fault::Slow => "one is slow",
        Fault::Frozen => "one is frozen",
        Fault::Killed => "one is killed",
        Fault::Restarting => "one restarts",
    }
}

/// The distance of a latency from the left end of the axis. Failures are at its right end.
fn offset(ms: f64) -> f64 {
    let decades = |ms: f64| (ms / AXIS_MIN_MS).log10();
    (AXIS * decades(ms) / decades(TIMEOUT.as_secs_f64() * 1e3)).clamp(0.0, AXIS)
}

fn grid(left: f64, bottom: f64) -> String {
    let ticks = [(0.1, "0.1"), (1.0, "1"), (10.0, "10"), (100.0, "100")];
    let lines = ticks.into_iter().chain([(1e3, "1,000 ms")]);
    let lines = lines.map(|(ms, name)| {
        let x = left + offset(ms);
        let anchor = if ms < 1e3 { "middle" } else { "start" };
        let style = format!("text-anchor='{anchor}' fill='#57606a'");
        let shift = if ms < 1e3 { 0.0 } else { -14.0 };
        format!("<path d='M{x:.1} {TOP}V{bottom}' stroke='#d8dee4'/>\n")
            + &text(x + shift, bottom + 15.0, &style, name)
    });
    lines.collect()
}

fn range(left: f64, y: f64, latencies: &Latencies, color: &str) -> String {
    let [p50, p99, p999] = [50.0, 99.0, 99.9].map(|percent| left + offset(latencies.ms(percent)));
    let failed = 100.0 * latencies.failed() as f64 / latencies.count() as f64;
    let label = match latencies.ms(99.0) {
        f64::INFINITY => format!("{failed:.0} % fail"),
        ms @ 10.0.. => format!("{ms:.0} ms"),
        ms => format!("{ms:.1} ms"),
    };
    format!(
        "<path d='M{p50:.1} {y}H{p999:.1}' stroke='{color}' stroke-width='2'/>\n\
         <circle cx='{p99:.1}' cy='{y}' r='4' fill='{color}'/>\n"
    ) + &text(p999 + 8.0, y + 4.0, &format!("fill='{color}'"), &label)
}

fn text(x: f64, y: f64, style: &str, text: &str) -> String {
    format!("<text x='{x:.1}' y='{y:.1}' {style}>{text}</text>\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_range_is_labelled_with_p99_or_with_its_failures() {
        let mut latencies = Latencies::default();
        (1..=100).for_each(|ms| latencies.record(Duration::from_millis(ms)));
        assert!(range(0.0, 0.0, &latencies, "red").contains(">99 ms<"));
        latencies.timeouts = 25;
        let failing = range(0.0, 0.0, &latencies, "red");
        assert!(failing.contains(">20 % fail<") && failing.contains(&format!("cx='{AXIS:.1}'")));
    }
}
