//! Leases among nodes that answer at once.

use super::changes::Nodes;
use super::*;
use crate::cluster::Forget;
use crate::commands::change::{Change, Condition};
use crate::commands::{Found, LeaseToken, Refresh};
use crate::namespace::Namespace;
use crate::store::{Mark, Name};

const ASK: LeaseAsk = LeaseAsk {
    lease_ms: 1_000,
    of_missing: true,
    refresh: Refresh::Never,
};

/// What a client is told: the value, and the lease.
type Told = Result<(Option<String>, Option<LeaseToken>), String>;

/// Has a node do something with the key, and lets all come to rest.
fn ask(nodes: &mut Nodes, node: usize, action: Action<'_>, level: Consistency) -> Told {
    let (batch, (mut fanout, command)) = run(&mut nodes.nodes[node], action, level, nodes.now);
    let batch = batch.unwrap_or_else(|| {
        nodes.carry();
        let mut finished = Vec::new();
        nodes.nodes[node].take_finished(&mut finished);
        finished.pop().expect("it is answered").0
    });
    fanout.put_back(batch);
    let value = |found: Found<ValueView<'_>>| {
        String::from_utf8(found.value.bytes().to_vec()).expect("a text")
    };
    match fanout.outcome(command).unwrap().1 {
        Outcome::Found(found) => Ok((Some(value(found)), None)),
        Outcome::Due { lease, found } => Ok((found.map(value), lease)),
        outcome => Err(format!("{outcome:?}")),
    }
}

