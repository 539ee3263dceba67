//! CLIENT LIST, INFO and KILL.

use std::collections::HashMap;

use super::client::{Client, LISTENS, cluster};
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::Node;

type Fields = HashMap<String, String>;

fn lines(reply: &str) -> Vec<Fields> {
    let field = |pair: &str| {
        let (name, value) = pair.split_once('=').expect(reply);
        (name.to_owned(), value.to_owned())
    };
    let line = |line: &str| line.split(' ').map(field).collect();
    reply.lines().map(line).collect()
}

fn line_of(admin: &mut Client, id: &str) -> Fields {
    let mut lines = lines(&admin.ask(&format!("CLIENT LIST ID {id}")));
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines.remove(0)
}

fn ids(admin: &mut Client, filter: &str) -> Vec<String> {
    let lines = lines(&admin.ask(&format!("CLIENT LIST {filter}")));
    lines.iter().map(|line| line["id"].clone()).collect()
}

fn address(client: &Client) -> String {
    client.0.stream.local_addr().unwrap().to_string()
}

/// So many connections that each core has some, with their ids.
fn connect(node: &Node, count: usize) -> Vec<(String, Client)> {
    let connect = |_| {
        let mut client = Client::of(node);
        (client.ask("CLIENT ID"), client)
    };
    (0..count).map(connect).collect()
}

#[test]
fn the_list_has_the_connections_of_all_cores_in_order_until_they_close() {
    let node = Node::start(&[LISTENS]);
    let mut clients = connect(&node, 200);
    let expected = Vec::from_iter(clients.iter().map(|(id, _)| id.clone()));
    assert_eq!(ids(&mut clients[0].1, ""), expected);
    clients.truncate(3);
    until("the closed ones are gone", || {
        ids(&mut clients[0].1, "TYPE normal") == expected[..3]
    });
    let two = format!("ID {} {} 999999", expected[2], expected[1]);
    assert_eq!(ids(&mut clients[0].1, &two), expected[1..3]);
    assert_eq!(clients[0].1.ask("CLIENT LIST TYPE pubsub"), "");
}

#[test]
fn a_line_shows_what_its_connection_did() {
    let node = Node::start(&[LISTENS]);
    let (mut admin, mut client) = (Client::of(&node), Client::of(&node));
    let id = client.ask("CLIENT ID");
    let requests = [
        "CLIENT SETNAME worker-1",
        "CLIENT SETINFO LIB-NAME redis-py",
        "CLIENT SETINFO lib-ver 5.0",
        "SELECT 3",
        "MULTI",
        "GET a",
    ];
    for request in requests {
        client.ask(request);
    }
    let received = "CLIENT ID\r\n".len() + requests.join("\r\n").len() + 2;
    let sent = format!(":{id}\r\n{}+QUEUED\r\n", "+OK\r\n".repeat(5)).len();
    until("the last write is counted", || {
        line_of(&mut admin, &id)["tot-net-out"] == sent.to_string()
    });
    let line = line_of(&mut admin, &id);
    for (field, value) in [
        ("addr", &*address(&client)),
        ("laddr", node.address("redis")),
        ("name", "worker-1"),
        ("lib-name", "redis-py"),
        ("lib-ver", "5.0"),
        ("db", "3"),
        ("flags", "x"),
        ("multi", "1"),
        ("cmd", "get"),
        ("resp", "2"),
        ("tot-cmds", "6"),
        ("treated-as", "redis-py"),
        ("tot-net-in", &received.to_string()),
        ("protocol", "redis"),
    ] {
        assert_eq!(line[field], value, "{field}");
    }
    client.ask("RESET");
    let own = &lines(&client.ask("CLIENT INFO"))[0];
    let shown = ["id", "name", "db", "multi", "cmd", "lib-name"].map(|field| &*own[field]);
    assert_eq!(shown, [&*id, "", "0", "-1", "client", "redis-py"]);
}

#[test]
#[ignore = "slow"]
fn a_request_ends_the_idle_time_but_not_the_age() {
    let node = Node::start(&[LISTENS]);
    let (mut admin, mut client) = (Client::of(&node), Client::of(&node));
    let id = client.ask("CLIENT ID");
    let mut seconds = |field: &str| line_of(&mut admin, &id)[field].parse::<u64>().unwrap();
    until("it has been idle", || seconds("idle") >= 2);
    until("a request ends that", || {
        client.ask("PING");
        seconds("idle") == 0
    });
    assert!(seconds("age") >= 1);
    let mut young = Client::of(&node);
    assert_eq!(young.ask("CLIENT KILL MAXAGE 3600"), "0");
    assert_eq!(young.ask(&format!("CLIENT KILL MAXAGE 1 ID {id}")), "1");
}

#[test]
fn a_name_cannot_forge_a_field_or_a_line() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    client.send(super::client::request([
        "CLIENT",
        "SETNAME",
        "a db=9\nid=7",
    ]));
    assert_eq!(client.reply(), "OK");
    let lines = lines(&client.ask("CLIENT LIST"));
    assert_eq!(lines.len(), 1);
    assert_eq!(lines[0]["name"], r"a\x20db=9\x0aid=7");
}

