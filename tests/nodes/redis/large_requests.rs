//! Commands that need working memory, and replies that are written in pieces.

use hypercache_perf::in_parallel;

use super::client::{Client, LISTENS, request};
use crate::support::cluster::{Cluster, until};
use crate::support::node::{Node, key_on};

fn members(count: usize, width: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|it| format!("{it:05}") + &"m".repeat(width)))
}

fn with_members(command: &str, key: &str, members: &[String]) -> Vec<u8> {
    request(
        [command, key]
            .into_iter()
            .chain(members.iter().map(|it| &**it)),
    )
}

#[test]
fn long_replies_keep_their_place_in_a_pipeline_on_either_core() {
    let (node, names) = (Node::start(&[LISTENS]), members(2_000, 500));
    let mut client = Client::of(&node);
    let scored = Vec::from_iter(names.iter().flat_map(|it| ["1".into(), it.clone()]));
    let reversed = Vec::from_iter(scored[14..3_000].iter().rev().cloned());
    for key in [key_on(0, "ranks"), key_on(1, "ranks")] {
        client.send(with_members("ZADD", &key, &scored));
        assert_eq!(client.reply(), "2000");
        client.send(format!(
            "ZRANGE {key} 3 -2\r\nPING\r\nZREVRANGE {key} 500 -8 WITHSCORES\r\nDEL {key}\r\n"
        ));
        assert!(client.reply() == format!("[{}]", names[3..1_999].join(" ")));
        assert_eq!(client.reply(), "PONG");
        assert!(client.reply() == format!("[{}]", reversed.join(" ")));
        assert_eq!(client.reply(), "1");
    }
}

/// The reply is larger than the sockets' buffers.
#[test]
fn an_unread_reply_is_no_copy_and_shows_one_version() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_COLLECTION_LIMIT", "32MiB"),
        ("HYPERCACHE_WRITE_TIMEOUT", "2m"),
    ]);
    let (mut writer, mut reader, names) =
        (Client::of(&node), Client::of(&node), members(3_000, 10_000));
    for some in names.chunks(20) {
        writer.send(with_members("RPUSH", "list", some));
        assert!(writer.reply().parse::<usize>().is_ok());
    }
    let before = node.resident_bytes();
    reader.send("LRANGE list 0 -1\r\n");
    assert_eq!(reader.0.line(), "*3000");
    assert!(node.resident_bytes() < before + 15_000_000);
    assert_eq!(
        ["LSET list -1 new", "LTRIM list 0 9"].map(|it| writer.ask(it)),
        ["OK", "OK"]
    );
    assert!(names.iter().all(|name| reader.reply() == *name));
}

#[test]
fn large_commands_take_turns_and_keep_their_order() {
    let limits = [
        LISTENS,
        ("HYPERCACHE_BUFFER_LIMIT", "16MiB"),
        ("HYPERCACHE_CORES", "2"),
    ];
    let (cluster, names) = (Cluster::start(3, &limits), members(250, 4_400));
    in_parallel(0..4, |number| {
        let (mut client, first, second) = (
            Client::of(cluster.node(0)),
            format!("a{number}"),
            format!("b{number}"),
        );
        client.send(
            [
                with_members("SADD", &first, &names),
                request(["RENAME", &first, &second]),
                with_members("SREM", &second, &names[1..]),
                request(["SCARD", &second]),
            ]
            .concat(),
        );
        assert_eq!([(); 4].map(|()| client.reply()), ["250", "OK", "249", "1"]);
        Ok(())
    })
    .unwrap();
    until("some have waited", || {
        cluster.node(0).metric("buffer_waits_total") > 0
    });
}
