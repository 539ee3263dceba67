//! TLS on the listeners of real nodes: who is served, who is known by a certificate, and
//! how certificates are replaced.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection};

use crate::support::certificates::{Authority, Identity, client_config};
use crate::support::files::Folder;
use crate::support::node::{self, Client, MEMCACHED, Node, Tls, handshake, refusal};
use crate::support::until;

/// Each core takes over what has changed in its own time: where one connection has seen it
/// and the next must, they are to meet the same core.
const ONE_CORE: (&str, &str) = ("HYPERCACHE_CORES", "1");
const SOON: (&str, &str) = ("HYPERCACHE_RELOAD_INTERVAL", "10ms");
const POLICY: &str = "HYPERCACHE_AUTH_CONFIG";

/// Certificates of a node, in files.
struct Setup {
    folder: Folder,
    authority: Authority,
}

impl Setup {
    fn new() -> Self {
        let setup = Self {
            folder: Folder::new(),
            authority: Authority::new("test authority"),
        };
        setup.install(&setup.authority.server(&["localhost", "127.0.0.1"]));
        setup.folder.file("ca.pem", &setup.authority.pem());
        setup
    }

    fn install(&self, identity: &Identity) {
        self.folder.file("cert.pem", &identity.cert);
        self.folder.file("key.pem", &identity.key);
    }

    /// What a node is told for one of its listeners.
    fn settings(&self, listener: &str, names: &[&str]) -> Vec<(String, String)> {
        let setting = |name: &&str| {
            let (name, file) = match *name {
                "CERT" => ("CERT", "cert.pem"),
                "KEY" => ("KEY", "key.pem"),
                other => (other, "ca.pem"),
            };
            (
                format!("HYPERCACHE_{listener}_TLS_{name}"),
                self.folder.path(file),
            )
        };
        names.iter().map(setting).collect()
    }

    fn start(&self, listeners: &[(&str, &[&str])], more: &[(&str, &str)]) -> Node {
        let mut env = Vec::new();
        for (listener, names) in listeners {
            env.extend(self.settings(listener, names));
        }
        let mut all: Vec<(&str, &str)> =
            env.iter().map(|(name, file)| (&**name, &**file)).collect();
        all.extend_from_slice(more);
        Node::start(&all)
    }

    fn trusting(&self) -> Arc<ClientConfig> {
        client_config(&self.authority, None, &TLS13)
    }

    fn showing(&self, identity: &Identity) -> Arc<ClientConfig> {
        client_config(&self.authority, Some(identity), &TLS13)
    }
}

const PAIR: &[&str] = &["CERT", "KEY"];
const MUTUAL: &[&str] = &["CERT", "KEY", "CLIENT_CA"];

/// Shakes hands; a server that demands a certificate refuses with the first read.
fn connect(address: &str, config: &Arc<ClientConfig>) -> io::Result<Client<Tls>> {
    handshake(node::connect(address), config).map(Client::over)
}

/// Whether a whole exchange works: under TLS 1.3 a client only learns from its first
/// answer that its certificate is not good.
fn is_served(address: &str, config: &Arc<ClientConfig>) -> bool {
    let request = node::request("GET", "/healthz", "", b"");
    let answer = connect(address, config).and_then(|mut client| client.exchange(&request));
    answer.is_ok()
}

fn id(client: &mut Client<Tls>, headers: &str) -> String {
    let answer = client.request("GET", "/v1/me", headers, b"").done();
    answer.json()["id"].as_str().unwrap().to_owned()
}