fn fill(token: LeaseToken, value: &'static [u8]) -> Action<'static> {
    let put = Change::Put {
        value: ValueIn::Bytes(value),
        attributes: None,
        expires_at: None,
    };
    Action::Change(Condition::Lease(token), put)
}

#[test]
fn of_all_who_ask_at_any_node_and_level_one_gets_the_lease() {
    // Where two nodes have copies, the third asks them.
    for (first, copies) in [(0, 3), (1, 3), (2, 3), (0, 2), (1, 2), (2, 2)] {
        let mut nodes = Nodes::with_copies(3, copies);
        let levels = [
            Consistency::One,
            Consistency::Quorum,
            Consistency::Linearizable,
        ];
        let asks = levels
            .into_iter()
            .flat_map(|level| (0..3).map(move |node| ((first + node) % 3, level)));
        let mut leases = Vec::new();
        for (node, level) in asks {
            let (value, lease) = ask(&mut nodes, node, Action::Lease(ASK), level).unwrap();
            assert_eq!(value, None);
            leases.extend(lease);
        }
        assert_eq!(leases.len(), 1);
        nodes.pass(1_000);
        let next = ask(&mut nodes, first, Action::Lease(ASK), Consistency::One);
        assert!(next.unwrap().1.is_some());
    }
}

#[test]
fn a_lease_fills_its_key_once_and_not_after_a_delete() {
    let mut nodes = Nodes::new();
    let read =
        |nodes: &mut Nodes, node| ask(nodes, node, Action::Lease(ASK), Consistency::One).unwrap();
    let token = read(&mut nodes, 1).1.unwrap();
    nodes.pass(200);
    let filled = ask(&mut nodes, 2, fill(token, b"1"), Consistency::Quorum);
    assert!(filled.unwrap_err().starts_with("Stored"));
    for node in 0..3 {
        assert_eq!(read(&mut nodes, node), (Some("1".to_owned()), None));
    }
    let again = ask(&mut nodes, 0, fill(token, b"2"), Consistency::Quorum);
    assert!(again.unwrap_err().starts_with("Unmet"));

    let _ = ask(&mut nodes, 0, Action::Delete, Consistency::Quorum);
    let token = read(&mut nodes, 1).1.unwrap();
    let _ = ask(&mut nodes, 2, Action::Delete, Consistency::Quorum);
    let refused = ask(&mut nodes, 1, fill(token, b"2"), Consistency::Quorum);
    assert!(refused.unwrap_err().starts_with("Unmet"));
    // The lease ended with the delete: there is another one.
    let token = read(&mut nodes, 0).1.unwrap();
    let filled = ask(&mut nodes, 1, fill(token, b"3"), Consistency::Quorum);
    assert!(filled.unwrap_err().starts_with("Stored"));
}

#[test]
fn a_stale_value_is_told_to_all_and_the_lease_to_one() {
    for level in [Consistency::One, Consistency::Quorum] {
        let mut nodes = Nodes::new();
        let after = |nodes: &Nodes, ms| UnixMs(nodes.now.0 + ms);
        let fresh = NewAttributes::default().with_fresh_until(after(&nodes, 1_000));
        let put = Action::Put {
            value: ValueIn::Bytes(b"old"),
            attributes: fresh.to_put(),
            expires_at: Some(after(&nodes, 60_000)),
        };
        let _ = ask(&mut nodes, 0, put, Consistency::All);
        let old = Some("old".to_owned());
        for node in 0..3 {
            let told = ask(&mut nodes, node, Action::Lease(ASK), level);
            assert_eq!(told, Ok((old.clone(), None)));
        }
        nodes.pass(1_000);
        let mut leases = Vec::new();
        for node in 0..3 {
            let (value, lease) = ask(&mut nodes, node, Action::Lease(ASK), level).unwrap();
            assert_eq!(value, old);
            leases.extend(lease);
        }
        assert_eq!(leases.len(), 1);
        let filled = ask(&mut nodes, 1, fill(leases[0], b"new"), Consistency::Quorum);
        assert!(filled.unwrap_err().starts_with("Stored"));
        let told = ask(&mut nodes, 2, Action::Lease(ASK), level);
        assert_eq!(told, Ok((Some("new".to_owned()), None)));
    }
}

/// Has a node know that the keys that begin so are stale.
fn make_stale(nodes: &mut Nodes, node: usize, prefix: &[u8]) {
    let name = Name::prefix(&Namespace::DEFAULT, prefix).unwrap();
    let mark = Mark {
        version: Version::at(nodes.now).later(1_500),
        until: UnixMs(u64::MAX),
    };
    let forget = Forget {
        everything: false,
        names: vec![name.soft().unwrap()],
        mark,
    };
    let now = nodes.now;
    nodes.nodes[node].local_mut().forget(&forget, now);
}

#[test]
fn what_was_made_stale_by_name_is_shown_until_the_one_who_has_the_lease_has_filled_it() {
    for level in [Consistency::One, Consistency::Quorum] {
        let mut nodes = Nodes::new();
        let put = Action::Put {
            value: ValueIn::Bytes(b"old"),
            attributes: None,
            expires_at: None,
        };
        let _ = ask(&mut nodes, 0, put, Consistency::All);
        (0..3).for_each(|node| make_stale(&mut nodes, node, b"other"));
        let told = ask(&mut nodes, 0, Action::Lease(ASK), level);
        assert_eq!(told, Ok((Some("old".to_owned()), None)));
        let mut tokens = Vec::new();
        for _ in 0..2 {
            nodes.pass(10);
            (0..3).for_each(|node| make_stale(&mut nodes, node, b"k"));
            for node in 0..3 {
                let told = ask(&mut nodes, node, Action::Lease(ASK), level).unwrap();
                assert_eq!(told.0.as_deref(), Some("old"));
                tokens.extend(told.1);
            }
        }
        // The second mark has ended the first lease, whose holder may have seen what was there before.
        assert_eq!(tokens.len(), 2);
        let late = ask(&mut nodes, 1, fill(tokens[0], b"late"), Consistency::Quorum);
        assert!(late.unwrap_err().starts_with("Unmet"));
        let filled = ask(&mut nodes, 2, fill(tokens[1], b"new"), Consistency::Quorum);
        assert!(filled.unwrap_err().starts_with("Stored"));
        for node in 0..3 {
            let told = ask(&mut nodes, node, Action::Lease(ASK), level);
            assert_eq!(told, Ok((Some("new".to_owned()), None)));
        }
    }
}

#[test]
fn a_value_is_stale_to_a_node_that_knows_the_mark_though_its_owner_does_not() {
    let mut nodes = Nodes::with_copies(3, 1);
    let put = Action::Put {
        value: ValueIn::Bytes(b"old"),
        attributes: None,
        expires_at: None,
    };
    let _ = ask(&mut nodes, 0, put, Consistency::All);
    let owns = |node: &Coordinator| node.local().shard().len() == 1;
    let owner = nodes.nodes.iter().position(owns).unwrap();
    let other = (owner + 1) % 3;
    make_stale(&mut nodes, other, b"k");
    let node = &mut nodes.nodes[other];
    let started = start_at(node, Action::Get, Consistency::One, nodes.now);
    nodes.carry();
    let outcome = outcome_of(&mut nodes.nodes[other], started).unwrap();
    let attributes = format!("{:?}", Attributes::NONE.made_stale().get().bytes());
    assert!(outcome.contains(&attributes), "{outcome}");
}
