//! `hypercache top`: the keys and clients that use the cluster most, and its latest slow requests.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::access::Access;
use super::arguments::Top;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output::{self, printable};
use crate::admin::rankings::{LISTS, NAMES, elements, number};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub fn run(options: &Top, json: bool) -> Result<Answer, Failure> {
    let access = Access::of(&options.node.connection)?;
    let server = local::server(options.node.url(), Listener::Management, &access)?;
    loop {
        let top = match server.get("/cluster/debug")? {
            response if response.status == 404 => {
                return Err(server.wrong_listener("management", 8081));
            }
            response => first_rows(&response.json()?, options.rows.into()),
        };
        if json {
            return output::json(&top).map(|()| Answer::Yes);
        }
        if !io::stdout().is_terminal() {
            return output::line(&describe(&top)).map(|()| Answer::Yes);
        }
        output::line(&format!("{CLEAR_SCREEN}{}", describe(&top)))?;
        thread::sleep(REFRESH_INTERVAL);
    }
}

/// The first rows of the node's rankings.
fn first_rows(cluster: &Value, count: usize) -> Value {
    let members = elements(&cluster["members"]);
    let silent = members.clone().filter(|it| it["report"].is_null());
    let mut top = json!({"nodes": members.count(), "not_reporting": Vec::from_iter(silent.map(|it| &it["id"]))});
    let rankings = &cluster["rankings"];
    for list in LISTS.map(|it| it.0).into_iter().chain(["slow_requests"]) {
        top[list] = elements(&rankings[list]).take(count).cloned().collect();
    }
    top
}

fn describe(top: &Value) -> String {
    let lists = LISTS.map(|(list, field, heading)| (list, field, heading, &NAMES[..]));
    let slow_names = ["command", "key", "client", "client_name", "node"];
    let slow = (
        "slow_requests",
        "duration_us",
        "Latest slow requests",
        &slow_names[..],
    );
    let mut lines = Vec::new();
    for (list, field, heading, names) in lists.into_iter().chain([slow]) {
        for (position, row) in elements(&top[list]).enumerate() {
            let heading = if position == 0 { heading } else { "" };
            let mut words = Vec::from_iter(names.iter().filter_map(|&name| word(name, row)));
            words.extend(busiest_client(row, field));
            lines.push([
                heading.to_owned(),
                amount(field, number(&row[field])),
                words.join("  "),
            ]);
        }
    }
    let silent = elements(&top["not_reporting"]).filter_map(Value::as_str);
    let silent = String::from_iter(
        silent.map(|id| format!(" {} does not report.", printable(id.as_bytes()))),
    );
    format!(
        "Estimates for the last minute. Sizes include all replicas.{silent}\n\n{}",
        output::table(&lines)
    )
}

fn busiest_client(row: &Value, field: &str) -> Option<String> {
    let client = row.get("busiest_client")?;
    let names = Vec::from_iter(NAMES.iter().filter_map(|&name| word(name, client)));
    let percent = (100.0 * number(&client[field]) / number(&row[field])).min(100.0);
    Some(format!("({percent:.0} % from {})", names.join(" ")))
}

fn word(name: &str, row: &Value) -> Option<String> {
    let encoded = row[format!("{name}_base64")].as_str();
    let text = match encoded.and_then(|it| STANDARD.decode(it).ok()) {
        Some(bytes) => printable(&bytes),
        None => printable(row[name].as_str()?.as_bytes()),
    };
    match (name, &*text) {
        ("prefix", "") => Some("(no prefix)".to_owned()),
        ("namespace", "0") | (_, "") => None,
        ("namespace", _) => Some(format!("in {text}")),
        ("node", _) => Some(format!("on {text}")),
        ("tag", _) => Some(format!("{{{text}}}")),
        _ => Some(text),
    }
}

fn amount(field: &str, amount: f64) -> String {
    match field {
        "ns_per_second" => format!("{:.1} % of a core", amount / 1e7),
        "duration_us" => format!("{:.1} ms", amount / 1e3),
        "bytes" => HumanBytes(amount as u64).to_string(),
        "bytes_per_second" => format!("{}/s", HumanBytes(amount as u64)),
        _ => format!("{}/s", HumanCount(amount.ceil() as u64)),
    }
}
