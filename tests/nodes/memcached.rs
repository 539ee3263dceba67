//! Clients that speak memcached's protocol, against real nodes.

use crate::support::cluster::Cluster;
use crate::support::files::Folder;
use crate::support::node::{self, MEMCACHED, Node, key_on};

struct Client(node::Client);

impl Client {
    fn of(node: &Node) -> Self {
        Self(node.connect_to("memcached"))
    }

    fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.send(bytes);
    }

    /// Sends a line and reads one.
    fn ask(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n"));
        self.line()
    }

    fn line(&mut self) -> String {
        let line = self.0.read_until("\r\n").expect("a whole line");
        line.expect("the stream goes on")
    }

    /// What is told as `c` of a key.
    fn cas(&mut self, key: &str) -> String {
        let told = self.ask(&format!("mg {key} c"));
        told.strip_prefix("HD c").expect("it is there").to_owned()
    }

    /// Holds a conversation: lines behind `>` are sent, the others awaited.
    fn talk(&mut self, conversation: &str) {
        for line in conversation
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
        {
            match line.strip_prefix("> ") {
                Some(line) => self.send(format!("{line}\r\n")),
                None => assert_eq!(self.line(), line, "in\n{conversation}"),
            }
        }
    }

    fn expect_closed(&mut self) {
        let rest = self.0.rest().expect("the end arrives");
        assert_eq!(rest.escape_ascii().to_string(), "");
    }
}

fn start(env: &[(&str, &str)]) -> Node {
    let env = [&[MEMCACHED], env].concat();
    Node::start(&env)
}

/// Holds a conversation about keys of each core.
fn talk(conversation: &str) {
    let node = start(&[]);
    let mut client = Client::of(&node);
    for core in 0..2 {
        let (a, b) = (key_on(core, "a"), key_on(1 - core, "b"));
        client.talk(&conversation.replace("{a}", &a).replace("{b}", &b));
    }
}

#[test]
fn a_cas_value_outlasts_touches_but_no_change_of_the_value() {
    let cluster = Cluster::start(3, &[MEMCACHED, ("HYPERCACHE_READ_CONSISTENCY", "QUORUM")]);
    let mut clients = [0, 1].map(|node| Client::of(cluster.node(node)));
    let [one, other] = &mut clients;
    assert_eq!(one.ask("set k 5 0 1\r\n1"), "STORED");
    let cas = one.cas("k");
    assert_eq!(other.ask("touch k 100"), "TOUCHED");
    assert_eq!(other.ask("mg k T200 c f"), format!("HD c{cas} f5"));
    assert_eq!(one.cas("k"), cas);
    assert_eq!(one.ask(&format!("cas k 0 0 1 {cas}\r\n2")), "STORED");
    assert_eq!(one.ask(&format!("cas k 0 0 1 {cas}\r\n3")), "EXISTS");

    // The value comes back, but it has changed meanwhile.
    let cas = one.cas("k");
    assert_eq!(other.ask("touch k 100"), "TOUCHED");
    assert_eq!([other.ask("incr k 1"), other.ask("decr k 1")], ["3", "2"]);
    assert_eq!(one.ask(&format!("cas k 0 0 1 {cas}\r\n4")), "EXISTS");

    let cas = one.cas("k");
    assert_eq!(other.ask("touch k 100"), "TOUCHED");
    assert_eq!(one.ask(&format!("md k C{cas}")), "HD");
    assert_eq!(one.ask(&format!("cas k 0 0 1 {cas}\r\n5")), "NOT_FOUND");
}

#[test]
fn text_commands_do_what_they_do_in_memcached() {
    talk(
        "
        > get {a}
        END
        > set {a} 4294967295 0 5
        > hello
        STORED
        > get {a}
        VALUE {a} 4294967295 5
        hello
        END
        > add {a} 0 0 1
        > x
        NOT_STORED
        > add {b} 0 0 1
        > b
        STORED
        > append {a} 0 0 1
        > !
        STORED
        > prepend {a} 0 0 1 noreply
        > >
        > get {b} nothing {a}
        VALUE {b} 0 1
        b
        VALUE {a} 4294967295 7
        >hello!
        END
        > replace nothing 0 0 1
        > x
        NOT_STORED
        > append nothing 0 0 1
        > x
        NOT_STORED
        > replace {b} 0 0 2
        > 99
        STORED
        > incr {b} 2
        101
        > decr {b} 1000
        0
        > incr {b} 18446744073709551615
        18446744073709551615
        > incr {b} 2
        1
        > incr nothing 1
        NOT_FOUND
        > incr {a} 1
        CLIENT_ERROR cannot increment or decrement non-numeric value
        > touch {a} 100
        TOUCHED
        > touch nothing 100
        NOT_FOUND
        > gat 200 {a} nothing {b}
        VALUE {a} 4294967295 7
        >hello!
        VALUE {b} 0 1
        1
        END
        > delete {a}
        DELETED
        > delete {a}
        NOT_FOUND
        > delete {b} noreply
        > delete noreply
        NOT_FOUND
        > get {a} {b}
        END
        > verbosity 1
        OK
        > nonsense
        ERROR
    ",
    );
}

