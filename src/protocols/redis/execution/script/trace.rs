//! The commands that a large transaction's scripts have called, and what those have replied.
//!
//! A run does not touch any key. Each *call* gets the reply that it had when it was last staged, or else a guess.
//! A call is identified by its arguments and by all earlier calls on its keys. So if every call of a run is staged, and
//! no further write, the run has seen and done exactly what the staged parts have.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::ops::Range;

use super::read_set::Name;
use crate::hash::KeyHash;
use crate::keyspace::batch::ITEM_BYTES;
use crate::namespace::Namespace;
use crate::redis::execution::combined::combine_replies;
use crate::redis::execution::command::{Combine, Command, InScripts, Run, Table};
use crate::redis::execution::dispatch;
use crate::redis::execution::draft::{Draft, Drafts};
use crate::redis::execution::hash_tag::UNITS_MAX;
use crate::redis::execution::requests::Requests;
use crate::redis::execution::ties::Ties;
use crate::redis::parser::{Args, ArgsBuffer};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::store::Position;
use crate::telemetry::refusals::Refusal;

/// How commands reply for a missing key.
const NOTHING: [&[u8]; 8] = [
    b":0\r\n",
    b":-2\r\n",
    b"$-1\r\n",
    b"_\r\n",
    b"*0\r\n",
    b"%0\r\n",
    b"~0\r\n",
    b"+none\r\n",
];

/// A longer array most likely names keys, which no other array names too.
const TYPICAL_ARRAY_BYTES_MAX: usize = 4 << 10;

/// After so many more guessed calls than known ones, a key is guessed to be missing. That ends a loop that empties it.
const TYPICAL_GUESSES_MAX: i32 = 16;

type Reply = Result<Vec<u8>, Error>;

/// A keyed hash of a call, and of the earlier calls on its keys.
type CallId = u64;

struct Call {
    id: CallId,
    /// The hash of its first key.
    key: u64,
    resp: Resp,
}

/// What a run has done on one key.
#[derive(Clone, Copy, Default)]
struct History {
    last: CallId,
    /// How many more of its calls were guessed than known.
    guesses: i32,
}

/// The calls of one run.
#[derive(Default)]
struct Calls {
    requests: Requests,
    /// One for each request.
    calls: Vec<Call>,
    histories: HashMap<u64, History>,
    ties: Ties,
    /// The keys that it has written, in the order of a listing. A deleted one has no name.
    written: BTreeMap<(Position, u64), Option<Name>>,
    writes: usize,
    /// How many keys its calls name.
    units: usize,
}

/// What the present attempt has staged.
#[derive(Default)]
struct Staged {
    calls: HashSet<CallId>,
    /// Those that may have changed their keys.
    changes: Vec<CallId>,
    keys: HashSet<u64>,
}

/// What follows a run.
pub enum Next {
    /// Stage the requests at these positions, and run again.
    Stage(Vec<usize>),
    /// The run differs from what is staged, so it needs another attempt.
    StartOver,
    Commit,
}

/// The calls on keys that are tied together.
#[derive(Default)]
struct Tied {
    positions: Vec<usize>,
    has_unstaged: bool,
    is_held: bool,
    writes: bool,
}

pub struct Trace {
    table: &'static Table,
    moment: Moment,
    hasher: RandomState,
    replies: HashMap<CallId, Reply>,
    reply_bytes: usize,
    /// Each command's last reply on a key that exists. It is the guess for other keys.
    typical: HashMap<(&'static str, bool), CallId>,
    run: Calls,
    staged: Staged,
}

impl Trace {
    pub fn new(table: &'static Table, moment: Moment) -> Self {
        Self {
            table,
            moment,
            hasher: RandomState::new(),
            replies: HashMap::new(),
            reply_bytes: 0,
            typical: HashMap::new(),
            run: Calls::default(),
            staged: Staged::default(),
        }
    }

    pub fn begin_attempt(&mut self) {
        self.staged = Staged::default();
    }

    pub fn begin_run(&mut self) {
        self.run = Calls::default();
    }

    /// Whether the attempt holds keys.
    pub fn has_staged(&self) -> bool {
        !self.staged.calls.is_empty()
    }

