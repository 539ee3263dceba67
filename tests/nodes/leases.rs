//! Leases over HTTP: one client computes a value that is missing or stale, on one node and on a cluster.

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::support::cluster::{API, Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Answer, Client, Node, key_on, request};

const LEASE: &str = "X-Cache-Lease";

fn shown(answer: &Answer) -> String {
    let token = answer.header(LEASE).unwrap_or_else(|| panic!("{answer:?}"));
    format!("{LEASE}: {token}\r\n")
}

#[test]
fn of_a_thousand_clients_at_all_nodes_one_computes_a_missing_value() {
    let mut descriptors = getrlimit(Resource::Nofile);
    descriptors.current = descriptors.maximum;
    setrlimit(Resource::Nofile, descriptors).unwrap();
    let cluster = Cluster::start(3, &[("HYPERCACHE_CORES", "2")]);
    let mut clients: Vec<Client> = (0..1_000)
        .map(|client| Client::connect(&cluster.address(client % 3, API)))
        .collect();
    let asked = request("GET", "/v1/cache/k?lease=30s", "", b"");
    clients.iter_mut().for_each(|client| client.send(&asked));
    let answers: Vec<Answer> = clients.iter_mut().map(|client| client.answer()).collect();
    let mut holders = Vec::new();
    for (client, answer) in answers.iter().enumerate() {
        assert_eq!(answer.status, 404);
        match answer.header(LEASE) {
            Some(_) => holders.push(client),
            None => assert_eq!(answer.header("Retry-After"), Some("1")),
        }
    }
    assert_eq!(holders.len(), 1, "{holders:?}");

    let mut holder = clients.swap_remove(holders[0]);
    let waits = request("GET", "/v1/cache/k?lease=30s&wait=30s", "", b"");
    clients.iter_mut().for_each(|client| client.send(&waits));
    let waited = || (0..3).map(|node| cluster.node(node).metric("leases_waited_total"));
    until("they wait", || waited().sum::<u64>() >= 900);
    let token = shown(&answers[holders[0]]);
    holder
        .request("PUT", "/v1/cache/k", &token, b"computed")
        .done();
    for client in &mut clients {
        let answer = client.answer();
        assert_eq!((answer.status, answer.text()), (200, "computed".into()));
    }
    let given = (0..3).map(|node| cluster.node(node).metric("leases_given_total"));
    assert_eq!(given.sum::<u64>(), 1);
}

#[test]
fn a_value_is_not_stored_if_its_key_was_written_while_it_was_computed() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for core in 0..2 {
        let key = key_on(core, "k");
        let path = format!("/v1/cache/{key}");
        let ask = format!("{path}?lease=10s");
        for change in ["PUT", "DELETE", "clear"] {
            let token = shown(&client.get(&ask));
            match change {
                "clear" => {
                    node.connect_management().post("/clear", "").done();
                }
                method => assert_eq!(client.request(method, &path, "", b"").status, 200),
            }
            let refused = client.request("PUT", &path, &token, b"old");
            refused.expect_error(412, "PRECONDITION_FAILED");
            client.request("DELETE", &path, "", b"");
        }
        let token = shown(&client.get(&ask));
        assert_eq!(client.request("PUT", &path, &token, b"new").status, 200);
        assert_eq!(client.get(&ask).text(), "new");
        client.request("DELETE", &path, "", b"");
    }
}

#[test]
fn who_waits_gets_the_lease_of_a_client_that_is_lost() {
    let node = Node::start(&[]);
    for core in 0..2 {
        let path = format!("/v1/cache/{}", key_on(core, "k"));
        let lost = node.connect().get(&format!("{path}?lease=50ms"));
        let mut next = node.connect_to_core(0);
        let told = next.get(&format!("{path}?lease=10s&wait=30s"));
        assert_eq!(told.status, 404);
        next.request("PUT", &path, &shown(&told), b"new").done();
        let late = node.connect().request("PUT", &path, &shown(&lost), b"old");
        late.expect_error(412, "PRECONDITION_FAILED");
        // Who cannot compute it after all gives the lease back.
        next.request("DELETE", &path, "", b"");
        let given_up = next.get(&format!("{path}?lease=10s"));
        next.request("DELETE", &path, &shown(&given_up), b"").done();
        // Nobody waits for longer than it wants.
        node.connect().request("DELETE", &path, "", b"");
        assert!(
            next.get(&format!("{path}?lease=10s"))
                .header(LEASE)
                .is_some()
        );
        let impatient = next.get(&format!("{path}?lease=10s&wait=10ms"));
        assert_eq!(impatient.header("Retry-After"), Some("1"));
    }
    // Cores publish their counts now and then.
    until("both are counted", || node.metric("leases_lost_total") >= 2);
}