#[test]
fn of_those_who_want_an_item_one_is_told_to_recache_it() {
    let node = start(&[]);
    let (mut client, mut other) = (Client::of(&node), Client::of(&node));
    for core in 0..2 {
        let key = key_on(core, "k");
        let won = client.ask(&format!("mg {key} c N30"));
        let token = won
            .strip_prefix("HD c")
            .and_then(|rest| rest.strip_suffix(" W"));
        let token = token.unwrap_or_else(|| panic!("{won}")).to_owned();
        assert_eq!(other.ask(&format!("mg {key} s N30")), "HD s0 Z");
        assert_eq!(other.ask(&format!("mg {key} v R30")), "EN");
        assert_eq!(client.ask(&format!("ms {key} 5 C{token}\r\nhello")), "HD");
        assert_eq!(other.ask(&format!("ms {key} 5 C{token}\r\nagain")), "EX");
        assert_eq!(other.ask(&format!("mg {key} s N30 R30")), "HD s5");

        assert_eq!(client.ask(&format!("md {key} I T60")), "HD");
        assert_eq!(client.ask(&format!("md none-{key} I")), "NF");
        assert_eq!(other.ask(&format!("mg {key} s t")), "HD s5 t60 X");
        assert_eq!(other.ask(&format!("mg {key} s N30")), "HD s5 X W");
        assert_eq!(client.ask(&format!("mg {key} s R30")), "HD s5 Z X");
        assert_eq!(client.ask(&format!("ms {key} 3 T20\r\nnew")), "HD");
        // It ends within 30 seconds.
        assert_eq!(client.ask(&format!("mg {key} s R30")), "HD s3 W");
        assert_eq!(client.ask(&format!("mg {key} s R10")), "HD s3");
    }
}

#[test]
fn meta_commands_do_what_they_do_in_memcached() {
    talk(
        "
        > mg {a} v
        EN
        > mg {a} v q
        > mg {a} k O9
        EN k{a} O9
        > ms {a} 5 O1 k s F7
        > hello
        HD O1 k{a} s5
        > mg {a} s v t f k O2
        VA 5 s5 t-1 f7 k{a} O2
        hello
        > ms {a} 1 ME
        > x
        NS
        > ms {a} 1 MA s
        > !
        HD s6
        > ms {a} 3 q
        > new
        > ms none 1 MR
        > x
        NS
        > ma {b} O7
        NF O7
        > ma {b} N0 J13 v
        VA 2
        13
        > ma {b} D5 v t
        VA 2 t-1
        18
        > ma {b} MD D20 T0 t v
        VA 1 t-1
        0
        > ma {b} q
        > ma {a}
        CLIENT_ERROR cannot increment or decrement non-numeric value
        > md {b} q
        > md {b} q
        NF
        > ms {a} 1 F7
        > 1
        HD
        > ma {a} v T0
        VA 1
        2
        > mg {a} f
        HD f7
        > mg {a} T60 q
        HD
        > mg {a} T60 q t
        HD t60
        > mg none T60 q
        > md {a} x
        HD
        > mg {a} s f
        HD s0 f0
        > mn
        MN
        > md {a}
        HD
    ",
    );
}

#[test]
fn a_get_that_sets_a_ttl_returns_the_value() {
    talk(
        "
        > ms {a} 1
        > 5
        HD
        > mg {a} v T30
        VA 1
        5
    ",
    );
}

#[test]
fn a_get_that_sets_a_ttl_reports_a_stale_item() {
    talk(
        "
        > ms {a} 1
        > 5
        HD
        > md {a} I
        HD
        > mg {a} T30
        HD X
    ",
    );
}

