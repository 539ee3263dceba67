//! Conditional writes among nodes that answer at once.

use super::*;
use crate::commands::change::{
    Addition, Beyond, Change, Condition, Decide, Inputs, Made, Present, Unchanged,
};

pub(super) struct Nodes {
    pub(super) nodes: Vec<Coordinator>,
    pub(super) now: UnixMs,
}

impl Nodes {
    /// Three nodes that own and hold everything.
    pub(super) fn new() -> Self {
        Self::with_copies(3, 3)
    }

    pub(super) fn with_copies(count: u16, replication: u16) -> Self {
        let node = |me| coordinator(&format!("n{me}"), &view_of(me, count, replication));
        let mut trio = Self {
            nodes: (0..count).map(node).collect(),
            now: NOW,
        };
        while trio.nodes.iter().any(|node| node.sync().missing() > 0) {
            trio.pass(10);
        }
        trio
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now = UnixMs(self.now.0 + ms);
        for node in &mut self.nodes {
            node.tick(self.now);
        }
        self.carry();
    }

    /// Carries frames until nobody has anything to say.
    pub(super) fn carry(&mut self) {
        let all = 0..self.nodes.len();
        let pairs = all
            .clone()
            .flat_map(|from| all.clone().map(move |to| (from, to)));
        let ways: Vec<_> = pairs
            .filter(|(from, to)| from != to)
            .flat_map(|(from, to)| Lane::ALL.map(|lane| (from, to, lane)))
            .collect();
        let (mut is_busy, mut rounds) = (true, 0);
        while is_busy {
            (is_busy, rounds) = (false, rounds + 1);
            assert!(rounds < 10_000, "they never come to rest");
            for &(from, to, lane) in &ways {
                let peer = NodeIx(to as u16);
                let Some((sequence, frame)) = self.nodes[from].poll(peer, lane) else {
                    continue;
                };
                let (frame, mut reply) = (frame.to_vec(), Vec::new());
                self.nodes[to]
                    .handle_frame(&frame, self.now, &mut reply)
                    .unwrap();
                self.nodes[from].answered(peer, lane, sequence, &reply, self.now);
                is_busy = true;
            }
        }
    }

    /// Has a node do something with the key, and lets all come to rest.
    pub(super) fn ask(&mut self, node: usize, action: Action<'_>, level: Consistency) -> String {
        let started = start_at(&mut self.nodes[node], action, level, self.now);
        self.carry();
        outcome_of(&mut self.nodes[node], started).expect("it is answered")
    }
}

fn create(value: &'static [u8]) -> Action<'static> {
    let put = Change::Put {
        value: ValueIn::Bytes(value),
        attributes: None,
        expires_at: None,
    };
    Action::Change(Condition::Absent, put)
}

fn add(by: i128) -> Action<'static> {
    let addition = Addition {
        by,
        min: 0,
        max: i128::from(u64::MAX),
        beyond: Beyond::Refuse,
        initial: Some(by),
        expires_at: None,
    };
    Action::Change(Condition::Any, Change::Add(addition))
}

#[test]
fn of_those_who_create_a_key_one_does_and_the_others_are_told_its_version() {
    let mut trio = Nodes::new();
    let created = trio.ask(0, create(b"a"), Consistency::Quorum);
    assert!(created.starts_with("Stored"), "{created}");
    let stored = created.strip_prefix("Stored(");
    let version = stored.and_then(|rest| rest.strip_suffix(')')).unwrap();
    let refused = trio.ask(1, create(b"b"), Consistency::Quorum);
    assert_eq!(refused, format!("Unmet {{ present: Some({version}) }}"));
    let read = trio.ask(2, Action::Get, Consistency::Linearizable);
    assert!(read.contains(version), "{read}");
}

#[test]
fn what_all_nodes_count_at_once_is_counted_once_each() {
    let mut trio = Nodes::new();
    let mut started = Vec::new();
    for round in 0..30 {
        let node = round % 3;
        started.push((
            node,
            start(&mut trio.nodes[node], add(1), Consistency::Quorum),
        ));
    }
    for _ in 0..20 {
        trio.pass(20);
    }
    for node in &trio.nodes {
        assert_eq!((node.waiting(), node.counters().changes), (0, 10));
        let item = node.local().shard().peek(KeyHash::of(b"k"), b"k", trio.now);
        assert_eq!(item.unwrap().value.bytes(), b"30");
    }
}

