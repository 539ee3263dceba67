use std::sync::Arc;

use super::*;
use crate::clock::{Origin, VERSION_AHEAD_MS_MAX};
use crate::cluster::hints::HintLimits;
use crate::cluster::membership::State;
use crate::cluster::membership::{RosterId, Terms};
use crate::cluster::message::{self, Answer, PeerOp, Refusal};
use crate::cluster::message::{FORMAT, Frames, Held, HeldBody, QueryOp, WriteOp};
use crate::cluster::promises::{PROMISES_KEPT, TURN_MS};
use crate::cluster::repair::serve::REPLY_BYTES_MAX;
use crate::cluster::view::Node;
use crate::cluster::zone::Zone;
use crate::commands::{Action, Batch, Command, Consistency, LeaseAsk, Outcome, ReplyTo};
use crate::commands::{Change, CommandId, Condition, Fanout};
use crate::hash::{CoreCount, CoreId, KeyHash, PartitionId};
use crate::store::{
    Attributes, EvictionPolicy, NewAttributes, PREFETCHED_MAX, Shard, ShardConfig, ValueIn,
    ValueView,
};

const NOW: UnixMs = UnixMs(1_800_000_000_000);
const PATIENCE_MS: u64 = 1_000;

mod changes;
mod frames;
mod leases;
mod sessions;
mod snapshots;
mod values;
mod views;

fn coordinator(id: &str, view: &Arc<View>) -> Coordinator {
    coordinator_of_size(id, view, 0)
}

/// One that holds so many items at most; 0 for any number.
fn coordinator_of_size(id: &str, view: &Arc<View>, items_max: usize) -> Coordinator {
    coordinator_with(id, view, items_max, EvictionPolicy::default())
}

fn coordinator_with(
    id: &str,
    view: &Arc<View>,
    items_max: usize,
    eviction: EvictionPolicy,
) -> Coordinator {
    let shard = Shard::new(ShardConfig {
        cores: CoreCount::ONE,
        core: CoreId::new(0),
        items_max,
        bytes_max: 64 << 20,
        value_bytes_max: 2 << 20,
        tombstones_max: 100,
        tombstone_ttl_ms: 60_000,
        eviction,
    });
    let config = Config {
        core: CoreId::new(0),
        cores: CoreCount::ONE,
        hints: HintLimits {
            ttl_ms: 30_000,
            per_node: 100,
            per_node_bytes: 1 << 20,
            total: 100,
            total_bytes: 1 << 20,
        },
        hint_replay_ms: 200,
        sync_interval_ms: 10_000,
        rebalance_interval_ms: 200,
        sync_interval_ms_max: 10_000,
        patience_ms: PATIENCE_MS,
        ack_window_ms: ACK_WINDOW_MS,
        promises_kept: PROMISES_KEPT,
        delta_bytes_min: 0,
        large_write_bytes_min: usize::MAX,
        peer_bytes_max: usize::MAX,
        answer_query: |request, _, _, _| Some(request.to_vec()),
        read_change: |_| None,
        rope_bytes_min: 16 << 10,
        piece_bytes: 64 << 10,
        turn_ms: TURN_MS,
        stall_ms: u64::MAX,
        starts_tours: true,
        span_keys_max: usize::MAX,
        transfer_rate: 0,
        drop_grace_ms: 1_000,
        bootstrap_timeout_ms: 30_000,
        copies_bytes_max: 0,
    };
    let local = LocalStore::new(shard.unwrap(), Origin::of(id, 0));
    Coordinator::new(config, local, Arc::clone(view), 1, NOW)
}

/// Nodes `n0`, `n1`, …, seen by the first; every one of them owns everything.
fn view(count: u16) -> Arc<View> {
    view_of(0, count, count)
}

/// The same seen by one of them, with fewer owners.
fn view_of(me: u16, count: u16, replication: u16) -> Arc<View> {
    view_where(me, count, replication, |_| {})
}