#[test]
fn arithmetic_does_not_report_a_stale_item() {
    talk(
        "
        > ms {a} 1
        > 5
        HD
        > md {a} I
        HD
        > ma {a} t
        HD t-1
    ",
    );
}

#[test]
fn a_ttl_asked_for_before_it_is_set_is_the_old_one() {
    talk(
        "
        > ms {a} 1
        > 5
        HD
        > mg {a} t T60
        HD t-1
        > mg {a} T0 t
        HD t-1
        > ma {a} t T60
        HD t-1
    ",
    );
}

#[test]
fn a_lease_on_a_missing_key_returns_every_flag_asked_for() {
    talk(
        "
        > mg {a} N30 s t f
        HD s0 t0 f0 W
    ",
    );
}

#[test]
fn a_flush_with_too_many_arguments_flushes_nothing() {
    talk(
        "
        > ms {a} 1
        > 5
        HD
        > flush_all 1 2 3 4 5 6 7 8
        CLIENT_ERROR flush_all with a delay is not supported
        > mg {a}
        HD
    ",
    );
}

#[test]
fn noreply_silences_only_commands_that_take_it() {
    talk(
        "
        > verbosity noreply
        > mn noreply
        MN
    ",
    );
}

#[test]
fn only_named_fields_follow_the_key_in_a_debug_reply() {
    let node = start(&[]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("ms AP8= 1 b\r\nx"), "HD");
    let reply = client.ask("me AP8= b");
    assert!(reply.starts_with("ME AP8= exp=-1 "), "{reply}");
}

#[test]
fn a_cas_is_the_version_that_every_client_sees() {
    let node = start(&[]);
    let (mut client, mut http) = (Client::of(&node), node.connect());
    client.talk(
        "
        > set k 0 0 1
        > 1
        STORED
    ",
    );
    let first = client.cas("k");
    let got = http.get("/v1/cache/k");
    assert_eq!(got.header("X-Cache-Version"), Some(&*first));
    assert_eq!(client.ask("gets k"), format!("VALUE k 0 1 {first}"));
    client.talk(
        "
        1
        END
    ",
    );
    client.talk(&format!(
        "
        > cas k 0 0 1 {first}
        > 2
        STORED
        > cas k 0 0 1 {first}
        > 3
        EXISTS
        > cas none 0 0 1 {first}
        > 3
        NOT_FOUND
        > ms k 1 C{first}
        > 3
        EX
        > ma k C{first}
        EX
        > md k C{first}
        EX
        > md none C{first}
        NF
        > ms k 1 C0
        > 3
        EX
    "
    ));
    let second = client.cas("k");
    assert_eq!(client.ask(&format!("md k C{second}")), "HD");
}

#[test]
fn values_read_the_same_over_http() {
    let node = start(&[]);
    let (mut client, mut http) = (Client::of(&node), node.connect());
    client.talk(
        "
        > set a%b 0 0 3
        > one
        STORED
        > ms AP8= 3 b
        > two
        HD
    ",
    );
    assert_eq!(http.get("/v1/cache/a%25b").text(), "one");
    assert_eq!(http.get("/v1/cache/%00%FF").text(), "two");
    http.put("/v1/cache/%00%FF?ttl=1h", b"three");
    client.talk(
        "
        > mg AP8= b k v
        VA 5 kAP8= b
        three
    ",
    );
}

#[test]
fn what_is_flushed_is_gone_for_every_client_and_what_comes_later_is_not() {
    let node = start(&[]);
    let (mut client, mut http) = (Client::of(&node), node.connect());
    client.talk(
        "
        > set a 0 0 1
        > 1
        STORED
        > flush_all 10
        CLIENT_ERROR flush_all with a delay is not supported
        > mg a
        HD
        > flush_all
        OK
        > get a
        END
        > set a 0 0 1
        > 2
        STORED
        > flush_all 0 noreply
        > mn
        MN
    ",
    );
    assert_eq!(http.get("/v1/cache/a").status, 404);
    client.talk(
        "
        > add a 0 0 1
        > 3
        STORED
        > mg a v
        VA 1
        3
    ",
    );
}

