//! Transactions and scripts are atomic across databases.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use super::any_keys::{WAITS, through_every_node};
use super::client::{Client, LISTENS};
use super::scripts::eval;
use crate::support::cluster::Cluster;

/// A list that a node which is no owner leaves with its owners.
pub fn push_large_list(client: &mut Client, key: &str) {
    let elements = (0..3_000).map(|it| format!("{it:040}"));
    let words = ["RPUSH".to_owned(), key.to_owned()]
        .into_iter()
        .chain(elements);
    assert_eq!(client.ask_words(words), "3000");
}

#[test]
fn a_transaction_keeps_the_keys_of_its_databases_apart() {
    through_every_node(|client| {
        let lines = [
            "SET k 1",
            "SELECT 1",
            "INCR k",
            "SELECT 99",
            "INCRBY k 4",
            "SELECT 0",
            "GET k",
            "SELECT 1",
        ];
        assert_eq!(
            client.transaction(&lines),
            "[OK OK 1 -ERR DB index is out of range 5 OK 1 OK]"
        );
        assert_eq!(client.ask("GET k"), "5");
    });
}

#[test]
fn a_guarded_transaction_may_select() {
    through_every_node(|client| {
        assert_eq!(client.ask("WATCH k"), "OK");
        assert_eq!(client.transaction(&["INCR k", "SELECT 0"]), "[1 OK]");
        assert_eq!(client.ask("WATCH k"), "OK");
        assert_eq!(
            client.transaction(&["SELECT 1", "INCRBY k 7", "SELECT 0"]),
            "[OK 7 OK]"
        );
        assert_eq!(client.ask("WATCH k"), "OK");
        assert_eq!(client.ask("INCR k"), "2");
        assert_eq!(client.transaction(&["SELECT 1", "INCR k"]), "nil");
        assert_eq!(client.ask("GET k"), "2");
    });
}

#[test]
fn a_copy_to_another_database_is_part_of_its_transaction() {
    through_every_node(|client| {
        assert_eq!(client.ask("WATCH k"), "OK");
        let lines = [
            "SET k 1",
            "COPY k k DB 2",
            "INCR k",
            "SELECT 2",
            "GET k",
            "SELECT 0",
        ];
        assert_eq!(client.transaction(&lines), "[OK 1 2 OK 1 OK]");
        assert_eq!(client.ask("COPY k k DB 2"), "0");
        assert_eq!(
            client.ask("COPY k k DB 0"),
            "-ERR source and destination objects are the same"
        );
        let script = "return redis.call('copy', KEYS[1], KEYS[1], 'DB', 2, 'REPLACE')";
        assert_eq!(eval(client, script, &["k"]), "1");
        assert_eq!(client.transaction(&["SELECT 2", "GET k"]), "[OK 2]");
    });
}

#[test]
fn a_script_selects_for_itself_alone() {
    through_every_node(|client| {
        let script = "redis.call('incr', KEYS[1]) redis.call('select', 3) return redis.call('incrby', KEYS[1], 10)";
        assert_eq!(eval(client, script, &["k"]), "10");
        assert_eq!(client.ask("GET k"), "1");
        let request = format!("EVAL \"{script}\" 1 k");
        assert_eq!(client.transaction(&[&request, "GET k"]), "[20 2]");
        let same = "redis.call('select', 0) return redis.call('incr', KEYS[1])";
        assert_eq!(eval(client, same, &["k"]), "3");
        let wrong = eval(client, "return redis.call('select', 16)", &[]);
        assert!(
            wrong.starts_with("-ERR DB index is out of range"),
            "{wrong}"
        );
    });
}

#[test]
fn an_owner_of_a_large_list_runs_requests_in_their_own_databases() {
    through_every_node(|client| {
        push_large_list(client, "list");
        let lines = [
            "LPOP list",
            "SELECT 1",
            "RPUSH list x",
            "SELECT 0",
            "LLEN list",
        ];
        assert_eq!(
            client.transaction(&lines),
            format!("[{:040} OK 1 OK 2999]", 0)
        );
        let script = "local n = redis.call('llen', KEYS[1]) redis.call('select', 1) return redis.call('rpush', KEYS[1], n)";
        assert_eq!(eval(client, script, &["list"]), "2");
        for _ in 0..2 {
            push_large_list(client, "other");
            assert_eq!(client.ask("RENAME other list"), "OK");
        }
        (0..6_000)
            .step_by(500)
            .for_each(|it| _ = client.ask_words(["RPUSH", "list", &format!("{it:030000}")]));
        assert_eq!(client.ask("COPY list copy DB 1"), "1");
        let lines = ["SELECT 1", "LRANGE list 0 -1", "LLEN copy"];
        assert_eq!(client.transaction(&lines), "[OK [x 2999] 3012]");
    });
}

/// Runs `write` so often beside `read`, each on a node of its own.
fn race(write: impl Fn(&mut Client, usize) + Sync, read: impl Fn(&mut Client) + Sync) {
    let cluster = Cluster::start(3, &[LISTENS, WAITS]);
    let (mut writer, mut reader) = (Client::of(cluster.node(0)), Client::of(cluster.node(1)));
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                read(&mut reader);
            }
        });
        let written = scope
            .spawn(|| (0..40).for_each(|round| write(&mut writer, round)))
            .join();
        is_done.store(true, Relaxed);
        written.unwrap();
    });
}

#[test]
fn a_reader_sees_the_writes_of_two_databases_together() {
    let write = |client: &mut Client, round| {
        let reply = client.transaction(&["INCR k", "SELECT 1", "INCR k", "SELECT 0"]);
        assert_eq!(reply, format!("[{0} OK {0} OK]", round + 1));
    };
    race(write, |client| {
        let reply = client.transaction(&["GET k", "SELECT 1", "GET k", "SELECT 0"]);
        let words = Vec::from_iter(reply[1..].split(' '));
        assert_eq!(words[0], words[2], "{reply}");
    });
}

#[test]
fn no_reader_sees_a_write_that_its_transaction_flushes() {
    let write = |client: &mut Client, round| {
        let lines = [
            "SET k doomed",
            "GET k",
            "SELECT 1",
            "INCR kept",
            "SELECT 0",
            "FLUSHDB",
            "SET k new",
        ];
        assert_eq!(
            client.transaction(&lines),
            format!("[OK doomed OK {} OK OK OK]", round + 1)
        );
    };
    race(write, |client| assert_ne!(client.ask("GET k"), "doomed"));
}
