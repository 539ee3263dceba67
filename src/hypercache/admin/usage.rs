//! Who uses this node: `/stats/usage`, and `/debug/usage`, which names keys and clients.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Admin, prefixes};
use crate::hash::Placement;
use crate::namespace::{self, Namespace};
use crate::node::core::{Client, Samples, Shares};
use crate::node::usage::Report;
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::slot::hash_tag;
use crate::store::HOT_KEYS_SAMPLE;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// How many rows each list has at most.
const ROWS_MAX: usize = 20;

/// So many names of one address get rows of their own, and so many clients are listed for a key.
const NAMES_MAX: usize = 8;
const KEY_CLIENTS_MAX: usize = 3;

/// What the names leave of their address is a rounding error below this share.
const UNNAMED_SHARE_MIN: f64 = 0.001;

/// A key is listed if it surely has this share of the whole, and this multiple of the median key's amount.
const KEY_SHARE_MIN: f64 = 0.02;
const KEY_MEDIANS_MIN: f64 = 2.0;
/// From this share on it is listed even among its equals.
const KEY_SHARE_LARGE: f64 = 0.05;
/// With this share it takes only more than a few samples.
const KEY_SHARE_PLAIN: f64 = 0.1;
const KEY_SAMPLES_FEW: f64 = 3.0;

/// A hash tag is listed from this share of its core's bytes on.
const HASH_TAG_SHARE_MIN: f64 = 0.05;

impl Admin {
    pub(super) fn usage(&self) -> Value {
        json!(Report::of(&self.node))
    }

    pub(super) async fn top(&self) -> Result<Value, ApiError> {
        let cores = self.cores.samples().await?;
        Ok(json!({
            "node": self.node.settings.node_id,
            "prefixes": largest_prefixes(&cores),
            "hot_keys": top_keys(&cores, |it| &it.requests, "uses_per_second"),
            "clients": top_clients(&cores, |it| &it.requests, "requests_per_second"),
            "clients_by_time": top_clients(&cores, |it| &it.nanos, "ns_per_second"),
            "clients_by_bytes": top_clients(&cores, |it| &it.bytes, "bytes_per_second"),
            "keys_by_time": top_keys(&cores, |it| &it.nanos, "ns_per_second"),
            "keys_by_bytes": top_keys(&cores, |it| &it.bytes, "bytes_per_second"),
            "largest_keys": largest_keys(&cores),
            "hash_tags": largest_hash_tags(&cores),
            "missed_prefixes": missed_prefixes(&cores),
        }))
    }
}

/// The rows with the greatest weights, the greatest first.
fn greatest<T>(rows: impl IntoIterator<Item = (T, f64)>) -> impl Iterator<Item = (T, f64)> {
    let mut rows = Vec::from_iter(rows.into_iter().filter(|&(_, weight)| weight > 0.0));
    rows.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    rows.into_iter().take(ROWS_MAX)
}

/// The rate of events, if one in `sample` of them gave so many samples on this core.
fn per_second(core: &Samples, samples: u64, sample: u64) -> f64 {
    (samples * sample) as f64 / core.period.as_secs_f64()
}

/// A namespace's name for clients, from its name in stored keys.
fn name_of(stored: &[u8]) -> Value {
    match stored {
        [] => Namespace::DEFAULT.name().into(),
        name => as_text(name).into(),
    }
}

fn largest_prefixes(cores: &[Samples]) -> Vec<Value> {
    let items = cores.iter().flat_map(|core| {
        let items = core.items.iter();
        items.map(|it| (&*it.key, prefixes::Size::of(it.bytes, it.weight)))
    });
    let groups = prefixes::group(&Vec::from_iter(items));
    let total: f64 = groups.values().map(|size| size.bytes).sum();
    let rows = groups.into_iter().map(|group| (group, group.1.bytes));
    let rows = greatest(rows).map(|(((name, prefix), size), bytes)| {
        let row = json!({
            "namespace": name_of(name),
            "items": size.items.round() as u64,
            "bytes": bytes.round() as u64,
            "share": bytes / total,
        });
        named(row, "prefix", prefix)
    });
    rows.collect()
}