#[test]
fn who_is_overtaken_before_it_can_write_begins_anew() {
    let mut trio = Nodes::new();
    start(&mut trio.nodes[0], add(1), Consistency::Quorum);
    for round in 1..=2 {
        for peer in [1, 2] {
            let node = NodeIx(peer as u16);
            let Some((sequence, frame)) = trio.nodes[0].poll(node, Lane::Data) else {
                continue;
            };
            let (frame, mut reply) = (frame.to_vec(), Vec::new());
            trio.nodes[peer]
                .handle_frame(&frame, trio.now, &mut reply)
                .unwrap();
            // Before it has heard of that, it promises something newer to others.
            let ballot = Version::at(trio.now).later(round * 10).next();
            let mut newer = vec![FORMAT];
            PeerOp::Prepare(message::PrepareOp {
                configuration: trio.nodes[0]
                    .view()
                    .configuration(KeyHash::of(b"k").partition()),
                key: b"k",
                value: false,
                takes_stub: false,
                is_retry: false,
                ballot: Some((ballot, Origin(7))),
                queues: false,
                in_transaction: false,
                is_behind: false,
                reserves: false,
                whole: false,
                is_alone: false,
                hold: None,
            })
            .encode(&mut newer);
            trio.nodes[0]
                .handle_frame(&newer, trio.now, &mut Vec::new())
                .unwrap();
            trio.nodes[0].answered(node, Lane::Data, sequence, &reply, trio.now);
        }
    }
    for _ in 0..20 {
        trio.pass(20);
    }
    assert_eq!(trio.nodes[0].waiting(), 0);
    assert_eq!(trio.nodes[0].counters().changes, 1);
}

/// The connection breaks before the owner's answer is there, and the frame is sent again over a new one.
#[test]
fn a_change_that_comes_twice_is_not_taken_for_refused_and_done_again() {
    let mut pair = Nodes::with_copies(2, 1);
    let partition = KeyHash::of(b"k").partition();
    let owner = pair.nodes[0].view().owners(partition)[0];
    let (asked, asking) = (owner.index(), 1 - owner.index());
    let started = start_at(
        &mut pair.nodes[asking],
        add(1),
        Consistency::Quorum,
        pair.now,
    );
    let mut reply = Vec::new();
    let (sequence, frame) = pair.nodes[asking].poll(owner, Lane::Data).unwrap();
    let frame = frame.to_vec();
    pair.nodes[asked]
        .handle_frame(&frame, pair.now, &mut reply)
        .unwrap();
    pair.nodes[asking].answered(owner, Lane::Data, sequence, &reply, pair.now);
    let (sequence, frame) = pair.nodes[asking].poll(owner, Lane::Data).unwrap();
    let frame = frame.to_vec();
    pair.nodes[asked]
        .handle_frame(&frame, pair.now, &mut Vec::new())
        .unwrap();
    let others = run(
        &mut pair.nodes[asked],
        add(1),
        Consistency::Quorum,
        pair.now,
    );
    assert!(others.0.is_some(), "its owner counts at once");
    reply.clear();
    pair.nodes[asked]
        .handle_frame(&frame, pair.now, &mut reply)
        .unwrap();
    pair.nodes[asking].answered_again(owner, Lane::Data, sequence, &reply, pair.now);
    pair.pass(20);
    let outcome = outcome_of(&mut pair.nodes[asking], started).unwrap();
    assert!(outcome.ends_with("number: 1 }"), "{outcome}");
    let item = pair.nodes[asked]
        .local()
        .shard()
        .peek(KeyHash::of(b"k"), b"k", pair.now);
    assert_eq!(item.unwrap().value.bytes(), b"2");
}