#[test]
fn clients_and_monitors_are_served_under_both_versions_and_nothing_in_the_clear() {
    let setup = Setup::new();
    let node = setup.start(&[("API", PAIR), ("MGMT", PAIR)], &[]);
    for version in [&TLS12, &TLS13] {
        let config = client_config(&setup.authority, None, version);
        let mut client = connect(&node.api, &config).unwrap();
        assert_eq!(client.stream.conn.alpn_protocol(), Some(&b"http/1.1"[..]));
        let value: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 7) as u8).collect();
        assert_eq!(client.put("/v1/cache/large", &value).status, 200);
        assert!(
            client.get("/v1/cache/large").body == value,
            "it comes back changed"
        );
        let many = node::request("GET", "/v1/cache/large", "", b"").repeat(3);
        client.send(many);
        for _ in 0..3 {
            assert_eq!(client.answer().body.len(), value.len());
        }
        let mut monitor = connect(&node.mgmt, &config).unwrap();
        let metrics = monitor.get("/metrics").text();
        assert!(metrics.contains("hypercache_certificate_expires_timestamp_seconds"));
    }
    for address in [&node.api, &node.mgmt] {
        let mut plain = Client::connect(address);
        plain.send(node::request("GET", "/healthz", "", b""));
        let mut seen = Vec::new();
        let _ = io::Read::read_to_end(&mut plain.stream, &mut seen);
        assert!(!seen.starts_with(b"HTTP/"), "answered in the clear");
    }
}

#[test]
fn clients_of_redis_and_memcached_are_served_under_tls_and_not_in_the_clear() {
    let setup = Setup::new();
    let addresses = [("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"), MEMCACHED];
    let node = setup.start(&[("API", PAIR)], &addresses);
    // Unlike browsers, these clients do not name the protocol that they speak.
    let mut config = ClientConfig::clone(&setup.trusting());
    config.alpn_protocols.clear();
    let config = Arc::new(config);
    for (protocol, put, get, replies) in [
        ("redis", "SET r v\r\n", "GET r\r\n", "+OK\r\n$1\r\nv\r\n"),
        (
            "memcached",
            "set m 0 0 1\r\nv\r\n",
            "get m\r\n",
            "STORED\r\nVALUE m 0 1\r\nv\r\nEND\r\n",
        ),
    ] {
        let address = node.address(protocol);
        let mut plain = Client::connect(address);
        plain.send(put);
        let mut seen = Vec::new();
        let _ = io::Read::read_to_end(&mut plain.stream, &mut seen);
        let told = seen.escape_ascii().to_string();
        assert!(!told.contains("OK") && !told.contains("STORED"), "{told}");

        let mut client = connect(address, &config).unwrap();
        client.send([get, put, get].concat());
        let missed = if protocol == "redis" {
            "$-1\r\n"
        } else {
            "END\r\n"
        };
        let expected = format!("{missed}{replies}");
        let seen = client.bytes(expected.len()).unwrap();
        assert_eq!(String::from_utf8(seen).unwrap(), expected);
    }
}

#[test]
fn clients_of_redis_and_memcached_are_known_by_their_certificates() {
    let setup = Setup::new();
    let policy = "cert_identities: [{subject_cn: batch, scopes: [read]}]\n";
    let policy = setup.folder.file("policy", policy);
    let env = [
        (POLICY, policy.as_str()),
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        MEMCACHED,
    ];
    let node = setup.start(&[("API", MUTUAL)], &env);
    let showing = setup.showing(&setup.authority.client("batch"));
    for (protocol, get, miss, delete, denied) in [
        (
            "redis",
            "GET k",
            "$-1",
            "DEL k",
            "-NOPERM this identity lacks the scope write",
        ),
        (
            "memcached",
            "get k",
            "END",
            "delete k",
            "CLIENT_ERROR this identity lacks the scope write",
        ),
    ] {
        let address = node.address(protocol);
        let mut client = connect(address, &showing).unwrap();
        client.send(format!("{get}\r\n{delete}\r\n"));
        assert_eq!([client.line(), client.line()], [miss, denied]);
    }
}

#[test]
fn a_password_is_taken_under_tls() {
    let setup = Setup::new();
    let hash = bcrypt::hash("pw", 4).unwrap();
    let policy =
        format!("users: [{{id: ops, username: olga, password_bcrypt: '{hash}', scopes: [read]}}]");
    let policy = setup.folder.file("policy", &policy);
    let node = setup.start(&[("API", PAIR)], &[(POLICY, &policy)]);
    let mut client = connect(&node.api, &setup.trusting()).unwrap();
    let shown = format!("Authorization: Basic {}\r\n", STANDARD.encode("olga:pw"));
    assert_eq!(id(&mut client, &shown), "ops");
    client.get("/v1/me").expect_error(401, "UNAUTHORIZED");
}

