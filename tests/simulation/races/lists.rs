//! Races on three lists: changes of one, which are patches once it is a rope, and
//! transactions on several. Ropes begin at a few elements, and travel in pieces of a few.
//! The lists may also be strings, which take patches from the same size on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use hypercache_data::bytes::{Reader, put_part};
use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::coordinator::Lane;
use hypercache_data::cluster::message::{FORMAT, PeerOp, WriteOp};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::collections::{Collection, Editor, Kind, Value};
use hypercache_data::commands::change::{Decide, Inputs, Made, Present, Unchanged};
use hypercache_data::commands::route::{ContendedKeys, Route, SPARE_RECORD};
use hypercache_data::commands::transaction::{self, Transact, Writes, record_key};
use hypercache_data::commands::{
    Action, Change, Command, CommandId, Condition, Consistency, Fanout, Found, Outcome, ReplyTo,
    WHOLE, WHOLE_AGAIN,
};
use hypercache_data::hash::{CoreCount, CoreId, KeyHash, PartitionId};
use hypercache_data::store::{Attributes, ValueIn, ValueView};

use super::batches::Overwrite;
use super::serial::{KEYS, List, Operation, is_serial};
use super::{Delivery, NODES, Race, ix};
use crate::history::Broken;
use crate::seeds;

pub const ROPE_BYTES_MIN: usize = 40;
pub const PIECE_BYTES: usize = 24;
/// A kind of strings in which each number takes so many bytes.
pub const BULKY: &str = "string-bulky";
pub const BULKY_BYTES: usize = 60 << 10;

const HISTORIES: usize = 30;
/// Further ones with transactions, most of which only read.
const READ_HISTORIES: usize = 15;
const OPERATIONS: usize = 12;
const CLIENTS: usize = 4;
/// How many operations a node may run beside those of clients.
const OWN_OPERATIONS_MAX: usize = 50;
/// How many frames and answers travel while no time passes.
const DELIVERIES_MAX: usize = 20_000;
/// The replies are numbered from here on, apart from those of attempts.
const REPLIES: usize = 1 << 20;