#[test]
fn items_expire_when_their_clients_say() {
    let node = start(&[]);
    let mut client = Client::of(&node);
    let year_2100 = 4_102_444_800_u64;
    let mut left = |exptime: i64| {
        client.send(format!("set k 0 {exptime} 1\r\nx\r\n"));
        assert_eq!(client.line(), "STORED");
        let left = client.ask("mg k t");
        left.strip_prefix("HD t")
            .map(|left| left.parse::<i64>().unwrap())
    };
    assert_eq!(left(0), Some(-1));
    assert_eq!(left(-1), None);
    assert_eq!(left(2_592_001), None, "a time in 1970");
    assert!((1..=2_592_000).contains(&left(2_592_000).unwrap()));
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap();
    let expected = (year_2100 - now.as_secs()) as i64;
    assert!(left(year_2100 as i64).unwrap().abs_diff(expected) < 100);
    client.talk(
        "
        > touch k -1
        TOUCHED
        > get k
        END
    ",
    );
}

#[test]
fn a_line_may_ask_for_more_than_fits_into_memory_at_once() {
    let node = start(&[("HYPERCACHE_BUFFER_LIMIT", "16MiB")]);
    let mut client = Client::of(&node);
    let value = "v".repeat(15_000);
    client.send(format!("set k 0 0 15000\r\n{value}\r\n"));
    assert_eq!(client.line(), "STORED");
    // 75 MB of values.
    let keys = " k none".repeat(5_000);
    client.send(format!("get{keys}\r\n"));
    for _ in 0..5_000 {
        assert_eq!(client.line(), "VALUE k 0 15000");
        assert!(client.line() == value);
    }
    assert_eq!(client.line(), "END");
}

#[test]
fn a_value_that_is_too_large_is_passed_over_and_takes_the_old_one_with_it() {
    let node = start(&[("HYPERCACHE_BODY_LIMIT", "64KiB")]);
    let mut client = Client::of(&node);
    let large = "v".repeat(100_000);
    client.talk(
        "
        > set k 0 0 3
        > old
        STORED
    ",
    );
    for request in [
        "add k 0 0 100000",
        "set k 0 0 100000",
        "set k 0 0 100000 noreply",
    ] {
        client.send(format!("{request}\r\n{large}\r\n"));
        if !request.ends_with("noreply") {
            assert_eq!(client.line(), "SERVER_ERROR object too large for cache");
        }
        if request.starts_with("add") {
            assert_eq!(client.ask("mg k s"), "HD s3");
        }
    }
    assert_eq!(client.ask("get k"), "END");
}

#[test]
fn who_sends_no_requests_is_cut_off() {
    let node = start(&[]);
    for (sent, error) in [
        ("a".repeat(5_000), "CLIENT_ERROR line too long"),
        (
            "set k 0 0 99999999999\r\n".into(),
            "CLIENT_ERROR bad command line format",
        ),
        (
            "set k 0 0 3\r\nlonger\r\n".into(),
            "CLIENT_ERROR bad data chunk",
        ),
        (
            "POST / HTTP/1.1\r\nHost: x\r\n\r\nset k 0 0 1\r\nx\r\n".into(),
            "ERROR this port speaks memcached's protocol, not HTTP",
        ),
    ] {
        let mut client = Client::of(&node);
        client.send(sent);
        assert_eq!(client.line(), error);
        client.expect_closed();
    }
    let mut client = Client::of(&node);
    assert_eq!(client.ask("get k"), "END");
    client.send(b"\x80\x0b\0\0");
    let refused = "ERROR a text connection cannot switch to the binary protocol";
    assert_eq!(client.line(), refused);
    client.expect_closed();
}

#[test]
fn a_client_logs_in_with_its_first_set() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens:
  - {id: reader, token: secret, scopes: [read]}
",
    );
    let node = start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    client.talk(
        "
        > get a b
        CLIENT_ERROR credentials are missing or wrong
        > set x 0 0 5
        > wrong
        CLIENT_ERROR credentials are missing or wrong
        > set x 0 0 6
        > secret
        STORED
        > get a b
        END
        > set a 0 0 1
        > 1
        CLIENT_ERROR this identity lacks the scope write
        > flush_all
        CLIENT_ERROR this identity lacks the scope admin
    ",
    );
    // Who may not read cannot make a node receive a long line of keys.
    let mut stranger = Client::of(&node);
    stranger.send(format!("get{}", " key".repeat(1_000)));
    let refused = "CLIENT_ERROR credentials are missing or wrong";
    assert_eq!(stranger.line(), refused);
    stranger.expect_closed();
}