/// Adds up the amounts of all cores, as rates.
fn rates<'s, K: Ord, I: Iterator<Item = (K, u64)>>(
    cores: &'s [Samples],
    amounts: impl Fn(&'s Samples) -> I,
) -> BTreeMap<K, f64> {
    let mut rates = BTreeMap::new();
    for core in cores {
        for (name, amount) in amounts(core) {
            *rates.entry(name).or_default() += per_second(core, amount, 1);
        }
    }
    rates
}

/// A row for each of the greatest names of an address, and one without a name for the rest of it.
fn top_clients(cores: &[Samples], shares: fn(&Samples) -> &Shares, field: &str) -> Vec<Value> {
    let total = cores
        .iter()
        .map(|it| per_second(it, shares(it).clients_total, 1))
        .sum();
    let names = rates(cores, |it| {
        shares(it)
            .names
            .iter()
            .map(|(client, amount)| (client, *amount))
    });
    let addresses = rates(cores, |it| {
        shares(it)
            .addresses
            .iter()
            .map(|(client, amount)| (client, *amount))
    });
    let mut rows = Vec::new();
    for (address, rate) in addresses {
        // Clients are ordered by their names last.
        let own = names.range::<&Client, _>(address..).take_while(|(it, _)| {
            (it.protocol, it.ip, &it.identity) == (address.protocol, address.ip, &address.identity)
        });
        let named = Vec::from_iter(greatest(own.map(|(it, rate)| (*it, *rate))).take(NAMES_MAX));
        let rest = rate - named.iter().map(|(_, rate)| rate).sum::<f64>();
        rows.extend(named);
        rows.extend((rest >= rate * UNNAMED_SHARE_MIN).then_some((address, rest)));
    }
    let rows = greatest(rows).map(|(client, rate)| rated(client_row(client), field, rate, total));
    rows.collect()
}

/// Keeps the keys that stand out by more than chance. One sample stands for the rate `of_sample`.
fn retain_outstanding<K: Ord>(rates: &mut BTreeMap<K, f64>, total: f64, of_sample: f64) {
    let mut sorted = Vec::from_iter(rates.values().copied());
    sorted.sort_by(f64::total_cmp);
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    let least = (KEY_MEDIANS_MIN * median).clamp(KEY_SHARE_MIN * total, KEY_SHARE_LARGE * total);
    let plain = f64::max(KEY_SHARE_PLAIN * total, KEY_SAMPLES_FEW * of_sample);
    // A count of n samples is off by up to twice its square root.
    rates.retain(|_, rate| *rate > plain || *rate - 2.0 * (*rate * of_sample).sqrt() >= least);
}

/// Each with its busiest clients.
fn top_keys(cores: &[Samples], shares: fn(&Samples) -> &Shares, field: &str) -> Vec<Value> {
    // Some requests have a cost, but no one key to charge it to.
    let whole = |it: &Shares| match field {
        "uses_per_second" => it.keys_total,
        _ => it.clients_total,
    };
    let total = cores
        .iter()
        .map(|it| per_second(it, whole(shares(it)), 1))
        .sum();
    let mut keys = rates(cores, |it| {
        shares(it).keys.iter().map(|it| (&it.key, it.amount))
    });
    // The cores of a new node have counted for different times, so those without samples must not set the bar.
    let of_sample = (cores.iter().filter(|it| !shares(it).keys.is_empty()))
        .map(|it| per_second(it, 1, shares(it).per_sample));
    retain_outstanding(&mut keys, total, of_sample.fold(0.0, f64::max));
    let rows = greatest(keys).map(|(key, rate)| {
        let clients = rates(cores, |it| {
            let own = shares(it).keys.iter().filter(move |it| it.key == *key);
            own.flat_map(|it| &it.clients)
                .map(|(client, amount)| (client, *amount))
        });
        let clients = greatest(clients).take(KEY_CLIENTS_MAX);
        let mut row = rated(key_row(key), field, rate, total);
        row["clients"] = clients
            .map(|(client, part)| rated(client_row(client), field, part, rate))
            .collect();
        row
    });
    rows.collect()
}

