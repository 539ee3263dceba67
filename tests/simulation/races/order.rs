//! A pipeline's order across keys, with real schedules: once a reply has shown a write, the earlier commands of its connection
//! have ended. A transaction that sees a write also sees those. Nobody waits for a timeout.

use std::sync::{Arc, Mutex};

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::change::Present;
use hypercache_data::commands::route::SPARE_RECORD;
use hypercache_data::commands::schedule::{Access, EntryId, Footprint, Order, Start};
use hypercache_data::commands::transaction::{self, Transact, Writes};
use hypercache_data::commands::waypoints::Met;
use hypercache_data::commands::{
    Batch, Command, CommandId, Consistency, Fanout, Outcome, ReplyTo, Schedule,
};
use hypercache_data::hash::{CoreCount, CoreId, KeyHash};

use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::register::Ask;
use crate::seeds;
use crate::world::action;

const CORE: CoreId = CoreId::new(0);
const CLIENTS: usize = 4;
/// Half of the peer timeout.
const WAIT_MS_MAX: u64 = 4_000;

/// Anybody appends to the first two keys, and overwrites the third. The fourth is deleted once, and the fifth stored once.
const LOGS: [usize; 2] = [0, 1];
const PLAIN: usize = 2;
const DELETED: usize = 3;
const STORED: usize = 4;

/// A client, and the index of one of its requests.
type Id = (usize, usize);

fn text((client, index): Id) -> String {
    format!("{client}.{index};")
}

fn ids(value: &[u8]) -> Vec<Id> {
    let parts = str::from_utf8(value).unwrap().split_terminator(';');
    let parts = parts.filter_map(|it| it.split_once('.'));
    parts
        .map(|(client, index)| (client.parse().unwrap(), index.parse().unwrap()))
        .collect()
}

/// Reads both logs.
#[derive(Debug)]
struct ReadLogs([Vec<u8>; 2], Mutex<Vec<Id>>);

impl Transact for ReadLogs {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.0.iter().for_each(|key| visit(key, true));
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let seen = items.iter().flatten().flat_map(|it| ids(it.value));
        *self.1.lock().unwrap() = seen.collect();
        Some(Writes::new())
    }

    fn only_reads(&self) -> bool {
        true
    }

    fn heeds_waypoints(&self) -> bool {
        true
    }
}

#[derive(Debug)]
enum Work {
    Command(CommandId),
    Job(EntryId, Arc<ReadLogs>, Consistency),
}

#[derive(Debug)]
struct Request {
    key: usize,
    ask: Ask,
    work: Work,
    /// The step and the time at which it was sent, and the step at which it ended.
    sent: (u64, UnixMs),
    ended: u64,
}

/// What a reply has shown, and by which step the commands before those writes must have ended.
enum Shown {
    Writes(Vec<Id>),
    /// So many bytes of a log.
    Log(usize, usize),
    /// The only write of this key.
    Key(usize),
}

struct Client {
    node: usize,
    schedule: Schedule,
    requests: Vec<Request>,
    answered: usize,
    waits: Vec<(EntryId, Vec<Met>)>,
    /// The transaction that has its turn.
    job: Option<Running>,
}

struct Running {
    request: usize,
    fanout: Fanout,
    asked: Option<CommandId>,
    awaited: Vec<Met>,
    tries: usize,
}

struct Pipelines {
    race: Race,
    history: usize,
    clients: Vec<Client>,
    shown: Vec<(Id, Shown, u64)>,
    most_tries: usize,
    /// A client whose connection does not get on, as if it read no replies.
    stalled: Option<usize>,
}

impl Pipelines {
    fn new(seed: u64) -> Self {
        let mut race =
            Race::of_empty_nodes([NODES, 3][seed as usize % 2], seed, PROMISES_KEPT, TURN_MS);
        race.bootstrap();
        Self {
            race,
            history: 0,
            clients: Vec::new(),
            shown: Vec::new(),
            most_tries: 0,
            stalled: None,
        }
    }