    /// Whether the run has more commands than a transaction may have.
    pub fn is_full(&self) -> bool {
        self.run.units > UNITS_MAX
    }

    /// How many of the run's calls write.
    pub fn writes(&self) -> usize {
        self.run.writes
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        let calls = self.replies.len().max(self.run.units);
        self.run.requests.held() + self.reply_bytes + calls * ITEM_BYTES
    }

    /// Notes a command, and appends its reply.
    ///
    /// # Errors
    ///
    /// The command's.
    pub fn call(
        &mut self,
        database: &Namespace,
        (command, args): (&'static Command, Args<'_>),
        resp: Resp,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        reply.extend(match command.run {
            // Another run may divide the same keys among its commands differently.
            Run::OnEachKey(_, combine) if combine != Combine::AllOk => {
                let mut own = ArgsBuffer::default();
                let each = args.from(1).map(|key| {
                    own.clear();
                    [args.get(0), key].iter().for_each(|word| own.push(word));
                    self.note(database, (command, own.get()), resp)
                });
                combine_replies((command, args), combine, each)?
            }
            _ => self.note(database, (command, args), resp)?,
        });
        Ok(())
    }

    fn note(
        &mut self,
        database: &Namespace,
        (command, args): (&'static Command, Args<'_>),
        resp: Resp,
    ) -> Reply {
        let (run, mut hasher) = (&mut self.run, self.hasher.build_hasher());
        (command.name, resp == Resp::V3, database.as_bytes()).hash(&mut hasher);
        args.from(1).for_each(|word| word.hash(&mut hasher));
        let mut keys = Vec::new();
        for name in command.stored_keys(args, database) {
            let key = KeyHash::of(&name);
            hasher.write_u64(run.histories.entry(key.0).or_default().last);
            if command.writes() {
                let stays = command.in_scripts != InScripts::Deletes;
                (run.written).insert((Position::of(key), key.0), stays.then(|| name.into()));
            }
            keys.push(key.0);
        }
        let Some(&key) = keys.first() else {
            return self.guess_missing(database, (command, args), resp);
        };
        let id = hasher.finish();
        let (known, mut guesses) = (self.replies.get(&id), 0);
        for &other in &keys {
            run.ties.tie(key, other);
            let history = run.histories.entry(other).or_default();
            history.guesses += if known.is_some() { -1 } else { 1 };
            (history.last, guesses) = (id, guesses.max(history.guesses));
        }
        run.requests.select(database);
        run.requests.push(command, args);
        run.calls.push(Call { id, key, resp });
        run.writes += usize::from(command.writes());
        run.units += keys.len();
        let typical = self.typical.get(&(command.name, resp == Resp::V3));
        let typical = typical.filter(|_| guesses <= TYPICAL_GUESSES_MAX);
        match known.or_else(|| self.replies.get(typical?)) {
            Some(reply) => reply.clone(),
            None => self.guess_missing(database, (command, args), resp),
        }
    }

