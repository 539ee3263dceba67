//! `status` and `health`.

use serde_json::json;

use super::{closed_port, ready, run};
use crate::support::cluster::{Cluster, MANAGEMENT, short_timers, until};
use crate::support::node::{ALL, Client, QUORUM};

#[test]
fn health_exits_with_0_or_1_as_docker_expects() {
    let node = ready(&[]);
    let healthy = run(&["health", &node.mgmt, "--json"]).exits(0);
    assert_eq!(healthy.json(), json!({"healthy": true, "state": "ok"}));
    Client::connect(node.serving["peer"].as_str().unwrap()).post("/dist/drain", "");
    assert_eq!(run(&["health", &node.mgmt]).exits(1).out(), "draining\n");
    run(&["health", &node.api]).exits(1);
    run(&["health", &closed_port().1]).exits(1);
}

#[test]
fn status_names_a_small_node_and_stays_healthy() {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.launch(0);
    cluster.launch_with(1, &[("HYPERCACHE_MEMORY_LIMIT", "32MiB")]);
    cluster.launch(2);
    cluster.settle();
    let status = || run(&["status", &cluster.address(0, MANAGEMENT), "--json"]);
    until("it is healthy", || status().json()["verdict"] == "healthy");
    let note = "node-1 limits the cluster's capacity, with 32.00 MiB for items where node-2 has 64.00 MiB: give it as much memory";
    assert_eq!(status().exits(0).json()["notes"], json!([note]));
}

#[test]
fn status_shows_the_figures_of_a_node() {
    let node = ready(&[("HYPERCACHE_ZONE", "eu-1")]);
    let mut client = node.connect();
    client.put("/v1/cache/a", b"1");
    for key in ["a", "a", "a", "b"] {
        client.get(&format!("/v1/cache/{key}"));
    }
    until("the item is counted", || node.metric("items") == 1);
    let said = run(&["status", &node.mgmt]).exits(0).out();
    let lines = Vec::from_iter(
        said.lines()
            .map(|line| Vec::from_iter(line.split_whitespace())),
    );
    assert!(said.starts_with("healthy: 1 node"), "{said}");
    assert_eq!(
        lines[3][..4],
        ["test-node", "eu-1", env!("CARGO_PKG_VERSION"), "alive"]
    );
    assert_eq!(
        lines[3][6..12],
        ["/", "256.00", "MiB", "1", "0", "75.0%"],
        "{said}"
    );
    assert!(
        said.contains("HIT RATIO, P50 and P99 the last minute"),
        "{said}"
    );
    run(&["status", &node.api])
        .exits(3)
        .complains("not the management listener");
}

#[test]
#[ignore = "slow"]
fn status_follows_a_cluster_as_it_loses_its_members() {
    let mut cluster = Cluster::start(3, &short_timers(&[]));
    let all = "X-Cache-Consistency: ALL\r\n";
    assert_eq!(
        cluster
            .connect(2)
            .request("PUT", "/v1/cache/a", all, b"1")
            .status,
        200
    );
    let address = cluster.address(0, MANAGEMENT);
    let status = || run(&["status", &address, "--json"]);
    let healthy = status().exits(0).json();
    for (number, member) in healthy["members"].as_array().unwrap().iter().enumerate() {
        assert_eq!(member["id"], Cluster::id(number));
        assert_eq!(
            (&member["items"], &member["memory_limit_bytes"]),
            (&json!(1), &json!(64 << 20))
        );
        assert_eq!(member["latency_p99_ns"].is_u64(), number == 2, "{member}");
    }

    cluster.node(2).signal(libc::SIGSTOP);
    let degraded = status().exits(1).json();
    assert_eq!(degraded["verdict"], "degraded");
    assert!(
        degraded["problems"][0]
            .as_str()
            .unwrap()
            .starts_with("node-2 is ")
    );
    assert_eq!(degraded["members"][2]["items"], json!(null));

    cluster.kill(1);
    cluster.await_state(0, 1, "dead");
    cluster.await_state(0, 2, "dead");
    let lost = status().exits(1).json();
    assert_eq!(lost["verdict"], "unavailable");
    assert!(lost["notes"].to_string().contains("POST /cluster/recover"));
}

