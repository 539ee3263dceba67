use std::collections::BTreeSet;

use super::*;
use crate::commands::waypoints::RoughKeys;
use crate::commands::{Action, Change, Condition, Consistency};
use crate::hash::splitmix64;

const CORE: CoreId = CoreId::new(0);

fn schedule() -> Schedule {
    Schedule::like(&Fanout::new(CoreCount::ONE))
}

fn change() -> Action<'static> {
    Action::Change(Condition::Any, Change::Touch { expires_at: None })
}

fn add(schedule: &mut Schedule, key: &str, action: Action<'_>) -> CommandId {
    let command = Command::new(key.as_bytes(), action, Consistency::One);
    schedule.add(CORE, &command, None, (order_of(&command), false))
}

fn order_of(command: &Command<'_>) -> Order {
    match command.action.deletes() {
        true => Order::Deletion,
        false => Order::Plain,
    }
}

fn hash(key: &str) -> KeyHash {
    KeyHash::of(key.as_bytes())
}

/// Starts all that may start, then ends all that has started, and so on. Returns how often.
fn waves(schedule: &mut Schedule) -> usize {
    for count in 0.. {
        let started = Vec::from_iter(std::iter::from_fn(|| schedule.next_start()));
        if started.is_empty() {
            return count;
        }
        for start in started {
            match start {
                Start::Batch(batch) => schedule.put_back(batch),
                Start::Job(job) | Start::Check(job) => schedule.end_job(job),
                Start::Turn(_) => {}
            }
        }
    }
    unreachable!()
}

fn answer(schedule: &mut Schedule, mut id: CommandId) {
    assert!(schedule.has_outcome(&mut id));
    schedule.answered(id);
}

fn next_work(schedule: &mut Schedule) -> Option<Start> {
    std::iter::from_fn(|| schedule.next_start())
        .find(|it| matches!(it, Start::Batch(_) | Start::Job(_)))
}

fn take_batch(schedule: &mut Schedule) -> Box<Batch> {
    match next_work(schedule) {
        Some(Start::Batch(batch)) => batch,
        other => panic!("{other:?}"),
    }
}

#[test]
fn chains_on_different_keys_share_their_waves() {
    let mut schedule = schedule();
    for key in (0..50).map(|number| number.to_string()) {
        add(&mut schedule, &key, change());
        add(&mut schedule, &key, Action::Get);
        schedule.add_job(
            &Footprint::Keys(vec![hash(&key)], Access::Write),
            Order::default(),
        );
        schedule.add_job(&Footprint::Message, Order::default());
    }
    // Two for each key, and one for all messages.
    assert_eq!(waves(&mut schedule), 3);
}

#[test]
fn writes_behind_their_leaders_share_one_wave() {
    let mut schedule = schedule();
    for key in (0..50).map(|number| number.to_string()) {
        let footprint = Footprint::Keys(vec![hash(&key)], Access::Write);
        schedule.add_job(&footprint, Order::Exclusive);
        add(&mut schedule, &format!("lock{key}"), change());
    }
    (0..50).for_each(|_| _ = add(&mut schedule, "hot", change()));
    assert_eq!(waves(&mut schedule), 2);
}

/// The waves of `count` rounds of requests, in which `#` stands for the round's number. `+` writes a key, `-` deletes
/// it, `?` reads it, and `*` deletes it and another.
fn waves_of(round: &str, count: usize) -> usize {
    let mut schedule = schedule();
    for number in 0..count {
        for request in round.replace('#', &number.to_string()).split(' ') {
            match request.split_at(1) {
                ("+", key) => _ = add(&mut schedule, key, change()),
                ("-", key) => _ = add(&mut schedule, key, Action::Delete),
                ("?", key) => _ = add(&mut schedule, key, Action::Get),
                (_, key) => {
                    let footprint = Footprint::Keys(vec![hash(key), hash(request)], Access::Write);
                    schedule.add_job(&footprint, Order::Deletion);
                }
            }
        }
    }
    waves(&mut schedule)
}

