//! Pipelines that mix reads, plain writes and changes of one key share their round trips, and keep their order.

use std::collections::{BTreeMap, BTreeSet};

use hypercache_data::clock::Version;
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::{Command, CommandId, Consistency, Fanout, ReplyTo};
use hypercache_data::hash::{CoreCount, CoreId};

use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::register::{Ask, Attempt, Came, is_linearizable};
use crate::seeds;
use crate::world::{action, came};

struct Pipelines {
    race: Race,
    read_level: Consistency,
    /// By the number of their first attempt.
    open: BTreeMap<usize, (Fanout, Vec<CommandId>)>,
}

impl Pipelines {
    fn new(seed: u64, read_level: Consistency) -> Self {
        let race = Race::new(seed, PROMISES_KEPT, [TURN_MS, 0][seed as usize % 2]);
        Self {
            race,
            read_level,
            open: BTreeMap::new(),
        }
    }

    fn choose_key(&mut self, number: usize) {
        self.race.key = format!("key-{number}").into_bytes();
        self.race.attempts.clear();
    }

    /// Requests of up to `kinds` kinds. A pipeline of few kinds alternates between them most often.
    fn choose(&mut self, count: usize, kinds: usize) -> Vec<Ask> {
        let (first, rng) = (self.race.attempts.len(), &mut self.race.rng);
        let kinds = Vec::from_iter((0..kinds).map(|_| rng.below(9)));
        let ask = |number| match kinds[rng.below(kinds.len())] {
            0 => Ask::Put(format!("v{number}."), Consistency::Quorum),
            1 => Ask::Delete(Consistency::Quorum),
            2 => Ask::Create(format!("v{number}.")),
            3 => Ask::Remove(Version::ZERO, "missing".to_owned()),
            4 | 5 => Ask::Append(format!("+{number}.")),
            _ => Ask::Read,
        };
        (first..first + count).map(ask).collect()
    }

    fn begin(&mut self, node: usize, asks: Vec<Ask>) {
        let (race, core) = (&mut self.race, CoreId::new(0));
        let (reply, mut fanout, mut ids) =
            (race.attempts.len(), Fanout::new(CoreCount::ONE), Vec::new());
        for ask in asks {
            let (action, level) = action(&ask);
            let level = if ask == Ask::Read {
                self.read_level
            } else {
                level
            };
            ids.push(fanout.add(core, Command::new(&race.key, action, level)));
            race.attempts.push(Attempt {
                node,
                key: 0,
                started: race.step,
                ended: u64::MAX,
                ask,
                came: Came::Unknown,
            });
        }
        let reply_to = ReplyTo {
            core,
            reply,
            served_by: core,
        };
        let returned = race.nodes[node].run(fanout.take(0).unwrap(), reply_to, race.now);
        race.returned.extend(returned.map(|batch| (reply, batch)));
        self.open.insert(reply, (fanout, ids));
    }

    fn collect(&mut self) -> Result<(), Broken> {
        self.race.collect();
        for (first, batch) in std::mem::take(&mut self.race.returned) {
            let (mut fanout, ids) = self.open.remove(&first).unwrap();
            fanout.put_back(batch);
            let attempts = &mut self.race.attempts[first..][..ids.len()];
            for (attempt, id) in attempts.iter_mut().zip(ids) {
                (attempt.came, attempt.ended) =
                    (came(fanout.outcome(id).unwrap().1), self.race.step);
            }
            if !is_in_order(attempts) {
                return Err(String::from_iter(
                    attempts.iter().map(|it| format!("\nout of order: {it}")),
                ));
            }
        }
        Ok(())
    }

    /// Moves all frames on in lockstep until the pipelines have ended. Returns the round trips.
    fn finish(&mut self, delivery: Delivery) -> Result<usize, Broken> {
        let mut hops = 0;
        self.collect()?;
        while !self.open.is_empty() {
            for (from, to) in Vec::from_iter(self.race.flights.keys().copied()) {
                self.race.move_on(from, to, delivery);
            }
            hops += 1;
            self.race.pass(if hops > 100 { 200 } else { 1 });
            self.collect()?;
        }
        Ok(hops / 2)
    }
}

