//! A script that lists keys, or counts the receivers of a message, commits like any other.

use super::any_keys::{WAITS, through_every_node};
use super::client::{Client, LISTENS};
use super::databases::push_large_list;
use super::scripts::eval;
use crate::support::cluster::Cluster;

/// Replies with the sorted keys that match KEYS[1], by KEYS and by SCAN.
const LIST: &str = "local all, scanned, cursor = redis.call('keys', 'k*'), {}, '0'
    repeat
        local page = redis.call('scan', cursor, 'match', 'k*', 'type', 'string')
        cursor = page[1]
        for _, key in ipairs(page[2]) do table.insert(scanned, key) end
    until cursor == '0'
    table.sort(all) table.sort(scanned) return {all, scanned}";

#[test]
fn a_script_that_lists_keys_and_fails_changes_nothing() {
    through_every_node(|client| {
        assert_eq!(client.ask("MSET k1 1 k2 2"), "OK");
        let script = "redis.call('incr', 'k1') redis.call('del', unpack(redis.call('keys', 'k*'))) redis.call('keys', '*') error('no')";
        assert!(eval(client, script, &[]).starts_with("-ERR"));
        assert_eq!(client.ask("MGET k1 k2"), "[1 2]");
    });
}

#[test]
fn a_listing_shows_the_writes_of_its_transaction() {
    through_every_node(|client| {
        assert_eq!(client.ask("MSET k1 1 k2 2 k3 3 other 4"), "OK");
        let writes = "redis.call('del', 'k1') redis.call('set', 'k4', 4) redis.call('sadd', 'k5', 5) redis.call('set', 'x', 6)";
        assert_eq!(
            eval(client, &format!("{writes} {LIST}"), &[]),
            "[[k2 k3 k4 k5] [k2 k3 k4]]"
        );
        assert_eq!(client.ask("WATCH k2"), "OK");
        let list = format!("EVAL \"{}\" 0", LIST.replace('\n', " "));
        assert_eq!(
            client.transaction(&["RENAME k2 k6", &list]),
            "[OK [[k3 k4 k5 k6] [k3 k4 k6]]]"
        );
    });
}

#[test]
fn an_owner_of_a_large_list_gets_the_listing_for_its_script() {
    through_every_node(|client| {
        push_large_list(client, "jobs");
        assert_eq!(client.ask("MSET k1 1 k2 2"), "OK");
        let script = "redis.call('lpop', KEYS[1]) for _, key in ipairs(redis.call('keys', 'k*')) do redis.call('rpush', KEYS[1], key) end";
        assert!(
            eval(
                client,
                &format!("{script} redis.call('keys', '*') error('no')"),
                &["jobs"]
            )
            .starts_with("-ERR")
        );
        assert_eq!(eval(client, script, &["jobs"]), "nil");
        assert_eq!(client.ask("LLEN jobs"), "3001");
    });
}

#[test]
fn publish_in_a_script_counts_the_subscribers_of_all_nodes() {
    let cluster = Cluster::start(3, &[LISTENS, WAITS]);
    let mut client = Client::of(cluster.node(0));
    let script = "local n = redis.call('publish', 'news', 'hi') if n == 0 then redis.call('incr', KEYS[1]) end return n";
    assert_eq!(eval(&mut client, script, &["unheard"]), "0");
    let (mut named, mut matching) = (Client::of(cluster.node(1)), Client::of(cluster.node(2)));
    assert_eq!(named.ask("SUBSCRIBE news"), "[subscribe news 1]");
    assert_eq!(matching.ask("PSUBSCRIBE n*"), "[psubscribe n* 1]");
    assert_eq!(eval(&mut client, script, &["unheard"]), "2");
    let request = format!("EVAL \"{script}\" 1 unheard");
    assert_eq!(client.transaction(&[&request, "GET unheard"]), "[2 1]");
    assert_eq!(client.ask("PUBLISH news end"), "2");
    let heard = [(); 3].map(|()| named.reply());
    assert_eq!(
        heard,
        [
            "[message news hi]",
            "[message news hi]",
            "[message news end]"
        ]
    );
}