    fn key(&self, key: usize) -> Vec<u8> {
        format!("key-{}-{key}", self.history).into_bytes()
    }

    fn begin_history(&mut self) -> Result<(), Broken> {
        self.history += 1;
        self.clients.clear();
        for _ in 0..CLIENTS {
            self.clients.push(Client {
                node: self.race.rng.below(self.race.nodes.len()),
                schedule: Schedule::like(&Fanout::new(CoreCount::ONE)),
                requests: Vec::new(),
                answered: 0,
                waits: Vec::new(),
                job: None,
            });
        }
        self.send(0, DELETED, Ask::Put("first".to_owned(), Consistency::All));
        self.finish()?;
        self.shown.clear();
        Ok(())
    }

    fn next_text(&self, client: usize) -> String {
        text((client, self.clients[client].requests.len()))
    }

    fn push(&mut self, client: usize, key: usize, ask: Ask, work: Work) {
        self.clients[client].requests.push(Request {
            key,
            ask,
            work,
            sent: (self.race.step, self.race.now),
            ended: u64::MAX,
        });
    }

    fn send(&mut self, client: usize, key: usize, ask: Ask) {
        let (name, (action, level)) = (self.key(key), action(&ask));
        let level = if ask == Ask::Read {
            Consistency::One
        } else {
            level
        };
        // A deletion that waited for the writes before it would seldom need its waypoint.
        let command = Command::new(&name, action, level);
        let id = (self.clients[client].schedule).add(CORE, &command, None, (Order::Plain, false));
        self.push(client, key, ask, Work::Command(id));
    }

    fn append(&mut self, client: usize, log: usize) {
        self.send(client, log, Ask::Append(self.next_text(client)));
    }

    fn transact(&mut self, client: usize) {
        let keys = LOGS.map(|it| self.key(it));
        let footprint = Footprint::Keys(
            keys.iter().map(|it| KeyHash::of(it)).collect(),
            Access::Write,
        );
        let entry = (self.clients[client].schedule).add_job(&footprint, Order::Exclusive);
        let level = [Consistency::One, Consistency::Linearizable][self.race.rng.below(2)];
        let work = Work::Job(entry, Arc::new(ReadLogs(keys, Mutex::default())), level);
        self.push(client, 0, Ask::Read, work);
    }

    fn writes_of(&self, key: usize) -> impl Iterator<Item = Id> {
        let all = self.clients.iter().enumerate();
        let all = all.flat_map(|(client, it)| (0..it.requests.len()).map(move |at| (client, at)));
        all.filter(move |&(client, at)| {
            let request = &self.clients[client].requests[at];
            let is_write = !matches!(request.ask, Ask::Read | Ask::Remove(..));
            request.key == key && is_write && (client, at) != (0, 0)
        })
    }

    fn send_any(&mut self, client: usize) {
        let (kind, text) = (self.race.rng.below(16), self.next_text(client));
        let is_first = |key| self.writes_of(key).next().is_none();
        match kind {
            0..4 => self.append(client, LOGS[kind % 2]),
            4 | 5 => self.send(client, PLAIN, Ask::Put(text, Consistency::Quorum)),
            6 if is_first(DELETED) => self.send(client, DELETED, Ask::Delete(Consistency::Quorum)),
            7 if is_first(STORED) => self.send(client, STORED, Ask::Put(text, Consistency::Quorum)),
            // It never has this version.
            6..9 => self.send(client, STORED, Ask::Remove(Default::default(), text)),
            9 => self.transact(client),
            _ => {
                let key = self.race.rng.below(5);
                self.send(client, key, Ask::Read);
            }
        }
    }