/// Whether versions never fall within a pipeline, and no read has seen a write that follows it. Reads do not wait for reads.
fn is_in_order(pipeline: &[Attempt]) -> bool {
    let version = |it: &Attempt| match it.came {
        Came::Done(version) | Came::Seen(Some((_, version))) | Came::Unmet(Some(version)) => {
            Some(version)
        }
        _ => None,
    };
    let steps = pipeline.chunk_by(|one, next| one.ask == Ask::Read && next.ask == Ask::Read);
    let versions = steps.flat_map(|step| BTreeSet::from_iter(step.iter().filter_map(version)));
    let sees_later = |(index, attempt): (usize, &Attempt)| {
        let Came::Seen(Some((value, _))) = &attempt.came else {
            return false;
        };
        pipeline[index..].iter().any(|later| {
            matches!(&later.ask, Ask::Put(part, _) | Ask::Create(part) | Ask::Append(part) if value.contains(part))
        })
    };
    versions.is_sorted() && !pipeline.iter().enumerate().any(sees_later)
}

#[test]
fn fifty_requests_on_one_key_take_few_round_trips() {
    let mut pipelines = Pipelines::new(0, Consistency::One);
    for number in 0..300 {
        pipelines.choose_key(number);
        let asks = pipelines.choose(50, 2 + number % 7);
        pipelines.begin(number % NODES, asks.clone());
        let round_trips = pipelines.finish(Delivery::Arrives).unwrap();
        assert!(round_trips <= 7, "{round_trips} for {asks:?}");
        // Only their own order may explain the replies.
        for (attempt, step) in pipelines
            .race
            .attempts
            .iter_mut()
            .zip(pipelines.race.step..)
        {
            assert!(
                !matches!(attempt.came, Came::Refused | Came::Unknown),
                "{attempt}"
            );
            (attempt.started, attempt.ended) = (2 * step, 2 * step + 1);
        }
        is_linearizable(&Vec::from_iter(&pipelines.race.attempts)).unwrap();
    }
}

fn race(seed: u64) -> Result<(), Broken> {
    let mut pipelines = Pipelines::new(seed, Consistency::Linearizable);
    for number in 0..60 {
        pipelines.choose_key(number);
        while pipelines.race.attempts.len() < 20 || !pipelines.open.is_empty() {
            let race = &mut pipelines.race;
            race.step += 1;
            match race.rng.below(200) {
                0..20 if pipelines.open.len() < 3 && race.attempts.len() < 20 => {
                    // Few nodes, so that pipelines also meet in one queue.
                    let (node, count) = (race.rng.below(3), 1 + race.rng.below(5));
                    let asks = pipelines.choose(count, 4);
                    pipelines.begin(node, asks);
                }
                20..30 => race.repair(),
                30..33 => race.pass(30),
                33..36 => race.jump_clock(),
                36..39 if number % 2 == 0 => race.deliver(Delivery::Lost),
                _ => race.deliver(Delivery::Arrives),
            }
            pipelines.collect()?;
        }
        is_linearizable(&Vec::from_iter(&pipelines.race.attempts))?;
    }
    Ok(())
}

#[test]
fn racing_pipelines_are_linearizable_in_their_order() {
    for seed in seeds(30) {
        if let Err(broken) = race(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate racing_pipelines");
        }
    }
}