#[test]
#[ignore = "slow"]
fn status_names_an_awaited_node_and_the_request_that_removes_it() {
    let env = [
        ("HYPERCACHE_CAPACITY", "100"),
        ("HYPERCACHE_DEAD_GRACE", "1s"),
    ];
    let mut cluster = Cluster::start(4, &short_timers(&env));
    let mut client = cluster.connect(0);
    for key in 0..130 {
        client.put(&format!("/v1/cache/{key}"), b"v").done();
    }
    cluster.stop(3);
    assert!(
        cluster
            .node(0)
            .has_logged_soon("waiting for absent members")
    );
    let said = run(&["status", &cluster.address(0, MANAGEMENT)])
        .exits(1)
        .out();
    let request = "/cluster/recover?lost=node-3";
    assert!(
        said.contains("waiting up to 59m") && said.contains(request),
        "{said}"
    );
    assert_eq!(cluster.node(0).metric("dist_members_awaited"), 1);
    assert!(cluster.node(0).metric("dist_full_grace_left_seconds") > 3_500);

    let mut management = cluster.connect_management(0);
    management
        .post("/cluster/recover?lost=node-2", "")
        .expect_error(409, "CONFLICT");
    assert_eq!(management.post(request, "").status, 200);
    until("the others take over", || {
        management.get("/cluster/rebalance").json()["owners"][3].is_null()
    });
}

#[test]
#[ignore = "slow"]
fn status_does_not_wait_for_a_frozen_member() {
    // It is not found dead, and the command gives up long before a request to it times out.
    let timers = [
        ("HYPERCACHE_HEARTBEAT", "1m"),
        ("HYPERCACHE_PEER_TIMEOUT", "1m"),
    ];
    let cluster = Cluster::start(3, &timers);
    cluster.node(2).signal(libc::SIGSTOP);
    let address = cluster.address(0, MANAGEMENT);
    let status = run(&["status", &address, "--json", "--timeout", "10s"]);
    assert_eq!(status.exits(1).json()["members"][2]["state"], "silent");
}

#[test]
#[ignore = "slow"]
fn status_shows_round_trips_and_who_is_behind() {
    // Nobody is found dead meanwhile.
    let cluster = Cluster::start(3, &[("HYPERCACHE_HEARTBEAT", "30s")]);
    let mut client = cluster.connect(0);
    client.at(ALL, "PUT", "a", b"1").done();
    let note = json!("node-2 is behind, and forwards its reads");
    // An owner that runs again stays behind only for some seconds.
    until("status has seen the owner behind", || {
        cluster.node(2).signal(libc::SIGSTOP);
        client.at(QUORUM, "PUT", "a", b"2").done();
        cluster.node(2).signal(libc::SIGCONT);
        let status = run(&["status", &cluster.address(0, MANAGEMENT), "--json"]).json();
        status["notes"].as_array().unwrap().contains(&note)
            && status["members"][2]["round_trip_us"].is_u64()
    });
}

#[test]
#[ignore = "slow"]
fn status_forgets_what_is_older_than_a_minute() {
    let node = ready(&[]);
    let mut client = node.connect();
    client.put("/v1/cache/a", b"1");
    (0..1000).for_each(|_| drop(client.get("/v1/cache/a")));
    let mut member = || {
        client.get("/v1/cache/b");
        run(&["status", "--json", &node.mgmt]).json()["members"][0].take()
    };
    // Each run takes a second.
    let member = (0..90).map(|_| member()).find(|it| it["hit_ratio"] == 0.0);
    let seconds = member.expect("the hits stay")["window_seconds"]
        .as_f64()
        .unwrap();
    assert!(seconds >= 50.0, "{seconds}");
}