fn elements(present: Present<'_>) -> Collection<'_> {
    let flat = || Collection::parse(Kind::List, present.value).unwrap();
    present.rope.map_or_else(flat, |rope| rope.whole())
}

/// Whether a key's list is a string, in which each number takes four bytes.
fn is_string(key: &[u8]) -> bool {
    key.starts_with(b"string")
}

fn numbers(present: Present<'_>) -> Vec<u8> {
    if let Some(string) = present.string() {
        return string.whole().iter().step_by(4).copied().collect();
    }
    elements(present)
        .iter()
        .map(|element| element.name[0])
        .collect()
}

fn appended(present: Option<Present<'_>>, bytes: &[u8]) -> Made<'static> {
    let Some((present, base)) = present.and_then(|it| Some((it, it.base?))) else {
        assert!(!present.is_some_and(|it| it.is_stub()));
        let value = [present.map_or(&[][..], |it| it.value), bytes].concat();
        return Made {
            value: (!value.is_empty()).then(|| value.into()),
            ..Made::default()
        };
    };
    let mut made = present.as_patch().unwrap();
    let patch = made.value.as_mut().unwrap().to_mut();
    base.grow(patch, present.size() + bytes.len());
    base.write(patch, present.size(), bytes);
    made
}

fn pushed(key: &[u8], present: Option<Present<'_>>, numbers: &[u8]) -> Made<'static> {
    let names = Vec::from_iter(numbers.iter().map(|&number| [number; 4]));
    if is_string(key) {
        let times = if key.starts_with(BULKY.as_bytes()) {
            BULKY_BYTES / 4
        } else {
            1
        };
        return appended(present, &names.as_flattened().repeat(times));
    }
    let mut editor = Editor::new(present.map_or(Collection::empty(Kind::List), elements));
    names.iter().for_each(|name| editor.push(name, Value::None));
    let attributes = Attributes::NONE.as_collection(Kind::List as u8);
    let is_kept = present.is_some_and(|it| it.attributes.is_kept());
    Made {
        value: editor.finish().map(Into::into),
        attributes: Attributes::of(&attributes).with_kept(is_kept).into(),
        ..Made::default()
    }
}

pub fn answer_query(request: &[u8], _: &[u8], item: Present<'_>) -> Option<Vec<u8>> {
    (![WHOLE, WHOLE_AGAIN].contains(&request)).then(|| numbers(item))
}

pub fn read_change(request: &[u8]) -> Option<Change<ValueIn<'static>>> {
    let reader = &mut Reader(request);
    let [number, declared] = reader.array().unwrap();
    let pushes = reader
        .part()
        .unwrap()
        .iter()
        .map(|&key| key.into())
        .collect();
    let keys =
        std::iter::from_fn(|| Some((reader.u8().ok()?.into(), reader.part().unwrap().to_vec())));
    let job = Arc::new(Job::new(number, keys.collect(), pushes));
    *job.declared.lock().unwrap() = declared.into();
    Some(match job.keys.len() {
        1 => Change::Decided(job),
        _ => Change::Transaction(job),
    })
}

/// Reads some keys, and appends its number to some of them.
#[derive(Debug)]
pub struct Job {
    number: u8,
    keys: Vec<(usize, Vec<u8>)>,
    pushes: Vec<usize>,
    /// How many of the keys it has told of.
    declared: Mutex<usize>,
    saw: Mutex<Vec<List>>,
}

impl Job {
    fn new(number: u8, keys: Vec<(usize, Vec<u8>)>, pushes: Vec<usize>) -> Self {
        let (declared, saw) = (keys.len().into(), Mutex::default());
        Self {
            number,
            keys,
            pushes,
            declared,
            saw,
        }
    }
}

impl Decide for Job {
    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        *self.saw.lock().unwrap() = vec![present.map(numbers)];
        let made =
            (!self.pushes.is_empty()).then(|| pushed(&self.keys[0].1, present, &[self.number]));
        made.ok_or(Unchanged::Unmet)
    }

    fn inputs(&self) -> Inputs {
        Inputs::on_parts(Transact::works_on_parts(self))
    }

    /// The others need the whole value.
    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        Transact::delegate(self, request) && !self.number.is_multiple_of(7)
    }

    fn report(&self, report: &mut Vec<u8>) {
        Transact::report(self, report);
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        Transact::adopt(self, report)
            .then_some(())
            .ok_or(Unchanged::Unmet)
    }
}

impl Transact for Job {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        let declared = &self.keys[..*self.declared.lock().unwrap()];
        declared.iter().for_each(|(_, key)| visit(key, true));
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        request.extend([self.number, *self.declared.lock().unwrap() as u8]);
        put_part(
            request,
            &Vec::from_iter(self.pushes.iter().map(|&key| key as u8)),
        );
        for (key, name) in &self.keys {
            request.push(*key as u8);
            put_part(request, name);
        }
        true
    }

    fn may_write(&self, position: usize) -> bool {
        self.pushes.contains(&self.keys[position].0) || self.number.is_multiple_of(3)
    }

    fn works_on_parts(&self) -> bool {
        !self.number.is_multiple_of(11)
    }

    /// Some writers pass for readers.
    fn program(&self) -> Option<u64> {
        (self.pushes.is_empty() || self.number.is_multiple_of(5)).then_some(0)
    }

    fn guesses(&self) -> usize {
        usize::MAX * usize::from(self.number.is_multiple_of(2))
    }

    fn report(&self, report: &mut Vec<u8>) {
        report.push(*self.declared.lock().unwrap() as u8);
        for list in &*self.saw.lock().unwrap() {
            put_part(report, list.as_deref().unwrap_or_default());
        }
    }

    fn adopt(&self, report: &[u8]) -> bool {
        let reader = &mut Reader(report);
        *self.declared.lock().unwrap() = reader.u8().unwrap().into();
        let lists = std::iter::from_fn(|| reader.part().ok());
        *self.saw.lock().unwrap() = lists
            .map(|list| (!list.is_empty()).then(|| list.to_vec()))
            .collect();
        true
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        if items.len() < self.keys.len() {
            *self.declared.lock().unwrap() += 1;
            return None;
        }
        *self.saw.lock().unwrap() = items.iter().map(|item| item.map(numbers)).collect();
        let written = (0..items.len()).filter(|&at| self.pushes.contains(&self.keys[at].0));
        Some(
            written
                .map(|at| (at, pushed(&self.keys[at].1, items[at], &[self.number])))
                .collect(),
        )
    }
}

