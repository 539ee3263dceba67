//! Clients that speak memcached's binary protocol, against real nodes. `tests/clients/memcached`
//! compares the responses to all commands with those of memcached.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node, connect, key_on};

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const FLUSH: u8 = 0x08;
const NOOP: u8 = 0x0a;
const GETKQ: u8 = 0x0d;
const STAT: u8 = 0x10;
const SETQ: u8 = 0x11;
const TOUCH: u8 = 0x1c;
const SASL_LIST_MECHS: u8 = 0x20;
const SASL_AUTH: u8 = 0x21;

const SUCCESS: u8 = 0x00;
const NOT_FOUND: u8 = 0x01;
const EXISTS: u8 = 0x02;
const TOO_LARGE: u8 = 0x03;
const INVALID_ARGUMENTS: u8 = 0x04;
const AUTH_ERROR: u8 = 0x20;

/// No flags and no expiry.
const PLAIN_ITEM: &[u8] = &[0; 8];

#[derive(Debug)]
struct Response {
    opcode: u8,
    status: u8,
    cas: u64,
    key: String,
    value: String,
}

fn packet(opcode: u8, extras: &[u8], key: &str, value: &str, cas: u64) -> Vec<u8> {
    let body = [extras, key.as_bytes(), value.as_bytes()].concat();
    let start = [
        0x80,
        opcode,
        0,
        key.len() as u8,
        extras.len() as u8,
        0,
        0,
        0,
    ];
    let length = (body.len() as u32).to_be_bytes();
    [&start[..], &length, &[0; 4], &cas.to_be_bytes(), &body].concat()
}

struct Client(TcpStream);

impl Client {
    fn of(node: &Node) -> Self {
        Self(connect(node.address("memcached")))
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the node reads");
    }

    fn receive(&mut self) -> Response {
        let mut header = [0; 24];
        self.0.read_exact(&mut header).expect("a response arrives");
        assert_eq!(header[0], 0x81);
        let mut body = vec![0; u32::from_be_bytes(header[8..12].try_into().unwrap()) as usize];
        self.0.read_exact(&mut body).expect("a whole one");
        let (key, value) = body[header[4].into()..].split_at(header[3].into());
        Response {
            opcode: header[1],
            status: header[7],
            cas: u64::from_be_bytes(header[16..].try_into().unwrap()),
            key: String::from_utf8(key.to_vec()).unwrap(),
            value: String::from_utf8(value.to_vec()).unwrap(),
        }
    }

    fn ask(&mut self, opcode: u8, extras: &[u8], key: &str, value: &str) -> Response {
        self.send(&packet(opcode, extras, key, value, 0));
        self.receive()
    }

    fn get(&mut self, key: &str) -> Response {
        self.ask(GET, &[], key, "")
    }

    fn set(&mut self, key: &str, value: &str) -> Response {
        self.ask(SET, PLAIN_ITEM, key, value)
    }

    fn log_in(&mut self, message: &str) -> u8 {
        self.ask(SASL_AUTH, &[], "PLAIN", message).status
    }

    fn expect_closed(&mut self) {
        assert_eq!(self.0.read(&mut [0]).expect("the end arrives"), 0);
    }
}

fn start(env: &[(&str, &str)]) -> Node {
    Node::start(&[&[MEMCACHED], env].concat())
}

#[test]
fn quiet_requests_on_several_cores_are_answered_in_order() {
    let node = start(&[]);
    let mut client = Client::of(&node);
    let keys: Vec<_> = (0..300).map(|n| key_on(n % 2, &format!("k{n}-"))).collect();
    let stored = || keys.iter().step_by(3);
    let sets = stored().map(|key| packet(SETQ, PLAIN_ITEM, key, key, 0));
    let gets = keys.iter().map(|key| packet(GETKQ, &[], key, "", 0));
    let batch = sets.chain(gets).chain([packet(NOOP, &[], "", "", 0)]);
    client.send(&batch.flatten().collect::<Vec<_>>());
    for key in stored() {
        let hit = client.receive();
        assert_eq!((hit.opcode, &hit.key, &hit.value), (GETKQ, key, key));
    }
    assert_eq!(client.receive().opcode, NOOP);
}