/// The same of nodes that are somehow special.
fn view_where(me: u16, count: u16, replication: u16, change: impl Fn(&mut Node)) -> Arc<View> {
    let node = |index: u16| {
        let id = format!("n{index}");
        let mut node = Node {
            hash: crate::clock::NodeHash::of(&id),
            id: Arc::from(id),
            peer_address: Arc::from("peer:1"),
            peer_ip: None,
            process: Default::default(),
            client_address: Arc::from("client:1"),
            cluster_port: None,
            redis_address: None,
            spare_ports: 0,
            abstention: Default::default(),
            takes_clients: false,
            state: State::Alive,
            incarnation: 1,
            placed: true,
            holding: true,
            draining: false,
            zone: Zone::NONE,
        };
        change(&mut node);
        (NodeIx(index), node)
    };
    let nodes = (0..count).map(node).collect();
    Arc::new(View::settled(
        NodeIx(me),
        nodes,
        usize::from(replication),
        8,
    ))
}

/// Starts one operation, which has to wait for other nodes.
fn start(cluster: &mut Coordinator, action: Action<'_>, level: Consistency) -> (Fanout, CommandId) {
    start_at(cluster, action, level, NOW)
}

fn start_at(
    cluster: &mut Coordinator,
    action: Action<'_>,
    level: Consistency,
    now: UnixMs,
) -> (Fanout, CommandId) {
    let (batch, started) = run(cluster, action, level, now);
    assert!(batch.is_none(), "it waits");
    started
}

/// The same of one that may have its outcome at once: then its batch comes back.
fn run(
    cluster: &mut Coordinator,
    action: Action<'_>,
    level: Consistency,
    now: UnixMs,
) -> (Option<Box<Batch>>, (Fanout, CommandId)) {
    let mut fanout = Fanout::new(CoreCount::ONE);
    let command = Command {
        hash: KeyHash::of(b"k"),
        key: b"k",
        action,
        consistency: level,
    };
    let command_id = fanout.add(CoreId::new(0), command);
    let reply_to = ReplyTo {
        core: CoreId::new(0),
        reply: 0,
        served_by: CoreId::new(0),
    };
    let batch = fanout.take(0).unwrap();
    (cluster.run(batch, reply_to, now), (fanout, command_id))
}

/// What became of it: nothing while it waits still.
fn outcome_of(cluster: &mut Coordinator, started: (Fanout, CommandId)) -> Option<String> {
    let (mut fanout, command_id) = started;
    let mut finished = Vec::new();
    cluster.take_finished(&mut finished);
    fanout.put_back(finished.pop()?.0);
    fanout
        .outcome(command_id)
        .map(|(_, outcome)| format!("{outcome:?}"))
}

/// Has a node answer the one operation of its frame, by the rosters of the one that asks.
fn answer(cluster: &mut Coordinator, node: u16, answer: &Answer<'_>) {
    let terms = cluster.view().terms();
    answer_by(cluster, node, terms, answer);
}

fn answer_by(cluster: &mut Coordinator, node: u16, terms: Terms, answer: &Answer<'_>) {
    let (sequence, frame) = cluster.poll(NodeIx(node), Lane::Data).expect("a frame");
    assert_eq!(Frames::new(frame.parts().0).unwrap().count(), 1);
    let mut reply = Vec::new();
    message::begin_answers(&mut reply, terms);
    answer.encode(&mut reply);
    cluster.answered(NodeIx(node), Lane::Data, sequence, &reply, NOW);
}

fn held(version: Version, body: HeldBody<'static>) -> Answer<'static> {
    Answer::Read {
        holding: true,
        age: None,
        held: Some(Held {
            made_from: None,
            version,
            origin: Origin(9),
            expires_at: None,
            attributes: Attributes::NONE,
            body,
        }),
    }
}

fn put() -> Action<'static> {
    Action::Put {
        value: ValueIn::Bytes(b"v"),
        attributes: None,
        expires_at: None,
    }
}