#[test]
fn a_deletion_waits_only_for_earlier_writes() {
    for (requests, waves) in [
        ("+data -lock", 2),
        ("+data +lock -lock", 2),
        ("+data *lock", 2),
        ("+data *a *b *c *lock", 2),
        ("+data -lock +lock", 2),
        ("-data +data -lock", 2),
        ("*data +flag", 1),
        ("+data *old +flag -lock", 2),
        ("+lock -lock +lock -lock", 1),
        ("-a -b +c", 1),
    ] {
        assert_eq!(waves_of(requests, 1), waves, "{requests}");
    }
}

#[test]
fn alternating_writes_and_deletions_take_a_few_waves() {
    for (round, waves_max) in [
        ("+a# -b#", 2),
        ("+a# -a#", 2),
        ("+lock +a# -lock", 2),
        ("-a# +a#", 4),
        ("-a# -b# +a# +b#", 4),
        ("-a# +a# -b#", 4),
        ("+a -a +b -b", 6),
        ("+a -a ?a -a +b -b ?b", 8),
        ("-a# ?a# +a#", 4),
        ("+a# *b#", 6),
        ("*a# +a#", 6),
    ] {
        let waves = waves_of(round, 60);
        assert!(waves <= waves_max, "{round}: {waves}");
    }
}

#[test]
fn random_mixes_of_a_thousand_commands_take_a_few_waves() {
    for keys in [2, 20, 200, 2_000] {
        let requests = (0..1_000).map(splitmix64).map(|random| {
            let kind = ["?", "?", "+", "+", "-"][random as usize % 5];
            format!("{kind}{}", (random >> 32) % keys)
        });
        let waves = waves_of(&Vec::from_iter(requests).join(" "), 1);
        assert!(waves <= 16, "{keys} keys: {waves}");
    }
}

/// Each command's key is its number, and its hash that of one of a few keys. In odd seeds, a third of those are strict.
#[test]
fn a_random_write_that_overtakes_has_a_waypoint_until_those_requests_have_ended() {
    let mut overtaken = 0;
    for mut seed in 0..600 {
        let (name, keys) = (format!("seed {seed}"), [3, 12, 60][seed as usize % 3]);
        let strict = (0..keys * (seed as usize % 2)).step_by(3);
        let strict = strict.map(|it| RoughKeys::of(hash(&it.to_string())));
        let strict = strict.fold(RoughKeys::NONE, RoughKeys::with);
        let mut random = |below: usize| {
            seed = splitmix64(seed);
            seed as usize % below
        };
        let (mut schedule, mut running) = (schedule(), Vec::<Box<Batch>>::new());
        let mut news = schedule.pool.take(CORE, 0);
        news.strict_keys = Some(strict);
        schedule.pool.keep(news);
        let mut waypoints = Vec::<(Waypoint, usize)>::new();
        let (mut requests, mut ids, mut ended) = (Vec::new(), Vec::new(), BTreeSet::new());
        let number_of = |key: &[u8]| usize::from_le_bytes(key.try_into().unwrap());
        while requests.len() < 100 || !running.is_empty() {
            for _ in 0..random(12) * usize::from(requests.len() < 100) {
                let (key, hash) = (
                    requests.len().to_le_bytes(),
                    hash(&random(keys).to_string()),
                );
                let action = match random(7) {
                    0 => Action::Get,
                    1..=3 => Action::Delete,
                    _ => change(),
                };
                requests.push((hash, action.deletes(), !action.reads() && !action.deletes()));
                let command = Command::new(&key, action, Consistency::One);
                let order = (order_of(&command), false);
                ids.push(schedule.add(CORE, &Command { hash, ..command }, None, order));
            }
            if !running.is_empty() && random(2) > 0 {
                let mut batch = running.swap_remove(random(running.len()));
                for index in 0..batch.len() {
                    if !batch.is_finished(index) {
                        assert!(ended.insert(number_of(batch.command(index).key)), "{name}");
                        batch.finish(index, Outcome::NotANumber);
                    }
                }
                schedule.put_back(batch);
            }
            while let Some(Start::Batch(batch)) = next_work(&mut schedule) {
                let mut before = Vec::new();
                for index in (0..batch.len()).filter(|&it| !batch.is_finished(it)) {
                    let number = number_of(batch.command(index).key);
                    let (hash, deletes, writes) = requests[number];
                    for open in (0..number).filter(|it| !ended.contains(it)) {
                        let earlier = requests[open];
                        let may_overlap = match earlier.0 == hash {
                            true => {
                                before.contains(&open)
                                    || !(deletes || writes || earlier.1 || earlier.2)
                            }
                            false if deletes || writes => {
                                waypoints.extend(batch.waypoint.clone().map(|it| (it, open)));
                                batch.waypoint.is_some() && !strict.may_have(hash)
                            }
                            false => true,
                        };
                        assert!(may_overlap, "{name}: {number} overtakes {open}");
                    }
                    before.push(number);
                }
                running.push(batch);
            }
            let is_early = |it: &(Waypoint, usize)| it.0.is_passed() && !ended.contains(&it.1);
            assert!(!waypoints.iter().any(is_early), "{name}");
        }
        assert!(waypoints.iter().all(|it| it.0.is_passed()), "{name}");
        overtaken += waypoints.len();
        for (number, mut id) in ids.into_iter().enumerate() {
            assert!(schedule.has_outcome(&mut id), "{name}");
            let outcome = schedule.outcome(id);
            let is_own =
                matches!(outcome, Some((key, Outcome::NotANumber)) if number_of(key) == number);
            assert!(is_own, "{name}");
            schedule.answered(id);
        }
        assert!(
            schedule.entries.is_empty() && schedule.bytes() == 0,
            "{name}"
        );
    }
    assert!(overtaken > 1_000, "{overtaken}");
}