#[test]
fn no_two_nodes_change_a_key_under_the_same_version() {
    let mut trio = Nodes::new();
    let ballot = Version::at(trio.now).later(50).next();
    let mut frame = vec![FORMAT];
    for origin in [7, 8] {
        PeerOp::Prepare(message::PrepareOp {
            configuration: trio.nodes[1]
                .view()
                .configuration(KeyHash::of(b"k").partition()),
            key: b"k",
            value: false,
            takes_stub: false,
            is_retry: false,
            ballot: Some((ballot, Origin(origin))),
            queues: false,
            in_transaction: false,
            is_behind: false,
            reserves: false,
            whole: false,
            is_alone: false,
            hold: None,
        })
        .encode(&mut frame);
    }
    let mut reply = Vec::new();
    trio.nodes[1]
        .handle_frame(&frame, trio.now, &mut reply)
        .unwrap();
    let answers = message::answers(&reply).unwrap().1;
    let last = answers.last().unwrap().unwrap();
    let known = Answer::Stale {
        holding: true,
        version: ballot,
        origin: Origin(7),
    };
    assert_eq!(Answer::decode(last), Ok(known));
}

#[test]
fn a_plain_write_is_not_taken_below_a_promise_and_gets_a_version_above_it() {
    let mut trio = Nodes::new();
    let hash = KeyHash::of(b"k");
    let version = trio.nodes[1].local_mut().stamp(trio.now);
    // Somebody is about to change the key, and is never heard of again.
    let ballot = Version::at(trio.now).later(50).next();
    let prepare = PeerOp::Prepare(message::PrepareOp {
        configuration: trio.nodes[1].view().configuration(hash.partition()),
        key: b"k",
        value: false,
        takes_stub: false,
        is_retry: false,
        ballot: Some((ballot, Origin(7))),
        queues: false,
        in_transaction: false,
        is_behind: false,
        reserves: false,
        whole: false,
        is_alone: false,
        hold: None,
    });
    let write = PeerOp::Write(WriteOp {
        key: b"k",
        version,
        origin: Origin(8),
        value: Some(b"v"),
        attributes: Attributes::NONE,
        expires_at: None,
        heat: Default::default(),
    });
    let mut frame = vec![FORMAT];
    prepare.encode(&mut frame);
    write.encode(&mut frame);
    for node in &mut trio.nodes[1..] {
        let mut reply = Vec::new();
        node.handle_frame(&frame, trio.now, &mut reply).unwrap();
        let answers = message::answers(&reply).unwrap().1;
        let last = answers.last().unwrap().unwrap();
        let known = Answer::Stale {
            holding: true,
            version: ballot,
            origin: Origin(7),
        };
        assert_eq!(Answer::decode(last), Ok(known));
        assert_eq!(node.promises().len(), 1);
    }
    let started = start_at(&mut trio.nodes[0], put(), Consistency::Quorum, trio.now);
    // The change might build on the write, so that waits for the end of its turn.
    (0..8).for_each(|_| trio.pass(20));
    let written = outcome_of(&mut trio.nodes[0], started).unwrap();
    let item = trio.nodes[1].local().resident(hash, b"k").unwrap();
    assert!(
        written.starts_with("Stored") && item.version > ballot,
        "{written}"
    );
}

/// Or it would be stamped like that, and count itself as overtaken by what was there before it began.
#[test]
fn a_write_below_a_promise_is_told_what_was_written_since() {
    let mut trio = Nodes::new();
    let configuration = trio.nodes[1]
        .view()
        .configuration(KeyHash::of(b"k").partition());
    let ballot = Version::at(trio.now).later(50).next();
    let mut frame = vec![FORMAT];
    PeerOp::Prepare(message::PrepareOp {
        configuration,
        key: b"k",
        value: false,
        takes_stub: false,
        is_retry: false,
        ballot: Some((ballot, Origin(7))),
        queues: false,
        in_transaction: false,
        is_behind: false,
        reserves: false,
        whole: false,
        is_alone: false,
        hold: None,
    })
    .encode(&mut frame);
    let since = ballot.next();
    for version in [since, Version::at(trio.now)] {
        PeerOp::Write(WriteOp {
            key: b"k",
            version,
            origin: Origin(9),
            value: Some(b"v"),
            attributes: Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        })
        .encode(&mut frame);
    }
    let mut reply = Vec::new();
    trio.nodes[1]
        .handle_frame(&frame, trio.now, &mut reply)
        .unwrap();
    let last = message::answers(&reply).unwrap().1.last().unwrap().unwrap();
    let known = Answer::Stale {
        holding: true,
        version: since.next(),
        origin: Origin(9),
    };
    assert_eq!(Answer::decode(last), Ok(known));
}