fn largest_keys(cores: &[Samples]) -> Vec<Value> {
    let keys = cores.iter().flat_map(|core| &core.largest);
    let rows = greatest(keys.map(|(key, bytes)| (key, *bytes as f64))).map(|(key, bytes)| {
        let mut row = key_row(key);
        row["bytes"] = (bytes as u64).into();
        row
    });
    rows.collect()
}

/// Only slot placement keeps a tag's keys on one core.
fn largest_hash_tags(cores: &[Samples]) -> Vec<Value> {
    let mut rows = Vec::new();
    for core in cores
        .iter()
        .filter(|_| Placement::chosen() == Placement::Slots)
    {
        let mut tags = BTreeMap::<Option<&[u8]>, f64>::new();
        for item in &core.items {
            *tags
                .entry(hash_tag(namespace::split(&item.key).1))
                .or_default() += item.bytes as f64 * item.weight;
        }
        let total: f64 = tags.values().sum();
        tags.retain(|tag, bytes| tag.is_some() && *bytes >= total * HASH_TAG_SHARE_MIN);
        rows.extend(tags.into_iter().map(|(tag, bytes)| {
            let row = json!({"bytes": bytes as u64, "share_of_core": bytes / total});
            (named(row, "tag", tag.unwrap_or_default()), bytes)
        }));
    }
    greatest(rows).map(|(row, _)| row).collect()
}

fn missed_prefixes(cores: &[Samples]) -> Vec<Value> {
    let keys = cores.iter().flat_map(|core| {
        let each =
            per_second(core, core.misses.samples, HOT_KEYS_SAMPLE) / core.misses.keys.len() as f64;
        core.misses
            .keys
            .iter()
            .map(move |key| (key.get(), prefixes::Size::of(1, each)))
    });
    let groups = prefixes::group(&Vec::from_iter(keys));
    let total: f64 = groups.values().map(|size| size.items).sum();
    let rows = greatest(
        groups
            .into_iter()
            .map(|(prefix, size)| (prefix, size.items)),
    )
    .map(|((name, prefix), rate)| {
        rated(
            named(json!({"namespace": name_of(name)}), "prefix", prefix),
            "misses_per_second",
            rate,
            total,
        )
    });
    rows.collect()
}

/// Adds a name as text, and also its exact bytes if it is not UTF-8.
pub(super) fn named(mut row: Value, field: &str, name: &[u8]) -> Value {
    row[field] = as_text(name).into();
    if str::from_utf8(name).is_err() {
        row[format!("{field}_base64")] = STANDARD.encode(name).into();
    }
    row
}

fn key_row(stored: &[u8]) -> Value {
    let (name, key) = namespace::split(stored);
    json!({"namespace": name_of(name), "key": as_text(key), "key_base64": STANDARD.encode(key)})
}

fn client_row(client: &Client) -> Value {
    let row =
        json!({"address": client.ip, "protocol": client.protocol, "identity": client.identity});
    match &*client.name {
        [] => row,
        name => named(row, "name", name),
    }
}

fn rated(mut row: Value, field: &str, rate: f64, total: f64) -> Value {
    row[field] = rate.into();
    row["share"] = (rate / total).into();
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_stand_out_are_listed() {
        let listed = |counts: &[f64], total| {
            let mut rates = BTreeMap::from_iter(counts.iter().copied().enumerate());
            retain_outstanding(&mut rates, total, 1.0);
            rates.len()
        };
        assert_eq!(listed(&[100.0], 100.0), 1);
        assert_eq!(listed(&[100.0; 3], 300.0), 3);
        assert_eq!(listed(&[1000.0; 30], 30_000.0), 0, "all are equal");
        assert_eq!(listed(&[3.0, 1.0, 1.0], 5.0), 0, "too few samples");
        assert_eq!(listed(&[20.0, 4.0, 1.0], 25.0), 2);
        assert_eq!(listed(&[500.0, 50.0, 2.0, 1.0, 1.0], 10_000.0), 1);
    }
}