/// Where the keys are.
#[derive(Clone, Copy, PartialEq)]
pub enum Spread {
    InOnePartition,
    /// In partitions that have the owners of the spare record, so that a node replies before the Install.
    OverSameOwners,
    Anywhere,
}

/// An operation that has no outcome yet.
struct Open {
    fanout: Fanout,
    id: CommandId,
    job: Option<Arc<Job>>,
    /// The key that it reads, if it is a read.
    read: Option<usize>,
    is_transaction: bool,
}
pub struct Lists {
    pub race: Race,
    pub spread: Spread,
    pub keys: [Vec<u8>; KEYS],
    /// How their names begin: with `list`, or with `string`.
    pub kind: &'static str,
    /// Whether plain writes ask for their lists to be kept.
    pub keeps: bool,
    /// Whether random operations include batches.
    pub has_batches: bool,
    pub operations: Vec<Operation>,
    /// The open batches, by their numbers.
    batches: BTreeMap<usize, (Arc<Overwrite>, Route)>,
    open: BTreeMap<usize, Open>,
    /// The answers on the bulk lane that are still on their way.
    answers: BTreeMap<(usize, usize), (u64, Vec<u8>)>,
    /// How many operations have had a known outcome, and how many not.
    pub outcomes: [usize; 2],
    replies: usize,
}

impl Lists {
    pub fn new(seed: u64, turn_ms: u64) -> Self {
        Self::of(Race::new(seed, PROMISES_KEPT, turn_ms))
    }

    pub fn of(race: Race) -> Self {
        let mut lists = Self {
            race,
            spread: Spread::InOnePartition,
            keys: Default::default(),
            kind: "list",
            keeps: false,
            has_batches: false,
            batches: BTreeMap::new(),
            operations: Vec::new(),
            open: BTreeMap::new(),
            answers: BTreeMap::new(),
            outcomes: [0; 2],
            replies: REPLIES,
        };
        lists.choose_keys(0);
        lists
    }

    pub fn choose_keys(&mut self, history: usize) {
        let kind = self.kind;
        let mut names = (0..).map(|number| format!("{kind}-{history}-{number}").into_bytes());
        let view = self.race.view(0);
        let owners =
            |partition| BTreeSet::from_iter(view.owners(partition).iter().map(|it| it.index()));
        let is_beside_shared =
            |name: &Vec<u8>| owners(KeyHash::of(name).partition()) == owners(SPARE_RECORD);
        let spread = self.spread;
        self.race.key = names
            .find(|it| spread != Spread::OverSameOwners || is_beside_shared(it))
            .unwrap();
        let partition = self.partition();
        let fits = |name: &Vec<u8>| match spread {
            Spread::InOnePartition => KeyHash::of(name).partition() == partition,
            Spread::OverSameOwners => is_beside_shared(name),
            Spread::Anywhere => true,
        };
        self.keys = [(); KEYS].map(|()| names.find(fits).unwrap());
        self.replies += self.operations.len();
        self.operations.clear();
        self.batches.clear();
    }

    pub fn partition(&self) -> PartitionId {
        KeyHash::of(&self.race.key).partition()
    }

    /// The owners, and then the other nodes.
    pub fn nodes(&self) -> [usize; NODES] {
        let owners = self.race.nodes[0].view().owners(self.partition());
        let mut nodes = std::array::from_fn(|node| node);
        nodes.sort_by_key(|&node| {
            owners
                .iter()
                .position(|&it| it == ix(node))
                .unwrap_or(NODES)
        });
        nodes
    }

    /// The owners of a key. Number [`KEYS`] is the record.
    fn owners_of(&self, key: usize) -> [usize; 3] {
        let partition = self
            .keys
            .get(key)
            .map_or(self.partition(), |it| KeyHash::of(it).partition());
        let owners = self.race.nodes[0].view().owners(partition);
        std::array::from_fn(|rank| owners[rank].index())
    }