#[test]
fn changes_of_a_busy_key_share_the_next_batch() {
    let mut schedule = schedule();
    add(&mut schedule, "hot", change());
    let first = take_batch(&mut schedule);
    for _ in 0..100 {
        add(&mut schedule, "hot", change());
        assert!(schedule.next_start().is_none());
    }
    schedule.put_back(first);
    assert_eq!(take_batch(&mut schedule).len(), 100);
}

#[test]
fn a_chain_that_was_put_off_is_sent_again_before_later_commands() {
    let mut schedule = schedule();
    let script = Command::new(b"hot", change(), Consistency::Quorum);
    let mut ids = vec![schedule.add(CORE, &script, None, (Order::Plain, true))];
    ids.extend(["other", "hot"].map(|key| add(&mut schedule, key, Action::Get)));
    let mut batch = take_batch(&mut schedule);
    ids.push(add(&mut schedule, "hot", Action::Delete));
    batch.finish(0, Outcome::PutOff);
    assert!(!batch.is_finished(1) && batch.is_finished(2));
    schedule.put_back(batch);
    assert!(matches!(next_work(&mut schedule), Some(Start::Job(link)) if link == ids[0].entry()));
    schedule.end_link(ids[0].entry());

    let again = take_batch(&mut schedule);
    assert!(
        again.len() == 2 && again.command(1).action.reads() && next_work(&mut schedule).is_none()
    );
    schedule.put_back(again);
    waves(&mut schedule);
    ids.into_iter().for_each(|it| answer(&mut schedule, it));
    assert!(schedule.entries.is_empty() && schedule.bytes() == 0);
}

#[test]
fn a_check_holds_up_only_the_writes_of_its_keys() {
    // The key `here` was answered at once.
    for (key, action, waves_expected) in [
        ("here", change(), 3),
        ("there", change(), 3),
        ("there", Action::Get, 2),
        ("other", change(), 2),
    ] {
        let mut schedule = schedule();
        let read = add(&mut schedule, "there", Action::Get);
        schedule.add_check([read].into_iter(), &[hash("here"), hash("there")]);
        let next = add(&mut schedule, key, action);
        assert_eq!(waves(&mut schedule), waves_expected, "{key}");
        [read, next]
            .into_iter()
            .for_each(|it| answer(&mut schedule, it));
        assert!(schedule.entries.is_empty() && schedule.unclaimed.is_empty());
    }
}

fn lock() -> Action<'static> {
    Action::put_if(
        Condition::Absent,
        crate::store::ValueIn::Bytes(b"1"),
        None,
        None,
    )
}

#[test]
fn reads_wait_for_an_earlier_attempt_to_lock() {
    let mut schedule = schedule();
    add(&mut schedule, "lock", lock());
    assert!(schedule.uses(hash("stock")));
    add(&mut schedule, "stock", Action::Get);
    let read = Footprint::Keys(vec![hash("other")], Access::Read);
    schedule.add_job(&read, Order::default());
    let first = take_batch(&mut schedule);
    assert_eq!(first.len(), 1);
    assert!(next_work(&mut schedule).is_none());
    schedule.put_back(first);
    assert_eq!(waves(&mut schedule), 1);
    assert!(!schedule.uses(hash("stock")));
}