#[test]
fn owners_heed_nothing_that_was_said_to_another_process() {
    let mut trio = Nodes::new();
    let hash = KeyHash::of(b"k");
    let own = trio.nodes[0].view().configuration(hash.partition());
    let Coordinator { env, replica, .. } = &mut trio.nodes[0];
    let refused = replica.accept(
        env,
        hash,
        crate::cluster::view::Configuration(own.0 ^ 1),
        None,
        &WriteOp {
            key: b"k",
            version: Version::at(NOW),
            origin: Origin(8),
            value: Some(b"v"),
            attributes: Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        },
        NOW,
    );
    assert_eq!(refused, Answer::Refused(Refusal::Reconfigured));
}

#[test]
fn a_lock_that_has_expired_is_taken_with_a_greater_token() {
    let mut trio = Nodes::new();
    let mut tokens = Vec::new();
    for (node, after_ms, is_free) in [(0, 0, true), (1, 900, false), (2, 200, true)] {
        trio.pass(after_ms);
        let put = Change::Put {
            value: ValueIn::Bytes(b"holder"),
            attributes: None,
            expires_at: Some(UnixMs(trio.now.0 + 1_000)),
        };
        let lock = Action::Change(Condition::Absent, put);
        let outcome = trio.ask(node, lock, Consistency::Quorum);
        assert_eq!(outcome.starts_with("Stored"), is_free, "{outcome}");
        let item = trio.nodes[node].local().resident(KeyHash::of(b"k"), b"k");
        tokens.push(item.unwrap().version);
    }
    assert!(
        tokens[0] == tokens[1] && tokens[1] < tokens[2],
        "{tokens:?}"
    );
}

#[test]
fn what_an_owner_has_cleared_has_no_part_in_changes_by_nodes_that_have_yet_to_hear_of_it() {
    for runs_ahead in [false, true] {
        let mut trio = Nodes::new();
        let _ = trio.ask(1, add(5), Consistency::Quorum);
        let owners = trio.nodes[0].view().owners(KeyHash::of(b"k").partition());
        let (first, asked) = (owners[0].index(), owners[1].index());
        let cleared = Version::at(trio.now).later(1_500);
        trio.nodes[first].local_mut().clear(cleared, trio.now);
        if runs_ahead {
            // Two owners that have not heard of it would be a quorum, and may use the old value.
            let third = 3 - first - asked;
            trio.nodes[third].local_mut().clear(cleared, trio.now);
            trio.nodes[asked].local_mut().observe(cleared.later(1));
        }
        let _ = trio.ask(asked, add(1), Consistency::Quorum);
        for node in &mut trio.nodes {
            node.local_mut().clear(cleared, trio.now);
        }
        let read = trio.ask(asked, Action::Get, Consistency::Linearizable);
        match runs_ahead {
            true => assert!(read.contains("[49]"), "it counted from nothing: {read}"),
            false => assert_eq!(read, "Missing"),
        }
    }
}

#[test]
fn a_read_by_a_node_that_has_yet_to_hear_of_a_clear_does_not_write_anew_what_is_gone() {
    let mut trio = Nodes::new();
    let _ = trio.ask(1, add(5), Consistency::Quorum);
    let cleared = Version::at(trio.now).later(1_500);
    trio.nodes[0].local_mut().clear(cleared, trio.now);
    let read = trio.ask(1, Action::Get, Consistency::Linearizable);
    assert_eq!(read, "Missing");
    for node in &mut trio.nodes {
        node.local_mut().clear(cleared, trio.now);
        assert_eq!(node.local().resident(KeyHash::of(b"k"), b"k"), None);
    }
}