    /// Like [`Race::bootstrap`], while the frames of clients travel too.
    pub fn bootstrap_with_clients(&mut self) {
        while self.race.nodes.iter().any(|node| node.sync().missing() > 0) {
            self.race.pass(10);
            self.race.carry_bulk();
            // A copy waits for the holds in its partition.
            if self
                .race
                .nodes
                .iter()
                .any(|it| it.held_keys() + it.shares() > 0)
            {
                self.deliver_all(|_, _| false);
            }
        }
    }

    /// What a node stores under a key.
    pub fn stored(&self, node: usize, key: usize) -> List {
        let (shard, key) = (self.race.nodes[node].local().shard(), &self.keys[key]);
        let item = shard.peek(KeyHash::of(key), key, self.race.now);
        item.map(|item| numbers(Found::from(item).present()))
    }

    fn begin(
        &mut self,
        operation: Operation,
        command: Command<'_>,
        job: Option<Arc<Job>>,
        read: Option<usize>,
    ) {
        let started = self.race.step;
        self.operations.push(Operation {
            started,
            ..operation
        });
        self.send(self.operations.len() - 1, command, job, read);
        self.collect();
    }

    fn send(
        &mut self,
        number: usize,
        command: Command<'_>,
        job: Option<Arc<Job>>,
        read: Option<usize>,
    ) {
        let (core, node) = (CoreId::new(0), self.operations[number].node);
        let is_transaction = matches!(command.action, Action::Change(_, Change::Transaction(_)));
        let mut fanout = Fanout::new(CoreCount::ONE);
        let (id, batch) = (fanout.add(core, command), fanout.take(0).unwrap());
        let reply = self.replies + number;
        self.open.insert(
            number,
            Open {
                fanout,
                id,
                job,
                read,
                is_transaction,
            },
        );
        let reply_to = ReplyTo {
            core,
            reply,
            served_by: core,
        };
        let returned = self.race.nodes[node].run(batch, reply_to, self.race.now);
        self.race
            .returned
            .extend(returned.map(|batch| (reply, batch)));
    }

    /// Begins a change of one key, or a transaction that tells of `declared` keys at first.
    pub fn change(
        &mut self,
        node: usize,
        keys: &[usize],
        pushes: &[usize],
        declared: Option<usize>,
    ) {
        self.race.step += 1;
        self.change_as(self.operations.len() as u8, node, keys, pushes, declared);
    }

    /// Begins a transaction on two keys that has none of the quirks which some numbers bring.
    pub fn transact_plainly(&mut self, node: usize, pushes: &[usize]) {
        self.change_as(1, node, &[0, 1], pushes, Some(2));
    }

    /// The same as `change`, with the quirks of this number.
    pub fn change_as(
        &mut self,
        number: u8,
        node: usize,
        keys: &[usize],
        pushes: &[usize],
        declared: Option<usize>,
    ) {
        let pushes = pushes.to_vec();
        let names = Vec::from_iter(keys.iter().map(|&key| (key, self.keys[key].clone())));
        let job = Arc::new(Job::new(number, names, pushes.clone()));
        let command = match declared {
            Some(declared) => {
                *job.declared.lock().unwrap() = declared;
                let home = match self.spread {
                    Spread::InOnePartition => self.partition(),
                    _ => KeyHash::of(&job.keys[0].1).partition(),
                };
                transaction::command(home, Arc::clone(&job) as _)
            }
            None => {
                let action = Action::Change(Condition::Any, Change::Decided(Arc::clone(&job) as _));
                Command::new(&job.keys[0].1, action, Consistency::Linearizable)
            }
        };
        self.begin(
            Operation {
                node,
                number,
                pushes,
                ..Operation::default()
            },
            command,
            Some(Arc::clone(&job)),
            None,
        );
    }

    pub fn read(&mut self, node: usize, key: usize, level: Consistency) {
        self.race.step += 1;
        let name = self.keys[key].clone();
        let command = Command::new(&name, Action::Query(ValueIn::Bytes(b"all")), level);
        self.begin(
            Operation {
                node,
                ..Operation::default()
            },
            command,
            None,
            Some(key),
        );
    }