/// Without a tombstone, an owner that missed the write could show again what it has replaced.
#[test]
fn a_value_that_has_expired_when_it_is_written_leaves_a_tombstone() {
    let past = Some(UnixMs(NOW.0 - 1));
    let expired = || Action::Put {
        value: ValueIn::Bytes(b"v"),
        attributes: None,
        expires_at: past,
    };
    let touch = Action::Change(Condition::Present, Change::Touch { expires_at: past });
    let alone = Arc::new(View::alone("n0", 3, 8));
    for (view, former, action) in [
        (view(2), None, expired()),
        (Arc::clone(&alone), None, expired()),
        (alone, Some(put()), touch),
    ] {
        let mut cluster = coordinator("n0", &view);
        if let Some(former) = former {
            run(&mut cluster, former, Consistency::One, NOW);
        }
        run(&mut cluster, action, Consistency::One, NOW);
        assert_eq!(cluster.local().shard().inventory().tombstones(), 1);
    }
}

#[test]
fn the_answer_to_a_frame_of_large_values_is_bounded_and_the_rest_is_told_to_ask_again() {
    let mut cluster = coordinator("n0", &Arc::new(View::alone("n0", 3, 8)));
    let value = vec![7; 1 << 20];
    let mut frame = vec![FORMAT];
    for number in 0..20_u8 {
        let key = [number];
        let stored = cluster.local_mut().put(
            KeyHash::of(&key),
            &key,
            ValueIn::Bytes(&value),
            Attributes::NONE,
            None,
            NOW,
        );
        stored.unwrap();
        PeerOp::Read {
            key: &key,
            value: true,
        }
        .encode(&mut frame);
    }
    let mut reply = Vec::new();
    cluster.handle_frame(&frame, NOW, &mut reply).unwrap();
    assert!(reply.len() < REPLY_BYTES_MAX + 2 * value.len());
    let later = message::answers(&reply)
        .unwrap()
        .1
        .map(|body| Answer::decode(body.unwrap()).unwrap())
        .skip_while(|answer| matches!(answer, Answer::Read { held: Some(_), .. }));
    let later: Vec<_> = later.collect();
    assert_eq!(later, [Answer::Refused(Refusal::Later); 12]);
}

#[test]
fn a_frame_of_queries_searches_a_bounded_amount() {
    let mut cluster = coordinator("n0", &view(1));
    let value = vec![0; 1 << 20];
    let put = Action::put_if(Condition::Any, ValueIn::Bytes(&value), None, None);
    cluster.write_here(&Command::new(b"k", put, Consistency::One), NOW);
    let query = PeerOp::Query(QueryOp {
        key: b"k",
        request: b"reply",
        unless_behind: true,
    });
    let (mut frame, mut reply) = (vec![FORMAT], Vec::new());
    (0..100).for_each(|_| query.encode(&mut frame));
    cluster.handle_frame(&frame, NOW, &mut reply).unwrap();
    let bodies = message::answers(&reply).unwrap().1;
    let replies: Vec<_> = bodies
        .map(|body| match Answer::decode(body.unwrap()).unwrap() {
            Answer::Read { held, .. } => held.map(|held| held.body),
            answer => {
                assert_eq!(answer, Answer::Refused(Refusal::Later));
                None
            }
        })
        .collect();
    assert_eq!(replies[..64], [Some(HeldBody::Reply(b"reply")); 64]);
    assert_eq!(replies[64..], [None; 36]);
}

#[test]
fn operations_before_a_framing_error_are_executed() {
    for count in [1, PREFETCHED_MAX, PREFETCHED_MAX + 1] {
        let mut cluster = coordinator("n0", &view(1));
        let mut frame = vec![FORMAT];
        // Reads of one key may share an answer.
        for key in (0..=count).map(usize::to_be_bytes) {
            PeerOp::Get { key: &key }.encode(&mut frame);
        }
        frame.pop();
        assert!(cluster.handle_frame(&frame, NOW, &mut Vec::new()).is_err());
        assert_eq!(cluster.stats().gets, count as u64);
    }
}

#[test]
fn a_read_that_was_put_off_is_asked_again() {
    let mut cluster = coordinator("n0", &view(3));
    let started = start(&mut cluster, Action::Get, Consistency::One);
    // The first owner that is asked, whichever it is.
    let asked = |cluster: &mut Coordinator| {
        (1..3)
            .find(|&node| !cluster.env.peers.links[usize::from(node)].data.is_idle())
            .expect("an owner is asked")
    };
    let node = asked(&mut cluster);
    answer(&mut cluster, node, &Answer::Refused(Refusal::Later));
    assert_eq!(asked(&mut cluster), node);
    let version = Version::at(NOW);
    answer(&mut cluster, node, &held(version, HeldBody::Value(b"v")));
    let outcome = outcome_of(&mut cluster, started).unwrap();
    assert!(outcome.starts_with("Found"), "{outcome}");
}