#[test]
fn a_client_is_known_by_its_certificate_and_a_token_goes_first() {
    let setup = Setup::new();
    let policy = setup.folder.file(
        "policy",
        "tokens: [{id: svc, token: t, scopes: [read]}]\n\
         cert_identities: [{subject_cn: batch, scopes: [read]}]\n",
    );
    let env = [
        (POLICY, policy.as_str()),
        ("HYPERCACHE_API_TLS_CLIENT_AUTH", "request"),
    ];
    let node = setup.start(&[("API", MUTUAL)], &env);
    let batch = setup.authority.client("batch");
    let mut client = connect(&node.api, &setup.showing(&batch)).unwrap();
    assert_eq!(id(&mut client, ""), "batch");
    client
        .put("/v1/cache/k", b"v")
        .expect_error(403, "FORBIDDEN");
    assert_eq!(id(&mut client, "Authorization: Bearer t\r\n"), "svc");
    assert_eq!(id(&mut client, "Authorization: Bearer wrong\r\n"), "batch");

    // Good, but nobody's; none at all; and one that another authority vouches for.
    let stranger = setup.authority.client("stranger");
    let mut client = connect(&node.api, &setup.showing(&stranger)).unwrap();
    client.get("/v1/me").expect_error(401, "UNAUTHORIZED");
    let mut client = connect(&node.api, &setup.trusting()).unwrap();
    client.get("/v1/me").expect_error(401, "UNAUTHORIZED");
    let foreign = Authority::new("another").client("batch");
    assert!(!is_served(&node.api, &setup.showing(&foreign)));
    let expired = setup.authority.client_until("batch", (2020, 1, 1));
    assert!(!is_served(&node.api, &setup.showing(&expired)));
}

#[test]
fn a_client_is_known_by_a_uri_or_dns_name_in_its_certificate() {
    let setup = Setup::new();
    let policy = setup.folder.file(
        "policy",
        "cert_identities:\n\
         - {san_uri: 'spiffe://prod/ns/shop/sa/cart', scopes: [read, write]}\n\
         - {san_uri: 'spiffe://prod/ns/shop/*', scopes: [read]}\n\
         - {san_dns: Batch.Example.com, scopes: [read, admin]}\n\
         - {subject_cn: cn.example.com, scopes: [admin]}\n",
    );
    let node = setup.start(&[("API", MUTUAL)], &[(POLICY, &policy)]);
    let me = |name: &str| {
        let certificate = setup.authority.sign("", &[], |params| {
            params.distinguished_name = rcgen::DistinguishedName::new();
            let text = name.try_into().unwrap();
            params.subject_alt_names = vec![match name.contains("://") {
                true => rcgen::SanType::URI(text),
                false => rcgen::SanType::DnsName(text),
            }];
        });
        connect(&node.api, &setup.showing(&certificate))
            .unwrap()
            .get("/v1/me")
    };
    for (name, scopes) in [
        ("spiffe://prod/ns/shop/sa/cart", vec!["read", "write"]),
        ("spiffe://prod/ns/shop/sa/other", vec!["read"]),
        ("batch.example.com", vec!["read", "admin"]),
    ] {
        let me = me(name).json();
        assert_eq!((&me["id"], &me["scopes"]), (&name.into(), &scopes.into()));
    }
    // A name counts only as what the policy lists it as.
    for name in ["spiffe://prod/ns/shopping/sa/cart", "cn.example.com"] {
        me(name).expect_error(401, "UNAUTHORIZED");
    }
}

#[test]
fn where_a_certificate_is_required_nobody_is_served_without() {
    let setup = Setup::new();
    let node = setup.start(&[("API", MUTUAL), ("MGMT", MUTUAL)], &[]);
    assert!(!is_served(&node.api, &setup.trusting()));
    assert!(is_served(
        &node.api,
        &setup.showing(&setup.authority.client("any"))
    ));
    // On the management listener it is only asked for: kubelets have none.
    let mut kubelet = connect(&node.mgmt, &setup.trusting()).unwrap();
    assert!(["ok", "bootstrapping"].contains(&&*kubelet.get("/health").text()));
}