/// A write begins after another was acknowledged, but is stamped older, and reaches only the owner that missed the other.
#[test]
fn a_slow_read_does_not_return_a_write_that_has_yet_to_be_stamped_anew() {
    let mut trio = Nodes::new();
    let now = trio.now;
    let read = start_at(
        &mut trio.nodes[0],
        Action::Get,
        Consistency::Linearizable,
        now,
    );
    let (acknowledged, older) = (Version::at(now).later(20), Version::at(now).later(10));
    for (node, version) in [(0, acknowledged), (2, acknowledged), (1, older)] {
        let write = WriteOp {
            key: b"k",
            version,
            origin: Origin(9),
            value: Some(b"v"),
            attributes: Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        };
        let Coordinator { env, replica, .. } = &mut trio.nodes[node];
        replica.take_in(env, KeyHash::of(b"k"), &write, now);
    }
    let (sequence, _) = trio.nodes[0].poll(NodeIx(2), Lane::Data).unwrap();
    trio.nodes[0].failed(NodeIx(2), Lane::Data, sequence, now);
    trio.carry();
    trio.pass(60);
    let read = outcome_of(&mut trio.nodes[0], read).unwrap();
    assert!(read.contains(&format!("{acknowledged:?}")), "{read}");
}

/// Starts increments of one key in one batch, lets `meanwhile` carry frames, and returns their outcomes.
fn add_together(
    nodes: &mut Nodes,
    node: usize,
    amounts: &[i128],
    meanwhile: impl FnOnce(&mut Nodes),
) -> Vec<Result<(i128, Version), String>> {
    let (core, mut fanout) = (CoreId::new(0), Fanout::new(CoreCount::ONE));
    let command = |&by| Command {
        hash: KeyHash::of(b"k"),
        key: b"k",
        action: add(by),
        consistency: Consistency::Quorum,
    };
    let ids: Vec<_> = amounts
        .iter()
        .map(|by| fanout.add(core, command(by)))
        .collect();
    let reply_to = ReplyTo {
        core,
        reply: 0,
        served_by: core,
    };
    nodes.nodes[node].run(fanout.take(0).unwrap(), reply_to, nodes.now);
    meanwhile(nodes);
    let mut finished = Vec::new();
    nodes.nodes[node].take_finished(&mut finished);
    fanout.put_back(finished.pop().expect("all have an outcome").0);
    let outcome = |id| match fanout.outcome(id).unwrap().1 {
        Outcome::Counted { version, number } => Ok((number, version)),
        other => Err(format!("{other:?}")),
    };
    ids.into_iter().map(outcome).collect()
}

#[test]
fn increments_that_wait_share_a_write_and_each_has_its_own_sum_and_version() {
    let mut trio = Nodes::new();
    let before = trio.nodes[0].sent().1;
    let mut outcomes = add_together(&mut trio, 0, &[1, 2, 3, -7, 4, 5], Nodes::carry);
    // One proposal to each of the other owners.
    assert_eq!(trio.nodes[0].sent().1 - before, 2);
    assert_eq!(outcomes.remove(3), Err("NotANumber".to_owned()));
    let (sums, versions): (Vec<_>, Vec<_>) = outcomes.into_iter().flatten().unzip();
    assert_eq!(sums, [1, 3, 6, 10, 15]);
    assert!(versions.is_sorted_by(|one, next| one < next));
    let item = trio.nodes[1]
        .local()
        .shard()
        .peek(KeyHash::of(b"k"), b"k", trio.now)
        .unwrap();
    assert_eq!(
        (item.value.bytes(), item.version),
        (&b"15"[..], versions[4])
    );
}

#[test]
fn increments_whose_write_got_no_answer_are_all_unknown_and_not_repeated() {
    let mut pair = Nodes::with_copies(2, 1);
    let owner = pair.nodes[0].view().owners(KeyHash::of(b"k").partition())[0];
    let asking = 1 - owner.index();
    let outcomes = add_together(&mut pair, asking, &[1, 2, 3], |pair| {
        for is_answered in [true, false] {
            let (sequence, frame) = pair.nodes[asking].poll(owner, Lane::Data).unwrap();
            let (frame, mut reply) = (frame.to_vec(), Vec::new());
            pair.nodes[owner.index()]
                .handle_frame(&frame, pair.now, &mut reply)
                .unwrap();
            match is_answered {
                true => pair.nodes[asking].answered(owner, Lane::Data, sequence, &reply, pair.now),
                false => pair.nodes[asking].failed(owner, Lane::Data, sequence, pair.now),
            }
        }
        for second in 1..=3 {
            pair.nodes[asking].tick(UnixMs(pair.now.0 + second * PATIENCE_MS));
        }
    });
    assert_eq!(outcomes, vec![Err("Unknown".to_owned()); 3]);
}

#[derive(Debug)]
struct SlowScript;

