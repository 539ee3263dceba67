//! The keys whose writes have open [waypoints](crate::commands::waypoints), as far as this core knows.
//!
//! The core that coordinates a write is the *source* of its waypoint, and numbers it. Its *watermark* says up to which number
//! all are passed. Waypoints belong to keys and not to items, so a change inherits those of its base.
//!
//! **A frame or an answer that shows an item ends with the open waypoints of its key.** No request runs between the operations of
//! a frame. Watermarks travel with the waypoints, and the last one leaves with the next tick.
//!
//! A waypoint counts as passed after the peer timeout.

use std::cell::RefCell;
use std::collections::VecDeque;

use hashbrown::HashTable;

use super::calls::{Call, Lane};
use super::{Config, Env};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::membership::ProcessId;
use crate::cluster::message::{BatchWrites, PassedOp, PeerOp, WaypointsOp};
use crate::cluster::outbox::Delivery;
use crate::cluster::view::{NodeIx, View};
use crate::commands::waypoints::{KeyWaypoint, Met, RoughKeys, Source, Waypoint};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};

/// A smaller table is not swept, and a quiet core keeps room for so many keys.
const KEYS_KEPT: usize = 256;
/// A key is strict for one to two of these periods.
const STRICT_MS: u64 = 100;
/// The changes that share a write report so many versions below its own, at most.
const SHARED_VERSIONS: u64 = 512;
/// The position of this core among the sources.
const OWN: usize = 0;
/// Stands for several connections, or one of another source.
const OTHERS: usize = usize::MAX;

/// The waypoints of one source on one key.
#[derive(Debug)]
struct Entry {
    hash: KeyHash,
    source: u32,
    /// Whether they belong to changes that have sent nothing yet.
    is_queued: bool,
    number: u64,
    version: Version,
    /// On this key, those up to this number are known to be passed.
    passed: u64,
    connection: usize,
}

/// Some waypoints of a source: their highest number, and their lowest version.
#[derive(Clone, Copy, Debug)]
struct Span(u64, Version);

impl Span {
    const EMPTY: Self = Self(0, Version::MAX);
}

#[derive(Debug)]
struct Known {
    source: Source,
    watermark: u64,
    /// When its highest number last rose.
    heard_at: SteadyMs,
    /// The open ones. Only the newer span grows, so that the older one ends.
    older: Span,
    newer: Span,
}

impl Known {
    fn new(source: Source) -> Self {
        Self {
            source,
            watermark: 0,
            heard_at: SteadyMs::default(),
            older: Span::EMPTY,
            newer: Span::EMPTY,
        }
    }

    #[inline]
    fn highest(&self) -> u64 {
        self.older.0.max(self.newer.0)
    }

    #[inline]
    fn pass(&mut self, number: u64) {
        self.watermark = self.watermark.max(number);
        for _ in 0..2 {
            if self.older.0 <= self.watermark {
                self.older = std::mem::replace(&mut self.newer, Span::EMPTY);
            }
        }
    }
}

/// A waypoint of this core's.
#[derive(Debug)]
struct Own {
    number: u64,
    waypoint: Waypoint,
    keys: RoughKeys,
    opened: SteadyMs,
}

#[derive(Debug)]
pub struct Waypoints {
    /// It is empty while all are passed.
    table: HashTable<Entry>,
    sweep_at: usize,
    sources: Vec<Known>,
    /// In the order of their numbers. The first was open at the last look.
    own: VecDeque<Own>,
    issued: u64,
    /// The strict keys of this period and of the last, and when this one began.
    strict: ([RoughKeys; 2], SteadyMs),
    /// A buffer that is reused.
    records: RefCell<Vec<u8>>,
}

