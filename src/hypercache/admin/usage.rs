//! Who uses this node: `/stats/usage`, and `/debug/usage`, which names keys and clients.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Admin, prefixes};
use crate::namespace::{self, Namespace};
use crate::node::core::sampling::{CLIENTS_SAMPLE, Samples};
use crate::node::usage::Report;
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::store::HOT_KEYS_SAMPLE;

/// How many rows each list has at most.
const ROWS_MAX: usize = 20;

impl Admin {
    pub(super) fn usage(&self) -> Value {
        json!(Report::of(&self.node))
    }

    pub(super) async fn top(&self) -> Result<Value, ApiError> {
        let cores = self.cores.samples().await?;
        Ok(json!({
            "node": self.node.settings.node_id,
            "prefixes": largest_prefixes(&cores),
            "hot_keys": hottest_keys(&cores),
            "clients": busiest_clients(&cores),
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
        items.map(|(key, bytes)| (&**key, prefixes::Size::of(*bytes, core.item_weight)))
    });
    let groups = prefixes::group(&Vec::from_iter(items));
    let total: f64 = groups.values().map(|size| size.bytes).sum();
    let rows = groups.into_iter().map(|group| (group, group.1.bytes));
    let rows = greatest(rows).map(|(((name, prefix), size), bytes)| {
        json!({
            "namespace": name_of(name),
            "prefix": as_text(prefix),
            "items": size.items.round() as u64,
            "bytes": bytes.round() as u64,
            "share": bytes / total,
        })
    });
    rows.collect()
}

fn hottest_keys(cores: &[Samples]) -> Vec<Value> {
    let rate = |core, samples| per_second(core, samples, HOT_KEYS_SAMPLE);
    let total: f64 = cores.iter().map(|it| rate(it, it.key_samples)).sum();
    let keys = cores.iter().flat_map(|core| {
        // A count includes what its counter had before; only the rest is certain.
        let keys = core.keys.iter();
        keys.map(move |hot| (&hot.key, rate(core, hot.count - hot.error)))
    });
    let row = |(stored, rate): (&Vec<u8>, f64)| {
        let (name, key) = namespace::split(stored);
        json!({
            "namespace": name_of(name),
            "key": as_text(key),
            "key_base64": STANDARD.encode(key),
            "uses_per_second": rate,
            "share": rate / total,
        })
    };
    greatest(keys).map(row).collect()
}

fn busiest_clients(cores: &[Samples]) -> Vec<Value> {
    let rate = |core, samples| per_second(core, samples, CLIENTS_SAMPLE);
    let total: f64 = cores.iter().map(|it| rate(it, it.client_samples)).sum();
    let mut clients = BTreeMap::new();
    for core in cores {
        for (client, samples) in &core.clients {
            *clients.entry(client).or_default() += rate(core, *samples);
        }
    }
    let rows = greatest(clients).map(|(client, rate)| {
        json!({
            "address": client.ip,
            "protocol": client.protocol,
            "identity": client.identity,
            "requests_per_second": rate,
            "share": rate / total,
        })
    });
    rows.collect()
}