#[test]
fn a_read_at_one_is_forwarded_to_the_owner_in_the_same_zone() {
    let partition = KeyHash::of(b"k").partition();
    let me = (0..4)
        .find(|&me| !view_of(me, 4, 3).owns(partition))
        .unwrap();
    let owners = view_of(me, 4, 3).owners(partition).to_vec();
    for near in owners {
        let ids = [me, near.0].map(|index| format!("n{index}"));
        let view = view_where(me, 4, 3, |node| {
            let zone = if ids.contains(&node.id.to_string()) {
                "a"
            } else {
                "b"
            };
            node.zone = Zone::parse(zone).unwrap();
        });
        let mut cluster = coordinator(&ids[0], &view);
        start(&mut cluster, Action::Get, Consistency::One);
        assert!(
            !cluster.env.peers.links[near.index()].data.is_idle(),
            "{near:?}"
        );
        assert_eq!(cluster.counters().read_primary_promote, 0);
    }
}

#[test]
fn a_value_whose_node_dies_before_it_sends_it_is_got_from_another_owner() {
    let mut views = (0..4).map(|me| view_of(me, 4, 3));
    let partition = KeyHash::of(b"k").partition();
    let view = views.find(|view| !view.owns(partition)).unwrap();
    let [asked, dying, third] = view.owners(partition)[..] else {
        panic!("three own it");
    };
    let mut cluster = coordinator("n", &view);
    let started = start(&mut cluster, Action::Get, Consistency::Quorum);
    // Only the first owner was asked for the value, and the others are quicker.
    let (slow, _) = cluster.poll(asked, Lane::Data).unwrap();
    let version = Version::at(NOW);
    answer(&mut cluster, dying.0, &held(version, HeldBody::Omitted));
    answer(&mut cluster, third.0, &held(version, HeldBody::Omitted));
    let (fetch, _) = cluster.poll(dying, Lane::Data).unwrap();
    cluster.failed(dying, Lane::Data, fetch, NOW);

    // All are asked anew. What the first says to the former question comes too late.
    let mut late = Vec::new();
    message::begin_answers(&mut late, cluster.view().terms());
    held(version, HeldBody::Value(b"v")).encode(&mut late);
    cluster.answered(asked, Lane::Data, slow, &late, NOW);
    answer(&mut cluster, third.0, &held(version, HeldBody::Omitted));
    assert_eq!(cluster.waiting(), 1);
    answer(&mut cluster, asked.0, &held(version, HeldBody::Value(b"v")));
    let outcome = outcome_of(&mut cluster, started).unwrap();
    assert!(outcome.starts_with("Found"), "{outcome}");
}

#[test]
fn a_read_asks_again_if_its_fetch_times_out() {
    for level in [Consistency::One, Consistency::Quorum] {
        let mut views = (0..4).map(|me| view_of(me, 4, 3));
        let partition = KeyHash::of(b"k").partition();
        let view = views.find(|view| !view.owns(partition)).unwrap();
        let [first, frozen, third] = view.owners(partition)[..] else {
            panic!("three own it");
        };
        let mut cluster = coordinator("n", &view);
        let started = start(&mut cluster, Action::Get, level);
        if level == Consistency::One {
            // Every owner is behind, so it compares them.
            for _ in 0..3 {
                let is_asked = |it: &NodeIx| !cluster.env.peers.links[it.index()].data.is_idle();
                let asked = [first, frozen, third].into_iter().find(is_asked).unwrap();
                answer(&mut cluster, asked.0, &Answer::Refused(Refusal::Behind));
            }
        }
        let old = Version::at(NOW);
        answer(
            &mut cluster,
            frozen.0,
            &held(old.later(1), HeldBody::Omitted),
        );
        answer(&mut cluster, first.0, &held(old, HeldBody::Value(b"v")));
        answer(&mut cluster, third.0, &held(old, HeldBody::Omitted));
        let (fetch, _) = cluster.poll(frozen, Lane::Data).unwrap();
        for step in 0..=1 + PATIENCE_MS / STEADY_STEP_MS_MAX {
            cluster
                .env
                .steady
                .advance(UnixMs(NOW.0 + step * STEADY_STEP_MS_MAX));
        }
        cluster.failed(frozen, Lane::Data, fetch, NOW);

        assert_eq!(cluster.waiting(), 1, "{level:?}");
        answer(&mut cluster, first.0, &held(old, HeldBody::Value(b"v")));
        answer(&mut cluster, third.0, &held(old, HeldBody::Omitted));
        let outcome = outcome_of(&mut cluster, started).unwrap();
        assert!(outcome.starts_with("Found"), "{level:?}: {outcome}");
    }
}