    /// Begins a plain write of a list with `len` elements.
    pub fn put(&mut self, node: usize, key: usize, len: usize) {
        self.put_until(node, key, len, None);
    }

    pub fn put_until(&mut self, node: usize, key: usize, len: usize, expires_at: Option<UnixMs>) {
        self.race.step += 1;
        let (name, list) = (
            self.keys[key].clone(),
            vec![self.operations.len() as u8; len],
        );
        let made = pushed(&name, None, &list);
        let attributes = Attributes::of(&made.attributes).with_kept(self.keeps);
        let action = made
            .value
            .as_ref()
            .map_or(Action::Delete, |value| Action::Put {
                value: ValueIn::Bytes(value),
                attributes: Some(ValueIn::Bytes(&attributes)),
                expires_at,
            });
        let put = Some((key, (len > 0).then_some(list)));
        self.begin(
            Operation {
                node,
                put,
                ..Operation::default()
            },
            Command::new(&name, action, Consistency::Quorum),
            None,
            None,
        );
    }

    /// Begins a batch that gives some keys a list with `len` elements, or deletes them.
    pub fn batch(&mut self, node: usize, keys: &[usize], len: usize) {
        self.race.step += 1;
        let (number, names) = (
            self.operations.len(),
            keys.iter().map(|&it| self.keys[it].clone()),
        );
        let list = vec![number as u8; len];
        let overwrite = Arc::new(Overwrite {
            keys: names.collect(),
            made: pushed(&self.keys[0], None, &list),
            found: Mutex::default(),
        });
        let (own, level) = (
            KeyHash::of(&overwrite.keys[0]).partition(),
            Consistency::Linearizable,
        );
        let (transaction, contended) = (Arc::clone(&overwrite) as _, &mut ContendedKeys::default());
        let route = Route::new(transaction, own, level, contended, self.race.now);
        let command = route.command();
        self.batches.insert(number, (overwrite, route));
        let operation = Operation {
            node,
            batch: keys
                .iter()
                .map(|&it| (it, (len > 0).then(|| list.clone())))
                .collect(),
            ..Operation::default()
        };
        self.begin(operation, command, None, None);
    }

