//! `POST /v1/invalidate` on real nodes: what is forgotten, where, and when.

use std::sync::atomic::{AtomicBool, Ordering};

use hypercache::clock::Version;
use hypercache::cluster::membership::{Action, Config, Identity, Membership, ProcessId, Seed};
use hypercache::cluster::rng::Rng;
use hypercache::peers::MEMBERSHIP_PATH;
use serde_json::json;

use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Answer, Client, Node};

fn put(client: &mut Client, path: &str, tags: &str) -> Answer {
    let headers = match tags {
        "" => "X-Cache-Consistency: ALL\r\n".to_owned(),
        tags => format!("X-Cache-Consistency: ALL\r\nX-Cache-Tags: {tags}\r\n"),
    };
    client.request("PUT", path, &headers, b"v")
}

fn invalidate(client: &mut Client, body: &str) -> Answer {
    let answer = client.post("/v1/invalidate", body);
    assert_eq!(answer.status, 200, "{answer:?}");
    answer
}

/// Asks until all nodes have said in time that they know.
fn invalidate_everywhere(client: &mut Client, body: &str) {
    until("all nodes know", || {
        invalidate(client, body).json()["everywhere"] == true
    });
}

#[test]
fn no_node_shows_what_was_invalidated_once_that_is_answered() {
    let cluster = Cluster::start(3, &[("HYPERCACHE_CORES", "2")]);
    let mut clients: Vec<_> = (0..3).map(|node| cluster.connect(node)).collect();
    for round in 0..20 {
        for key in 0..6 {
            let tags = if key % 2 == 0 {
                "user:42, page"
            } else {
                "other"
            };
            let path = format!("/v1/cache/{key}");
            assert_eq!(put(&mut clients[key % 3], &path, tags).status, 200);
        }
        invalidate_everywhere(&mut clients[round % 3], r#"{"tags":["page","none"]}"#);
        for client in &mut clients {
            let seen = (0..6).map(|key| client.get(&format!("/v1/cache/{key}")).status);
            assert_eq!(seen.collect::<Vec<_>>(), [404, 200, 404, 200, 404, 200]);
        }
    }
    let mut management = cluster.connect_management(0);
    until("its memory is given back", || {
        let metrics = management.get("/dist/metrics").json();
        assert_eq!(metrics["Marks"], 2);
        let stats = management.get("/stats/cores").json();
        let cores = stats["cores"].as_array().unwrap().iter();
        cores
            .map(|core| core["items"].as_u64().unwrap())
            .sum::<u64>()
            == 3
    });
}

#[test]
#[ignore = "slow"]
fn however_many_ask_at_once_all_nodes_know() {
    const CLIENTS: usize = 24;
    let cluster = Cluster::start(3, &[]);
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let cluster = &cluster;
            scope.spawn(move || {
                let mut client_of = cluster.connect(client % 3);
                let mut other = cluster.connect((client + 1) % 3);
                for round in 0..10 {
                    let tag = format!("{client}-{round}");
                    let path = format!("/v1/cache/{tag}");
                    assert_eq!(put(&mut client_of, &path, &tag).status, 200);
                    let body = json!({"tags": [tag]}).to_string();
                    invalidate_everywhere(&mut client_of, &body);
                    assert_eq!(other.get(&path).status, 404);
                }
            });
        }
    });
    for node in 0..3 {
        let metrics = cluster.connect_management(node).get("/dist/metrics").json();
        assert_eq!(metrics["Marks"], 10 * CLIENTS);
    }
}