#[test]
fn alternating_reads_and_locks_take_few_waves() {
    for (same_key, expected) in [(false, 2), (true, 4)] {
        let mut schedule = schedule();
        for key in (0..50).map(|number| number.to_string()) {
            add(
                &mut schedule,
                if same_key { &key } else { "stock" },
                Action::Get,
            );
            add(&mut schedule, &key, lock());
        }
        assert_eq!(waves(&mut schedule), expected);
    }
}

#[test]
fn all_later_requests_wait_for_a_job_on_any_key() {
    let mut schedule = schedule();
    add(&mut schedule, "a", change());
    let job = schedule.add_job(&Footprint::AnyKey { is_shared: true }, Order::Exclusive);
    assert!(schedule.uses(hash("other")));
    add(&mut schedule, "a", change());
    add(&mut schedule, "other", Action::Get);
    schedule.add_job(
        &Footprint::Keys(vec![hash("b")], Access::Read),
        Order::default(),
    );
    let first = take_batch(&mut schedule);
    assert_eq!(first.len(), 1);
    schedule.put_back(first);
    assert!(matches!(next_work(&mut schedule), Some(Start::Job(it)) if it == job));
    assert!(next_work(&mut schedule).is_none());
    schedule.end_job(job);
    assert_eq!(waves(&mut schedule), 1);
    assert!(!schedule.uses(hash("other")));
}

#[test]
fn a_write_follows_the_reads_of_its_key_that_had_no_claims() {
    assert_eq!(waves_of("?a ?a ?b +a", 1), 1);
    let mut schedule = schedule();
    add(&mut schedule, "hot", Action::Get);
    let away = take_batch(&mut schedule);
    add(&mut schedule, "hot", change());
    assert!(next_work(&mut schedule).is_none());
    schedule.put_back(away);
    take_batch(&mut schedule);
}

#[test]
fn reads_wait_for_no_read() {
    let mut schedule = schedule();
    add(&mut schedule, "hot", Action::Get);
    let _away = take_batch(&mut schedule);
    schedule.claim_for_reads();
    assert!(schedule.uses(hash("hot")) && !schedule.uses(hash("other")));
    add(&mut schedule, "hot", Action::Get);
    take_batch(&mut schedule);
}

#[test]
fn a_read_without_memory_is_repeated_before_a_later_write() {
    let mut schedule = schedule();
    let [written, unwritten] = ["a", "b"].map(|key| add(&mut schedule, key, Action::Get));
    let mut batch = take_batch(&mut schedule);
    add(&mut schedule, "a", Action::Delete);
    (0..2).for_each(|index| batch.finish(index, Outcome::OverBudget));
    schedule.put_back(batch);

    let mut again = take_batch(&mut schedule);
    assert!(!again.is_finished(0) && again.is_finished(1) && schedule.next_start().is_none());
    again.finish(0, Outcome::Missing);
    schedule.put_back(again);
    assert!(schedule.postponed(written).is_none() && schedule.postponed(unwritten).is_some());
    schedule.answered(unwritten);
    assert!(!schedule.has_postponed());
}

/// A request as the test knows it.
struct Request {
    entry: EntryId,
    /// The entry with which it starts: for a link, its batch.
    carrier: EntryId,
    command: Option<CommandId>,
    keys: Vec<KeyHash>,
    access: Access,
    is_message: bool,
    order: Order,
}

impl Request {
    fn uses(&self, hash: KeyHash) -> bool {
        self.keys.contains(&hash)
    }

    fn shares_batch_and_key_with(&self, other: &Self) -> bool {
        self.carrier == other.carrier && self.keys == other.keys
    }

