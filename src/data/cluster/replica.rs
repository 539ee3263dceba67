//! This core as an owner: it stores writes, reports items and keeps promises, for peers and for its
//! own node alike. Every response is immediate: a replica never calls another node.

pub mod disputes;
mod here;
pub mod holds;
pub mod lines;
pub mod outdated;
pub mod promises;
mod proposals;
mod reservations;
pub mod retired;
pub mod runs;
pub mod stalls;
mod tentative;
pub mod testimony;
pub mod tours;
mod votes;

pub use self::here::Here;
use self::outdated::Outdated;
use super::delta;
use super::env::{Env, Stamp, is_ballot};
use super::leases::LeaseAnswer;
use super::local::LocalStore;
use super::membership::Abstention;
use super::message::{Answer, Held, HeldBody, LeaseOp, QueryOp, Refusal, WriteOp};
use super::view::NodeIx;
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::commands::Found;
use crate::commands::{Command, Consistency, LeaseAsk};
use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::{Age, Applied, ItemView, StoredItem, TooLarge, Write};
use disputes::Disputes;
use holds::Holds;
use lines::Lines;
use promises::Promises;
use proposals::Refusals;
use reservations::Reservations;
use retired::Retired;
use stalls::Stalls;
use tentative::Tentative;
use tours::Tours;

/// How long an owner is behind after a notice.
const NOTICE_MS: u64 = 3_000;

/// A longer reply to a query is sent only if the value is longer still.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// What an owner knows beyond its items.
#[derive(Debug)]
pub struct Replica {
    /// By partition: whether this core has every write that a quorum acknowledged.
    holding: Vec<bool>,
    retired: Retired,
    promises: Promises,
    holds: Holds,
    refusals: Refusals,
    lines: Lines,
    tours: Tours,
    reservations: Reservations,
    /// The keys that inquiries need rewritten, unless they get a newer version than this meanwhile.
    rewrites: Vec<(Box<[u8]>, Version)>,
    disputes: Disputes,
    outdated: Outdated,
    tentative: Tentative,
    stalls: Stalls,
    /// Set while a peer has left this core behind.
    behind_until: Option<SteadyMs>,
    /// Whether the last notice came through a relay, so that its sender cannot replay its hints.
    is_notice_relayed: bool,
}

impl Replica {
    pub fn new() -> Self {
        Self {
            holding: vec![false; PARTITION_COUNT],
            retired: Retired::new(),
            promises: Promises::default(),
            holds: Holds::default(),
            refusals: Refusals::default(),
            lines: Lines::default(),
            tours: Tours::default(),
            reservations: Reservations::default(),
            rewrites: Vec::new(),
            disputes: Disputes::default(),
            outdated: Outdated::default(),
            tentative: Tentative::default(),
            stalls: Stalls::default(),
            behind_until: None,
            is_notice_relayed: false,
        }
    }

    /// Whether this node holds a partition that it owns or recently owned.
    #[inline]
    pub fn holds(&self, partition: PartitionId) -> bool {
        self.holding[partition.index()]
    }

    pub fn set_holding(&mut self, partition: PartitionId, holds: bool) {
        self.holding[partition.index()] = holds;
    }

    /// Whether this owner's promises count towards a quorum.
    #[inline]
    fn counts(&self, env: &Env, partition: PartitionId) -> bool {
        self.holds(partition) && env.view.abstention() == Abstention::None
    }

    /// Whether this owner casts votes. All inquiries must find the same, so it casts none that one of them would
    /// not ask for.
    #[inline(always)]
    fn votes(&self, env: &Env, partition: PartitionId) -> bool {
        let view = &env.view;
        if view.has_learners(partition) && !view.owns(partition) {
            return planted(Mutation::LearnersVote);
        }
        // A write can rely on one of two owners, or on a further one, while that still copies.
        let may_count =
            self.holds(partition) || view.owners(partition).len() == 2 || !view.owns(partition);
        may_count && view.abstention() != Abstention::Complete
    }

