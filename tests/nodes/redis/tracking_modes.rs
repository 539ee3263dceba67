//! CLIENT TRACKING with REDIRECT and BCAST.

use std::collections::BTreeSet;

use super::client::{Client, LISTENS, cluster};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::Node;

const FLUSH: &str = ">[invalidate nil]";

fn message(key: &str) -> String {
    format!("[message __redis__:invalidate [{key}]]")
}

/// A RESP2 subscriber of invalidations, and its ID.
fn target(node: &Node) -> (Client, String) {
    let mut client = Client::of(node);
    let id = client.ask("CLIENT ID");
    client.ask("SUBSCRIBE __redis__:invalidate");
    (client, id)
}

fn tracking(node: &Node, version: u8, options: &str) -> Client {
    let mut client = Client::of(node);
    client.ask(&format!("HELLO {version}"));
    assert_eq!(client.ask(&format!("CLIENT TRACKING ON {options}")), "OK");
    client
}

/// The distinct pushes before `last`.
fn pushes_until(client: &mut Client, last: &str) -> BTreeSet<String> {
    let pushes = std::iter::repeat_with(|| client.reply());
    pushes.take_while(|push| push != last).collect()
}

#[test]
fn ids_differ_between_nodes_and_fit_javascript() {
    let cluster = cluster();
    let id = |number: usize| Client::of(cluster.node(number % 3)).ask("CLIENT ID");
    let ids = BTreeSet::from_iter((0..30).map(|it| id(it).parse::<u64>().unwrap()));
    assert!(ids.len() == 30 && ids.iter().all(|&id| id < 1 << 53));
}

#[test]
fn a_target_on_any_node_gets_one_key_at_a_time_also_after_the_reader_has_gone() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_CORES", "2")]);
    let mut writer = Client::of(cluster.node(2));
    for node in [0, 0, 1] {
        let (mut target, id) = target(cluster.node(node));
        let mut reader = tracking(cluster.node(0), 2, &format!("REDIRECT {id}"));
        assert_eq!(reader.ask("CLIENT GETREDIR"), id);
        reader.ask("MGET own other");
        assert_eq!(reader.ask("SET own 1"), "OK");
        pushes_until(&mut target, &message("own"));
        assert_eq!(reader.ask("QUIT"), "OK");
        writer.ask("SET other 1");
        pushes_until(&mut target, &message("other"));
    }
}

#[test]
fn a_target_that_speaks_resp3_gets_pushes_or_is_closed() {
    let node = Node::start(&[LISTENS]);
    for (request, push) in [("SUBSCRIBE any", Some(">[invalidate [k]]")), ("PING", None)] {
        let mut target = Client::of(&node);
        let [_, id, _] = ["HELLO 3", "CLIENT ID", request].map(|it| target.ask(it));
        let mut reader = tracking(&node, 3, &format!("REDIRECT {id}"));
        reader.ask("GET k");
        Client::of(&node).ask("INCR k");
        assert_eq!(target.try_reply().as_deref(), push);
    }
}

#[test]
fn readers_learn_that_their_target_has_gone() {
    let cluster = cluster();
    let (target, id) = target(cluster.node(1));
    let redirect = format!("REDIRECT {id}");
    let [mut old, mut new] = [2, 3].map(|it| tracking(cluster.node(0), it, &redirect));
    drop(target);
    assert_eq!(new.reply(), format!(">[tracking-redir-broken {id}]"));
    assert_eq!(old.try_reply(), None);
    assert!(new.ask("CLIENT TRACKINGINFO").contains("broken_redirect"));
    assert!(
        new.ask(&format!("CLIENT TRACKING ON {redirect}"))
            .starts_with("-ERR no connection")
    );
    assert_eq!(new.ask("CLIENT GETREDIR"), "-1");
    until("nothing is left", || {
        cluster.node(0).metric("tracking_clients") == 0
    });
}

#[test]
#[ignore = "slow"]
fn a_target_is_closed_when_the_node_of_its_reader_dies() {
    let mut cluster = Cluster::start(3, &short_timers(&[LISTENS]));
    let (mut target, id) = target(cluster.node(1));
    let _reader = tracking(cluster.node(0), 2, &format!("REDIRECT {id}"));
    cluster.kill(0);
    assert_eq!(target.try_reply(), None);
}

#[test]
#[ignore = "slow"]
fn an_invalidation_does_not_overtake_a_read_that_is_stuck() {
    // No node counts as dead, and no request times out.
    let patient = [
        ("HYPERCACHE_PEER_TIMEOUT", "10m"),
        ("HYPERCACHE_HEARTBEAT", "30s"),
    ];
    let cluster = Cluster::start(3, &[LISTENS, patient[0], patient[1]]);
    let (mut target, id) = target(cluster.node(0));
    let mut reader = tracking(cluster.node(0), 2, &format!("REDIRECT {id}"));
    [1, 2]
        .into_iter()
        .for_each(|it| cluster.node(it).signal(libc::SIGSTOP));
    reader.send("GET k\r\n");
    assert_eq!(target.reply(), message("k"));
    assert_eq!(reader.try_reply(), None);
}