#[test]
fn who_has_a_right_to_some_keys_has_none_to_others() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: cart, token: cart, scopes: ['read:0/cart:', 'write:0/cart:']}]",
    );
    let node = start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    // The keys in base64 are cart:1 and k.
    Client::of(&node).talk(
        "
        > set x 0 0 4
        > cart
        STORED
        > set cart:1 0 0 1
        > v
        STORED
        > set k 0 0 1
        > v
        CLIENT_ERROR this identity has the scope write for other keys only
        > get cart:1 k cart:1
        VALUE cart:1 0 1
        v
        CLIENT_ERROR this identity has the scope read for other keys only
        > get cart:1
        VALUE cart:1 0 1
        v
        END
        > md aw== b
        CLIENT_ERROR this identity has the scope write for other keys only
        > md Y2FydDox b
        HD
        > flush_all
        CLIENT_ERROR this identity lacks the scope admin
    ",
    );
}

#[test]
fn a_client_logs_in_with_user_and_password() {
    let folder = Folder::new();
    let hash = bcrypt::hash("p a:ss", 5).unwrap();
    let policy = format!(
        "allow_basic_without_tls: true
users:
  - {{id: olga, username: olga, password_bcrypt: '{hash}', scopes: [read, write]}}
"
    );
    let policy = folder.file("policy.yaml", &policy);
    let node = start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    Client::of(&node).talk(
        "
        > get a
        CLIENT_ERROR credentials are missing or wrong
        > set x 0 0 10
        > olga wrong
        CLIENT_ERROR credentials are missing or wrong
        > set x 0 0 11
        > olga p a:ss
        STORED
        > add a 0 0 11
        > olga p a:ss
        STORED
        > get x a
        VALUE a 0 11
        olga p a:ss
        END
    ",
    );
}

#[test]
fn who_is_too_slow_or_one_too_many_is_told_so() {
    let node = start(&[
        ("HYPERCACHE_READ_TIMEOUT", "300ms"),
        ("HYPERCACHE_CONNECTIONS", "1"),
    ]);
    let mut slow = Client::of(&node);
    assert_eq!(slow.ask("get k"), "END");
    let mut late = Client::of(&node);
    assert_eq!(late.line(), "ERROR Too many open connections");
    late.expect_closed();
    slow.send("set k 0 0 10\r\nhalf");
    let told = slow.line();
    assert!(told.starts_with("CLIENT_ERROR "), "{told}");
    slow.expect_closed();
}

#[test]
fn commands_on_a_condition_hold_whichever_node_is_asked() {
    let cluster = Cluster::start(3, &[MEMCACHED]);
    let mut clients: Vec<_> = (0..3).map(|node| Client::of(cluster.node(node))).collect();
    clients[0].talk(
        "
        > set n 0 0 1
        > 0
        STORED
    ",
    );
    const EACH: usize = 100;
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                for turn in 0..EACH {
                    // The second is read and written in two steps.
                    let sum = match turn % 2 {
                        0 => client.ask("incr n 1"),
                        _ => {
                            let told = client.ask("ma n v t T600");
                            assert!(told.starts_with("VA "), "{told}");
                            client.line()
                        }
                    };
                    assert!(sum.parse::<usize>().is_ok(), "{sum}");
                }
            });
        }
    });
    let sum = 3 * EACH;
    for client in &mut clients {
        client.talk(&format!(
            "
            > ma n D0 v
            VA 3
            {sum}
            > gat 60 n
            VALUE n 0 3
            {sum}
            END
        "
        ));
    }
    let added: Vec<String> = clients
        .iter_mut()
        .map(|client| {
            client.send("add lock 0 60 1\r\nx\r\n");
            client.line()
        })
        .collect();
    assert_eq!(added, ["STORED", "NOT_STORED", "NOT_STORED"]);
}

#[test]
fn deleting_a_missing_key_still_voids_its_lease() {
    let node = start(&[]);
    let mut http = node.connect();
    let missed = http.get("/v1/cache/k?lease=30s");
    let lease = format!(
        "X-Cache-Lease: {}\r\n",
        missed.header("X-Cache-Lease").unwrap()
    );
    assert_eq!(Client::of(&node).ask("delete k"), "NOT_FOUND");
    let filled = http.request("PUT", "/v1/cache/k", &lease, b"computed before the delete");
    assert_eq!(filled.status, 412);
}