    /// Whether a peer has left this core behind.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.behind_until.is_some()
    }

    pub fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Loads what the writes of these keys need into the CPU cache, so that their misses overlap.
    pub fn prefetch_for_writes(&self, env: &Env, hashes: &[KeyHash]) {
        let seen = hashes
            .iter()
            .map(|hash| hash.partition())
            .fold(0, |seen, partition| {
                let owner = env.view.owners(partition).first().map_or(0, |it| it.0);
                seen ^ env.view.configuration(partition).0
                    ^ u64::from(owner)
                    ^ u64::from(self.holds(partition))
            });
        env.local.shard().prefetch_for_writes(hashes);
        self.promises.prefetch(hashes);
        std::hint::black_box(seen);
    }

    /// Partitions that have other owners now.
    pub fn retired(&self) -> &Retired {
        &self.retired
    }

    pub fn retired_mut(&mut self) -> &mut Retired {
        &mut self.retired
    }

    #[inline]
    pub fn tours(&self) -> &Tours {
        &self.tours
    }

    #[inline]
    pub fn tours_mut(&mut self) -> &mut Tours {
        &mut self.tours
    }

    pub fn lines(&self) -> &Lines {
        &self.lines
    }

    pub fn lines_mut(&mut self) -> &mut Lines {
        &mut self.lines
    }

    #[inline]
    pub fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    #[inline]
    pub fn reservations_mut(&mut self) -> &mut Reservations {
        &mut self.reservations
    }

    pub fn request_rewrite(&mut self, key: &[u8], newest: Version) {
        self.rewrites.push((key.into(), newest));
    }

    #[inline]
    pub fn next_rewrite(&mut self) -> Option<(Box<[u8]>, Version)> {
        self.rewrites.pop()
    }

    #[inline]
    pub fn outdated(&self) -> &Outdated {
        &self.outdated
    }

    pub fn outdated_mut(&mut self) -> &mut Outdated {
        &mut self.outdated
    }

    #[inline]
    pub fn stalls(&self) -> &Stalls {
        &self.stalls
    }

    pub fn stalls_mut(&mut self) -> &mut Stalls {
        &mut self.stalls
    }

    /// Whether the key's item is a conditional write that may yet fail.
    #[inline]
    pub fn is_tentative(&self, env: &Env, hash: KeyHash) -> bool {
        self.tentative
            .get(hash)
            .is_some_and(|write| is_stored(env, hash, write))
    }

    /// Has `store` take a copy of another owner's item. No copy tells whether its write is chosen, so a recent
    /// conditional one becomes tentative.
    #[inline]
    pub fn take_copy(
        &mut self,
        env: &mut Env,
        (hash, write): (KeyHash, &WriteOp<'_>),
        now: UnixMs,
        store: impl FnOnce(&mut Self, &mut Env) -> Answer<'static>,
    ) -> Answer<'static> {
        let stamp = (write.version, write.origin);
        let is_news = is_ballot(stamp)
            && !env.is_late(write.version, now)
            && !is_record(write.key)
            && !is_stored(env, hash, stamp)
            && !planted(Mutation::RepairDropsMark);
        let answer = store(self, env);
        if is_news && is_stored(env, hash, stamp) {
            self.tentative.add(hash, stamp);
        }
        answer
    }

    /// Records that a conditional write is chosen.
    pub fn confirm(&mut self, hash: KeyHash, write: Stamp) {
        self.tentative.confirm(hash, write);
    }

    /// The same, for all of its owners.
    pub fn confirm_everywhere(
        &mut self,
        env: &mut Env,
        owners: &[NodeIx],
        hash: KeyHash,
        write: Stamp,
    ) {
        self.confirm(hash, write);
        if tracks_tentative(env) {
            env.share_chosen(owners, hash, write);
        }
    }

    /// Why a peer's read must not rely on this core's item alone, although the core is not behind.
    fn doubt_of_item(&mut self, env: &mut Env, hash: KeyHash, now: UnixMs) -> Option<Refusal> {
        if !self.stalls.is_sure(now) {
            self.stalls.ask(env, now);
        }
        match self.stalls.is_sure(now) {
            _ if self.is_tentative(env, hash) => Some(Refusal::Tentative),
            false => Some(Refusal::Stalled),
            true => None,
        }
    }

    pub fn has_disputes(&self) -> bool {
        !self.disputes.is_empty()
    }

    /// Why this core does not serve a partition; `None` if it does.
    pub fn refusal(&self, env: &Env, partition: PartitionId) -> Option<Refusal> {
        if !env.view.joined() || !env.view.has_lease(env.steady.told()) {
            return Some(Refusal::NotJoined);
        }
        let is_kept = env.view.takes(env.view.me(), partition) || self.retired.contains(partition);
        (!env.is_here(partition) || !is_kept).then_some(Refusal::NotOwner)
    }

    pub fn handle_write(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        if planted(Mutation::AckBeforeApply)
            || write.value.is_none() && planted(Mutation::DropTombstones)
        {
            return Answer::Stored { holding: true };
        }
        let known = env.local.resident(hash, write.key);
        if let Some(known) = known
            && known.version == write.version
            && known.origin != write.origin
        {
            // Each write to a key needs a higher version, so the sender must restamp. Do not store
            // this one, or a duplicate frame would be acknowledged as stored.
            env.counters.version_tie_breaks += 1;
            return self.stale(hash, (known.version, known.origin));
        }
        match self.heed_promises(env, hash, write, now) {
            Answer::Stored { .. } if env.is_late(write.version, now) => {
                self.stale(hash, (Version::at(now), Origin::DENIAL))
            }
            answer => answer,
        }
    }

    /// Applies a peer's write if it is newer than the local item and its version is credible.
    pub fn take_in(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        self.take_in_with(env, LocalStore::apply_admitted, hash, write, now)
    }

    pub fn take_in_with(
        &mut self,
        env: &mut Env,
        apply: impl FnOnce(&mut LocalStore, Write<'_>, UnixMs) -> Result<Applied, TooLarge>,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let WriteOp { key, version, .. } = *write;
        if !version.is_credible(now) {
            env.counters.versions_refused += 1;
            return Answer::Refused(Refusal::Skewed);
        }
        if let Some(answer) = self.take_disputed(env, hash, write, now) {
            return answer;
        }
        let holding = self.holds(hash.partition());
        match apply(&mut env.local, write.for_store(hash), now) {
            Ok(Applied::Stored) => {
                self.retired.touch(hash.partition());
                Answer::Stored { holding }
            }
            Ok(Applied::Stale) => match env.local.known(hash, key) {
                Some(known) if (known.version, known.origin) != (version, write.origin) => {
                    env.counters.version_conflicts += u64::from(known.origin != Origin::DENIAL);
                    self.stale(hash, (known.version, known.origin))
                }
                // The write predates a clear.
                None if !env.local.shard().invalidations().keeps(key, version) => {
                    let kept_from = env.local.shard().invalidations().kept_from(key);
                    self.stale(hash, (kept_from, env.local.origin()))
                }
                _ => Answer::Stored { holding },
            },
            Ok(Applied::NoBase) if planted(Mutation::NoBaseIsStored) => Answer::Stored { holding },
            Ok(Applied::NoBase) => match self.outdated.add(hash, write) {
                true => Answer::Refused(Refusal::Pulling),
                false => Answer::Refused(Refusal::Full),
            },
            Err(_) => Answer::Refused(Refusal::TooLarge),
        }
    }

    /// Serves a read at ONE, unless another owner may have a newer value.
    pub fn handle_get(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        match self.refusal_of_read(env, hash, key, now) {
            Some(refusal) => Answer::Refused(refusal).encode(reply),
            None => self.handle_read(env, hash, key, true, now, reply),
        }
    }

    #[inline]
    fn is_pulling(&self, hash: KeyHash) -> bool {
        self.outdated.contains(hash) && !planted(Mutation::ServeWhilePulling)
    }

    /// Why this owner does not serve a peer's read at ONE; `None` if it does.
    #[inline]
    fn refusal_of_read(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
    ) -> Option<Refusal> {
        let is_unsure = !self.holds(hash.partition()) && env.local.resident(hash, key).is_some();
        match self.is_behind() || is_unsure || self.is_pulling(hash) {
            true => Some(Refusal::Behind),
            false => self.doubt_of_item(env, hash, now),
        }
    }

    /// Reports an item to a transaction that reads at ONE.
    fn report_alone(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
    ) -> Answer<'static> {
        if !self.has_readable_item(env, hash, Consistency::One) {
            return Answer::Refused(Refusal::Unreadable);
        }
        if let Some(refusal) = self.doubt_of_item(env, hash, now) {
            return Answer::Refused(refusal);
        }
        let (held, holding) = self.report(env, hash, key, now);
        let (sure, full) = (true, env.local.shard().inventory().full_tiers(key));
        Answer::Promised {
            holding,
            sure,
            full,
            held,
        }
    }

    /// Serves a query. Returns about how many bytes it has searched.
    pub fn handle_query(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &QueryOp<'_>,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) -> usize {
        if op.unless_behind
            && let Some(refusal) = self.refusal_of_read(env, hash, op.key, now)
        {
            Answer::Refused(refusal).encode(reply);
            return 0;
        }
        let age = Some(Age::of(env.local.stored_by(hash, op.key, now), now));
        let Some(item) = env.local.query(hash, op.key, op.request, now) else {
            self.handle_read(env, hash, op.key, false, now, reply);
            return 0;
        };
        let bytes = item.attributes.size_of(item.value.bytes());
        // A small value costs no more than a reply, and a quorum read can repair with it.
        let computed = (bytes >= env.config.delta_bytes_min)
            .then(|| {
                (env.config.answer_query)(op.request, op.key, Found::from(item).present(), None)
            })
            .flatten()
            .filter(|computed| computed.len() <= bytes.max(REPLY_BYTES_MAX));
        let (flat, before) = (
            item.value
                .flat(if computed.is_some() { 0 } else { usize::MAX }),
            reply.len(),
        );
        let body = computed
            .as_deref()
            .map_or(HeldBody::Value(&flat), HeldBody::Reply);
        let (holding, held) = (self.holds(hash.partition()), Some(shown(item, body)));
        Answer::Read { holding, held, age }.encode(reply);
        match item.value.rope() {
            Some(rope) => reply.len() - before + rope.take_scanned_bytes(),
            None => bytes,
        }
    }

    pub fn handle_read(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        key: &[u8],
        value: bool,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let holding = self.holds(hash.partition());
        let age = Some(Age::of(env.local.stored_by(hash, key, now), now));
        if value && let Some(item) = env.local.get(hash, key, now) {
            let held = Some(shown(item, HeldBody::Value(item.value.bytes())));
            Answer::Read { holding, held, age }.encode(reply);
            return;
        }
        // The value was not requested, or is deleted, expired or missing.
        let (held, holding) = self.report(env, hash, key, now);
        Answer::Read { holding, held, age }.encode(reply);
    }

    /// Serves a peer's read, and grants it the lease if that is due and free.
    pub fn handle_lease(
        &mut self,
        env: &mut Env,
        op: &LeaseOp<'_>,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        if op.unless_behind && self.is_behind() {
            return Answer::Refused(Refusal::Behind).encode(reply);
        }
        let hash = KeyHash::of(op.key);
        if !self.holds(hash.partition()) {
            let (holding, held, age) = (false, None, None);
            return Answer::Read { holding, held, age }.encode(reply);
        }
        if op.value
            && let Some(refusal) = self.doubt_of_item(env, hash, now)
        {
            return Answer::Refused(refusal).encode(reply);
        }
        let lease = match env.local.ask_lease(hash, op.key, &op.ask, now) {
            LeaseAnswer::NotDue => {
                return self.handle_read(env, hash, op.key, op.value, now, reply);
            }
            LeaseAnswer::Taken => None,
            LeaseAnswer::Given(token) => Some(token),
        };
        let item = match op.value {
            true => env.local.get(hash, op.key, now),
            false => None,
        };
        let held = item.map(|item| shown(item, HeldBody::Value(item.value.bytes())));
        Answer::Due { lease, held }.encode(reply);
    }

    /// Handles the notice that a peer has left this core behind.
    pub fn handle_notice(&mut self, env: &mut Env) {
        if planted(Mutation::IgnoreNotice) {
            return;
        }
        if !self.is_behind() {
            env.local.shard_mut().permits_mut().revoke_all();
        }
        self.behind_until = Some(env.steady.now().later(NOTICE_MS));
        self.is_notice_relayed = false;
    }

    #[cold]
    pub fn handle_relayed_notice(&mut self, env: &mut Env) {
        self.handle_notice(env);
        self.is_notice_relayed = self.is_behind() && !planted(Mutation::TrustEndOfRelays);
    }

    pub fn is_notice_relayed(&self) -> bool {
        self.is_notice_relayed
    }

    /// Ends the time behind once the notices have stopped. Returns whether it has.
    pub fn expire_notice(&mut self, env: &Env) -> bool {
        self.behind_until
            .take_if(|until| env.steady.now() >= *until)
            .is_some()
    }

    /// Whether the local item answers a read at this level.
    #[inline(always)]
    pub fn answers_alone(
        &self,
        env: &Env,
        hash: KeyHash,
        consistency: Consistency,
        now: UnixMs,
    ) -> bool {
        self.has_readable_item(env, hash, consistency) && self.stalls.is_sure(now)
    }

    /// Like [`Replica::answers_alone`], even if this core has stood still.
    #[inline(always)]
    pub fn has_readable_item(&self, env: &Env, hash: KeyHash, consistency: Consistency) -> bool {
        self.has_current_item(env, hash, consistency) && !self.holds.hides(hash)
    }

    /// The same, for a read that has waited for a hold already.
    #[inline(always)]
    pub fn has_current_item(&self, env: &Env, hash: KeyHash, consistency: Consistency) -> bool {
        if env.view.solo() {
            return env.view.joined();
        }
        consistency == Consistency::One
            && env.view.owns(hash.partition())
            && self.holds(hash.partition())
            && !self.is_behind()
            && !self.is_pulling(hash)
            && !self.is_tentative(env, hash)
    }

    /// Whether this core can serve a read alone, with a value that needs no recomputing.
    pub fn is_fresh(
        &self,
        env: &mut Env,
        command: &Command<'_>,
        ask: &LeaseAsk,
        now: UnixMs,
    ) -> bool {
        let partition = command.hash.partition();
        if !env.is_here(partition)
            || !env.view.has_lease(now)
            || !self.answers_alone(env, command.hash, command.consistency, now)
        {
            return false;
        }
        let shard = env.local.shard_mut();
        shard.heed_soft_marks(command.hash, command.key, now);
        let item = shard.peek(command.hash, command.key, now);
        item.is_some_and(|item| !ask.is_due(item.version, item.attributes, item.expires_at, now))
    }

    /// Whether an owner may be a key's first owner.
    pub fn may_lead(&self, env: &Env, node: NodeIx) -> bool {
        if node == env.view.me() {
            return !self.is_behind();
        }
        let link = env.peers.links.get(node.index());
        link.is_some_and(|link| link.lag.may_lead(env.steady.now()))
    }
}

