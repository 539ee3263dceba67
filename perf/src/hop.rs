//! What keys of other cores cost on a node of two cores, with copies of hot keys and without,
//! beside connections that ask only for keys of their own core.

use std::io;
use std::time::Duration;

use hypercache_perf::servers::{Cluster, pin};

use crate::cases::Timing;
use crate::load::{Awareness, Load};
use crate::report::Targets;

/// How keys are chosen, with Zipf's exponent; what copies are compared with, and may cost to it.
const KEYS: [(&str, f64, &str, f64); 2] = [
    ("Zipf 0.99", 0.99, "no hop", 1.15),
    ("uniform", 0.0, "no copies", 1.02),
];

/// How long copies are given to be taken, before anything is measured.
const WARM_UP: Duration = Duration::from_secs(4);

pub fn run(timing: Timing, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let row = |keys, kind, depth| format!("{keys}, {kind}, pipelining {depth}");
    // A node for each load, so that each has copies of what it is asked for.
    let (mut running, mut cases) = (Vec::new(), Vec::new());
    for (keys, zipf, ..) in KEYS {
        for (kind, copies) in [("no hop", "0"), ("copies", "8MiB"), ("no copies", "0")] {
            // Or its cores were let go when the load gets in their way.
            let pinned = ("PIN_CORES", "required");
            let settings = [("CORES", "2"), ("HOT_COPIES", copies), pinned];
            let node = Cluster::start(1, &[0, 1], &settings)?;
            let mut load = Load::default().on(&node);
            (load.keys, load.zipf) = (0..100_000, zipf);
            if kind == "no hop" {
                load.awareness = Awareness::Cores;
            }
            for depth in [1, 16] {
                cases.push(load.variant(row(keys, kind, depth), |load| load.pipeline = depth));
            }
            load.stored()?.measure(WARM_UP)?;
            running.push(node);
        }
    }
    // What is compared is measured one after the other.
    cases.sort_by_key(|case| case.pipeline);
    let table = timing.measure(&cases)?;
    print!("{table}");
    for depth in [1, 16] {
        for (keys, _, other, bound) in KEYS {
            let [copies, other] = ["copies", other].map(|kind| row(keys, kind, depth));
            targets.cost_at_most(&table, &copies, &other, bound);
        }
    }
    Ok(())
}
