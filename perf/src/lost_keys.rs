//! Counts the keys that pods in three zones lose when one of them is lost for good, and when more are added.

use std::io;
use std::ops::Range;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::http::ask;
use hypercache_perf::servers::{Cluster, EVERY_CPU, await_that, id, this_build};

use crate::report::{Table, Targets};
use crate::resp::{Value, request};

const ZONES: usize = 3;
const COPIES: usize = 3;
/// As in the chart.
const SEEDS: usize = 5;
const ROOM_BYTES: usize = 24 << 20;
const VALUE_BYTES: usize = 4_000;
/// About what an item takes with its key.
const ITEM_BYTES: usize = 4_150;
/// So many requests are sent before their replies are read.
const DEPTH: usize = 200;
/// Owners tell each other of evictions meanwhile.
const REST: Duration = Duration::from_secs(4);
/// While pods are added, clients store so many per cent of the keys anew, in steps of one.
const CHURN_PERCENT: usize = 10;
const CHURN_STEP: Duration = Duration::from_millis(400);

/// Pods, and how full they are in per cent. The first of each size fits the zone without one pod.
const LOSSES: [(usize, usize); 6] = [(6, 40), (6, 90), (9, 55), (9, 90), (12, 60), (12, 90)];
/// Pods before and after.
const ADDITIONS: [(usize, usize); 3] = [(6, 7), (6, 9), (9, 12)];

const LOST: &str = "keys lost, %";

pub fn run(targets: &mut Targets) -> io::Result<()> {
    let mut table = Table::default();
    for (pods, percent) in LOSSES {
        let row = format!("one of {pods} pods is lost, {percent} % full");
        table.push(&row, LOST, lost_with_a_pod(pods, percent)?);
        let per_zone = pods / ZONES;
        if percent * per_zone < 100 * (per_zone - 1) {
            targets.figure_at_most(&table, &row, LOST, 0.0);
        }
    }
    for (before, after) in ADDITIONS {
        let row = format!("{before} full pods become {after}");
        let (lost, usual) = (
            lost_in_churn(before, after)?,
            lost_in_churn(before, before)?,
        );
        table.push(&row, LOST, lost);
        table.push(&row, "without the new pods, %", usual);
        targets.at_most(&format!("{row}: % beyond the churn"), lost - usual, 2.0);
    }
    print!("{table}");
    Ok(())
}

fn lost_with_a_pod(pods: usize, percent: usize) -> io::Result<f64> {
    let mut pods = Pods::start(pods, pods)?;
    let kept = pods.fill(percent)?;
    pods.cluster.nodes[1] = None;
    pods.settle()?;
    pods.lost_percent(&kept)
}

fn lost_in_churn(before: usize, after: usize) -> io::Result<f64> {
    let mut pods = Pods::start(before, after)?;
    let (kept, step) = (pods.fill(130)?, pods.capacity() / 100);
    (before..after).try_for_each(|pod| pods.spawn(pod))?;
    for first in (0..CHURN_PERCENT).map(|it| (200 + it) * step) {
        pods.store(first..first + step)?;
        sleep(CHURN_STEP);
    }
    pods.settle()?;
    pods.lost_percent(&kept)
}

struct Pods {
    cluster: Cluster,
}

impl Pods {
    fn start(count: usize, count_max: usize) -> io::Result<Self> {
        let room = ROOM_BYTES.to_string();
        let settings = [
            ("CORES", "2"),
            ("PIN_CORES", "false"),
            ("IO_DRIVER", "epoll"),
            ("MEMORY_LIMIT", &room),
            ("DEAD_GRACE", "6s"),
            // This measures what a pod costs that never returns.
            ("FULL_GRACE", "0"),
        ];
        let mut cluster = Cluster::new(count_max, EVERY_CPU, &settings)?;
        (cluster.all_protocols, cluster.cluster_mode) = (true, true);
        cluster.zones = ZONES;
        let seeds = cluster.addresses.iter().enumerate().take(SEEDS);
        let seeds = Vec::from_iter(seeds.map(|(pod, at)| format!("{}@{}", id(pod), at.peers)));
        let seeds = ("HYPERCACHE_SEEDS".to_owned(), seeds.join(","));
        cluster.env.push(seeds);
        let mut pods = Self { cluster };
        (0..count).try_for_each(|pod| pods.spawn(pod))?;
        pods.settle().map(|()| pods)
    }

    fn spawn(&mut self, pod: usize) -> io::Result<()> {
        self.cluster.spawn(pod, &mut Command::new(this_build()?))
    }

    /// Waits until the pods that run are the owners, and have rested.
    fn settle(&self) -> io::Result<()> {
        let (cluster, count) = (&self.cluster, self.cluster.pids().len());
        let is_settled = |pod: usize| {
            let state = ask(
                &cluster.addresses[pod].management,
                "GET",
                "/cluster/rebalance",
            )?;
            let state: serde_json::Value = serde_json::from_str(&state)?;
            let owners = state["owners"].as_array().map_or(0, Vec::len);
            io::Result::Ok(state["stage"] == "settled" && owners == count)
        };
        let running = || (0..cluster.nodes.len()).filter(|&pod| cluster.nodes[pod].is_some());
        let all_are_settled = || running().all(|pod| is_settled(pod).unwrap_or(false));
        // Pods are also settled between two waves.
        await_that("the pods are settled", || {
            Ok(all_are_settled() && {
                sleep(REST);
                all_are_settled()
            })
        })
    }

    /// How many keys the running pods have room for.
    fn capacity(&self) -> usize {
        self.cluster.pids().len() * ROOM_BYTES / COPIES / ITEM_BYTES
    }

    /// Stores so many per cent of the capacity, and returns the keys that stay.
    fn fill(&self, percent: usize) -> io::Result<Vec<usize>> {
        let keys = 0..self.capacity() * percent / 100;
        self.store(keys.clone())?;
        sleep(REST);
        self.present(&Vec::from_iter(keys))
    }

    fn store(&self, keys: Range<usize>) -> io::Result<()> {
        let value = "v".repeat(VALUE_BYTES);
        let set = |key: &str| request(["SET", key, &value]);
        self.ask(&Vec::from_iter(keys), set).map(drop)
    }

    fn present(&self, keys: &[usize]) -> io::Result<Vec<usize>> {
        let replies = self.ask(keys, |key| request(["EXISTS", key]))?;
        let present = keys.iter().zip(replies);
        let present = present.filter(|(_, reply)| *reply == Value::Integer(1));
        Ok(present.map(|(&key, _)| key).collect())
    }

    fn lost_percent(&self, keys: &[usize]) -> io::Result<f64> {
        Ok(100.0 * (keys.len() - self.present(keys)?.len()) as f64 / keys.len() as f64)
    }

    /// Sends a request for each key through the first pod. An error reply fails it.
    fn ask(&self, keys: &[usize], encode: impl Fn(&str) -> Vec<u8>) -> io::Result<Vec<Value>> {
        let mut connection = Connection::open(&self.cluster.addresses[0].redis)?;
        let mut replies = Vec::new();
        for some in keys.chunks(DEPTH) {
            let requests = Vec::from_iter(some.iter().map(|key| encode(&key.to_string())));
            replies.extend(connection.ask_all(&requests)?);
        }
        match replies.iter().find(|it| matches!(it, Value::Error(_))) {
            Some(error) => fail(format!("a request failed: {error}")),
            None => Ok(replies),
        }
    }
}
