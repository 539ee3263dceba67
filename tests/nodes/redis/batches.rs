//! Writes of several keys that commit in one round trip.

use hypercache_perf::in_parallel;

use super::client::{Client, LISTENS, cluster};
use crate::support::cluster::{Cluster, until};

/// Repeats a request on new keys until it has committed as a batch. A loaded machine leaves peers behind now and then.
fn until_batched(cluster: &Cluster, mut ask: impl FnMut(&str)) {
    let committed = || cluster.node(0).metric("dist_batches_committed_total");
    let (before, mut round) = (committed(), 0);
    until("it is a batch", || {
        round += 1;
        ask(&format!("{before}.{round}."));
        committed() > before
    });
}

#[test]
fn stores_and_deletions_of_several_keys_need_no_record() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let [mut client, mut other] = [0, 3].map(|node| Client::of(cluster.node(node)));
    until_batched(&cluster, |at| {
        assert_eq!(client.ask(&format!("MSET {at}a 1 {at}b 2 {at}a 3")), "OK");
        assert_eq!(other.ask(&format!("MGET {at}a {at}b")), "[3 2]");
    });
    until_batched(&cluster, |at| {
        assert_eq!(other.ask(&format!("HSET {at}hash field 1")), "1");
        assert_eq!(other.ask(&format!("SET {at}text 1")), "OK");
        let deletion = format!("DEL {at}hash {at}none {at}text {at}text");
        assert_eq!(client.ask(&deletion), "2");
        assert_eq!(other.ask(&format!("EXISTS {at}hash {at}text")), "0");
    });
    until_batched(&cluster, |at| {
        assert_eq!(other.ask(&format!("SET {at}old 1")), "OK");
        let lines = ["SET #page 1", "EXPIRE #page 100", "UNLINK #old #none"];
        let lines = lines.map(|it| it.replace('#', at));
        assert_eq!(client.transaction(&lines), "[OK 1 1]");
        let ttl: u32 = other.ask(&format!("TTL {at}page")).parse().unwrap();
        assert!((1..=100).contains(&ttl), "{ttl}");
    });
}

#[test]
fn an_expiry_of_a_key_that_was_not_just_stored_keeps_its_value() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SET old value"), "OK");
    assert_eq!(
        client.transaction(&["SET new 1", "EXPIRE old 100"]),
        "[OK 1]"
    );
    assert_eq!(client.ask("GET old"), "value");
}

#[test]
fn rival_deletions_count_each_key_once() {
    let cluster = cluster();
    let keys = |round: usize| ["a", "b", "c"].map(|it| format!("{it}{round}"));
    let mut client = Client::of(cluster.node(0));
    for round in 0..100 {
        assert_eq!(
            client.ask(&format!("MSET {} 1", keys(round).join(" 1 "))),
            "OK"
        );
    }
    let counts = in_parallel(0..3, |node| {
        let mut client = Client::of(cluster.node(node));
        let counts = (0..100).map(|round| {
            let mut keys = keys(round);
            keys.rotate_left(node);
            client.ask(&format!("DEL {}", keys.join(" ")))
        });
        Ok(Vec::from_iter(counts))
    })
    .unwrap();
    for round in 0..100 {
        let mut counts = Vec::from_iter(counts.iter().map(|it| &*it[round]));
        counts.sort_unstable();
        assert_eq!(counts, ["0", "0", "3"]);
    }
}