#[test]
fn reference_defect_06_a_write_that_a_node_refuses_to_own_is_not_acknowledged() {
    let mut cluster = coordinator("n0", &view(3));
    let started = start(&mut cluster, put(), Consistency::Quorum);
    // It may be about to learn that it is an owner, so it is asked again for a while.
    let rounds = 1 + PATIENCE_MS / STEADY_STEP_MS_MAX;
    for round in 0..=rounds {
        cluster.tick(UnixMs(NOW.0 + round * STEADY_STEP_MS_MAX));
        answer(&mut cluster, 1, &Answer::Refused(Refusal::NotOwner));
        answer(&mut cluster, 2, &Answer::Stored { holding: true });
        if cluster.waiting() == 0 {
            break;
        }
    }
    let outcome = outcome_of(&mut cluster, started).unwrap();
    assert!(outcome.starts_with("TooFewOwners"), "{outcome}");
    assert_eq!(cluster.counters().write_acks, 0);
    assert!(cluster.counters().write_apply_refused > 1);
    assert_eq!(cluster.hints().len_for(NodeIx(1)), 1, "it may yet own it");
}

#[test]
fn reference_defect_06_a_node_that_is_no_owner_says_so() {
    let key = b"k";
    let stored_by = [0, 1].map(|me| {
        // Two members with one copy of each key.
        let mut cluster = coordinator(&format!("n{me}"), &view_of(me, 2, 1));
        let owns = cluster.view().owns(KeyHash::of(key).partition());
        let write = WriteOp {
            key,
            version: Version::at(NOW),
            origin: Origin(1),
            value: Some(b"v"),
            attributes: Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        };
        let mut frame = vec![FORMAT];
        PeerOp::Write(write).encode(&mut frame);
        let mut reply = Vec::new();
        cluster.handle_frame(&frame, NOW, &mut reply).unwrap();
        let (_, mut bodies) = message::answers(&reply).unwrap();
        let body = bodies.next().unwrap().unwrap();
        let stored = matches!(Answer::decode(body).unwrap(), Answer::Stored { .. });
        assert_eq!(stored, owns);
        let resident = cluster.local().resident(KeyHash::of(key), key);
        assert_eq!(resident.is_some(), owns);
        stored
    });
    assert_ne!(stored_by[0], stored_by[1]);
}

#[test]
fn a_version_that_no_cluster_can_have_come_to_is_not_believed_and_moves_no_clock() {
    let wrong = Version::at(NOW).later(VERSION_AHEAD_MS_MAX + 1);
    let mut cluster = coordinator("n0", &view(3));
    let started = start(&mut cluster, Action::Get, Consistency::Quorum);
    answer(&mut cluster, 1, &held(wrong, HeldBody::Value(b"v")));
    answer(&mut cluster, 2, &held(wrong, HeldBody::Omitted));
    let outcome = outcome_of(&mut cluster, started).unwrap();
    assert!(outcome.starts_with("TooFewOwners"), "{outcome}");

    let started = start(&mut cluster, put(), Consistency::Quorum);
    let stale = Answer::Stale {
        holding: true,
        version: wrong,
        origin: Origin(9),
    };
    answer(&mut cluster, 1, &stale);
    answer(&mut cluster, 2, &stale);
    let outcome = outcome_of(&mut cluster, started).unwrap();
    assert!(outcome.starts_with("TooFewOwners"), "{outcome}");
    assert!(cluster.local_mut().stamp(NOW) < Version::at(NOW).later(1));
    // With the first answer each was lost already.
    assert_eq!(cluster.counters().versions_refused, 2);
}