impl Waypoints {
    pub fn new(view: &View, config: &Config) -> Self {
        let own = Source {
            process: view.process().0,
            home: (config.core.partitions(config.cores, 1).next()).unwrap_or(PartitionId::FIRST),
        };
        Self {
            table: HashTable::new(),
            sweep_at: KEYS_KEPT,
            sources: vec![Known::new(own)],
            own: VecDeque::new(),
            issued: 0,
            strict: Default::default(),
            records: Default::default(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub fn is_quiet(&self) -> bool {
        self.is_empty() && self.own.is_empty() && self.strict_keys() == RoughKeys::NONE
    }

    #[inline]
    pub fn strict_keys(&self) -> RoughKeys {
        self.strict.0[0].with(self.strict.0[1])
    }

    #[inline]
    fn is_pending(&self, entry: &Entry) -> bool {
        entry.number
            > entry
                .passed
                .max(self.sources[entry.source as usize].watermark)
    }

    /// The waypoints that a reader of a key may meet.
    #[inline]
    fn on(&self, hash: KeyHash) -> impl Iterator<Item = &Entry> {
        let entries = self.table.iter_hash(hash.for_table());
        entries.filter(move |it| it.hash == hash && !it.is_queued && self.is_pending(it))
    }

    fn named(&self, entry: &Entry) -> KeyWaypoint {
        KeyWaypoint {
            hash: entry.hash,
            source: self.sources[entry.source as usize].source,
            number: entry.number,
            version: entry.version,
        }
    }

    /// This core's open waypoints up to a number that may be on a key.
    fn own_on(&self, hash: KeyHash, number: u64) -> impl Iterator<Item = &Own> {
        let earlier = self.own.iter().take_while(move |it| it.number <= number);
        earlier.filter(move |it| {
            (it.keys.may_have(hash) || hash == PassedOp::ANY_KEY) && !it.waypoint.is_passed()
        })
    }

    /// False only if a key has no open waypoint.
    #[inline]
    pub fn may_have(&self, hash: KeyHash) -> bool {
        !self.is_empty() && self.on(hash).next().is_some()
    }

    /// The same after a closer look.
    pub fn is_open(&self, hash: KeyHash) -> bool {
        let is_open =
            |it: &Entry| it.source as usize != OWN || self.own_on(hash, it.number).next().is_some();
        !self.is_empty() && self.on(hash).any(is_open)
    }

    /// Adds the waypoints that a reply to `connection` has to wait for, if it shows a key up to this version.
    #[inline]
    pub fn meet(&self, hash: KeyHash, version: Version, connection: usize, met: &mut Vec<Met>) {
        for entry in self.on(hash) {
            if entry.version <= version && entry.connection != connection {
                self.add_met(entry, connection, met);
            }
        }
    }

    #[inline(never)]
    fn add_met(&self, entry: &Entry, connection: usize, met: &mut Vec<Met>) {
        let on_key = self.named(entry);
        if met.last().is_some_and(|it| it.on_key == on_key) {
            return;
        }
        if entry.source as usize != OWN {
            let waypoint = None;
            return met.push(Met { on_key, waypoint });
        }
        let own = self.own_on(entry.hash, entry.number).map(|it| &it.waypoint);
        met.extend(
            own.filter(|it| it.connection() != connection)
                .map(|it| Met {
                    on_key,
                    waypoint: Some(it.clone()),
                }),
        );
    }

    /// What a reply has to wait for that may show any key.
    pub fn meet_all(&self) -> Vec<Met> {
        let open = self.sources.iter().filter(|it| it.highest() > it.watermark);
        let met = |known: &Known| Met {
            on_key: KeyWaypoint {
                hash: PassedOp::ANY_KEY,
                source: known.source,
                number: known.highest(),
                version: Version::ZERO,
            },
            waypoint: None,
        };
        open.map(met).collect()
    }

    /// Numbers a waypoint of this core. [`Waypoints::add_own`] gives it its keys.
    #[inline]
    pub fn open(&mut self, waypoint: Waypoint, now: SteadyMs) {
        self.issued += 1;
        self.own.push_back(Own {
            number: self.issued,
            waypoint,
            keys: RoughKeys::NONE,
            opened: now,
        });
    }

    /// Puts the last of those on a key, whose write will have at least this version. If that `is_queued`, the waypoint waits
    /// until the key's next change is sent. Otherwise all who change a busy key would wait for the changes behind their own.
    #[inline]
    pub fn add_own(&mut self, hash: KeyHash, version: Version, is_queued: bool) {
        if let Some(own) = self.own.back_mut() {
            own.keys = own.keys.with(RoughKeys::of(hash));
            let (number, connection) = (own.number, own.waypoint.connection());
            self.extend_span(OWN, Span(number, version));
            self.add(hash, (OWN, is_queued), Span(number, version), connection);
        }
    }

    #[inline]
    fn extend_span(&mut self, source: usize, Span(number, version): Span) {
        let newer = &mut self.sources[source].newer;
        *newer = Span(newer.0.max(number), newer.1.min(version));
    }

    #[inline]
    fn add(
        &mut self,
        hash: KeyHash,
        (source, is_queued): (usize, bool),
        Span(number, version): Span,
        connection: usize,
    ) -> &mut Entry {
        if self.table.len() >= self.sweep_at {
            self.sweep();
        }
        let (watermark, source) = (self.sources[source].watermark, source as u32);
        let is_it = |it: &Entry| (it.hash, it.source, it.is_queued) == (hash, source, is_queued);
        let entry = (self.table).entry(hash.for_table(), is_it, |it| it.hash.for_table());
        let new = Entry {
            hash,
            source,
            is_queued,
            number,
            version,
            passed: 0,
            connection,
        };
        let entry = entry.or_insert(new).into_mut();
        if entry.number <= watermark.max(entry.passed) {
            (entry.version, entry.connection) = (version, connection);
        } else if entry.connection != connection {
            entry.connection = OTHERS;
        }
        (entry.number, entry.version) = (entry.number.max(number), entry.version.min(version));
        entry
    }

    #[inline(never)]
    fn sweep(&mut self) {
        let sources = &self.sources;
        (self.table).retain(|it| it.number > sources[it.source as usize].watermark);
        self.sweep_at = KEYS_KEPT.max(2 * self.table.len());
    }

    /// Adds the waypoints that travel with an operation. Returns the highest of this core's.
    #[inline]
    pub fn carry(&mut self, op: &PeerOp<'_>, carried: &mut Vec<KeyWaypoint>) -> u64 {
        let (write, is_change) = match op {
            PeerOp::Delta(op) => (&op.write, true),
            PeerOp::Propose(op) => (&op.write, true),
            PeerOp::Accept { write, .. } => (write, true),
            PeerOp::Stage(op) => return self.carry_all(op.writes, carried),
            op if let Some(write) = op.write() => (write, false),
            _ => return 0,
        };
        let (hash, mut highest) = (KeyHash::of(write.key), 0);
        if is_change || matches!(op, PeerOp::Install(_)) {
            self.note_sent(hash, write.version);
        }
        for entry in self.on(hash) {
            let is_own = entry.source as usize == OWN;
            highest = if is_own { entry.number } else { highest };
            let is_left = !is_own && planted(Mutation::NoInheritance)
                || write.value.is_none() && planted(Mutation::BareTombstone);
            if !is_left && carried.last() != Some(&self.named(entry)) {
                carried.push(self.named(entry));
            }
        }
        highest
    }

    #[inline(never)]
    fn carry_all(&mut self, writes: BatchWrites<'_>, carried: &mut Vec<KeyWaypoint>) -> u64 {
        let numbers = writes.map(|it| self.carry(&PeerOp::Install(it), carried));
        numbers.max().unwrap_or(0)
    }

    /// Has this core's waypoints on a key cover a conditional write. Its ballot may be older than they are.
    #[inline]
    fn note_sent(&mut self, hash: KeyHash, ballot: Version) {
        let lowest = Version::new(ballot.get().saturating_sub(SHARED_VERSIONS)).unwrap_or_default();
        let is_queued = |it: &Entry| it.hash == hash && it.is_queued;
        let queued = self.table.find_entry(hash.for_table(), is_queued).ok();
        let queued = queued.map(|it| it.remove().0);
        let is_later = |it: &&Entry| it.source as usize == OWN && it.version > lowest;
        let own = queued.as_ref().or_else(|| self.on(hash).find(is_later));
        if let Some((number, connection)) = own.map(|it| (it.number, it.connection)) {
            self.extend_span(OWN, Span(number, lowest));
            self.add(hash, (OWN, false), Span(number, lowest), connection);
        }
    }

    /// Adds the waypoints that go with the answer to an operation. `hash` is that of its key, if it has one.
    #[inline]
    pub fn show(&self, op: &PeerOp<'_>, hash: KeyHash, shown: &mut Vec<KeyWaypoint>) {
        match op {
            PeerOp::Passed(op) => shown.push(KeyWaypoint {
                hash: op.hash,
                source: self.sources[OWN].source,
                // Only its watermark is told.
                number: 0,
                version: Version::ZERO,
            }),
            _ if self.is_empty() || planted(Mutation::BareAnswer) => {}
            PeerOp::Read { .. }
            | PeerOp::Get { .. }
            | PeerOp::Query(_)
            | PeerOp::Again(_)
            | PeerOp::Lease(_)
            | PeerOp::Prepare(_)
            | PeerOp::Run(_)
            | PeerOp::Pull(_) => shown.extend(self.on(hash).map(|it| self.named(it))),
            PeerOp::Stage(op) => {
                let entries = op.writes.flat_map(|it| self.on(KeyHash::of(it.write.key)));
                shown.extend(entries.map(|it| self.named(it)));
            }
            PeerOp::Exchange(_) | PeerOp::Fetch { .. } => self.show_all(op.partition(), shown),
            _ => {}
        }
    }

    fn show_all(&self, partition: PartitionId, shown: &mut Vec<KeyWaypoint>) {
        let entries = self
            .table
            .iter()
            .filter(|it| it.hash.partition() == partition);
        let open = entries.filter(|it| !it.is_queued && self.is_pending(it));
        shown.extend(open.map(|it| self.named(it)));
    }

    /// Takes waypoints, and appends an operation for each of their sources. Returns how many those are.
    #[inline]
    pub fn encode(&self, waypoints: &mut Vec<KeyWaypoint>, out: &mut Vec<u8>) -> usize {
        let mut count = 0;
        while let Some(&KeyWaypoint { source, .. }) = waypoints.first() {
            let (passed, mut records) = (self.watermark(source), self.records.take());
            records.clear();
            waypoints.retain(|it| {
                if it.source == source && it.number > passed {
                    WaypointsOp::put(&mut records, it, passed);
                }
                it.source != source
            });
            PeerOp::Waypoints(WaypointsOp::new(source, passed, &records)).encode(out);
            self.records.replace(records);
            count += 1;
        }
        count
    }

    /// All waypoints of a source up to this number are known to be passed.
    pub fn watermark(&self, source: Source) -> u64 {
        let known = self.sources.iter().find(|it| it.source == source);
        known.map_or(0, |it| it.watermark)
    }

    fn position(&mut self, source: Source) -> usize {
        let known = self.sources.iter().position(|it| it.source == source);
        known.unwrap_or_else(|| {
            self.sources.push(Known::new(source));
            self.sources.len() - 1
        })
    }

    /// Makes a source's waypoints last from now on, if this number is news.
    fn hear(&mut self, source: usize, span: Span, now: SteadyMs) {
        if span.0 > self.sources[source].highest() {
            self.sources[source].heard_at = now;
        }
        self.extend_span(source, span);
    }

    /// Records that waypoints on one key are passed, which their watermark may not show for a while.
    pub fn note_passed(&mut self, passed: &KeyWaypoint, now: SteadyMs) {
        let (source, span) = (
            self.position(passed.source),
            Span(passed.number, Version::MAX),
        );
        if source != OWN && passed.number > self.sources[source].watermark {
            self.hear(source, span, now);
            let entry = self.add(passed.hash, (source, false), span, OTHERS);
            entry.passed = entry.passed.max(passed.number);
        }
    }
}

impl Env {
    /// Takes an operation from a frame or from an answer.
    pub fn learn_waypoints(&mut self, op: &WaypointsOp<'_>, now: UnixMs) {
        let (waypoints, steady) = (&mut self.waypoints, self.steady.now());
        let source = waypoints.position(op.source);
        if source == OWN {
            return;
        }
        waypoints.sources[source].pass(op.passed);
        for it in op.iter() {
            if it.number > waypoints.sources[source].watermark {
                // A source tells its watermark only to owners, so any other core may never hear of it.
                let partition = it.hash.partition();
                let is_owner = partition.core(self.config.cores) == self.config.core
                    && self.view.owns(partition);
                let version = if is_owner { it.version } else { Version::MAX };
                waypoints.hear(source, Span(it.number, version), steady);
                waypoints.add(
                    it.hash,
                    (source, false),
                    Span(it.number, it.version),
                    OTHERS,
                );
            }
        }
        self.follow_waypoints(now);
    }

    /// Raises this core's watermark, and has the items of the open waypoints count as young.
    #[inline]
    pub fn follow_waypoints(&mut self, now: UnixMs) {
        let Waypoints {
            own,
            sources,
            table,
            issued,
            ..
        } = &mut self.waypoints;
        let arrivals = self.local.shard_mut().arrivals_mut();
        // A write may have been sent and stored since the last look.
        if !planted(Mutation::AgeBeforeWaypoint) {
            arrivals.add_unsettled(sources[OWN].newer.1);
        }
        while own.pop_front_if(|it| it.waypoint.is_passed()).is_some() {}
        sources[OWN].pass(own.front().map_or(*issued, |it| it.number - 1));
        if planted(Mutation::HighestWaypoint)
            && let Some(last) = own.iter().rfind(|it| it.waypoint.is_passed())
        {
            sources[OWN].pass(last.number);
        }
        let (mut lowest, mut is_open) = (Version::MAX, false);
        for known in sources.iter() {
            lowest = lowest.min(known.older.1).min(known.newer.1);
            is_open |= known.highest() > known.watermark;
        }
        if !is_open {
            table.clear();
        }
        if !planted(Mutation::AgeBeforeWaypoint) {
            arrivals.set_unsettled(lowest, now);
        }
    }

    /// Whether the waypoints that a peer asks about are passed.
    pub fn answer_passed(&mut self, op: &PassedOp, now: UnixMs) -> bool {
        self.follow_waypoints(now);
        let waypoints = &mut self.waypoints;
        if op.makes_strict && !planted(Mutation::NeverStrict) {
            let present = &mut waypoints.strict.0[0];
            *present = present.with(RoughKeys::of(op.hash));
        }
        op.source != waypoints.sources[OWN].source
            || waypoints.own_on(op.hash, op.number).next().is_none()
    }

    /// Gives up the waypoints that are overdue, and tells the peers of those that are passed.
    pub fn tick_waypoints(&mut self, now: UnixMs) {
        let (waypoints, steady) = (&mut self.waypoints, self.steady.now());
        let is_overdue = |since| steady.since(since) >= self.config.patience_ms;
        while let Some(overdue) = waypoints.own.pop_front_if(|it| is_overdue(it.opened)) {
            overdue.waypoint.give_up();
        }
        waypoints.own.retain(|it| !it.waypoint.is_passed());
        for known in &mut waypoints.sources[OWN + 1..] {
            if is_overdue(known.heard_at) {
                known.pass(known.highest());
            }
        }
        if steady.since(waypoints.strict.1) >= STRICT_MS {
            waypoints.strict = ([RoughKeys::NONE, waypoints.strict.0[0]], steady);
        }
        self.follow_waypoints(now);
        let waypoints = &mut self.waypoints;
        if waypoints.is_empty() {
            waypoints
                .table
                .shrink_to(2 * KEYS_KEPT, |it| it.hash.for_table());
            let own = waypoints.sources[OWN].source;
            (waypoints.sources)
                .retain(|it| it.source == own || self.view.knows(ProcessId(it.source.process)));
        }
        let Known {
            source, watermark, ..
        } = waypoints.sources[OWN];
        for index in 0..self.peers.links.len() {
            let link = &mut self.peers.links[index];
            if link.waypoint_told < link.waypoint_sent.min(watermark) {
                link.waypoint_told = watermark;
                let op = PeerOp::Waypoints(WaypointsOp::new(source, watermark, &[]));
                let node = NodeIx(index as u16);
                self.push_as(node, Lane::Data, Call::Repair, &op, Delivery::UNAWAITED);
            }
        }
    }
}
