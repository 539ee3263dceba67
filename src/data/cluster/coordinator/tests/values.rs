//! How often a value crosses the network.

use super::changes::Nodes;
use super::*;

const VALUE_BYTES: usize = 2_000;

/// Four nodes with the usual threshold for deltas, the key's value, and the node that does not own it.
fn with_value(value: &[u8]) -> (Nodes, usize) {
    let mut nodes = Nodes::with_copies(4, 3);
    for node in &mut nodes.nodes {
        node.env.config.delta_bytes_min = DELTA_BYTES_MIN;
    }
    let partition = KeyHash::of(b"k").partition();
    let outsider = nodes.nodes.iter().position(|it| !it.view().owns(partition));
    nodes.ask(0, put_of(value), Consistency::All);
    (nodes, outsider.unwrap())
}

fn put_of(value: &[u8]) -> Action<'_> {
    Action::Put {
        value: ValueIn::Bytes(value),
        attributes: None,
        expires_at: None,
    }
}

fn bytes_sent(nodes: &Nodes) -> usize {
    let sent = nodes.nodes.iter().map(|it| it.counters().peer_bytes_sent);
    sent.sum::<u64>() as usize
}

/// Starts these at ONE, so that they leave in one frame. Returns the first byte that each read has found.
fn read_together(nodes: &mut Nodes, node: usize, actions: Vec<Action<'_>>) -> Vec<u8> {
    let (now, asked) = (nodes.now, &mut nodes.nodes[node]);
    let start = |action| start_at(asked, action, Consistency::One, now);
    let started = Vec::from_iter(actions.into_iter().map(start));
    nodes.carry();
    let mut finished = Vec::new();
    nodes.nodes[node].take_finished(&mut finished);
    assert_eq!(finished.len(), started.len());
    // Each batch has one command, so any fanout can take it.
    let pairs = started.into_iter().zip(finished);
    let found = pairs.filter_map(|((mut fanout, id), (batch, _))| {
        fanout.put_back(batch);
        match fanout.outcome(id)?.1 {
            Outcome::Found(item) => Some(item.value.bytes()[0]),
            _ => None,
        }
    });
    found.collect()
}

#[test]
fn a_new_ttl_is_stored_without_sending_the_value() {
    let (mut nodes, outsider) = with_value(&[b'v'; VALUE_BYTES]);
    for node in 0..4 {
        let expires_at = Some(UnixMs(nodes.now.0 + 60_000 + node as u64));
        let touch = Action::Change(Condition::Present, Change::Touch { expires_at });
        let before = bytes_sent(&nodes);
        nodes.ask(node, touch, Consistency::Quorum);
        let fetches = (bytes_sent(&nodes) - before) / VALUE_BYTES;
        assert_eq!(fetches, usize::from(node == outsider));
        for owner in (0..4).filter(|&owner| owner != outsider) {
            let shard = nodes.nodes[owner].local().shard();
            let item = shard.peek(KeyHash::of(b"k"), b"k", nodes.now).unwrap();
            assert_eq!(
                (item.expires_at, item.value.bytes().len()),
                (expires_at, VALUE_BYTES)
            );
        }
    }
}

#[test]
fn reads_in_one_frame_share_a_large_value() {
    let value = [b'a'; 10 * VALUE_BYTES];
    let (mut nodes, outsider) = with_value(&value);
    let before = bytes_sent(&nodes);
    let reads = Vec::from_iter((0..50).map(|_| Action::Get));
    assert_eq!(read_together(&mut nodes, outsider, reads), [b'a'; 50]);
    assert_eq!((bytes_sent(&nodes) - before) / value.len(), 1);
}

#[test]
fn a_read_shares_no_answer_from_before_a_write() {
    let [old, new] = b"ab".map(|byte| [byte; 10 * VALUE_BYTES]);
    let (mut nodes, outsider) = with_value(&old);
    let actions = vec![
        Action::Get,
        Action::Get,
        put_of(&new),
        Action::Get,
        Action::Get,
    ];
    assert_eq!(read_together(&mut nodes, outsider, actions), b"aabb");
}