#[test]
fn a_node_that_is_told_to_stop_lets_nobody_wait() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    assert!(client.get("/v1/cache/k?lease=1m").header(LEASE).is_some());
    client.send(request("GET", "/v1/cache/k?lease=1m&wait=30s", "", b""));
    until("it waits", || node.metric("leases_waited_total") == 1);
    node.signal(libc::SIGTERM);
    let begun = std::time::Instant::now();
    assert_eq!(client.answer().status, 404);
    assert!(node.wait().success());
    // Else it would have been answered when its time was over.
    assert!(begun.elapsed() < std::time::Duration::from_secs(29));
}

#[test]
fn a_stale_value_is_served_while_one_client_computes_it_anew() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let refused = client.put("/v1/cache/k?stale=1h", b"old");
    refused.expect_error(400, "BAD_REQUEST");
    client.put("/v1/cache/k?ttl=1ms&stale=1h", b"old");
    let is_stale = |answer: &Answer| answer.header("X-Cache-Stale").is_some();
    until("it is stale", || is_stale(&client.get("/v1/cache/k")));
    let read = client.get("/v1/cache/k");
    assert_eq!((read.text(), read.header(LEASE)), ("old".into(), None));
    assert!(read.header("Age").is_some());
    let won = client.get("/v1/cache/k?lease=10s&wait=10s");
    let other = client.get("/v1/cache/k?lease=10s&wait=10s");
    assert_eq!((won.text(), other.text()), ("old".into(), "old".into()));
    assert_eq!(other.header(LEASE), None);
    let envelope = client.request("GET", "/v1/cache/k", "Accept: application/json\r\n", b"");
    assert!(is_stale(&envelope));
    client
        .request("PUT", "/v1/cache/k?ttl=1h", &shown(&won), b"new")
        .done();
    let read = client.get("/v1/cache/k?lease=10s");
    assert!(read.text() == "new" && !is_stale(&read) && read.header(LEASE).is_none());
    until("it is counted", || node.metric("stale_answers_total") >= 4);

    client.put("/v1/cache/k?ttl=1m", b"newer");
    let mut early = client.get("/v1/cache/k?lease=10s&refresh=0.001");
    until("a part of its life is over", || {
        early = client.get("/v1/cache/k?lease=10s&refresh=0.001");
        early.header(LEASE).is_some()
    });
    assert!(early.text() == "newer" && !is_stale(&early));
}

#[test]
fn what_makes_no_sense_is_refused_and_a_lease_needs_both_scopes() {
    let folder = Folder::new();
    let tokens = "tokens: [{id: r, token: r, scopes: [read]}, {id: w, token: w, scopes: [write]}, \
        {id: b, token: b, scopes: [read, write]}]";
    let policy = folder.file("policy.yaml", tokens);
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", policy.as_str())]);
    let mut client = node.connect();
    let mut ask = |token: &str, query: &str| {
        let bearer = format!("Authorization: Bearer {token}\r\n");
        client.request("GET", &format!("/v1/cache/k?{query}"), &bearer, b"")
    };
    for token in ["r", "w"] {
        ask(token, "lease=1s").expect_error(403, "FORBIDDEN");
    }
    for query in [
        "lease=0",
        "lease=2m",
        "lease=soon",
        "lease=1s&wait=1h",
        "lease=1s&refresh=1",
        "lease=1s&refresh=x",
    ] {
        ask("b", query).expect_error(400, "BAD_REQUEST");
    }
    let token = shown(&ask("b", "lease=1s"));
    let bearer = "Authorization: Bearer b\r\n";
    for conditions in [
        format!("{LEASE}: 1\r\n"),
        format!("{token}{token}"),
        format!("{token}If-Match: *\r\n"),
    ] {
        let headers = format!("{bearer}{conditions}");
        let refused = client.request("PUT", "/v1/cache/k", &headers, b"v");
        refused.expect_error(400, "BAD_REQUEST");
    }
}