    fn run(&mut self, client: usize, is_of_job: bool, batch: Box<Batch>) {
        let (reply, race) = (2 * client + usize::from(is_of_job), &mut self.race);
        let reply_to = ReplyTo {
            core: CORE,
            reply,
            served_by: CORE,
        };
        let returned = race.nodes[self.clients[client].node].run(batch, reply_to, race.now);
        race.returned.extend(returned.map(|batch| (reply, batch)));
    }

    fn take_returned(&mut self) {
        self.race.collect();
        for (reply, mut batch) in std::mem::take(&mut self.race.returned) {
            let client = &mut self.clients[reply / 2];
            if let Some(job) = client.job.as_mut().filter(|_| reply % 2 == 1) {
                job.fanout.put_back(batch);
                continue;
            }
            let entry = batch.entry();
            client.waits.push((entry, std::mem::take(&mut batch.met)));
            client.schedule.put_back(batch);
            for request in &mut client.requests[client.answered..] {
                if matches!(request.work, Work::Command(id) if id.entry() == entry) {
                    request.ended = self.race.step;
                }
            }
        }
    }

    fn start(&mut self, number: usize) {
        while let Some(start) = self.clients[number].schedule.next_start() {
            let client = &mut self.clients[number];
            match start {
                Start::Batch(batch) => self.run(number, false, batch),
                Start::Turn(entry) => {
                    let is_it =
                        |it: &Request| matches!(it.work, Work::Job(its, ..) if its == entry);
                    client.job = Some(Running {
                        request: client.requests.iter().position(is_it).unwrap(),
                        fanout: Fanout::new(CoreCount::ONE),
                        asked: None,
                        awaited: Vec::new(),
                        tries: 0,
                    });
                }
                Start::Job(_) | Start::Check(_) => {}
            }
        }
    }

    fn go_on_with_job(&mut self, number: usize) {
        let (client, race) = (&mut self.clients[number], &mut self.race);
        let (Some(job), node) = (&mut client.job, &mut race.nodes[client.node]) else {
            return;
        };
        let request = &mut client.requests[job.request];
        let Work::Job(entry, logs, level) = &request.work else {
            unreachable!()
        };
        match job.asked.map(|it| job.fanout.outcome(it).map(|it| it.1)) {
            Some(None) => {}
            None if node.await_waypoints(&mut job.awaited, race.now).is_some() => {}
            None => {
                job.fanout.reset();
                job.asked = Some(job.fanout.ask(match level {
                    Consistency::One => transaction::read_at_one(SPARE_RECORD, logs.clone()),
                    _ => transaction::command(SPARE_RECORD, logs.clone()),
                }));
                let batch = job.fanout.take(0).unwrap();
                self.run(number, true, batch);
            }
            Some(Some(Outcome::PutOff)) => {
                (job.asked, job.awaited) = (None, std::mem::take(&mut job.fanout.met));
                job.fanout.passed.clone_from(&job.awaited);
                if job.tries > 0 {
                    node.make_strict(&job.awaited);
                }
                job.tries += 1;
                self.most_tries = self.most_tries.max(job.tries);
            }
            Some(Some(outcome)) => {
                assert!(matches!(outcome, Outcome::Stored(_)), "{outcome:?}");
                request.ended = race.step;
                client.schedule.end_job(*entry);
                client.job = None;
            }
        }
    }

    fn reply(&mut self, number: usize) {
        let (client, race) = (&mut self.clients[number], &mut self.race);
        let node = &mut race.nodes[client.node];
        (client.waits).retain_mut(|(_, met)| node.await_waypoints(met, race.now).is_some());
        while let Some(request) = client.requests.get(client.answered)
            && request.ended < u64::MAX
        {
            if let Work::Command(id) = request.work {
                if client.waits.iter().any(|it| it.0 == id.entry()) {
                    return;
                }
                let shown = match (client.schedule.outcome(id).unwrap().1, request.key) {
                    (Outcome::Found(found), _) => Shown::Writes(ids(found.value.bytes())),
                    (Outcome::Counted { number, .. }, key) => Shown::Log(key, number as usize),
                    (Outcome::Missing, DELETED) | (Outcome::Unmet { present: Some(_) }, _) => {
                        Shown::Key(request.key)
                    }
                    _ => Shown::Writes(Vec::new()),
                };
                // A read that is not young holds at the moment when it was sent.
                let by = match client.schedule.stored_by(id) < request.sent.1 {
                    true => request.sent.0,
                    false => race.step,
                };
                self.shown.push(((number, client.answered), shown, by));
                client.schedule.answered(id);
            }
            client.answered += 1;
        }
    }