    fn guess_missing(
        &self,
        database: &Namespace,
        request: (&Command, Args<'_>),
        resp: Resp,
    ) -> Reply {
        let (draft, mut reply) = (Draft::new(None, self.moment, resp), Vec::new());
        let mut drafts = Missing(draft, *database);
        dispatch::run(&mut drafts, self.table, request, resp, &mut reply).map(|()| reply)
    }

    /// Whether the run has written a key in stored form.
    pub fn has_written(&self, name: &[u8]) -> bool {
        let key = KeyHash::of(name);
        self.run.written.contains_key(&(Position::of(key), key.0))
    }

    /// The keys of a page that it has written, and not deleted.
    pub fn written_in(&self, page: Range<Position>) -> Vec<Name> {
        let later = self.run.written.range((page.start, 0)..);
        let written = later.take_while(|((position, _), _)| *position < page.end);
        written.filter_map(|(_, name)| name.clone()).collect()
    }

    /// Decides what to stage. Keys that are only read come first, and then those of the first write, which is often an
    /// index. Their replies then stand before the other writes are predicted.
    pub fn next(&mut self) -> Next {
        let (run, staged) = (&mut self.run, &self.staged);
        let mut all = HashMap::<u64, Tied>::new();
        for (position, call) in run.calls.iter().enumerate() {
            let tied = all.entry(run.ties.lowest(call.key)).or_default();
            tied.positions.push(position);
            tied.has_unstaged |= !staged.calls.contains(&call.id);
            tied.writes |= run.requests.get(position).0.writes();
        }
        for &key in run.histories.keys().filter(|it| staged.keys.contains(it)) {
            all.entry(run.ties.lowest(key)).or_default().is_held = true;
        }
        let unstaged = || all.values().filter(|it| it.has_unstaged);
        let read = unstaged().filter(|it| !it.writes && !it.is_held);
        let mut chosen = Vec::from_iter(read);
        if chosen.is_empty() {
            if unstaged().any(|it| it.is_held) {
                return Next::StartOver;
            }
            match all.values().any(|it| it.writes && it.is_held) {
                true => chosen.extend(unstaged()),
                false => chosen.extend(unstaged().min_by_key(|it| it.positions[0])),
            }
        }
        let mut positions = Vec::from_iter(chosen.iter().flat_map(|it| &it.positions).copied());
        if !positions.is_empty() {
            positions.sort_unstable();
            return Next::Stage(positions);
        }
        let called: HashSet<CallId> = run.calls.iter().map(|it| it.id).collect();
        match staged.changes.iter().all(|it| called.contains(it)) {
            true => Next::Commit,
            false => Next::StartOver,
        }
    }

    /// Takes the run's requests, which [`Next::Stage`] refers to.
    pub fn take_requests(&mut self) -> Requests {
        std::mem::take(&mut self.run.requests)
    }

    /// Those of the positions whose replies have this version.
    ///
    /// # Errors
    ///
    /// If one of their keys is used under both, because a part has only one.
    pub fn with_resp(&mut self, positions: &[usize], resp: Resp) -> Result<Vec<usize>, Error> {
        let Calls { calls, ties, .. } = &mut self.run;
        let (own, other): (Vec<usize>, Vec<usize>) =
            positions.iter().partition(|&&it| calls[it].resp == resp);
        let mut lowest = |&position: &usize| ties.lowest(calls[position].key);
        let other: HashSet<u64> = other.iter().map(&mut lowest).collect();
        if own.iter().any(|it| other.contains(&lowest(it))) {
            let message = "a transaction of this size cannot use a key under both RESP2 and RESP3; nothing was changed";
            return Err(Error::new(message).refused(Refusal::ScriptUnsupported));
        }
        Ok(own)
    }

    /// Notes that one of those `requests` is staged.
    pub fn note_staged(&mut self, requests: &Requests, position: usize, reply: Reply) {
        let (Call { id, resp, .. }, command) =
            (&self.run.calls[position], requests.get(position).0);
        let bytes = reply.as_deref().unwrap_or(NOTHING[0]);
        let has_found = !NOTHING.contains(&bytes);
        let is_aggregate = matches!(bytes.first(), Some(b'*' | b'%' | b'~'));
        if has_found && !(is_aggregate && bytes.len() > TYPICAL_ARRAY_BYTES_MAX) {
            self.typical.insert((command.name, *resp == Resp::V3), *id);
        }
        if command.stores() || command.removes() && has_found {
            self.staged.changes.push(*id);
        }
        self.staged.calls.insert(*id);
        let keys = requests.stored_keys(position);
        self.staged.keys.extend(keys.map(|it| KeyHash::of(&it).0));
        self.reply_bytes += reply.as_ref().map_or(0, Vec::len);
        if let Some(Ok(earlier)) = self.replies.insert(*id, reply) {
            self.reply_bytes -= earlier.len();
        }
    }
}

/// A database without keys.
struct Missing(Draft<'static>, Namespace);

impl Drafts<'static> for Missing {
    fn draft(&mut self, _: &[u8]) -> Result<&mut Draft<'static>, Error> {
        self.0 = Draft::new(None, self.0.moment(), Resp::V2);
        Ok(&mut self.0)
    }

    fn database(&self) -> Option<Namespace> {
        Some(self.1)
    }
}