#[test]
fn attributes_reach_every_owner() {
    let attributes = NewAttributes::default().with_content_type(b"a/b").unwrap();
    let mut cluster = coordinator("n0", &view(3));
    let action = Action::Put {
        value: ValueIn::Bytes(b"v"),
        attributes: attributes.to_put(),
        expires_at: None,
    };
    let _ = start(&mut cluster, action, Consistency::Quorum);
    let item = cluster.local().shard().peek(KeyHash::of(b"k"), b"k", NOW);
    assert_eq!(item.unwrap().attributes, attributes.get());
    for node in [1, 2] {
        let (_, frame) = cluster.poll(NodeIx(node), Lane::Data).unwrap();
        let body = Frames::new(frame.parts().0)
            .unwrap()
            .next()
            .unwrap()
            .unwrap();
        let PeerOp::Write(write) = PeerOp::decode(body).unwrap() else {
            panic!("another command");
        };
        assert_eq!(write.attributes, attributes.get());
    }
}

#[test]
fn a_write_that_loses_a_tie_is_stamped_again_until_it_is_taken_or_given_up() {
    let mut cluster = coordinator("n0", &view_of(0, 3, 3));
    // Before it holds the partition its own copy does not count.
    let _ = start(&mut cluster, put(), Consistency::Quorum);
    let mut stamps = Vec::new();
    while let Some((first, frame)) = cluster.poll(NodeIx(1), Lane::Data) {
        let body = Frames::new(frame.parts().0)
            .unwrap()
            .next()
            .unwrap()
            .unwrap();
        let answer = match PeerOp::decode(body).unwrap() {
            PeerOp::Write(WriteOp { version, .. }) => {
                stamps.push(version);
                // The same version of an origin that comes before ours.
                Answer::Stale {
                    holding: true,
                    version,
                    origin: Origin(0),
                }
            }
            PeerOp::Inquire(_) => Answer::Refused(Refusal::Forgotten),
            other => panic!("{other:?}"),
        };
        let mut reply = Vec::new();
        message::begin_answers(&mut reply, cluster.view().terms());
        answer.encode(&mut reply);
        cluster.answered(NodeIx(1), Lane::Data, first, &reply, NOW);
        let (second, _) = cluster.poll(NodeIx(2), Lane::Data).unwrap();
        cluster.answered(NodeIx(2), Lane::Data, second, &reply, NOW);
    }
    assert_eq!(stamps.len() as u32, 1 + RESTAMPS_MAX);
    assert!(stamps.is_sorted_by(|one, next| one < next));
    cluster.take_finished(&mut Vec::new());
    assert_eq!(cluster.counters().write_quorum_failures, 1);
    assert_eq!(cluster.counters().write_acks, 0);
    // This node has stored it, so the others must get it too.
    let hints = [1, 2].map(|node| cluster.hints().len_for(NodeIx(node)));
    assert_eq!(hints, [1, 1]);
}

#[test]
fn an_owner_that_neither_writes_where_we_read_nor_reads_where_we_write_does_not_count() {
    let others = Terms {
        reading: RosterId(1),
        also: RosterId(2),
    };
    for (action, good) in [
        (put(), Answer::Stored { holding: true }),
        (Action::Get, held(Version::at(NOW), HeldBody::Value(b"v"))),
    ] {
        let mut cluster = coordinator("n0", &view(3));
        let started = start(&mut cluster, action, Consistency::Quorum);
        answer_by(&mut cluster, 1, others, &good);
        answer_by(&mut cluster, 2, others, &good);
        assert_eq!(cluster.waiting(), 1, "it is asked again for a while");
        cluster.tick(UnixMs(NOW.0 + 1));
        // One has come to terms with us, and its next answer counts.
        answer(&mut cluster, 1, &good);
        answer(&mut cluster, 2, &good);
        let outcome = outcome_of(&mut cluster, started).unwrap();
        assert!(!outcome.starts_with("TooFewOwners"), "{outcome}");
    }
}