#[test]
fn connections_of_other_protocols_are_listed_and_closed() {
    let node = Node::start(&[LISTENS]);
    let mut http = node.connect();
    http.get("/v1/cache/a");
    let mut admin = Client::of(&node);
    let line = lines(&admin.ask("CLIENT LIST SKIPME yes")).remove(0);
    assert_eq!((&*line["protocol"], &*line["laddr"]), ("http", &*node.api));
    assert_eq!(admin.ask(&format!("CLIENT KILL LADDR {}", node.api)), "1");
    http.expect_closed();
}

#[test]
fn kill_closes_the_selected_connections_on_all_cores() {
    let node = Node::start(&[LISTENS]);
    let mut clients = connect(&node, 20);
    let mut admin = Client::of(&node);
    let by_id = format!("CLIENT KILL ID {}", clients[0].0);
    assert_eq!([admin.ask(&by_id), admin.ask(&by_id)], ["1", "0"]);
    let by_address = format!("CLIENT KILL {}", address(&clients[1].1));
    assert_eq!(admin.ask(&by_address), "OK");
    assert_eq!(admin.ask(&by_address), "-ERR No such client");
    assert_eq!(clients[2].1.ask("PING"), "PONG");
    assert_eq!(admin.ask("CLIENT KILL TYPE normal"), "18");
    for (_, client) in &mut clients {
        assert_eq!(client.try_reply(), None);
    }
    until("their places are free", || {
        admin.ask("INFO clients").contains("connected_clients:1\r")
    });
}

#[test]
fn a_client_that_kills_itself_gets_its_reply_unless_it_is_in_a_transaction() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let kill = "CLIENT KILL TYPE normal SKIPME no";
    assert_eq!(client.transaction(&[kill, "PING"]), "[0 PONG]");
    assert_eq!(client.ask(kill), "1");
    assert_eq!(client.try_reply(), None);
}

#[test]
fn a_bad_filter_closes_nothing() {
    let node = Node::start(&[LISTENS]);
    let mut clients = connect(&node, 2);
    for filter in [
        "",
        "nowhere",
        "ID 0",
        "ID x",
        "ADDR host:1",
        "IP 127.0.0.1:1",
        "TYPE odd",
        "TYPE normal USER",
        "TYPE normal COLOUR red",
        "MAXAGE 0",
        "SKIPME maybe",
    ] {
        let reply = clients[0].1.ask(&format!("CLIENT KILL {filter}"));
        assert!(reply.starts_with("-ERR"), "{filter}: {reply}");
    }
    assert_eq!(clients[1].1.ask("PING"), "PONG");
}

#[test]
fn only_an_admin_lists_and_kills() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: app, token: t, scopes: [read, write]}, {id: ops, token: a, scopes: [admin]}]",
    );
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let [mut stranger, mut app, mut admin] = [(); 3].map(|()| Client::of(&node));
    assert_eq!([app.ask("AUTH t"), admin.ask("AUTH a")], ["OK", "OK"]);
    for request in ["CLIENT LIST", "client kill type normal"] {
        assert!(stranger.ask(request).starts_with("-NOAUTH"));
        assert!(app.ask(request).starts_with("-NOPERM"));
    }
    assert_eq!(lines(&app.ask("CLIENT INFO"))[0]["user"], "app");
    assert_eq!(admin.ask("CLIENT KILL USER app"), "1");
    assert_eq!(app.try_reply(), None);
    assert_eq!(stranger.ask("PING"), "PONG");
}

#[test]
fn kill_reaches_the_connections_of_other_nodes() {
    let cluster = cluster();
    let mut admin = Client::of(cluster.node(0));
    let mut clients = connect(cluster.node(1), 4);
    clients.extend(connect(cluster.node(2), 2));
    for at in [3, 4] {
        clients[at].1.ask("CLIENT SETNAME reports");
    }
    for (filter, reply) in [
        (format!("ID {}", clients[0].0), "1"),
        (format!("ADDR {}", address(&clients[1].1)), "1"),
        (address(&clients[2].1), "OK"),
        (address(&clients[2].1), "-ERR No such client"),
        ("NAME reports IP 192.0.2.1".to_owned(), "0"),
        ("NAME reports IP 127.0.0.1".to_owned(), "2"),
    ] {
        assert_eq!(
            admin.ask(&format!("CLIENT KILL {filter}")),
            reply,
            "{filter}"
        );
    }
    assert_eq!(clients[5].1.ask("PING"), "PONG");
    for (_, client) in &mut clients[..5] {
        assert_eq!(client.try_reply(), None);
    }
}

#[test]
#[ignore = "slow"]
fn kill_names_a_node_that_may_still_have_the_connection() {
    let timers = [
        ("HYPERCACHE_HEARTBEAT", "1m"),
        ("HYPERCACHE_PEER_TIMEOUT", "2s"),
    ];
    let cluster = Cluster::start(3, &[LISTENS, timers[0], timers[1]]);
    let (id, mut client) = connect(cluster.node(1), 1).remove(0);
    cluster.node(2).signal(libc::SIGSTOP);
    let (mut admin, kill) = (Client::of(cluster.node(0)), format!("CLIENT KILL ID {id}"));
    assert_eq!(admin.ask(&kill), "1");
    assert_eq!(client.try_reply(), None);
    assert!(admin.ask(&kill).starts_with("-ERR node-2 did not answer"));
}
