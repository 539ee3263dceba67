//! Concurrent clients of a cluster, which record what they did and saw.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hypercache_data::clock::Version;
use hypercache_data::commands::Consistency;
use hypercache_perf::checked::{Client, Clients, Workload};

use super::cluster::Cluster;
use super::history::{self, Done, Kind, Request};
use super::node::{self, ALL};
use super::{eventually, until};

/// Clients that read, write and delete a few keys through all nodes, at QUORUM.
#[derive(Clone, Copy)]
pub struct Load {
    pub clients: usize,
    pub keys: usize,
}

impl Load {
    /// What the clients did and saw while `disturb` ran.
    pub fn record(self, addresses: &[String], disturb: impl FnOnce(&Clients)) -> Vec<Request> {
        let workload = Workload {
            keys: self.keys,
            written: self.keys,
            clients: self.clients,
            requests_per_second: u32::MAX,
            patience: Duration::from_secs(2),
            seed: 0,
        };
        let (mut load, clients) = Clients::new(workload, addresses.len(), addresses.len());
        let (start, (record, histories)) = (Instant::now(), mpsc::channel());
        for client in clients {
            let (addresses, record) = (addresses.to_vec(), record.clone());
            load.spawn(move || {
                let history = run(client, &addresses, start);
                record.send(history).map_err(std::io::Error::other)
            });
        }
        disturb(&load);
        load.finish().expect("no client panics");
        histories.try_iter().flatten().collect()
    }

    /// Checks the history against what the cluster, undisturbed again, holds in the end.
    pub fn check(self, cluster: &Cluster, history: &[Request]) {
        for node in 0..cluster.count() {
            until("hints are replayed", || {
                cluster.metric(node, "HintsKept") == 0
            });
        }
        for key in 0..self.keys {
            let of_key: Vec<&Request> = history
                .iter()
                .filter(|request| request.key == key)
                .collect();
            history::quorum_reads(&of_key).unwrap_or_else(|broken| panic!("{broken}"));
            let reader = &mut cluster.connect(key % cluster.count());
            // Connections may still wait to send again what was lost on them.
            let read = || reader.at(ALL, "GET", &format!("key-{key}"), b"");
            let last = eventually(read, |last| last.status != 503);
            let value = (last.status == 200).then_some(last.body);
            history::ends_with(&of_key, value.as_deref(), u64::MAX)
                .unwrap_or_else(|broken| panic!("{broken}"));
        }
    }
}

/// Waits until so many more requests have been answered or failed.
pub fn go_on(clients: &Clients, count: usize) {
    let enough = clients.requests() + count;
    // Each request has the whole guard, so that a slow machine only takes longer.
    for next in clients.requests() + 1..=enough {
        until("the clients go on", || {
            assert!(!clients.has_failed(), "a client saw what it must never see");
            clients.requests() >= next
        });
    }
}

/// Sends one request after the other until the load is over.
fn run(mut client: Client, addresses: &[String], start: Instant) -> Vec<Request> {
    let mut history = Vec::new();
    let micros = |at: Instant| (at - start).as_micros() as u64;
    while client.goes_on() {
        let key = client.random.below(client.workload.keys);
        let kind = match client.random.below(10) {
            0..4 => Kind::Put(format!("client-{}-{}", client.number, history.len()).into_bytes()),
            4 => Kind::Delete,
            _ => Kind::Get,
        };
        let (node, started) = (client.choose(None), Instant::now());
        let done = ask(&mut client, &addresses[node], &kind, key);
        if done == Done::Failed {
            // Not to spin on a node that is gone.
            std::thread::sleep(Duration::from_millis(1));
        }
        history.push(Request {
            key,
            started: micros(started),
            ended: micros(Instant::now()),
            consistency: Consistency::Quorum,
            kind,
            time_ahead_ms: 0,
            expiry: None,
            result: Some(done),
        });
        client.count(started);
    }
    history
}

/// Takes every failure of the connection as an answer.
fn ask(client: &mut Client, address: &str, kind: &Kind, key: usize) -> Done {
    let (method, body) = match kind {
        Kind::Get => ("GET", &[][..]),
        Kind::Put(value) => ("PUT", value.as_slice()),
        Kind::Delete => ("DELETE", &[][..]),
    };
    let headers = "X-Cache-Consistency: QUORUM\r\nAccept: application/json\r\n";
    let request = node::request(method, &format!("/v1/cache/key-{key}"), headers, body);
    let Ok(Ok(answer)) = client.talk(address, |open| open.exchange(&request)) else {
        return Done::Failed;
    };
    match (kind, answer.status) {
        (Kind::Get, 200) => {
            let item = answer.json();
            let version = Version::new(item["version"].as_u64().unwrap()).unwrap();
            let value = BASE64_STANDARD.decode(item["value"].as_str().unwrap());
            Done::Found(value.unwrap(), version)
        }
        (Kind::Get, 404) => Done::Missing,
        (_, 200) => Done::Written(None),
        (Kind::Put(_) | Kind::Delete, 500) | (_, 503) => Done::Failed,
        _ => panic!("{kind:?}: {}", answer.head),
    }
}
