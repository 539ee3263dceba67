//! The clears, marks and logged tags that a node knows, and how they spread and expire.
//!
//! **Clears.** Every message carries the cleared version, so a returning node learns it before it
//! rejoins.
//!
//! **Marks.** There may be thousands, so messages normally carry only their digest. The node that
//! creates a mark sends it to all live members. A node that was away learns it in its next
//! exchange, because the digests differ: the reply has the full list, and the requester sends its
//! own list back if it has more. After a start or a long stall, a node rejoins only once its marks
//! match those of the peer that sends it the cluster state.
//!
//! **The tag log.** Every message carries the sender's positions. The origin sends a new batch to
//! all live members. One that finds a gap before it does not confirm, and replies with its
//! positions. Whoever sees that a peer lacks batches sends a page of them, and the peer pings for
//! more until it has caught up. Like marks, that is a condition for joining. Batches expire as
//! marks do.
//!
//! Versions only grow, so delivery order does not matter. If they have run ahead of the clock, every
//! message carries the newest. A node that has learned a mark stamps later writes above it. Most
//! writes on nodes that have not learned it yet fall below it and are invalidated too.
//!
//! # How marks expire
//!
//! ```text
//!            it has expired, this node is in contact with most of
//!            the roster, and its cores have applied the mark
//!  remembered ────────────────────────────────────────────────────► retired
//!    ▲     │ this node was cut off, or its cores are behind
//!    └─────┘ all nodes retain it for another full period
//! ```
//!
//! A mark is retained for [`Config::remember_ms`](membership::Config::remember_ms), at least as long as
//! a tombstone, so it outlives all older hints. A node can therefore miss a mark only by being away
//! that long while a majority stayed connected.
//!
//! Every message carries the expiry of the last retired mark. A node that has not heard from a
//! majority since that mark was made may have invalidated items, and can no longer learn which. It
//! must [start over](membership::Action::StartOver), empty.

use std::sync::Arc;

use super::tag_log::TagLog;
use crate::clock::{UnixMs, Version};
#[cfg(doc)]
use crate::cluster::membership;
use crate::cluster::membership::{Checkpoint, Kind, Membership, Message, TagBatch, Tags};
use crate::cluster::rng::Rng;
use crate::mutation::{Mutation, planted};
use crate::store::{MARKS_MAX, Mark, Marks, Name};

/// The highest configurable size of the log.
pub const TAG_LOG_BYTES_MAX: usize = 1 << 30;

/// A log of this size takes no more from peers. It is above all [room](TagLog::has_room) for clients, because
/// refusing a peer's batch delays an invalidation.
const HEARD_BYTES_MAX: usize = 3 * TAG_LOG_BYTES_MAX;

/// A message takes batches until they have this size in memory.
const PAGE_BYTES: usize = 512 << 10;

/// Maximum marks accepted from peers. Independent of the limit set for clients, because refusing a
/// peer's mark loses an invalidation.
const HEARD_MAX: usize = 2 * MARKS_MAX;

/// Maximum skew between versions stamped simultaneously by two nodes in recent contact.
const STAMPS_APART_MS: u64 = 1_500;

/// Marks expire in batches, this many per retention period, because digests briefly differ at each
/// expiry.
const ENDS_PER_LIFE: u64 = 16;

/// The invalidations that a node knows. See the module's comment.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Everything up to this version is cleared.
    cleared: Version,
    /// All are newer than `cleared`.
    marks: Arc<Marks>,
    /// No mark expires before this.
    next_expiry: UnixMs,
    log: TagLog,
    /// Expiry of the last retired mark.
    retired: UnixMs,
    /// This node is sure to know all marks made up to this time; `None` before joining.
    complete: Option<UnixMs>,
    /// When contact with a majority began; `None` while cut off.
    in_touch_since: Option<UnixMs>,
    /// The newest version that any core of any node has seen, as far as this node knows.
    newest: Version,
    /// How often a peer's version was implausible, or its mark found no room.
    refused: u64,
}

/// Invalidation state aggregated over this node's cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoresKnow {
    /// Since when any core has had an unapplied mark
    /// ([`Sweeper::removing_since`](crate::store::Sweeper::removing_since)).
    pub removing_since: Option<UnixMs>,
    /// The newest version any core has seen.
    pub newest: Version,
}

impl CoresKnow {
    /// Merges the state of two sets of cores.
    #[must_use]
    pub fn with(self, others: Self) -> Self {
        let since = [self.removing_since, others.removing_since];
        Self {
            removing_since: since.into_iter().flatten().min(),
            newest: self.newest.max(others.newest),
        }
    }
}