    /// Whether it may start before `earlier` has ended.
    fn may_overlap(&self, earlier: &Self) -> bool {
        if self.is_message {
            return earlier.is_message;
        }
        if self.shares_batch_and_key_with(earlier) {
            return true;
        }
        let follows_exclusive = self.access == Access::Write && self.order != Order::Exclusive;
        if follows_exclusive && earlier.order == Order::Exclusive && !earlier.is_message {
            return false;
        }
        let meets = |one: &Self, other: &Self| one.keys.iter().any(|&key| other.uses(key));
        if !meets(self, earlier) && !meets(earlier, self) {
            return true;
        }
        // The coordinator keeps the order within a batch.
        self.access == earlier.access && self.access != Access::Write
            || self.carrier == earlier.carrier
    }
}

fn add_random(schedule: &mut Schedule, random: &mut impl FnMut(usize) -> usize) -> Request {
    // Two keys of each of three partitions.
    let key = |number: usize| KeyHash(hash(&(number / 2).to_string()).0 ^ (number as u64 % 2));
    let (first, second, kind) = (key(random(6)), key(random(6)), random(12));
    let footprint = match kind {
        0 => Footprint::Message,
        1 => Footprint::Keys(vec![first, second], Access::Read),
        2 => Footprint::Keys(vec![first, second], Access::Write),

        6..=8 => Footprint::Keys(vec![first], Access::Read),
        _ => Footprint::Keys(vec![first], Access::Write),
    };
    let action = match kind {
        0..=2 | 5 => None,
        6..=8 => Some(Action::Get),
        _ => Some(change()),
    };
    let order = match random(6) {
        0..3 if action.is_none() => Order::Exclusive,
        0 => Order::Deletion,
        1 => Order::Release,
        _ => Order::Plain,
    };
    let command = action.map(|action| {
        let command = Command::new(b"", action, Consistency::One);
        schedule.add(
            CORE,
            &Command {
                hash: first,
                ..command
            },
            None,
            (order, matches!(kind, 3 | 4)),
        )
    });
    let entry = command.map_or_else(
        || schedule.add_job(&footprint, order),
        |it| EntryId(it.slot),
    );
    let (keys, access) = match footprint {
        Footprint::Message | Footprint::Chore => (Vec::new(), Access::Write),
        Footprint::Keys(keys, access) => (keys, access),
        Footprint::Shared(keys) => (keys, Access::Write),
        Footprint::AnyKey { .. } => unreachable!("no kind has it"),
    };
    Request {
        entry,
        carrier: schedule.linked(entry).map_or(entry, CommandId::entry),
        command,
        keys,
        access,
        is_message: kind == 0,
        order,
    }
}

#[test]
fn random_requests_keep_their_orders_and_all_end() {
    for mut seed in 0..900 {
        let name = format!("seed {seed}");
        let mut random = |below: usize| {
            seed = splitmix64(seed);
            seed as usize % below
        };
        let (mut schedule, mut requests) = (schedule(), Vec::<Request>::new());
        let (mut running, mut ended) = (Vec::new(), BTreeSet::new());
        while requests.len() < 80 || !running.is_empty() {
            for _ in 0..random(6) * usize::from(requests.len() < 80) {
                requests.push(add_random(&mut schedule, &mut random));
            }
            if !running.is_empty() && random(3) > 0 {
                let (entry, batch) = running.swap_remove(random(running.len()));
                ended.insert(entry);
                match batch {
                    Some(batch) => schedule.put_back(batch),
                    None => schedule.end_job(entry),
                }
            }
            while let Some(start) = schedule.next_start() {
                let (entry, batch, is_turn) = match start {
                    Start::Batch(batch) => (EntryId(batch.slot), Some(batch), false),
                    Start::Job(job) | Start::Check(job) => (job, None, false),
                    Start::Turn(job) => (job, None, true),
                };
                for (index, request) in requests
                    .iter()
                    .enumerate()
                    .filter(|it| [it.1.entry, it.1.carrier].contains(&entry))
                {
                    let mut open = requests[..index]
                        .iter()
                        .filter(|it| !ended.contains(&it.entry));
                    assert!(open.all(|it| !is_turn && request.may_overlap(it)), "{name}");
                }
                running.extend((!is_turn).then_some((entry, batch)));
            }
        }
        assert!(
            requests.iter().all(|it| ended.contains(&it.entry)),
            "{name}"
        );
        (requests.iter().flat_map(|it| it.command)).for_each(|it| answer(&mut schedule, it));
        assert!(
            schedule.entries.is_empty() && schedule.bytes() == 0,
            "{name}"
        );
    }
}
