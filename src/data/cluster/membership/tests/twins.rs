//! Several processes under one id.

use super::*;

/// How long an address may be silent before its process is taken to be gone.
const SILENT_MS: u64 = 2 * HEARTBEAT_MS;

const TWIN: &str = "twin:7000";

/// A cluster of four, and another process that starts under the id of the last one.
fn start_twin(net: &mut Net) {
    net.start(CONFIG, identity_at("n3", TWIN), &["n0:7000"]);
}

fn all_know(net: &Net, address: &str) -> bool {
    let knows = |observer: usize| {
        let member = find(net.machine(observer), "n3").unwrap();
        member.state == State::Alive && *member.identity.peer_address == *address
    };
    (0..3).all(knows)
}

#[test]
fn a_newcomer_under_the_id_of_a_member_ends_and_the_member_keeps_its_place() {
    let mut net = Net::joined(4, CONFIG);
    let before = find(net.machine(0), "n3").unwrap().clone();
    start_twin(&mut net);
    let took_ms = net.run_until(HEARTBEAT_MS, |net| {
        assert_eq!(find(net.machine(0), "n3"), Some(&before));
        !net.gave_way.is_empty()
    });
    assert!(took_ms <= 10 * LATENCY_MS, "{took_ms}");
    assert_eq!(net.gave_way, [arc(TWIN)]);
    net.run(10 * HEARTBEAT_MS);
    assert!(net.all_alive(4) && all_know(&net, "n3:7000"));
    // The one that was asked for its cluster, and the one that has the id.
    let counted = (0..4).map(|index| net.machine(index).counters().id_conflicts);
    assert_eq!(counted.collect::<Vec<_>>(), [1, 0, 0, 1]);
}

#[test]
fn a_machine_that_is_gone_is_waited_for_but_not_for_long() {
    let mut net = Net::joined(4, CONFIG);
    net.crash(3);
    // Nobody says that nobody listens there.
    net.cut(|_, to| to == "n3:7000");
    start_twin(&mut net);
    let took_ms = net.run_until(2 * SILENT_MS, |net| all_know(net, TWIN));
    assert!((SILENT_MS..=SILENT_MS + HEARTBEAT_MS / 2).contains(&took_ms));
}

#[test]
fn of_processes_that_start_at_once_under_one_id_the_oldest_stays() {
    let addresses = ["a:7000", "b:7000", "c:7000"];
    let mut net = Net::new(1);
    for address in addresses {
        net.start(CONFIG, identity_at("n", address), &addresses);
    }
    net.run(HEARTBEAT_MS);
    let oldest = addresses.iter().min_by_key(|address| process_at(address));
    assert_eq!(
        net.nodes.keys().map(|left| &**left).collect::<Vec<_>>(),
        [*oldest.unwrap()]
    );
    let free = addresses.iter().find(|&it| Some(it) != oldest).unwrap();
    net.start(CONFIG, identity_at("other", free), &addresses);
    net.run(2 * CONFIG.join_timeout_ms);
    assert!(net.at(oldest.unwrap()).joined());
}

#[test]
fn one_that_hung_or_was_cut_off_while_another_took_its_place_ends() {
    for hangs in [true, false] {
        let mut net = Net::joined(4, CONFIG);
        net.node(3).stopped = hangs;
        if !hangs {
            net.cut(|from, to| (from == "n3:7000") != (to == "n3:7000"));
        }
        start_twin(&mut net);
        net.run_until(2 * SILENT_MS, |net| all_know(net, TWIN));
        net.run(5 * HEARTBEAT_MS);
        net.node(3).stopped = false;
        net.heal();
        net.run_until(6 * HEARTBEAT_MS, |net| !net.gave_way.is_empty());
        net.run(10 * HEARTBEAT_MS);
        assert_eq!(net.gave_way, [arc("n3:7000")]);
        assert!(all_know(&net, TWIN));
    }
}

/// Whatever hides them from each other and for how long, and whichever is heard by whom.
#[test]
#[ignore = "slow"]
fn of_two_processes_one_ends_and_never_both() {
    for seed in 0..200 {
        let mut net = Net::joined(4, CONFIG);
        let mut chance = Rng::new(seed);
        net.loss_percent = chance.below(30);
        start_twin(&mut net);
        for _ in 0..chance.below(6) {
            let cuts = chance.next_u64();
            net.cut(move |from, to| {
                let pair =
                    xxhash_rust::xxh3::xxh3_64_with_seed(format!("{from}>{to}").as_bytes(), cuts);
                pair.is_multiple_of(3)
            });
            for address in [TWIN, "n3:7000"] {
                if let Some(node) = net.nodes.get_mut(address) {
                    node.stopped = chance.below(4) == 0;
                }
            }
            net.run(chance.below(5_000) as u64);
        }
        net.loss_percent = 0;
        net.heal();
        net.nodes.values_mut().for_each(|node| node.stopped = false);
        net.run(40 * HEARTBEAT_MS);
        assert_eq!(net.gave_way.len(), 1, "seed {seed}: {:?}", net.gave_way);
        assert!((0..3).all(|index| net.state(index, "n3") == Some(State::Alive)));
    }
}

/// One that asks for its cluster, and another process of its id that is a member.
fn newcomer() -> (Membership, Message) {
    let me = identity_at("a", "new:7000");
    let mut newcomer = Membership::new(CONFIG, me, START_MS, vec![seed("b:7000")], START_MS);
    drain(&mut newcomer);
    (newcomer, ping(identity("a"), 5))
}

fn ends(machine: &mut Membership) -> bool {
    let gives_way = |action: &Action| matches!(action, Action::GiveWay { .. });
    drain(machine).iter().any(gives_way)
}

#[test]
fn a_request_may_be_older_than_its_senders_death_and_an_answer_is_not() {
    let (mut newcomer, request) = newcomer();
    let answer = hear(&mut newcomer, request.clone()).unwrap();
    assert_eq!((answer.kind, answer.incarnation), (Kind::Ack, NEWCOMER));
    assert_eq!(sent_to(&mut newcomer, "a").len(), 1, "it is asked");
    hear(
        &mut newcomer,
        Message {
            kind: Kind::Ack,
            ..request
        },
    );
    assert!(ends(&mut newcomer));
    newcomer.tick(START_MS + HEARTBEAT_MS, &mut Rng::new(1));
    assert_eq!(drain(&mut newcomer), [], "it does nothing more");
}

#[test]
fn one_that_says_goodbye_is_not_waited_for() {
    let (mut newcomer, request) = newcomer();
    hear(&mut newcomer, request.clone());
    assert!(newcomer.conflicts.asks_rival());
    hear(
        &mut newcomer,
        Message {
            kind: Kind::Away,
            ..request
        },
    );
    assert!(!newcomer.conflicts.asks_rival() && !ends(&mut newcomer));
}
