//! CPU time per request of all servers in all scenarios, as one table and one picture.

use hypercache_perf::report::figure;

/// Scenarios side by side in the picture.
const COLUMNS: usize = 3;
/// Sizes in pixels.
const LINE: usize = 16;
const NAME_WIDTH: usize = 150;
const BAR_WIDTH: usize = 180;
const PANEL_WIDTH: usize = BAR_WIDTH + 60;

/// Microseconds by server and scenario, both in the order in which they first came.
#[derive(Default)]
pub struct Chart {
    servers: Vec<String>,
    scenarios: Vec<String>,
    us: std::collections::HashMap<(usize, usize), f64>,
}

impl Chart {
    pub fn add(&mut self, server: &str, scenario: &str, us: f64) {
        let place = |names: &mut Vec<String>, name: &str| {
            names
                .iter()
                .position(|known| known == name)
                .unwrap_or_else(|| {
                    names.push(name.to_owned());
                    names.len() - 1
                })
        };
        let cell = (
            place(&mut self.servers, server),
            place(&mut self.scenarios, scenario),
        );
        self.us.insert(cell, us);
    }

    /// In Markdown.
    pub fn table(&self) -> String {
        let mut text = format!("\n| CPU us/request | {} |\n", self.scenarios.join(" | "));
        text += &format!("|{}\n", "---|".repeat(self.scenarios.len() + 1));
        for (row, server) in self.servers.iter().enumerate() {
            let cell = |column| {
                self.us
                    .get(&(row, column))
                    .map_or_else(String::new, |&us| figure(us))
            };
            let cells: Vec<String> = (0..self.scenarios.len()).map(cell).collect();
            text += &format!("| {server} | {} |\n", cells.join(" | "));
        }
        text
    }

    /// A panel of bars for each scenario, each on a scale of its own that begins at zero.
    pub fn svg(&self) -> String {
        let panel_height = (self.servers.len() + 2) * LINE;
        let width = NAME_WIDTH + COLUMNS * PANEL_WIDTH;
        let height = 2 * LINE + self.scenarios.len().div_ceil(COLUMNS) * panel_height;
        let text = |x: usize, y: usize, style: &str, text: &str| {
            format!("<text x='{x}' y='{y}' {style}>{text}</text>\n")
        };
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' font-family='sans-serif' \
             font-size='11'>\n<rect width='100%' height='100%' fill='white'/>\n"
        );
        svg += &text(
            NAME_WIDTH,
            LINE,
            "font-size='13'",
            "Microseconds of CPU per request: shorter is better",
        );
        for (column, scenario) in self.scenarios.iter().enumerate() {
            let x = NAME_WIDTH + column % COLUMNS * PANEL_WIDTH;
            let top = 3 * LINE + column / COLUMNS * panel_height;
            svg += &text(x, top, "font-weight='bold'", scenario);
            let us = |row| self.us.get(&(row, column)).copied();
            let most = (0..self.servers.len()).filter_map(us).fold(0.0, f64::max);
            for (row, server) in self.servers.iter().enumerate() {
                let y = top + (row + 1) * LINE;
                if column % COLUMNS == 0 {
                    svg += &text(x - 6, y, "text-anchor='end'", server);
                }
                let Some(us) = us(row) else { continue };
                let length = (us / most * BAR_WIDTH as f64) as usize;
                let fill = if server.starts_with("hypercache") {
                    "#1f6feb"
                } else {
                    "#9aa4b0"
                };
                svg += &format!(
                    "<rect x='{x}' y='{}' width='{length}' height='12' fill='{fill}'/>\n",
                    y - 10
                );
                svg += &text(x + length + 4, y, "", &figure(us));
            }
        }
        svg + "</svg>\n"
    }
}
