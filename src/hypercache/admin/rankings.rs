//! The cluster's top keys, prefixes and clients: the sums of the members' lists. Pure.
//!
//! The dashboard and `hypercache top` only show them. Both get them in `/cluster/debug`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// How many rows each list has at most.
const ROWS_MAX: usize = 50;

/// The fields that tell the rows of any list apart, in the order in which they are shown.
pub const NAMES: [&str; 8] = [
    "key",
    "prefix",
    "tag",
    "address",
    "name",
    "protocol",
    "identity",
    "namespace",
];

/// The exact bytes of the names that may not be text.
const ENCODED_NAMES: [&str; 4] = ["key_base64", "prefix_base64", "tag_base64", "name_base64"];

const TIME: &str = "ns_per_second";
const BYTES: &str = "bytes_per_second";
const REQUESTS: &str = "requests_per_second";

/// The fields that add up.
const AMOUNTS: [&str; 7] = [
    TIME,
    BYTES,
    REQUESTS,
    "uses_per_second",
    "misses_per_second",
    "bytes",
    "items",
];

/// The lists of `/debug/usage`: each one's name, the field that ranks it, and its heading.
pub const LISTS: [(&str, &str, &str); 10] = [
    ("clients_by_time", TIME, "Clients by time"),
    ("clients_by_bytes", BYTES, "Clients by bytes"),
    ("clients", REQUESTS, "Clients by requests"),
    ("keys_by_time", TIME, "Keys by time"),
    ("keys_by_bytes", BYTES, "Keys by bytes"),
    ("hot_keys", "uses_per_second", "Keys by uses"),
    ("missed_prefixes", "misses_per_second", "Misses by prefix"),
    ("prefixes", "bytes", "Largest prefixes"),
    ("largest_keys", "bytes", "Largest keys"),
    ("hash_tags", "bytes", "Largest hash tags"),
];

/// Lists that join others. Sending a byte takes the kernel about a nanosecond, so they rank by the sum of their fields.
const JOINED: [(&str, &[&str]); 2] = [
    ("costliest_keys", &["keys_by_time", "keys_by_bytes"]),
    (
        "busiest_clients",
        &["clients", "clients_by_time", "clients_by_bytes"],
    ),
];

pub fn elements(list: &Value) -> impl Iterator<Item = &Value> + Clone {
    list.as_array().into_iter().flatten()
}

pub fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_default()
}

/// Takes the reports of all members.
pub fn of(cluster: &Value) -> Value {
    let members = elements(&cluster["members"]);
    let ranked = |lists: &[&str], fields: &[&str]| {
        let reports = members.clone().map(|member| &member["report"]["usage"]);
        let rows = reports.flat_map(|usage| lists.iter().flat_map(|&list| elements(&usage[list])));
        greatest(sums(&Vec::from_iter(rows), fields), fields)
    };
    let mut rankings = json!({});
    for (list, field, _) in LISTS {
        rankings[list] = ranked(&[list], &[field]);
    }
    for (list, parts) in JOINED {
        rankings[list] = ranked(parts, &[TIME, BYTES, REQUESTS]);
    }
    let slow = members.flat_map(|member| {
        let requests = elements(&member["report"]["slow_requests"]).filter(|it| it.is_object());
        requests.cloned().map(|mut request| {
            request["node"] = member["id"].clone();
            request
        })
    });
    rankings["slow_requests"] = greatest(slow.collect(), &["at_ms"]);
    rankings
}

/// Adds up the rows that have the same names. A key gets the client that has the most of `fields`.
fn sums(rows: &[&Value], fields: &[&str]) -> Vec<Value> {
    let mut groups = BTreeMap::<String, (Value, Vec<&Value>)>::new();
    for row in rows {
        let names = NAMES.into_iter().chain(ENCODED_NAMES);
        let names = Value::from_iter(names.filter_map(|name| Some((name, row.get(name)?.clone()))));
        let (sum, clients) = groups
            .entry(names.to_string())
            .or_insert((names, Vec::new()));
        for field in AMOUNTS.into_iter().filter(|&field| row[field].is_number()) {
            sum[field] = (number(&sum[field]) + number(&row[field])).into();
        }
        clients.extend(elements(&row["clients"]));
    }
    let rows = groups.into_values().map(|(mut sum, clients)| {
        if !clients.is_empty() {
            sum["busiest_client"] = greatest(sums(&clients, fields), fields)[0].take();
        }
        sum
    });
    rows.collect()
}

fn greatest(mut rows: Vec<Value>, fields: &[&str]) -> Value {
    let size = |row: &Value| fields.iter().map(|&field| number(&row[field])).sum::<f64>();
    rows.sort_by(|one, other| size(other).total_cmp(&size(one)));
    rows.into_iter().take(ROWS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_the_client_that_uses_it_most_on_all_members() {
        let client = |name, uses| json!({"address": "::1", "name": name, "uses_per_second": uses});
        let member = |clients| json!({"report": {"usage": {"hot_keys": [{"key": "k", "clients": clients}]}}});
        let rankings = of(&json!({"members": [
            member(json!([client("a", 5.0), client("b", 4.0)])),
            member(json!([client("b", 3.0)])),
            member(json!(null)),
        ]}));
        assert_eq!(rankings["hot_keys"][0]["busiest_client"], client("b", 7.0));
    }

    #[test]
    fn the_rows_of_all_members_add_up_by_their_exact_names() {
        let row = |encoded, field: &str, amount| json!({"key": "?", "key_base64": encoded, field: amount});
        let member = |by_time, by_bytes| json!({"report": {"usage": {"keys_by_time": by_time, "keys_by_bytes": by_bytes}}});
        let rankings = of(&json!({"members": [
            member(json!([row("gA==", TIME, 5.0), row("gQ==", TIME, 4.0)]), json!([row("gA==", BYTES, 9.0)])),
            member(json!([row("gQ==", TIME, 3.0)]), json!(null)),
            {"report": null},
        ]}));
        assert_eq!(
            rankings["keys_by_time"],
            json!([row("gQ==", TIME, 7.0), row("gA==", TIME, 5.0)])
        );
        assert_eq!(
            rankings["costliest_keys"][0],
            json!({"key": "?", "key_base64": "gA==", TIME: 5.0, BYTES: 9.0})
        );
    }
}