/// Whether owners mark the conditional writes that they accept. A sole owner's acceptance decides.
fn tracks_tentative(env: &Env) -> bool {
    env.view.replication() > 1 && !planted(Mutation::ServeTentative)
}

/// Whether a write is its key's item, on an owner that marks tentative ones.
#[cold]
fn is_stored(env: &Env, hash: KeyHash, write: Stamp) -> bool {
    let mut items = env
        .local
        .shard()
        .contents()
        .stored_with_hash(hash)
        .map(|it| it.resident());
    tracks_tentative(env) && items.any(|it| (it.version, it.origin) == write)
}

/// The value of a write that has a delta in its place; `None` if this owner lacks the base.
pub fn restore_value(
    env: &Env,
    hash: KeyHash,
    write: &WriteOp<'_>,
    now: UnixMs,
) -> Option<Vec<u8>> {
    let shard = env.local.shard();
    let item = shard.peek(hash, write.key, now)?;
    let base = item.value.flat(shard.limits().value_bytes_max());
    match (item.version, item.origin) == (write.version, write.origin) {
        // A duplicate frame.
        true => Some(base.into_owned()),
        false => delta::apply(
            &base,
            write.value?,
            shard.limits().value_bytes_max().max(base.len()),
        ),
    }
}

/// Appends a stored item as a write. A rope above `flat_bytes_max` goes as its stub.
pub fn encode_stored(item: StoredItem<'_>, flat_bytes_max: usize, out: &mut Vec<u8>) {
    let (known, value) = (
        item.resident(),
        item.value().map(|it| it.flat(flat_bytes_max)),
    );
    let write = WriteOp {
        key: item.key(),
        version: known.version,
        origin: known.origin,
        value: value.as_deref(),
        attributes: item.attributes(),
        expires_at: known.expires_at,
        heat: item.heat(),
    };
    write.encode(out);
}

/// An item with its value, or with something in its place.
fn shown<'a>(item: ItemView<'a>, body: HeldBody<'a>) -> Held<'a> {
    Held {
        version: item.version,
        origin: item.origin,
        expires_at: item.expires_at,
        made_from: None,
        attributes: item.attributes,
        body,
    }
}