#[test]
fn values_and_versions_are_those_of_http() {
    let node = start(&[]);
    let (mut client, mut http) = (Client::of(&node), node.connect());
    let cas = client.set("a b\n", "binary").cas;
    assert_eq!(http.get("/v1/cache/a%20b%0A").body, b"binary");
    assert_eq!(client.ask(TOUCH, &[0, 0, 0, 60], "a b\n", "").cas, cas);
    http.put("/v1/cache/a%20b%0A", b"http");
    client.send(&packet(SET, PLAIN_ITEM, "a b\n", "late", cas));
    assert_eq!(client.receive().status, EXISTS);
    assert_eq!(client.get("a b\n").value, "http");
}

#[test]
fn stats_count_binary_requests() {
    let node = start(&[]);
    let mut client = Client::of(&node);
    client.ask(TOUCH, &[0; 4], "none", "");
    client.send(&packet(STAT, &[], "", "", 0));
    let stats: Vec<_> = std::iter::repeat_with(|| client.receive())
        .take_while(|stat| !stat.key.is_empty())
        .map(|stat| format!("{} {}", stat.key, stat.value))
        .collect();
    assert!(stats.contains(&"touch_misses 1".to_owned()), "{stats:?}");
}

#[test]
fn an_oversized_value_is_skipped_and_removes_the_old_one() {
    let node = start(&[("HYPERCACHE_BODY_LIMIT", "64KiB")]);
    let mut client = Client::of(&node);
    assert_eq!(client.set("k", "old").status, SUCCESS);
    assert_eq!(client.set("k", &"v".repeat(100_000)).status, TOO_LARGE);
    assert_eq!(client.get("k").status, NOT_FOUND);
}

#[test]
fn a_delayed_flush_is_refused_and_flushes_nothing() {
    let node = start(&[]);
    let mut client = Client::of(&node);
    client.set("k", "v");
    let refused = client.ask(FLUSH, &[0, 0, 0, 9], "", "");
    assert_eq!(refused.status, INVALID_ARGUMENTS);
    assert_eq!(client.get("k").value, "v");
}

#[test]
fn an_unfinished_request_times_out_with_a_packet() {
    let node = start(&[("HYPERCACHE_READ_TIMEOUT", "300ms")]);
    let mut client = Client::of(&node);
    client.send(&packet(SET, PLAIN_ITEM, "k", "value", 0)[..35]);
    let told = client.receive();
    assert_eq!((told.opcode, told.status), (SET, INVALID_ARGUMENTS));
    client.expect_closed();
}

#[test]
fn sasl_logs_in_with_a_password_or_a_token() {
    let folder = Folder::new();
    let hash = bcrypt::hash("p a:ss", 5).unwrap();
    let policy = format!(
        "allow_basic_without_tls: true
users: [{{id: app, username: app, password_bcrypt: '{hash}', scopes: [read, write]}}]
tokens: [{{id: cart, token: secret, scopes: ['read:0/cart:']}}]
"
    );
    let policy = folder.file("policy.yaml", &policy);
    let node = start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask(SASL_LIST_MECHS, &[], "", "").value, "PLAIN");
    assert_eq!(client.log_in("\0app\0wrong"), AUTH_ERROR);
    assert_eq!(client.log_in("\0app\0p a:ss"), SUCCESS);
    assert_eq!(client.set("cart:1", "v").status, SUCCESS);
    assert_eq!(client.ask(FLUSH, &[], "", "").status, AUTH_ERROR);

    assert_eq!(client.log_in("\0default\0secret"), SUCCESS);
    assert_eq!(client.set("cart:1", "w").status, AUTH_ERROR);
    assert_eq!(client.get("other").status, AUTH_ERROR);
    assert_eq!(client.get("cart:1").value, "v");

    // A failed login ends the one before it.
    assert_eq!(client.log_in("\0default\0wrong"), AUTH_ERROR);
    assert_eq!(client.get("cart:1").status, AUTH_ERROR);
    client.expect_closed();
}

#[test]
fn a_client_without_a_login_is_refused_before_its_value_arrives() {
    let node = start(&[("HYPERCACHE_AUTH_TOKEN", "a-token-for-this-test")]);
    let mut client = Client::of(&node);
    client.send(&packet(SETQ, PLAIN_ITEM, "k", &"v".repeat(100_000), 0)[..40]);
    assert_eq!(client.receive().status, AUTH_ERROR);
    client.expect_closed();
}
