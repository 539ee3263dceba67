//! Real nodes whose wall clocks are wrong: they show wrong times, and nothing else goes wrong.

use std::time::{Instant, UNIX_EPOCH};

use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::eventually;
use crate::support::node::{Client, GUARD, QUORUM};
use crate::support::wall_clocks::WallClocks;

const HOUR_S: i64 = 3_600;
const YEAR_S: i64 = 365 * 24 * HOUR_S;

/// Nodes of which each has a wall clock of its own.
struct Clocks {
    cluster: Cluster,
    wall: WallClocks,
}

impl Clocks {
    fn start(count: usize) -> Self {
        let wall = WallClocks::new();
        let [library, clocks] = wall.env();
        let env = [("HYPERCACHE_DEAD_GRACE", "10m"), library, clocks];
        let cluster = Cluster::start(count, &short_timers(&env));
        Self { cluster, wall }
    }

    /// Has all wall clocks be so far ahead.
    fn set(&self, ahead_s: i64) {
        (0..self.cluster.count()).for_each(|node| self.set_one(node, ahead_s));
    }

    fn set_one(&self, node: usize, ahead_s: i64) {
        self.wall.set(&Cluster::id(node), ahead_s);
    }
}

/// Each node takes a write and shows it, and all show what was written `before`.
fn serves(clocks: &Clocks, when: &str, before: &mut Vec<String>) {
    for node in clocks.cluster.running() {
        let key = format!("/v1/cache/{when}-{node}");
        let mut client = clocks.cluster.connect(node);
        let written = client.request("PUT", &format!("{key}?ttl=30m"), QUORUM, b"v");
        assert_eq!(written.status, 200, "{when}: {written:?}");
        let gone = format!("/v1/cache/gone-{when}-{node}");
        assert_eq!(client.request("PUT", &gone, QUORUM, b"v").status, 200);
        assert_eq!(client.request("DELETE", &gone, QUORUM, b"").status, 200);
        before.push(key);
        for key in &*before {
            let read = client.request("GET", key, QUORUM, b"");
            assert_eq!(read.status, 200, "{when}: {key} {read:?}");
            let gone = key.replace("/v1/cache/", "/v1/cache/gone-");
            assert_eq!(client.request("GET", &gone, QUORUM, b"").status, 404);
        }
    }
}

#[test]
#[ignore = "slow"]
fn clocks_that_step_together_stop_no_writes_and_lose_nothing() {
    let mut clocks = Clocks::start(3);
    let mut written = Vec::new();
    for (when, ahead_s) in [
        ("ahead", HOUR_S),
        ("right", 0),
        ("behind", -40 * YEAR_S),
        ("right-again", 0),
    ] {
        clocks.set(ahead_s);
        serves(&clocks, when, &mut written);
        // A node that starts anew at that moment finds its way back.
        clocks.cluster.kill(1);
        clocks.cluster.launch(1);
        clocks.cluster.settle();
        serves(&clocks, &format!("{when}-restarted"), &mut written);
    }
}

#[test]
fn a_node_whose_clock_is_wrong_serves_on_and_says_so() {
    let clocks = Clocks::start(3);
    let mut written = Vec::new();
    serves(&clocks, "before", &mut written);
    clocks.set_one(0, HOUR_S);
    let offset_s = |node: usize| clocks.cluster.node(node).metric("clock_offset_seconds");
    until("the node knows that its clock is wrong", || {
        offset_s(0).abs_diff(HOUR_S as u64) <= 1
    });
    assert!(offset_s(1) <= 1);
    let wrong = "clock skew: this machine's clock differs from most members";
    assert!(clocks.cluster.node(0).has_logged_soon(wrong));
    serves(&clocks, "meanwhile", &mut written);
    let shown = |client: &mut Client| {
        let head = client.request("HEAD", &written[0], "", b"");
        let shown = head.header("X-Cache-Expires-At").unwrap();
        let shown = humantime::parse_rfc3339(shown).unwrap();
        shown.duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
    };
    // The metric is the control thread's. A core reads the wall clock at its own next tick.
    let [mut ahead, mut right] = [0, 1].map(|node| clocks.cluster.connect(node));
    eventually(
        || shown(&mut ahead) - shown(&mut right),
        |difference_s| (difference_s - HOUR_S).abs() <= 2,
    );
    clocks.set_one(0, 0);
    until("its clock is right again", || offset_s(0) <= 1);
    serves(&clocks, "after", &mut written);
}

#[test]
#[ignore = "slow"]
fn the_first_write_after_joining_counts_its_ttl_from_cluster_time() {
    let mut clocks = Clocks::start(3);
    clocks.set(-HOUR_S);
    for turn in 0..3 {
        clocks.cluster.kill(2);
        clocks.cluster.launch(2);
        let key = format!("/v1/cache/{turn}?ttl=30m");
        let (mut client, began) = (clocks.cluster.connect(2), Instant::now());
        // Without a pause, so that the write comes before the core's next tick.
        while client.put(&key, b"v").status != 200 {
            assert!(began.elapsed() < GUARD, "the node never took a write");
        }
        clocks.cluster.settle();
        client
            .request("GET", &format!("/v1/cache/{turn}"), QUORUM, b"")
            .done();
    }
}
