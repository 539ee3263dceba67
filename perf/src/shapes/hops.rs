//! How far requests travel, by the nodes' own counters.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::servers::{Cluster, samples_of};

use crate::load::{Awareness, Load};
use crate::report::Table;

/// A core publishes its counters every 100 ms.
const PUBLISHED: Duration = Duration::from_millis(130);

pub const MISROUTED: &str = "not direct, %";
const FORWARDED: &str = "to another node, %";

/// The counters of all nodes at one moment.
#[derive(Default)]
pub struct Hops {
    forwarded: f64,
    to_other_cores: f64,
    frames: f64,
    direct: f64,
}

impl Hops {
    /// Reads them once they include all requests that were answered.
    pub fn read(cluster: &Cluster) -> io::Result<Self> {
        sleep(PUBLISHED);
        let mut hops = Self::default();
        for node in 0..cluster.nodes.len() {
            let metrics = cluster.metrics(node)?;
            let sum = |name, label| {
                let samples = samples_of(&metrics, name).into_iter();
                let samples = samples.filter(|(labels, _)| labels.contains(label));
                samples.map(|(_, value)| value).sum::<f64>()
            };
            hops.forwarded += sum("dist_forward_get_total", "") + sum("dist_forward_set_total", "");
            hops.to_other_cores += sum("operations_for_others_total", "");
            hops.frames += sum("dist_peer_frames_sent_total", "");
            hops.direct += sum("redis_cluster_requests_total", "route=\"direct\"");
        }
        Ok(hops)
    }

    /// Adds to a load's row what its requests have caused since `before`.
    pub fn report(&self, before: &Self, load: &Load, requests: u64, table: &mut Table) {
        let each = |count: fn(&Self) -> f64| (count(self) - count(before)) / requests as f64;
        let mut push = |column, value| table.push(&load.name, column, value);
        if load.awareness == Awareness::Slots {
            push(MISROUTED, 100.0 - 100.0 * each(|hops| hops.direct));
        }
        // The nodes do not count which conditional writes they forward.
        if !load.is_incr {
            push(FORWARDED, 100.0 * each(|hops| hops.forwarded));
        }
        push(
            "to another core, %",
            100.0 * each(|hops| hops.to_other_cores),
        );
        push("frames/request", each(|hops| hops.frames));
    }
}
