//! CPU time per request of all servers in all scenarios, as a picture.

use crate::report::{Table, figure};

pub const MICROSECONDS: &str = "Microseconds of CPU per request: shorter is better";
pub const TO_VALKEY: &str = "CPU per request, relative to Valkey Cluster: shorter is better";

/// Scenarios side by side in the picture.
const COLUMNS: usize = 3;
/// Sizes in pixels.
const LINE: usize = 16;
const NAME_WIDTH: usize = 200;
const BAR_WIDTH: usize = 180;
const PANEL_WIDTH: usize = BAR_WIDTH + 60;

/// What the bars of a picture stand for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bars {
    /// Each panel has a scale of its own.
    OfServers,
    /// Each panel is a server, and all share one scale. The figures are ratios, which are too uncertain for a second decimal.
    OfMixes,
}

/// A panel of bars for each column. Scales begin at zero.
pub fn svg(table: &Table, bars: Bars, title: &str, caption: &str) -> String {
    let greatest = |column: &String| {
        let figures = table
            .rows
            .iter()
            .flat_map(|row| table.get(row, column).0.pop());
        figures.fold(0.0, f64::max)
    };
    let panel_height = (table.rows.len() + 2) * LINE;
    let width = NAME_WIDTH + COLUMNS * PANEL_WIDTH;
    let bottom = 2 * LINE + table.columns.len().div_ceil(COLUMNS) * panel_height;
    let height = bottom + caption.lines().count() * LINE;
    let text = |x: usize, y: usize, style: &str, text: &str| {
        format!("<text x='{x}' y='{y}' {style}>{text}</text>\n")
    };
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' font-family='sans-serif' \
             font-size='11'>\n<rect width='100%' height='100%' fill='white'/>\n"
    );
    svg += &text(NAME_WIDTH, LINE, "font-size='13'", title);
    for (column, scenario) in table.columns.iter().enumerate() {
        let x = NAME_WIDTH + column % COLUMNS * PANEL_WIDTH;
        let top = 3 * LINE + column / COLUMNS * panel_height;
        svg += &text(x, top, "font-weight='bold'", scenario);
        let us = |server: &String| table.get(server, scenario).0.pop();
        let most = match bars {
            Bars::OfServers => greatest(scenario),
            Bars::OfMixes => table.columns.iter().map(greatest).fold(0.0, f64::max),
        };
        for (row, server) in table.rows.iter().enumerate() {
            let y = top + (row + 1) * LINE;
            if column % COLUMNS == 0 {
                svg += &text(x - 6, y, "text-anchor='end'", server);
            }
            let Some(us) = us(server) else { continue };
            let length = (us / most * BAR_WIDTH as f64) as usize;
            let (name, label) = match bars {
                Bars::OfServers => (server, figure(us)),
                Bars::OfMixes => (scenario, format!("{us:.1}")),
            };
            let is_ours = name.starts_with("hypercache");
            let fill = if is_ours { "#1f6feb" } else { "#9aa4b0" };
            svg += &format!(
                "<rect x='{x}' y='{}' width='{length}' height='12' fill='{fill}'/>\n",
                y - 10
            );
            svg += &text(x + length + 4, y, "", &label);
        }
    }
    for (number, line) in caption.lines().enumerate() {
        svg += &text(
            NAME_WIDTH,
            bottom + LINE / 2 + number * LINE,
            "fill='#57606a'",
            line,
        );
    }
    svg + "</svg>\n"
}