#[test]
fn a_prefix_concerns_the_keys_of_its_namespace_that_begin_with_it() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let paths = ["/v1/cache/cart:1", "/v1/cache/car", "/v1/ns/a/cache/cart:1"];
    let seen = |client: &mut Client| paths.map(|path| client.get(path).status);
    let put_all = |client: &mut Client| paths.iter().for_each(|path| drop(put(client, path, "")));
    put_all(&mut client);
    invalidate(&mut client, r#"{"prefix":"cart:"}"#);
    assert_eq!(seen(&mut client), [404, 200, 200]);
    invalidate(&mut client, r#"{"namespace":"a","prefix":"c"}"#);
    assert_eq!(seen(&mut client), [404, 200, 404]);
    put_all(&mut client);
    assert_eq!(seen(&mut client), [200; 3], "what is written later stays");
    invalidate(&mut client, r#"{"namespace":"0"}"#);
    assert_eq!(seen(&mut client), [404, 404, 200]);
}

/// The value of a GET, whether it says that it is stale, and whether the client is to compute it anew.
fn read(client: &mut Client, path: &str) -> (u16, String, bool, bool) {
    let answer = client.get(path);
    let is_stale = answer.header("X-Cache-Stale") == Some("1");
    assert_eq!(answer.header("Age").is_some(), is_stale, "{answer:?}");
    let is_given = answer.header("X-Cache-Lease").is_some();
    (answer.status, answer.text(), is_stale, is_given)
}

#[test]
fn what_is_invalidated_softly_is_served_as_stale_while_one_client_computes_it_anew() {
    const PATH: &str = "/v1/cache/page:1";
    let cluster = Cluster::start(3, &[("HYPERCACHE_CORES", "2")]);
    let mut clients: Vec<_> = (0..3).map(|node| cluster.connect(node)).collect();
    let answer = |text: &str, is_stale, is_given| (200, text.to_owned(), is_stale, is_given);
    for body in [
        r#"{"tags":["t"],"soft":true}"#,
        r#"{"prefix":"page","soft":true}"#,
    ] {
        assert_eq!(put(&mut clients[0], PATH, "t").status, 200);
        invalidate_everywhere(&mut clients[1], body);
        for client in &mut clients {
            assert_eq!(read(client, PATH), answer("v", true, false), "{body}");
        }
        // A client that gives another life to what it reads must not keep it fresh.
        let touched = clients[2].request("PATCH", &format!("{PATH}?ttl=1h"), "", b"");
        assert_eq!(touched.status, 200, "{touched:?}");
        assert_eq!(read(&mut clients[0], PATH), answer("v", true, false));
        let asking = format!("{PATH}?lease=10s");
        let given = clients.iter_mut().filter_map(|client| {
            let asked = client.get(&asking);
            assert_eq!((asked.status, &*asked.text()), (200, "v"));
            asked.header("X-Cache-Lease").map(str::to_owned)
        });
        let given: Vec<_> = given.collect();
        assert_eq!(given.len(), 1);
        let fields = format!("X-Cache-Lease: {}\r\nX-Cache-Tags: t\r\n", given[0]);
        let filled = clients[2].request("PUT", PATH, &fields, b"new");
        assert_eq!(filled.status, 200, "{filled:?}");
        for client in &mut clients {
            assert_eq!(read(client, &asking), answer("new", false, false));
        }
        // A hard invalidation removes what is stale.
        invalidate_everywhere(&mut clients[0], body);
        invalidate_everywhere(&mut clients[0], &body.replace("true", "false"));
        invalidate_everywhere(&mut clients[0], body);
        for client in &mut clients {
            assert_eq!(client.get(PATH).status, 404);
        }
    }
}

#[test]
fn what_is_changed_in_place_keeps_its_tags_and_a_put_replaces_them() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let items = json!({"items": [{"key": "batch", "value": "v", "tags": ["t"]}]});
    client.post("/v1/cache/batch/put", &items.to_string());
    for key in ["appended", "touched", "replaced"] {
        put(&mut client, &format!("/v1/cache/{key}"), "t");
    }
    client.post("/v1/cache/appended/append", "more");
    client.request("PATCH", "/v1/cache/touched?ttl=1h", "", b"");
    put(&mut client, "/v1/cache/replaced", "");
    invalidate(&mut client, r#"{"tags":["t"]}"#);
    for (key, status) in [
        ("batch", 404),
        ("appended", 404),
        ("touched", 404),
        ("replaced", 200),
    ] {
        assert_eq!(
            client.get(&format!("/v1/cache/{key}")).status,
            status,
            "{key}"
        );
    }
    let create = "If-None-Match: *\r\n";
    let created = client.request("PUT", "/v1/cache/touched", create, b"new");
    assert_eq!(created.status, 200, "it holds nothing");
}

/// What is asked of `node` with a token.
fn status(client: &mut Client, token: &str, method: &str, path: &str, body: &str) -> u16 {
    let headers = format!("Authorization: Bearer {token}\r\n");
    let answer = client.request(method, path, &headers, body.as_bytes());
    answer.status
}

#[test]
fn an_identity_can_have_rights_to_a_part_of_the_keys() {
    let folder = Folder::new();
    let policy = "tokens: [{id: a, token: all, scopes: [read, write]}, \
                  {id: c, token: cart, scopes: ['read:shop', 'write:shop/cart:']}]";
    let policy = folder.file("policy.yaml", policy);
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = node.connect();
    let (cart, other) = ("/v1/ns/shop/cache/cart:1", "/v1/ns/shop/cache/other");
    for (method, path, body, expected) in [
        ("PUT", cart, "v", 200),
        ("GET", cart, "", 200),
        ("GET", other, "", 404),
        ("PUT", other, "v", 403),
        ("DELETE", other, "", 403),
        ("POST", "/v1/ns/shop/cache/other/add", "", 403),
        ("PUT", "/v1/cache/cart:1", "v", 403),
        ("GET", "/v1/cache/cart:1", "", 403),
        ("GET", "/v1/ns/shop/cache/keys", "", 200),
        ("GET", "/v1/cache/keys", "", 403),
        ("GET", "/v1/owners/k", "", 403),
        ("POST", "/v1/invalidate", r#"{"namespace":"shop"}"#, 403),
        (
            "POST",
            "/v1/invalidate",
            r#"{"namespace":"shop","tags":["t"]}"#,
            403,
        ),
        (
            "POST",
            "/v1/invalidate",
            r#"{"namespace":"shop","prefix":"c"}"#,
            403,
        ),
        (
            "POST",
            "/v1/invalidate",
            r#"{"namespace":"shop","prefix":"cart:1"}"#,
            200,
        ),
        ("POST", "/v1/invalidate", r#"{"prefix":"cart:1"}"#, 403),
    ] {
        assert_eq!(
            status(&mut client, "cart", method, path, body),
            expected,
            "{method} {path} {body}"
        );
        let by_all = status(&mut client, "all", method, path, body);
        assert_ne!(by_all, 403, "{method} {path}");
    }
    let items = r#"{"items":[{"key":"cart:2","value":"v"},{"key":"other","value":"v"}]}"#;
    let bearer = "Authorization: Bearer cart\r\n";
    let put = client.request(
        "POST",
        "/v1/ns/shop/cache/batch/put",
        bearer,
        items.as_bytes(),
    );
    let results = &put.json()["results"];
    assert_eq!(
        (&results[0]["stored"], &results[1]["code"]),
        (&json!(true), &json!("FORBIDDEN"))
    );
    let mut management = Client::connect(&node.mgmt);
    assert_eq!(status(&mut management, "cart", "GET", "/stats", ""), 403);
}

#[test]
fn a_tag_is_the_same_however_a_client_writes_it_in_the_header() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let long = "%E6%9D%B1".repeat(80);
    let ten = "a,b,c,d,e,f,g,h,i,x%20y";
    for (header, tag) in [
        (&b"caf\xE9"[..], "café"),
        ("café".as_bytes(), "café"),
        (b"caf%C3%A9", "café"),
        (b"a, %E6%9D%B1%E4%BA%AC", "東京"),
        (b"Paris%2C%20France", "Paris, France"),
        (long.as_bytes(), &"東".repeat(80)),
        (b"100%", "100%"),
        (b"50%25", "50%25"),
        (ten.as_bytes(), "x y"),
        (ten.as_bytes(), "x%20y"),
    ] {
        let head = b"PUT /v1/cache/k HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\nX-Cache-Tags: ";
        client.send([head, header, b"\r\n\r\n"].concat());
        assert_eq!(client.answer().status, 200, "{tag}");
        client.post("/v1/invalidate", r#"{"tags":["Paris","caf"]}"#);
        assert_eq!(client.get("/v1/cache/k").status, 200, "{tag}");
        client.post("/v1/invalidate", &format!(r#"{{"tags":["{tag}"]}}"#));
        assert_eq!(client.get("/v1/cache/k").status, 404, "{tag}");
    }
}

#[test]
fn tags_that_would_be_ignored_are_refused() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let tags = "X-Cache-Tags: a\r\n";
    let many = (0..33)
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join(",");
    let long = "t".repeat(257);
    for (method, path, headers) in [
        ("PUT", "/v1/cache/k", format!("X-Cache-Tags: {many}\r\n")),
        ("PUT", "/v1/cache/k", format!("X-Cache-Tags: {long}\r\n")),
        ("PUT", "/v1/cache/k", "X-Cache-Tags: a,,b\r\n".to_owned()),
        ("POST", "/v1/cache/k/add", tags.to_owned()),
        ("POST", "/v1/cache/batch/put", tags.to_owned()),
    ] {
        let refused = client.request(method, path, &headers, b"1");
        assert_eq!(
            refused.status, 400,
            "{method} {path} {headers}: {refused:?}"
        );
        assert!(refused.text().to_lowercase().contains("tag"), "{refused:?}");
    }
    assert_eq!(client.get("/v1/cache/k").status, 404);
}

fn lease(client: &mut Client, path: &str) -> String {
    let asked = client.get(&format!("{path}?lease=10s"));
    let token = asked.header("X-Cache-Lease");
    token.unwrap_or_else(|| panic!("{asked:?}")).to_owned()
}

#[test]
fn what_was_computed_before_it_was_invalidated_is_not_stored() {
    const PATH: &str = "/v1/cache/page:1";
    let cluster = Cluster::start(3, &[]);
    let mut clients: Vec<_> = (0..3).map(|node| cluster.connect(node)).collect();
    for (round, body) in [
        r#"{"tags":["t"]}"#,
        r#"{"prefix":"page"}"#,
        r#"{"namespace":"0"}"#,
    ]
    .into_iter()
    .cycle()
    .take(9)
    .enumerate()
    {
        let node = round % 3;
        let fields = |token: &str| format!("X-Cache-Lease: {token}\r\nX-Cache-Tags: t\r\n");
        let token = lease(&mut clients[node], PATH);
        invalidate_everywhere(&mut clients[(node + 1) % 3], body);
        let late = clients[node].request("PUT", PATH, &fields(&token), b"old");
        late.expect_error(412, "PRECONDITION_FAILED");
        // Who cannot fill the key gives the lease back.
        let given_back = format!("X-Cache-Lease: {token}\r\n");
        clients[node].request("DELETE", PATH, &given_back, b"");
        let token = lease(&mut clients[node], PATH);
        let filled = clients[node].request("PUT", PATH, &fields(&token), b"new");
        assert_eq!(filled.status, 200, "{round}: {filled:?}");
        invalidate_everywhere(&mut clients[node], body);
    }
}

/// One node: among several a change can outlive the mark that it has not heard of (docs/consistency.md).
#[test]
fn who_counts_meanwhile_counts_from_nothing_once_a_namespace_is_invalidated() {
    const PATH: &str = "/v1/ns/one/cache/n";
    const BEFORE: u64 = 1_000_000_000;
    let node = Node::start(&[("HYPERCACHE_CORES", "2")]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            let mut client = node.connect();
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    client.post(&format!("{PATH}/add"), "");
                }
            });
        }
        let mut client = node.connect();
        let mut survived = Vec::new();
        for round in 0..50 {
            client.put(PATH, BEFORE.to_string().as_bytes());
            invalidate(&mut client, r#"{"namespace":"one"}"#);
            let number = client.get(PATH).text().parse().unwrap_or(0_u64);
            if number >= BEFORE {
                survived.push((round, number));
            }
        }
        is_over.store(true, Ordering::Relaxed);
        assert!(survived.is_empty(), "{survived:?}");
    });
}

/// Moves the clocks of one node's cores to `version`, as a burst of writes does. An unoptimised node
/// cannot write fast enough for that, so a starting node tells it of a clear.
fn move_clock(cluster: &Cluster, node: usize, version: Version) {
    let config = Config {
        indirect_probes: 0,
        dead_grace_ms: 1_000,
        join_timeout_ms: 1_000,
        remember_ms: 1_000,
        ..crate::support::configs::MEMBERSHIP
    };
    let me = Identity {
        id: "starting".into(),
        peer_address: cluster.peer_address(cluster.count()).into(),
        client_address: "".into(),
        cluster_port: None,
        process: ProcessId(1),
    };
    let (id, address) = (None, cluster.peer_address(node).into());
    let mut starting = Membership::new(config, me, 1, vec![Seed { id, address }], 0);
    starting.tick(0, &mut Rng::new(1));
    let ping = std::iter::from_fn(|| starting.poll_action()).find_map(|action| match action {
        Action::Send { message, .. } => Some(message),
        _ => None,
    });
    let (mut ping, mut body) = (ping.unwrap(), Vec::new());
    // The reply to this waits for the cores.
    (ping.cleared, ping.wants_confirmation) = (version, true);
    ping.encode(&mut body);
    let mut peer = Client::connect(&cluster.peer_address(node));
    assert_eq!(peer.request("POST", MEMBERSHIP_PATH, "", &body).status, 200);
}

/// Four nodes, and the path of a key that the last one does not own.
fn cluster_with_non_owner() -> (Cluster, String) {
    let cluster = Cluster::start(4, &[("HYPERCACHE_HEARTBEAT", "2s")]);
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|key| !cluster.owners(key).contains(&3)).unwrap();
    (cluster, format!("/v1/cache/{key}"))
}