/// Three nodes that have seen the same version each send so many plain writes of one key.
fn contend(seed: u64, writes: usize) -> Result<(), Broken> {
    let mut pipelines = Pipelines::new(seed, Consistency::One);
    for number in 0..50 {
        pipelines.choose_key(number);
        pipelines.race.pass(100);
        let seen = Version::new(Version::at(pipelines.race.now).get() + 1_024).unwrap();
        for node in (number..number + 3).map(|it| it % NODES) {
            pipelines.race.nodes[node].local_mut().observe(seen);
            let put = |it| Ask::Put(format!("v{node}-{it}."), Consistency::Quorum);
            pipelines.begin(node, (0..writes).map(put).collect());
        }
        while !pipelines.open.is_empty() || !pipelines.race.flights.is_empty() {
            if pipelines.race.rng.below(100) == 0 {
                pipelines.race.pass(0);
            }
            pipelines.race.deliver(Delivery::Arrives);
            pipelines.collect()?;
        }
        let versions = Vec::from_iter(pipelines.race.attempts.iter().map(|it| match it.came {
            Came::Done(version) => version,
            _ => panic!("{it}"),
        }));
        let stored = BTreeSet::from_iter(versions.chunks(writes).map(<[_]>::last));
        let rises = |pipeline: &[Version]| pipeline.is_sorted_by(|a, b| a < b);
        if stored.len() < 3 || !versions.chunks(writes).all(rises) {
            return Err(format!("{versions:?}"));
        }
    }
    Ok(())
}

#[test]
fn contended_plain_writes_report_distinct_versions() {
    for seed in seeds(10) {
        for writes in [1, 3, 10] {
            assert_eq!(contend(seed, writes), Ok(()), "seed {seed}");
        }
    }
}

/// What a read at ONE between two writes returns through an owner that is being cut off.
fn read_while_cut_off(writes: [Ask; 2]) -> Came {
    let mut pipelines = Pipelines::new(0, Consistency::One);
    pipelines.choose_key(0);
    let (owner, [before, after]) = (pipelines.race.some_owner(), writes);
    pipelines.begin(owner, vec![Ask::Put("v".to_owned(), Consistency::All)]);
    pipelines.finish(Delivery::Arrives).unwrap();
    pipelines.begin(owner, vec![before, Ask::Read, after]);
    pipelines.finish(Delivery::Lost).unwrap();
    pipelines.race.attempts[2].came.clone()
}

#[test]
fn a_read_between_failed_writes_needs_no_quorum() {
    for first in [Ask::Create, Ask::Append] {
        for second in [Ask::Create, Ask::Append] {
            let came = read_while_cut_off([first("+a".to_owned()), second("+b".to_owned())]);
            assert!(
                matches!(&came, Came::Seen(Some((value, _))) if value == "v"),
                "{came:?}"
            );
        }
    }
}

#[test]
fn a_read_does_not_see_a_later_write_that_failed_before_any_answer() {
    for node in 0..NODES {
        let mut pipelines = Pipelines::new(0, Consistency::One);
        pipelines.choose_key(0);
        let [before, after] = ["a", "b"].map(|it| Ask::Put(it.to_owned(), Consistency::Quorum));
        pipelines.begin(node, vec![before, Ask::Read, after]);
        pipelines.collect().unwrap();
        for (from, to) in Vec::from_iter(pipelines.race.flights.keys().copied().take(2)) {
            pipelines.race.move_on(from, to, Delivery::Lost);
        }
        pipelines.finish(Delivery::Arrives).unwrap();
    }
}

/// Cuts all links while two owners compete for a key.
fn cut_off_race(seed: u64) -> Result<(), Broken> {
    let mut pipelines = Pipelines::new(seed, Consistency::One);
    pipelines.choose_key(0);
    for number in 0..2 {
        let owner = pipelines.race.some_owner();
        let [before, after] = ["a", "b"].map(|it| Ask::Append(format!("+{it}{number}.")));
        pipelines.begin(owner, vec![before, Ask::Read, after]);
    }
    for _ in 0..pipelines.race.rng.below(30) {
        pipelines.collect()?;
        pipelines.race.deliver(Delivery::Arrives);
    }
    pipelines.finish(Delivery::Lost).map(drop)
}

#[test]
fn a_read_never_sees_a_later_write_with_an_unknown_outcome() {
    for seed in seeds(300) {
        assert_eq!(cut_off_race(seed), Ok(()), "seed {seed}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_pipelines_are_found() {
    use hypercache_data::mutation::Mutation;

    use crate::planted::is_found;

    assert!(is_found(Mutation::OvertakeRead, 20, race));
    assert!(is_found(Mutation::RepeatOvertakenRead, 300, cut_off_race));
    assert!(is_found(Mutation::AnswerOvertakenRead, 300, cut_off_race));
}