#[test]
fn a_prefix_covers_writes_expiries_and_flushes_on_a_node_without_a_replica() {
    let cluster = Cluster::start(4, &[LISTENS, ("HYPERCACHE_CORES", "2")]);
    let owners = cluster.owners("app:k");
    let other = (0..4).find(|node| !owners.contains(node)).unwrap();
    let mut client = tracking(cluster.node(other), 3, "BCAST PREFIX app: PREFIX b");
    let mut writer = Client::of(cluster.node(owners[0]));
    writer.ask("SET other 1");
    writer.ask("SET app:k 1 PX 300");
    // Each owner reports the write and the expiry. On a busy machine, a silent one causes a flush.
    for _ in 0..6 {
        assert!([">[invalidate [app:k]]", FLUSH].contains(&&*client.reply()));
    }
    writer.ask("FLUSHDB");
    pushes_until(&mut client, FLUSH);
}

#[test]
fn a_resp2_connection_redirects_prefixes_to_itself() {
    let node = Node::start(&[LISTENS]);
    let [mut client, mut writer] = [(); 2].map(|()| Client::of(&node));
    let id = client.ask("CLIENT ID");
    for prefix in ["a", "b"] {
        let on = format!("CLIENT TRACKING ON REDIRECT {id} BCAST PREFIX {prefix}");
        assert_eq!(client.ask(&on), "OK");
    }
    writer.ask("SET a0 1");
    let info = format!("[flags [on bcast] redirect {id} prefixes [a b]]");
    assert_eq!(client.ask("CLIENT TRACKINGINFO"), info);
    client.ask("SUBSCRIBE __redis__:invalidate");
    for key in ["a1", "b1"] {
        writer.ask(&format!("MSET c 1 {key} 1"));
        assert_eq!(client.reply(), message(key));
    }
    writer.ask("FLUSHALL");
    assert_eq!(client.reply(), "[message __redis__:invalidate nil]");
}

#[test]
fn options_that_contradict_each_other_change_nothing() {
    let node = Node::start(&[LISTENS]);
    let mut client = tracking(&node, 3, "");
    let own = format!("REDIRECT {}", client.ask("CLIENT ID"));
    for options in [
        "PREFIX a",
        "BCAST OPTIN",
        "BCAST PREFIX",
        "REDIRECT x",
        "REDIRECT -1",
        "BCAST",
        &own,
    ] {
        let reply = client.ask(&format!("CLIENT TRACKING ON {options}"));
        assert!(reply.starts_with("-ERR"), "{options}: {reply}");
    }
    assert_eq!(
        client.ask("CLIENT TRACKINGINFO"),
        "[flags [on] redirect 0 prefixes []]"
    );
    client.ask("CLIENT TRACKING OFF");
    let many = String::from_iter((100..400).map(|it| format!(" PREFIX {it}")));
    assert!(
        client
            .ask(&format!("CLIENT TRACKING ON BCAST{many}"))
            .contains("256 prefixes")
    );
}

#[test]
fn an_identity_gets_only_its_own_names_and_targets() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: all, token: all, scopes: [read, write]}, {id: one, token: one, scopes: ['read:0/mine']}, {id: blind, token: blind, scopes: [write]}]",
    );
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_AUTH_CONFIG", &policy),
        ("HYPERCACHE_CORES", "1"),
    ]);
    let [mut writer, mut blind, mut reader, mut target] =
        ["all", "blind", "one", "one"].map(|token| {
            let mut client = Client::of(&node);
            assert_eq!(client.ask(&format!("AUTH {token}")), "OK");
            client
        });
    let [foreign, own] = [&mut writer, &mut target]
        .map(|it| format!("CLIENT TRACKING ON BCAST REDIRECT {}", it.ask("CLIENT ID")));
    assert!(blind.ask(&own).starts_with("-NOPERM"));
    assert!(reader.ask(&foreign).starts_with("-ERR no connection"));
    assert_eq!(reader.ask(&own), "OK");
    target.ask("SUBSCRIBE __redis__:invalidate");
    for request in [
        "PUBLISH __redis__:invalidate x",
        "SET secret 1",
        "SELECT 1",
        "SET mine1 1",
        "SELECT 0",
        "SET mine2 1",
    ] {
        writer.ask(request);
    }
    assert_eq!(target.reply(), message("mine2"));
}
