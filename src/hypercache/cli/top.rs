//! `hypercache top`: the keys and clients that use the cluster most, and its latest slow requests.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::thread;
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::access::Access;
use super::arguments::Top;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output::{self, printable};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// The fields that tell the rows of any list apart, in the order in which they are shown.
const NAMES: [&str; 7] = [
    "key",
    "prefix",
    "tag",
    "address",
    "protocol",
    "identity",
    "namespace",
];

/// The lists of `/debug/usage`: each one's name, the field that ranks it, and its heading.
const LISTS: [(&str, &str, &str); 10] = [
    ("clients_by_time", "ns_per_second", "Clients by time"),
    ("clients_by_bytes", "bytes_per_second", "Clients by bytes"),
    ("clients", "requests_per_second", "Clients by requests"),
    ("keys_by_time", "ns_per_second", "Keys by time"),
    ("keys_by_bytes", "bytes_per_second", "Keys by bytes"),
    ("hot_keys", "uses_per_second", "Keys by uses"),
    ("missed_prefixes", "misses_per_second", "Misses by prefix"),
    ("prefixes", "bytes", "Largest prefixes"),
    ("largest_keys", "bytes", "Largest keys"),
    ("hash_tags", "bytes", "Largest hash tags"),
];

pub fn run(options: &Top, json: bool) -> Result<Answer, Failure> {
    let access = Access::of(&options.node.connection)?;
    let server = local::server(options.node.url(), Listener::Management, &access)?;
    loop {
        let top = match server.get("/cluster/debug")? {
            response if response.status == 404 => {
                return Err(server.wrong_listener("management", 8081));
            }
            response => merge(&response.json()?, options.rows.into()),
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

fn elements(list: &Value) -> impl Iterator<Item = &Value> + Clone {
    list.as_array().into_iter().flatten()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_default()
}

fn greatest(rows: impl Iterator<Item = Value>, field: &str, count: usize) -> Value {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|one, other| number(&other[field]).total_cmp(&number(&one[field])));
    rows.into_iter().take(count).collect()
}

/// Adds up the members' lists.
fn merge(cluster: &Value, count: usize) -> Value {
    let members = elements(&cluster["members"]);
    let silent = members.clone().filter(|it| it["report"].is_null());
    let mut top = json!({"nodes": members.clone().count(), "not_reporting": Vec::from_iter(silent.map(|it| &it["id"]))});
    for (list, field, _) in LISTS {
        let mut sums = BTreeMap::<String, Value>::new();
        for row in members
            .clone()
            .flat_map(|it| elements(&it["report"]["usage"][list]))
        {
            let names = NAMES.into_iter().chain(["key_base64"]);
            let names =
                Value::from_iter(names.filter_map(|name| Some((name, row.get(name)?.clone()))));
            let sum = sums.entry(names.to_string()).or_insert(names);
            sum[field] = (number(&sum[field]) + number(&row[field])).into();
        }
        top[list] = greatest(sums.into_values(), field, count);
    }
    let slow = members.flat_map(|member| {
        let requests = elements(&member["report"]["slow_requests"]).filter(|it| it.is_object());
        requests.cloned().map(|mut request| {
            request["node"] = member["id"].clone();
            request
        })
    });
    top["slow_requests"] = greatest(slow, "at_ms", count);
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
            let words = Vec::from_iter(
                names
                    .iter()
                    .filter_map(|&name| word(name, row[name].as_str()?)),
            );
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

fn word(name: &str, text: &str) -> Option<String> {
    let text = printable(text.as_bytes());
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