#[test]
fn refused_certificates_are_logged_with_their_cause() {
    let (setup, other) = (Setup::new(), Authority::new("other"));
    for (config, cause) in [
        (setup.trusting(), "no certificates"),
        (setup.showing(&other.client("any")), "UnknownIssuer"),
        (client_config(&other, None, &TLS13), "this node's"),
    ] {
        let node = setup.start(&[("API", MUTUAL)], &[]);
        assert!(!is_served(&node.api, &config));
        assert!(node.has_logged_soon("a certificate was refused"), "{cause}");
        assert!(node.has_logged(cause), "{cause}");
    }
}

#[test]
fn a_new_certificate_is_shown_without_a_restart_and_a_broken_one_is_not() {
    let setup = Setup::new();
    let node = setup.start(&[("API", PAIR)], &[SOON, ONE_CORE]);
    let old = setup.trusting();
    let mut open = connect(&node.api, &old).unwrap();
    let serial = |config: &Arc<ClientConfig>| {
        let client = connect(&node.api, config).ok()?;
        let shown = client.stream.conn.peer_certificates()?.first()?.clone();
        Some(shown.into_owned())
    };
    let first = serial(&setup.trusting()).unwrap();

    // A key that is another's: what is in force stays, and it is told.
    let next = setup.authority.server(&["localhost"]);
    setup.folder.file("cert.pem", &next.cert);
    assert!(node.has_logged_soon("HYPERCACHE_API_TLS_KEY"));
    assert!(node.has_logged_soon("failed to reload credentials"));
    assert_eq!(serial(&setup.trusting()), Some(first.clone()));

    setup.folder.file("key.pem", &next.key);
    until("the new one is shown", || {
        serial(&setup.trusting()) == Some(next.der())
    });
    // Who is connected stays so, and a session from before is not resumed.
    assert_eq!(open.get("/healthz").status, 200);
    assert_eq!(serial(&old), Some(next.der()));
}

#[test]
fn who_is_not_vouched_for_any_more_is_expelled_from_an_open_connection() {
    let setup = Setup::new();
    let policy = setup.folder.file(
        "policy",
        "cert_identities: [{subject_cn: batch, scopes: [read]}]\nallow_anonymous: true\n",
    );
    let node = setup.start(&[("API", MUTUAL)], &[(POLICY, &policy), SOON, ONE_CORE]);
    let batch = setup.authority.client("batch");
    let showing = setup.showing(&batch);
    let mut client = connect(&node.api, &showing).unwrap();
    assert_eq!(id(&mut client, ""), "batch");
    let other = Authority::new("another");
    setup.folder.file("ca.pem", &other.pem());
    until("it is expelled", || {
        let answer = client.get("/v1/me");
        if answer.status == 401 {
            assert!(answer.text().contains("no longer good"), "{answer:?}");
        }
        answer.status == 401
    });
    client.expect_closed();
    assert!(!is_served(&node.api, &showing), "not by a ticket either");
    let known = other.client("batch");
    let mut client = connect(&node.api, &setup.showing(&known)).unwrap();
    assert_eq!(id(&mut client, ""), "batch");
}

#[test]
#[ignore = "slow"]
fn who_shows_a_certificate_is_served_until_it_ends() {
    let setup = Setup::new();
    let node = setup.start(&[("API", MUTUAL)], &[]);
    let soon = std::time::SystemTime::now() + std::time::Duration::from_secs(3);
    let short = setup
        .authority
        .sign("any", &[], |params| params.not_after = soon.into());
    let mut client = connect(&node.api, &setup.showing(&short)).unwrap();
    assert_eq!(client.get("/v1/me").status, 200);
    until("it has expired", || client.get("/v1/me").status == 401);
    client.expect_closed();
}