#[test]
#[ignore = "slow"]
fn an_invalidation_through_a_non_owner_covers_versions_far_ahead_of_the_clock() {
    let (cluster, path) = cluster_with_non_owner();
    let (mut owner, mut other) = (cluster.connect(0), cluster.connect(3));
    let mut management = cluster.connect_management(3);
    for round in 0..8 {
        let last = invalidate(&mut other, r#"{"tags":["other"]}"#).json();
        let last = Version::new(last["version"].as_u64().unwrap()).unwrap();
        move_clock(&cluster, 0, last.later(60_000));
        assert_eq!(put(&mut owner, &path, "t").status, 200);
        match round % 2 {
            0 => drop(invalidate(&mut other, r#"{"tags":["t"]}"#)),
            _ => assert_eq!(management.post("/clear", "").status, 200),
        }
        let read = owner.request("GET", &path, "X-Cache-Consistency: ALL\r\n", b"");
        assert_eq!(read.status, 404, "round {round}");
    }
}

#[test]
#[ignore = "slow"]
fn a_logged_tag_covers_versions_far_ahead_of_the_clock() {
    let (cluster, path) = cluster_with_non_owner();
    let (mut owner, mut other) = (cluster.connect(0), cluster.connect(3));
    let logged = || cluster.node(3).metric("dist_tag_log_tags");
    let mut round = 0;
    // The clear that moves the clock also frees the marks, if it reaches the other node in time.
    until("a tag has gone to the log", || {
        round += 1;
        use_up_marks(&mut other, "0");
        let last = invalidate(&mut other, r#"{"tags":["other"]}"#).json();
        let last = Version::new(last["version"].as_u64().unwrap()).unwrap();
        let (tag, before) = (format!("t{round}"), logged());
        move_clock(&cluster, 0, last.later(60_000));
        assert_eq!(put(&mut owner, &path, &tag).status, 200);
        invalidate(&mut other, &json!({"tags": [tag]}).to_string());
        let read = owner.request("GET", &path, "X-Cache-Consistency: ALL\r\n", b"");
        assert_eq!(read.status, 404, "round {round}");
        logged() > before
    });
}

/// Invalidates the tags with these numbers, and returns the status.
fn invalidate_tags(client: &mut Client, namespace: &str, numbers: std::ops::Range<usize>) -> u16 {
    let tags = Vec::from_iter(numbers.map(|number| number.to_string()));
    let body = json!({"namespace": namespace, "tags": tags});
    client.post("/v1/invalidate", &body.to_string()).status
}

/// As when the log is full.
const NO_TAG_LOG: (&str, &str) = ("HYPERCACHE_TAG_LOG", "0");

fn use_up_marks(client: &mut Client, namespace: &str) {
    for from in (0..4096).step_by(128) {
        assert_eq!(invalidate_tags(client, namespace, from..from + 128), 200);
    }
}

fn use_up_room(client: &mut Client, namespace: &str) {
    use_up_marks(client, namespace);
    assert_eq!(invalidate_tags(client, namespace, 4096..4097), 409);
}

#[test]
fn flushes_work_in_a_namespace_that_has_no_room_for_tags() {
    let node = Node::start(&[
        NO_TAG_LOG,
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_MEMCACHED_ADDR", "127.0.0.1:0"),
    ]);
    let mut client = node.connect();
    use_up_room(&mut client, "0");
    assert_eq!(node.metric("dist_marks_refused_total"), 1);
    for (listener, request, reply) in [
        ("memcached", "flush_all noreply\r\nmn\r\n", "MN"),
        ("memcached", "flush_all\r\n", "OK"),
        ("redis", "FLUSHDB\r\n", "+OK"),
    ] {
        client.put("/v1/cache/k", b"v");
        let mut flusher = Client::connect(node.serving[listener].as_str().unwrap());
        flusher.send(request);
        assert_eq!(flusher.line(), reply, "{request}");
        assert_eq!(client.get("/v1/cache/k").status, 404, "{request}");
    }
    invalidate(&mut client, r#"{"namespace":"0","soft":true}"#);
}

#[test]
#[ignore = "slow"]
fn each_namespace_has_its_own_room_on_every_node() {
    let mut cluster = Cluster::start(3, &[NO_TAG_LOG]);
    use_up_room(&mut cluster.connect(0), "greedy");
    // It learns the marks from a full list, the others from announcements.
    cluster.kill(2);
    cluster.launch(2);
    cluster.settle();
    for node in 0..3 {
        until("it has all marks", || cluster.metric(node, "Marks") >= 4096);
        let mut client = cluster.connect(node);
        assert_eq!(invalidate_tags(&mut client, "greedy", 5000..5001), 409);
        assert_eq!(invalidate_tags(&mut client, "greedy", 0..128), 200);
        assert_eq!(invalidate_tags(&mut client, "other", node..node + 128), 200);
        invalidate(&mut client, r#"{"prefix":"p"}"#);
    }
}

#[test]
fn a_long_grace_period_keeps_the_rate_of_invalidations() {
    let node = Node::start(&[("HYPERCACHE_MARKS", "2"), ("HYPERCACHE_DEAD_GRACE", "10m")]);
    let mut client = node.connect();
    let statuses = [0, 1, 2, 3, 4].map(|number| {
        let body = format!(r#"{{"prefix": "cart{number}:"}}"#);
        client
            .request("POST", "/v1/invalidate", "", body.as_bytes())
            .status
    });
    assert_eq!(statuses, [200, 200, 200, 200, 409]);
}

/// How many requests for new tags, and for new prefixes, a node takes before it has no room.
fn fill_room(node: &Node, round: usize) -> [usize; 2] {
    let mut client = node.connect();
    let tags = |name| serde_json::json!({"tags": Vec::from_iter((0..100).map(|it| format!("{name}{it}")))});
    [tags, |name: String| serde_json::json!({"prefix": name})].map(|body| {
        let bodies = (0..).map(|number| body(format!("{round}:{number}:")).to_string());
        bodies
            .take_while(|it| client.post("/v1/invalidate", it).status == 200)
            .count()
    })
}

const LITTLE_ROOM: [(&str, &str); 2] = [("HYPERCACHE_MARKS", "4"), ("HYPERCACHE_TAG_LOG", "64KiB")];

#[test]
fn snapshots_keep_the_rate_of_a_set_tag_log() {
    let folder = crate::support::files::Folder::new();
    let [without, with] = ["", &folder.path("")].map(|snapshots| {
        let settings = [
            ("HYPERCACHE_DEAD_GRACE", "5m"),
            ("HYPERCACHE_SNAPSHOT_DIR", snapshots),
        ];
        fill_room(&Node::start(&[LITTLE_ROOM, settings].concat()), 0)[0]
    });
    // Tags last twice as long. The last request may exceed the limit.
    assert!(
        with >= 2 * (without - 1) && with > without,
        "{without}, {with}"
    );
}

#[test]
#[ignore = "slow"]
fn invalidations_that_a_restart_has_renewed_leave_room_for_new_ones() {
    let folder = crate::support::files::Folder::new();
    let periods = [
        ("HYPERCACHE_TOMBSTONE_TTL", "6s"),
        ("HYPERCACHE_HINT_TTL", "1s"),
        ("HYPERCACHE_DEAD_GRACE", "3s"),
        ("HYPERCACHE_HEARTBEAT", "100ms"),
        ("HYPERCACHE_SNAPSHOT_DIR", &folder.path("")),
    ];
    let settings = [&LITTLE_ROOM[..], &periods].concat();
    let mut node = Node::start(&settings);
    let [tags, prefixes] = fill_room(&node, 0);
    node.stop();
    // The downtime under test: one period.
    std::thread::sleep(std::time::Duration::from_secs(6));
    let again = fill_room(&Node::start(&settings), 1);
    assert!(again[0] + 2 >= tags && again[0] > 0, "{tags}, {again:?}");
    assert_eq!(again[1], prefixes);
}