    pub fn collect(&mut self) {
        self.race.collect();
        let waiting_max = self.open.len() + self.race.open.len() + OWN_OPERATIONS_MAX;
        let piles_up = self.race.nodes.iter().any(|it| it.waiting() > waiting_max);
        assert!(!piles_up, "a node's own operations pile up");
        for (reply, batch) in std::mem::take(&mut self.race.returned) {
            let number = reply - self.replies;
            let Open {
                mut fanout,
                id,
                job,
                read,
                is_transaction,
            } = self.open.remove(&number).unwrap();
            fanout.put_back(batch);
            if let Some((overwrite, route)) = self.batches.get_mut(&number) {
                let (outcome, operation) =
                    (fanout.outcome(id).unwrap().1, &mut self.operations[number]);
                if route.moves_on(&outcome, &mut ContendedKeys::default(), self.race.now) {
                    let command = route.command();
                    self.send(number, command, None, None);
                    self.race.collect();
                    continue;
                }
                let (keys, found) = (
                    operation.batch.iter().map(|it| it.0),
                    overwrite.found.lock().unwrap(),
                );
                match outcome {
                    Outcome::Stored(_) => {
                        operation.found = keys.zip(found.iter().copied()).collect()
                    }
                    Outcome::Unknown => {}
                    _ => operation.batch.clear(),
                }
            }
            if is_transaction && let Some(record) = next_record(&fanout.outcome(id).unwrap().1) {
                let command = transaction::command(record, job.clone().unwrap());
                self.send(number, command, job, read);
                self.race.collect();
                continue;
            }
            let (operation, outcome) =
                (&mut self.operations[number], fanout.outcome(id).unwrap().1);
            let is_known = !matches!(outcome, Outcome::Unknown | Outcome::TooFewOwners { .. });
            self.outcomes[usize::from(!is_known)] += 1;
            operation.ended = is_known.then_some(self.race.step);
            operation.saw = match (outcome, job, read) {
                // A conditional write that is refused has not been made.
                (Outcome::TooFewOwners { .. }, ..) => {
                    operation.pushes.clear();
                    continue;
                }
                (Outcome::Unknown, ..) | (_, None, None) => continue,
                (_, Some(job), _) => job
                    .keys
                    .iter()
                    .map(|it| it.0)
                    .zip(job.saw.lock().unwrap().clone())
                    .collect(),
                (Outcome::Computed(found), _, Some(key)) => {
                    vec![(key, Some(found.value.bytes().to_vec()))]
                }
                (Outcome::Found(found), _, Some(key)) => {
                    vec![(key, Some(numbers(found.present())))]
                }
                (Outcome::Missing, _, Some(key)) => vec![(key, None)],
                (other, ..) => panic!("{other:?}"),
            };
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.open.is_empty()
    }

    /// Delivers frames in any order until there are none, but for those that `is_held`.
    pub fn deliver_all(&mut self, is_held: impl Fn(usize, usize) -> bool) {
        // Nodes ask again and again while they wait for a turn to time out.
        for _ in 0..DELIVERIES_MAX {
            self.race.step += 1;
            self.collect();
            let open = Vec::from_iter(
                self.race
                    .flights
                    .keys()
                    .copied()
                    .filter(|&(from, to)| !is_held(from, to)),
            );
            let Some(&(from, to)) = open.get(self.race.rng.below(open.len().max(1))) else {
                return;
            };
            self.race.move_on(from, to, Delivery::Arrives);
        }
    }

    /// Lets time pass without faults, until every operation has its outcome.
    pub fn finish(&mut self) {
        self.deliver_all(|_, _| false);
        while self.is_busy() {
            self.rest(20);
        }
    }

    /// Lets time pass, and delivers everything.
    pub fn rest(&mut self, ms: u64) {
        for ((from, to), (sequence, answer)) in std::mem::take(&mut self.answers) {
            self.race.nodes[from].answered(ix(to), Lane::Bulk, sequence, &answer, self.race.now);
        }
        self.race.pass(ms);
        self.race.carry_bulk();
        self.deliver_all(|_, _| false);
    }

    /// Moves a pull, a hint or a comparison on by half a round trip, or loses it.
    fn move_bulk(&mut self) {
        let race = &mut self.race;
        for (from, to) in race.links() {
            let (node, now, chance) = (&mut race.nodes[from], race.now, race.rng.below(40));
            if chance >= 12 {
                continue;
            }
            match self.answers.remove(&(from, to)) {
                Some((sequence, _)) if chance == 0 => {
                    node.failed(ix(to), Lane::Bulk, sequence, now)
                }
                Some((sequence, answer)) => {
                    node.answered(ix(to), Lane::Bulk, sequence, &answer, now)
                }
                None => {
                    if let Some((sequence, frame)) = node.poll(ix(to), Lane::Bulk) {
                        let frame = frame.to_vec();
                        self.answers
                            .insert((from, to), (sequence, race.handle_frame(to, &frame)));
                    }
                }
            }
        }
    }

    pub fn evict(&mut self) {
        let owner = match self.spread {
            Spread::Anywhere => self.race.rng.below(NODES),
            _ => self.race.some_owner(),
        };
        let shard = self.race.nodes[owner].local_mut().shard_mut();
        shard.evict(usize::MAX);
    }

    pub fn repair(&mut self) {
        let [from, to] = [(); 2].map(|()| self.race.rng.below(3));
        let key = self.race.rng.below(KEYS + 1);
        self.copy(self.owners_of(key)[from], self.owners_of(key)[to], key);
    }

    /// Copies a key from one owner to another, as a repair may at any time. Number [`KEYS`] is the record.
    pub fn copy(&mut self, from: usize, to: usize, key: usize) {
        let key = self.keys.get(key);
        let key = key.map_or(record_key(self.partition()), |key| key);
        let Some(item) = self.race.nodes[from]
            .local()
            .shard()
            .entry(KeyHash::of(key), key)
        else {
            return;
        };
        let write = WriteOp {
            value: item.value().map(ValueView::bytes),
            attributes: item.attributes(),
            expires_at: item.resident().expires_at,
            ..WriteOp::tombstone(key, item.resident())
        };
        let mut frame = vec![FORMAT];
        PeerOp::Apply(write).encode(&mut frame);
        self.race.handle_frame(to, &frame);
    }

    /// Restarts a node empty. What it was coordinating has no outcome.
    pub fn restart(&mut self, node: usize) {
        self.open
            .retain(|&number, _| self.operations[number].node != node);
        for ((from, to), (sequence, _)) in std::mem::take(&mut self.answers) {
            self.race.nodes[from].failed(ix(to), Lane::Bulk, sequence, self.race.now);
        }
        self.race.restart(node);
    }

    pub fn begin_any(&mut self, transacts: bool, writes_plainly: bool) {
        let node = self.race.rng.below(NODES);
        self.begin_any_at(node, transacts, writes_plainly);
    }

    pub fn begin_any_at(&mut self, node: usize, transacts: bool, writes_plainly: bool) {
        let (rng, mut keys) = (&mut self.race.rng, [0, 1, 2]);
        if transacts {
            rng.shuffle(&mut keys);
        }
        let (count, written) = (2 + rng.below(2), rng.below(3));
        let (len, declared) = (
            [0, 2, 7, 30][rng.below(4)],
            count - usize::from(rng.below(4) == 0),
        );
        if self.has_batches && rng.below(2) == 0 {
            return self.batch(node, &keys[..count], len);
        }
        match rng.below(if transacts { 12 } else { 7 }) {
            0..2 if writes_plainly => self.put(node, keys[0], len),
            2 => self.read(node, keys[0], Consistency::Linearizable),
            3 => self.change(node, &keys[..1], &[], None),
            ..7 => self.change(node, &keys[..1], &keys[..1], None),
            _ => self.change(node, &keys[..count], &keys[..written], Some(declared)),
        }
    }

    /// Teaches every node to expect that transactions without pushes only read.
    pub fn train_readers(&mut self) {
        for node in (0..3 * NODES).map(|it| it % NODES) {
            self.change(node, &[0, 1], &[], Some(2));
            self.finish();
            self.operations.pop();
            self.outcomes[0] -= 1;
        }
    }

    /// Runs operations on new keys until all have an outcome, and checks them.
    pub fn history(&mut self, number: usize, transacts: bool) -> Result<(), Broken> {
        self.choose_keys(number);
        for key in 0..KEYS {
            let len = [0, 6, 20, 60][self.race.rng.below(4)];
            self.put(0, key, len);
            self.finish();
        }
        let is_read_mostly = transacts && number >= HISTORIES;
        if is_read_mostly {
            self.train_readers();
        }
        let mut restarts = number.is_multiple_of(10);
        let (writes_plainly, evicts) = (self.race.rng.below(2) == 0, self.race.rng.below(5) == 0);
        // Among many rivals hardly any batch does without a record.
        let clients = if self.has_batches {
            2 + number % 2
        } else {
            CLIENTS
        };
        while self.operations.len() < KEYS + OPERATIONS || self.is_busy() {
            self.race.step += 1;
            match self.race.rng.below(400) {
                0..40 if self.open.len() < clients && self.operations.len() < KEYS + OPERATIONS => {
                    if is_read_mostly && self.race.rng.below(2) == 0 {
                        let (node, declared) =
                            (self.race.rng.below(NODES), 2 + self.race.rng.below(2));
                        self.change(node, &[0, 1, 2], &[], Some(declared));
                    } else {
                        self.begin_any(transacts, writes_plainly)
                    }
                }
                40..56 => self.repair(),
                56..58 => self.race.pass(110),
                58..62 => self.race.pass(20),
                62..64 => self.race.jump_clock(),
                64..66 if restarts => {
                    let node = self.race.rng.below(NODES);
                    self.restart(node);
                    self.bootstrap_with_clients();
                    restarts = false;
                }
                66..68 if evicts => self.evict(),
                71..74 if self.has_batches => self.race.deliver(Delivery::Resent),
                70..74 => self.race.deliver(Delivery::Lost),
                80..120 => self.move_bulk(),
                _ => self.race.deliver(Delivery::Arrives),
            }
            self.collect();
        }
        self.check(evicts)
    }

    /// Reads all keys once more, and checks the history and that the owners come to agree.
    pub fn check(&mut self, evicts: bool) -> Result<(), Broken> {
        self.rest(2_000);
        self.change(0, &[0, 1, 2], &[], Some(KEYS));
        self.finish();
        let listed = || String::from_iter(self.operations.iter().map(|it| format!("\n{it:?}")));
        if self.operations.last().unwrap().ended.is_none() {
            return Err(format!("the keys cannot be read:{}", listed()));
        }
        if !is_serial(Default::default(), &self.operations, evicts) {
            return Err(format!("no order explains this:{}", listed()));
        }
        for _ in 0..100 {
            let [first, second, third] = [0, 1, 2]
                .map(|rank| [0, 1, 2].map(|key| self.stored(self.owners_of(key)[rank], key)));
            let has_record = self.race.nodes.iter().any(|node| {
                !node.local().records().is_empty() || node.held_keys() + node.shares() > 0
            });
            if first == second && second == third && !has_record {
                return Ok(());
            }
            self.rest(200);
        }
        Err("the owners do not come to agree".to_owned())
    }
}

fn race(kind: &'static str, seed: u64, transacts: bool) -> Result<(), Broken> {
    // Without turns, nodes outbid each other far more often. Safety must not depend on them.
    let mut lists = Lists::new(seed, [0, TURN_MS][seed as usize % 2]);
    lists.kind = kind;
    match seed / 2 % 5 {
        _ if !transacts => {}
        0 | 1 => {}
        2 => lists.spread = Spread::OverSameOwners,
        _ => lists.spread = Spread::Anywhere,
    }
    (0..HISTORIES + usize::from(transacts) * READ_HISTORIES)
        .try_for_each(|number| lists.history(number, transacts))?;
    // A history of failures would prove little. Keys on all nodes need more frames, and so meet more of the lost ones.
    let known_per_failure = match lists.spread {
        Spread::Anywhere => 2,
        _ => 4,
    };
    match lists.outcomes {
        [known, unknown] if unknown * known_per_failure > known => {
            Err(format!("{unknown} operations have failed, and {known} not"))
        }
        _ => Ok(()),
    }
}

/// In this seed the finishers of one record outbid each other, and have long to learn what has become of their writes.
#[test]
fn the_finishers_of_a_record_do_not_pile_up() {
    let mut lists = Lists::new(8, 0);
    let race = &mut lists.race;
    race.patience_ms *= 3;
    race.nodes = Vec::from_iter((0..NODES).map(|node| race.empty_node(node)));
    race.bootstrap();
    (lists.kind, lists.spread) = ("string", Spread::Anywhere);
    assert_eq!((0..15).try_for_each(|it| lists.history(it, true)), Ok(()));
}

#[test]
fn every_order_of_messages_on_ropes_and_in_transactions_is_serial() {
    for seed in seeds(20) {
        if let Err(broken) = race("list", seed, false).and_then(|()| race("list", seed, true)) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate is_serial");
        }
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_ropes_and_transactions_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![
        (Mutation::PatchAnyBase, false),
        (Mutation::NoBaseIsStored, false),
        (Mutation::RunOnAnyBase, false),
        (Mutation::NoRecord, true),
        (Mutation::PatchUnproven, true),
        (Mutation::DropWriteOfReader, true),
    ];
    missed.retain(|&(mutation, transacts)| {
        !crate::planted::is_found(mutation, 40, |seed| race("list", seed, transacts))
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn every_order_of_messages_on_patched_strings_is_serial() {
    for seed in seeds(10) {
        if let Err(broken) = race("string", seed, false).and_then(|()| race("string", seed, true)) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate patched_strings");
        }
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_patched_strings_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![Mutation::PatchAnyBase, Mutation::NoBaseIsStored];
    missed
        .retain(|&fault| !crate::planted::is_found(fault, 40, |seed| race("string", seed, false)));
    assert!(missed.is_empty(), "not found: {missed:?}");
}

fn next_record<V>(outcome: &Outcome<V>) -> Option<PartitionId> {
    match *outcome {
        Outcome::Met { record, .. } => Some(record),
        Outcome::Unmet { .. } => Some(SPARE_RECORD),
        _ => None,
    }
}