impl Ledger {
    /// The version up to which everything is known to be cleared. It only grows.
    pub fn cleared(&self) -> Version {
        self.cleared
    }

    /// All marks that this node knows.
    pub fn marks(&self) -> &Arc<Marks> {
        &self.marks
    }

    /// The log of tags that this node knows.
    pub fn tag_log(&self) -> &TagLog {
        &self.log
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// The state to save for the next start; `None` if this node's items would be unusable.
    pub fn checkpoint(&self, members: &Membership, boot_id: u64) -> Option<Checkpoint> {
        let mut checkpoint = members.checkpoint(boot_id, self.complete)?;
        let message = &mut checkpoint.message;
        self.tell(members, message);
        message.marks = self.all_marks();
        message.batches = self.log.after(&[]).cloned().collect();
        Some(checkpoint)
    }

    /// Resumes both from a checkpoint. Call after setting the wall clock, before the first message.
    pub fn return_from(
        &mut self,
        members: &mut Membership,
        boot_id: u64,
        boot_ms: u64,
        checkpoint: Checkpoint,
    ) {
        members.return_from(boot_id, boot_ms, &checkpoint);
        let mut message = checkpoint.message;
        // These marks cover whole namespaces, for a reader without the tag log.
        let stand_ins = usize::try_from(message.stand_ins).unwrap_or(usize::MAX);
        let own = message.marks.len().saturating_sub(stand_ins);
        message.marks.truncate(own);
        let until = remembered_until(members);
        let marks = message.marks.iter_mut().map(|(_, mark)| mark);
        let logged = message.batches.iter_mut().map(|batch| &mut batch.mark);
        marks.chain(logged).for_each(|mark| mark.until = until);
        self.hear_marks(members, &message);
        self.hear_batches(members, &message);
    }

    /// A mark that covers all writes acknowledged by other nodes. Local cores cover their own.
    pub(super) fn next_mark(&self, members: &mut Membership, now_ms: u64) -> Mark {
        members.advance(now_ms);
        Mark {
            version: self.newest.max(ahead_of_clock(members)),
            until: remembered_until(members),
        }
    }

    /// Clears all writes up to `version`.
    pub(super) fn clear(&mut self, members: &mut Membership, version: Version) {
        if version > self.cleared {
            self.cleared = version;
            if !self.marks.is_empty() {
                Arc::make_mut(&mut self.marks).retain(|_, mark| mark.version > version);
            }
            members.mark_changed();
        }
    }

    /// Marks `names` and logs `logged`, up to `version`. Returns what the peers must be told.
    pub(super) fn mark(
        &mut self,
        members: &mut Membership,
        names: Vec<Name>,
        logged: Vec<Tags>,
        version: Version,
    ) -> (Vec<(Name, Mark)>, Vec<TagBatch>) {
        let until = remembered_until(members);
        let names = names.into_iter().filter(|_| version > self.cleared);
        let marks = Vec::from_iter(names.map(|name| (name, Mark { version, until })));
        for (name, mark) in &marks {
            self.add(members, name, *mark);
        }
        let remember_ms = members.config().remember_ms;
        // The log has no digest, so its batches need not expire together.
        let until = UnixMs(members.clock().now().0.saturating_add(remember_ms));
        let append = |tags| (self.log).append(members.me().process, Mark { version, until }, tags);
        let batches = logged.into_iter().map(append).collect();
        (marks, batches)
    }

    /// Adds what every message carries.
    pub(super) fn tell(&self, members: &Membership, message: &mut Message) {
        message.cleared = self.cleared;
        message.marks_digest = self.marks.digest();
        message.positions = self.log.positions();
        message.retired = self.retired;
        if self.newest > ahead_of_clock(members) {
            message.newest = self.newest;
        }
    }

    /// Handles a message together with membership, and returns the reply. A message that wants a
    /// confirmation gets none only if it may be confirmed.
    pub(super) fn receive(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        rng: &mut Rng,
        message: &Message,
    ) -> Option<Message> {
        // First, because the message's updates could make this node believe it is in contact again.
        if message.from != *members.me() && self.has_missed_marks(members, message) {
            members.start_over();
        }
        let mut marks_differ = false;
        let mut reply = members.receive_with(now_ms, rng, message, |members| {
            marks_differ = self.hear_marks(members, message);
            self.hear_batches(members, message) || marks_differ
        });
        let sender = &message.from.id;
        if reply.is_none() && message.wants_confirmation && !self.has_taken(message) {
            // Its digest and positions show the sender what this node lacks.
            reply = Some(members.acknowledgement(sender));
        } else if !members.has_left() && !members.has_stopped() && *sender != members.me().id {
            match (&message.kind, &mut reply) {
                (Kind::Ping | Kind::Gossip, Some(reply)) => {
                    if marks_differ {
                        reply.marks = self.all_marks();
                    }
                    reply.batches = self.page_for(members, message);
                }
                // A reply gets none, so what its sender lacks goes in messages of its own.
                (Kind::Ack | Kind::GossipReply, _) => {
                    if marks_differ {
                        members.send_news(sender, |news| news.marks = self.all_marks());
                    }
                    let page = self.page_for(members, message);
                    if !page.is_empty() {
                        members.send_news(sender, |news| news.batches = page);
                    }
                }
                _ => {}
            }
        }
        reply.iter_mut().for_each(|reply| self.tell(members, reply));
        reply
    }

    /// Takes the version of a peer's confirmation, so that later marks cover it. Returns false if
    /// it is implausible.
    pub(super) fn hear_confirmed(&mut self, members: &Membership, newest: Version) -> bool {
        let is_credible = newest.is_credible(members.clock().now());
        match is_credible {
            true if planted(Mutation::RepeatBlindly) => {}
            true => self.newest = newest.max(self.newest),
            false => self.refused += 1,
        }
        is_credible
    }

    /// Retires or renews expired marks and batches.
    pub(super) fn expire(&mut self, members: &mut Membership, now_ms: u64, cores: CoresKnow) {
        members.advance(now_ms);
        self.newest = cores.newest.max(self.newest);
        if !members.joined() || members.has_stopped() {
            return;
        }
        let (now, remember_ms) = (members.clock().now(), members.config().remember_ms);
        // A founder whose wall clock is ahead steps back to the cluster's time.
        if self.complete.is_none_or(|complete| complete > now) {
            (self.complete, self.in_touch_since) = (Some(now), Some(now));
        }
        if !members.is_in_touch() {
            self.in_touch_since = None;
            return;
        }
        let was_cut_off = self.in_touch_since.is_none();
        let since = *self.in_touch_since.get_or_insert(now);
        // Leave margins: it takes time to notice being cut off, and to catch up afterwards.
        if now.0.saturating_sub(since.0) >= remember_ms / 8 {
            let complete = UnixMs(now.0.saturating_sub(remember_ms / 4));
            self.complete = self.complete.max(Some(complete));
        }
        let is_behind = cores
            .removing_since
            .is_some_and(|since| now.0.saturating_sub(since.0) >= remember_ms / 4 * 3);
        let (until, last_over) = (remembered_until(members), self.last_expired(now));
        if was_cut_off && !self.marks.is_empty() || is_behind && last_over.is_some() {
            // Peers may not have these marks yet.
            Arc::make_mut(&mut self.marks).renew(until);
            members.mark_changed();
        } else if let Some(last) = last_over {
            Arc::make_mut(&mut self.marks).retain(|_, mark| mark.until > now);
            self.retired = last.max(self.retired);
            members.mark_changed();
        }
        if was_cut_off || is_behind && self.log.has_expired(now) {
            self.log.renew(until);
        } else if let Some(last) = self.log.retire(now, remember_ms)
            && !planted(Mutation::RetireBatchesSilently)
        {
            self.retired = last.max(self.retired);
        }
    }

    /// The latest expiry among the marks that have expired. Most ticks look at no mark.
    fn last_expired(&mut self, now: UnixMs) -> Option<UnixMs> {
        let mut expiries = self.marks.iter().map(|(_, mark)| mark.until);
        if now < self.next_expiry {
            debug_assert!(expiries.all(|until| until >= self.next_expiry));
            return None;
        }
        let last = expiries.filter(|until| *until <= now).max();
        let first = self.marks.iter().map(|(_, mark)| mark.until).min();
        self.next_expiry = first.unwrap_or(UnixMs(u64::MAX));
        last
    }

    /// Records the expiry of the last retired mark. Returns whether this node may have missed it.
    fn has_missed_marks(&mut self, members: &Membership, message: &Message) -> bool {
        let retired = message.retired.min(message.time);
        self.retired = retired.max(self.retired);
        // A peer that keeps no snapshots may remember marks for only half as long.
        let own_ms = members.config().remember_ms;
        let told_ms = message
            .time
            .0
            .saturating_sub(message.remembered_from.0)
            .min(own_ms)
            / 3
            * 4;
        let remembered =
            |complete: UnixMs| complete.0.saturating_add(told_ms.clamp(own_ms / 2, own_ms));
        self.complete
            .is_some_and(|complete| retired.0 > remembered(complete))
            && !planted(Mutation::KeepForgotten)
    }

    /// Merges the sender's clear and marks, refusing implausible ones. Returns whether the two
    /// nodes' marks still differ.
    fn hear_marks(&mut self, members: &mut Membership, message: &Message) -> bool {
        let now = members.clock().now();
        if message.cleared.is_credible(now) {
            self.clear(members, message.cleared);
        } else if message.cleared > self.cleared {
            self.refused += 1;
        }
        if message.newest.is_credible(now) {
            self.newest = message.newest.max(self.newest);
        }
        for (name, mark) in &message.marks {
            let has_room = self.marks.len() < HEARD_MAX || self.marks.get(name).is_some();
            if !mark.version.is_credible(now) || !has_room {
                self.refused += 1;
            } else if mark.until > now && mark.version > self.cleared {
                self.add(members, name, *mark);
            }
        }
        message.marks_digest != self.marks.digest() && !planted(Mutation::TellClearsOnce)
    }

    /// Merges the sender's batches. Returns whether it has more that this node lacks.
    fn hear_batches(&mut self, members: &mut Membership, message: &Message) -> bool {
        let (now, log) = (members.clock().now(), &mut self.log);
        for position in &message.positions {
            if log.lacks(position) {
                log.skip_to(position.origin, position.first, now);
            }
        }
        let mut has_advanced = false;
        for batch in &message.batches {
            match batch.mark.version.is_credible(now) && log.bytes() < HEARD_BYTES_MAX {
                true => has_advanced |= log.insert(batch.clone()),
                false => self.refused += 1,
            }
        }
        let lacks = message.positions.iter().any(|it| log.lacks(it));
        // Being behind on other origins is usual for an announcement: their batches are in flight.
        if lacks && has_advanced && !message.wants_confirmation {
            members.send(&message.from.id, Kind::Ping, None);
        }
        lacks
    }

    /// Whether this node has all that the message announces. It has not if it found a gap in the
    /// log, had no room, or ignored the message because a later incarnation had overtaken it.
    fn has_taken(&self, message: &Message) -> bool {
        let has_mark = |(name, mark): &(Name, Mark)| {
            let known = self.marks.get(name).unwrap_or_default();
            mark.version <= known.version.max(self.cleared)
        };
        let has_marks = message.cleared <= self.cleared && message.marks.iter().all(has_mark);
        let mut positions = message.positions.iter();
        let own = positions.find(|it| it.origin == message.from.process);
        let has_gap = !message.batches.is_empty() && own.is_some_and(|own| self.log.lacks(own));
        (has_marks || planted(Mutation::ConfirmIgnored))
            && (!has_gap || planted(Mutation::ConfirmOverGap))
    }

    /// The next batches that the sender of `message` lacks.
    fn page_for(&self, members: &Membership, message: &Message) -> Vec<TagBatch> {
        let mut bytes = 0;
        let fits = |batch: &&TagBatch| {
            let had_room = bytes < PAGE_BYTES;
            bytes += batch.tags.bytes();
            had_room
        };
        let lacking = self.log.after(&message.positions);
        let mut page: Vec<_> = lacking.take_while(fits).cloned().collect();
        // This node renews them once it is in contact again.
        if members.joined() && self.in_touch_since.is_none() {
            let until = remembered_until(members);
            page.iter_mut().for_each(|batch| batch.mark.until = until);
        }
        page
    }

    fn add(&mut self, members: &mut Membership, name: &Name, mark: Mark) {
        debug_assert!(mark.version > self.cleared, "digests would never match");
        self.next_expiry = self.next_expiry.min(mark.until);
        if Arc::make_mut(&mut self.marks).add(name.clone(), mark) {
            members.mark_changed();
        }
    }

    fn all_marks(&self) -> Vec<(Name, Mark)> {
        let marks = self.marks.iter();
        marks.map(|(name, mark)| (name.clone(), mark)).collect()
    }
}

/// A version above all that nodes in recent contact stamp by their clocks.
fn ahead_of_clock(members: &Membership) -> Version {
    Version::at(members.clock().now()).later(STAMPS_APART_MS)
}

/// The version of a mark that was made one retention period ago.
pub(super) fn outlived(members: &Membership) -> Version {
    let then = (members.clock().now().0).saturating_sub(members.config().remember_ms);
    Version::at(UnixMs(then)).later(STAMPS_APART_MS)
}

/// The expiry for a mark made now.
fn remembered_until(members: &Membership) -> UnixMs {
    let remember_ms = members.config().remember_ms;
    let step = (remember_ms / ENDS_PER_LIFE).max(1);
    let until = members.clock().now().0.saturating_add(remember_ms);
    UnixMs(until.div_ceil(step).saturating_mul(step))
}