    fn step(&mut self) -> Result<(), Broken> {
        self.race.step += 1;
        match self.race.rng.below(40) {
            0 => self.race.pass(1),
            _ => self.race.deliver(Delivery::Arrives),
        }
        self.take_returned();
        let stalled = self.stalled;
        for number in (0..CLIENTS).filter(|&it| Some(it) != stalled) {
            self.start(number);
            self.go_on_with_job(number);
            self.reply(number);
            let Client {
                requests, answered, ..
            } = &self.clients[number];
            if let Some(oldest) = requests.get(*answered)
                && stalled.is_none()
                && self.race.now.0 > oldest.sent.1.0 + WAIT_MS_MAX
            {
                return Err(format!("client {number} waits for a timeout: {oldest:?}"));
            }
        }
        Ok(())
    }

    fn is_idle(&self, client: usize) -> bool {
        self.clients[client].answered == self.clients[client].requests.len()
    }

    fn finish(&mut self) -> Result<(), Broken> {
        while !(0..CLIENTS).all(|it| self.is_idle(it)) {
            self.step()?;
        }
        Ok(())
    }

    /// The requests of a write's connection before it, on other keys.
    fn before(&self, (client, index): Id) -> impl Iterator<Item = (Id, &Request)> {
        let (earlier, write) = self.clients[client].requests.split_at(index);
        let earlier = earlier
            .iter()
            .enumerate()
            .map(move |(at, it)| ((client, at), it));
        earlier.filter(move |(_, it)| it.key != write[0].key)
    }

    fn check(&mut self) -> Result<(), Broken> {
        LOGS.iter().for_each(|&log| self.send(0, log, Ask::Read));
        self.finish()?;
        let logs = Vec::from_iter(self.shown[self.shown.len() - 2..].iter().map(
            |it| match &it.1 {
                Shown::Writes(ids) => String::from_iter(ids.iter().copied().map(text)),
                _ => unreachable!(),
            },
        ));
        for (reply, shown, by) in &self.shown {
            let writes = match *shown {
                Shown::Writes(ref ids) => ids.clone(),
                Shown::Log(log, bytes) => ids(&logs[log].as_bytes()[..bytes]),
                Shown::Key(key) => self.writes_of(key).collect(),
            };
            for write in writes.into_iter().filter(|it| it.0 != reply.0) {
                if let Some((id, it)) = self.before(write).find(|it| it.1.ended > *by) {
                    let [reply, write] = [*reply, write].map(|(client, index)| {
                        let client = &self.clients[client];
                        (client.node, &client.requests[index])
                    });
                    return Err(format!(
                        "{reply:?} shows {write:?} at {by}, before {id:?}: {it:?}"
                    ));
                }
            }
        }
        for request in self.clients.iter().flat_map(|it| &it.requests) {
            let Work::Job(_, logs, _) = &request.work else {
                continue;
            };
            let seen = logs.1.lock().unwrap();
            let mut earlier = seen.iter().flat_map(|&it| self.before(it));
            let is_missed =
                |it: &(Id, &Request)| matches!(it.1.ask, Ask::Append(_)) && !seen.contains(&it.0);
            if let Some((id, _)) = earlier.find(is_missed) {
                return Err(format!("a transaction lacks {id:?}: {request:?}"));
            }
        }
        Ok(())
    }
}