impl Decide for SlowScript {
    fn decide(&self, _: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        Ok(Made::default())
    }

    fn inputs(&self) -> Inputs {
        Inputs::on_parts(false)
    }

    fn was_slow(&self) -> bool {
        true
    }
}

#[test]
fn slow_scripts_do_not_share_a_write() {
    let mut trio = Nodes::new();
    let before = trio.nodes[0].sent().1;
    for _ in 0..4 {
        let script = Action::Change(Condition::Any, Change::Decided(Arc::new(SlowScript)));
        start_at(&mut trio.nodes[0], script, Consistency::Quorum, trio.now);
    }
    trio.carry();
    // Each later write also tells both peers that the one before is chosen.
    assert_eq!(trio.nodes[0].sent().1 - before, (4 + 3) * 2);
}

#[test]
fn an_unmet_condition_asks_one_peer() {
    let mut trio = Nodes::new();
    trio.ask(0, create(b"a"), Consistency::Quorum);
    let (frames, _) = trio.nodes[0].sent();
    assert!(
        trio.ask(0, create(b"b"), Consistency::Quorum)
            .starts_with("Unmet")
    );
    assert_eq!(trio.nodes[0].sent().0, frames + 1);
}

#[test]
fn an_unmet_condition_passes_a_peer_that_stalls_or_fails() {
    for fails in [false, true] {
        let mut trio = Nodes::new();
        trio.ask(0, create(b"a"), Consistency::Quorum);
        let node = &mut trio.nodes[0];
        let started = start_at(node, create(b"b"), Consistency::Quorum, trio.now);
        let taken = |peer| Some((peer, node.poll(peer, Lane::Data)?.0));
        let (peer, sequence) = (1..3).map(NodeIx).find_map(taken).unwrap();
        if fails {
            node.failed(peer, Lane::Data, sequence, trio.now);
        }
        trio.pass(if fails { 0 } else { 20 });
        assert!(
            outcome_of(&mut trio.nodes[0], started)
                .unwrap()
                .starts_with("Unmet")
        );
    }
}

#[test]
fn the_owner_that_is_not_asked_hears_of_the_use() {
    let mut trio = Nodes::new();
    trio.ask(0, put(), Consistency::Quorum);
    trio.ask(0, create(b"b"), Consistency::Quorum);
    (0..2).for_each(|_| trio.pass(20));
    let heat = |node: &Coordinator| {
        node.local()
            .shard()
            .contents()
            .stored_with_hash(KeyHash::of(b"k"))
            .next()
            .unwrap()
            .heat()
    };
    assert_ne!(heat(&trio.nodes[1]), crate::store::Heat::UNKNOWN);
    assert_eq!(heat(&trio.nodes[1]), heat(&trio.nodes[2]));
}

#[test]
fn a_committed_write_does_not_lift_its_node_above_an_unknown_clear() {
    let mut nodes = Nodes::with_copies(4, 3);
    let now = nodes.now;
    let owners = nodes.nodes[0]
        .view()
        .owners(KeyHash::of(b"k").partition())
        .to_vec();
    let outsider = (0..4)
        .map(NodeIx)
        .find(|it| !owners.contains(it))
        .unwrap()
        .index();
    let cleared = Version::at(now).later(1_500);
    let started = start_at(&mut nodes.nodes[outsider], add(1), Consistency::Quorum, now);
    // Two promises, and then the first owner refuses the write.
    for (step, owner) in [owners[0], owners[1], owners[0]].into_iter().enumerate() {
        if step == 2 {
            nodes.nodes[owner.index()].local_mut().clear(cleared, now);
        }
        let (sequence, frame) = nodes.nodes[outsider].poll(owner, Lane::Data).unwrap();
        let frame = frame.to_vec();
        let mut reply = Vec::new();
        nodes.nodes[owner.index()]
            .handle_frame(&frame, now, &mut reply)
            .unwrap();
        nodes.nodes[outsider].answered(owner, Lane::Data, sequence, &reply, now);
    }
    nodes.carry();
    assert!(
        outcome_of(&mut nodes.nodes[outsider], started)
            .unwrap()
            .ends_with("number: 1 }")
    );
    assert!(nodes.nodes[outsider].local().newest() < cleared);
}