#[test]
fn files_that_cannot_be_used_stop_the_start_with_one_line() {
    let setup = Setup::new();
    let other = setup.authority.server(&["localhost"]);
    let empty = setup.folder.file("empty", "");
    let text = setup
        .folder
        .file("text", "-----BEGIN CERTIFICATE-----\n!\n");
    let key = setup.folder.file("other-key", &other.key);
    for (replaced, file, named) in [
        ("CERT", "/nowhere", "cannot be read"),
        ("CERT", &empty, "no certificate"),
        ("CERT", &text, "PEM"),
        ("KEY", &empty, "no private key"),
        ("KEY", &key, "does not match the first certificate"),
        ("CLIENT_CA", &empty, "no certificate"),
    ] {
        let mut env = setup.settings("API", MUTUAL);
        let setting = format!("HYPERCACHE_API_TLS_{replaced}");
        for (name, value) in &mut env {
            if *name == setting {
                *value = file.to_owned();
            }
        }
        let env: Vec<(&str, &str)> = env.iter().map(|(name, file)| (&**name, &**file)).collect();
        let log = refusal(&env);
        assert!(log.contains(&setting) && log.contains(named), "{log}");
    }
}

#[test]
fn handshakes_with_the_management_listener_are_counted() {
    let setup = Setup::new();
    let node = setup.start(&[("MGMT", PAIR)], &[]);
    let mut stranger = node.connect_management();
    stranger.send("GET / HTTP/1.1\r\n\r\n");
    // An alert, or a reset that overtakes it: either way it is over then.
    let _ = stranger.rest();
    let mut monitor = connect(&node.mgmt, &setup.trusting()).unwrap();
    let metrics = monitor.get("/metrics").text();
    for counted in [
        "hypercache_management_handshakes_total 1\n",
        "hypercache_management_handshakes_failed_total 1\n",
    ] {
        assert!(metrics.contains(counted), "{counted}");
    }
}

#[test]
#[ignore = "slow"]
fn idle_connections_take_no_more_than_100_mib_for_10_000() {
    const CONNECTIONS: usize = 700;
    let setup = Setup::new();
    let node = setup.start(
        &[("API", PAIR)],
        &[ONE_CORE, ("HYPERCACHE_IDLE_TIMEOUT", "1h")],
    );
    let config = setup.trusting();
    let open = |_| {
        let mut client = connect(&node.api, &config).unwrap();
        assert_eq!(client.get("/healthz").status, 200);
        client
    };
    // The first ones page in the code.
    let mut clients: Vec<_> = (0..50).map(open).collect();
    let before = node.resident_bytes();
    clients.extend((0..CONNECTIONS).map(open));
    let each = (node.resident_bytes() - before) / CONNECTIONS;
    assert!(each <= (100 << 20) / 10_000, "{each} bytes each");
}

#[test]
fn handshakes_beyond_the_setting_are_refused() {
    let setup = Setup::new();
    let node = setup.start(
        &[("API", PAIR)],
        &[ONE_CORE, ("HYPERCACHE_HANDSHAKES", "1")],
    );
    // Says hello and no more, so its handshake stays in progress once it is answered.
    let greet = || {
        let config = client_config(&setup.authority, None, &TLS13);
        let mut session = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        let mut stream = TcpStream::connect(&node.api).unwrap();
        session.write_tls(&mut stream).unwrap();
        let mut record_type = [0];
        let is_answered =
            io::Read::read_exact(&mut stream, &mut record_type).is_ok() && record_type == [22];
        (stream, is_answered)
    };
    let (_stalled, is_answered) = greet();
    assert!(is_answered);
    assert!(!greet().1);
}

#[test]
fn the_inspector_shows_a_value_only_on_the_terms_of_the_client_port() {
    let setup = Setup::new();
    let known = setup.showing(&setup.authority.client("operator"));
    let has_value = |answer: node::Answer| {
        let item = &answer.json()["item"];
        assert_eq!(item["bytes"], 1);
        assert_ne!(
            item["value_base64"].is_null(),
            item["value_withheld"].is_null()
        );
        item["value_base64"].is_string()
    };
    let target = "/debug/key?key=k";

    let node = setup.start(&[("API", PAIR)], &[]);
    connect(&node.api, &known).unwrap().put("/v1/cache/k", b"1");
    assert!(!has_value(node.connect_management().get(target)));

    let node = setup.start(&[("API", MUTUAL), ("MGMT", MUTUAL)], &[]);
    connect(&node.api, &known).unwrap().put("/v1/cache/k", b"1");
    let inspect = |config| connect(&node.mgmt, config).unwrap().get(target);
    assert!(has_value(inspect(&known)));
    assert!(!has_value(inspect(&setup.trusting())));
}