fn race(seed: u64) -> Result<(), Broken> {
    let mut pipelines = Pipelines::new(seed);
    for _ in 0..30 {
        pipelines.begin_history()?;
        for _ in 0..16 {
            // Some clients send while their earlier requests wait.
            let client = pipelines.race.rng.below(CLIENTS);
            (0..1 + pipelines.race.rng.below(4)).for_each(|_| pipelines.send_any(client));
            (0..pipelines.race.rng.below(80)).try_for_each(|_| pipelines.step())?;
        }
        pipelines.finish()?;
        pipelines.check()?;
    }
    Ok(())
}

#[test]
fn a_reply_that_shows_a_write_follows_the_commands_before_it() {
    for seed in seeds(50) {
        if let Err(broken) = race(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate a_reply_that_shows");
        }
    }
}

/// One client reads the logs in transactions, while all others keep writing in pipelines.
fn read_beside_writers(seed: u64) -> Result<(), Broken> {
    let mut pipelines = Pipelines::new(seed);
    pipelines.begin_history()?;
    for _ in 0..10 {
        pipelines.transact(0);
        while !pipelines.is_idle(0) {
            for client in 1..CLIENTS {
                if pipelines.is_idle(client) {
                    let put = Ask::Put(pipelines.next_text(client), Consistency::Quorum);
                    pipelines.send(client, PLAIN + client, put);
                    pipelines.append(client, LOGS[client % 2]);
                }
            }
            pipelines.step()?;
        }
    }
    pipelines.finish()?;
    match pipelines.most_tries {
        0..=12 => Ok(()),
        tries => Err(format!("a transaction was put off {tries} times")),
    }
}

#[test]
fn a_transaction_ends_beside_pipelines_that_keep_writing_its_keys() {
    for seed in seeds(20) {
        assert_eq!(read_beside_writers(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_reader_waits_once_for_a_connection_that_does_not_get_on() {
    for seed in seeds(6) {
        let mut pipelines = Pipelines::new(seed);
        pipelines.begin_history().unwrap();
        pipelines.append(1, LOGS[0]);
        pipelines.send(1, STORED, Ask::Put(String::new(), Consistency::All));
        pipelines.start(1);
        pipelines.stalled = Some(1);
        while pipelines.clients[1].requests[1].ended == u64::MAX {
            pipelines.step().unwrap();
        }
        let [first_ms, second_ms] = [1, 0].map(|extra_ms| {
            let began = pipelines.race.now;
            pipelines.send(2, STORED, Ask::Read);
            while !pipelines.is_idle(2) {
                assert!(pipelines.race.now.0 < began.0 + 10 * WAIT_MS_MAX);
                pipelines.race.now.0 += extra_ms;
                pipelines.step().unwrap();
            }
            pipelines.race.now.0 - began.0
        });
        let timeout_ms = pipelines.race.patience_ms;
        assert!(
            (timeout_ms / 2..timeout_ms + timeout_ms / 10).contains(&first_ms),
            "{first_ms}"
        );
        assert!(second_ms < timeout_ms / 20, "{second_ms}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_waypoints_are_found() {
    use hypercache_data::mutation::Mutation;

    use crate::planted::is_found;

    let faults = [
        Mutation::CoverEarlierBatchesOnly,
        Mutation::NoInheritance,
        Mutation::BareTombstone,
        Mutation::BareAnswer,
        Mutation::BareRefusal,
        Mutation::HighestWaypoint,
        Mutation::NeverAsk,
        Mutation::RunPastWaypoints,
        Mutation::WritesPassTransaction,
        Mutation::AgeBeforeWaypoint,
    ];
    let missed = Vec::from_iter(faults.into_iter().filter(|&it| !is_found(it, 40, race)));
    assert_eq!(missed, []);
    assert!(is_found(Mutation::NeverStrict, 40, read_beside_writers));
}
