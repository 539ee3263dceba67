//! Cluster-wide invalidation: of everything up to a version, or by name with
//! [marks](crate::store::Marks).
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
//! Versions only grow, so delivery order does not matter.
//!
//! **The version** must exceed every acknowledged write, so it is set slightly in the future to
//! allow for clock skew. If versions have run ahead of the clock, every message carries the newest.
//! A node that has learned the version stamps later writes above it. Most writes on nodes that have
//! not learned it yet fall below it and are cleared too. A burst of writes can still overtake it,
//! which peers report in their [confirmations](super::confirmation).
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
//! A mark is retained for [`Config::remember_ms`](super::Config::remember_ms), at least as long as
//! a tombstone, so it outlives all older hints. A node can therefore miss a mark only by being away
//! that long while a majority stayed connected.
//!
//! Every message carries the expiry of the last retired mark. A node that has not heard from a
//! majority since that mark was made may have invalidated items, and can no longer learn which. It
//! must [start over](super::Action::StartOver), empty.

use std::sync::Arc;

use super::super::local::Forget;
use super::tag_log::{TagLog, Tags};
use super::{Action, Kind, Membership, Message, PROTOCOL, State, TagBatch};
use crate::clock::{UnixMs, Version};
use crate::mutation::{Mutation, planted};
use crate::store::{MARKS_MAX, Mark, Marks, Name};

/// Maximum marks accepted from peers. Independent of the limit set for clients, because refusing a
/// peer's mark loses an invalidation.
const HEARD_MAX: usize = 2 * MARKS_MAX;

/// Maximum skew between versions stamped simultaneously by two nodes in recent contact.
const STAMPS_APART_MS: u64 = 1_500;

/// Marks expire in batches, this many per retention period, because digests briefly differ at each
/// expiry.
const ENDS_PER_LIFE: u64 = 16;

/// A node's invalidation state.
#[derive(Debug, Default)]
pub(super) struct Cleared {
    /// Everything up to this version is cleared.
    pub(super) everything: Version,
    pub(super) marks: Arc<Marks>,
    pub(super) log: TagLog,
    /// Whether the log has batches that no stand-in covers.
    pub(super) needs_stand_ins: bool,
    /// Expiry of the last retired mark.
    pub(super) retired: UnixMs,
    /// This node is sure to know all marks made up to this time; `None` before joining.
    pub(super) complete: Option<UnixMs>,
    /// When contact with a majority began; `None` while cut off.
    pub(super) in_touch_since: Option<UnixMs>,
    /// The newest version that any core of any node has seen, as far as this node knows.
    pub(super) newest: Version,
    /// The newest version in any peer's confirmation.
    pub(super) confirmed: Version,
}

/// Invalidation state aggregated over this node's cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoresKnow {
    /// Since when any core has had an unapplied mark
    /// ([`Shard::removing_since`](crate::store::Shard::removing_since)).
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

impl Membership {
    /// Clears all writes up to `version` cluster-wide. Live nodes are asked to confirm it; others
    /// learn it from the first message that reaches them. Returns false if already cleared.
    pub fn clear(&mut self, now_ms: u64, version: Version) -> bool {
        self.advance(now_ms);
        let is_new = version > self.cleared.everything;
        if is_new {
            self.set_cleared(version);
        }
        self.announce(&[], &[]);
        is_new
    }

    /// Marks `names` up to `version`, and asks live nodes to confirm it. Returns false if nothing
    /// is new.
    pub fn mark(&mut self, now_ms: u64, names: Vec<Name>, version: Version) -> bool {
        self.mark_and_log(now_ms, names, Vec::new(), version)
    }

    /// Like [`Membership::mark`], and adds `logged` to the tag log.
    pub fn mark_and_log(
        &mut self,
        now_ms: u64,
        names: Vec<Name>,
        logged: Vec<Tags>,
        version: Version,
    ) -> bool {
        self.advance(now_ms);
        let until = self.remembered_until();
        let mark = Mark { version, until };
        let mut marks: Vec<_> = match version > self.cleared.everything {
            true => names.into_iter().map(|name| (name, mark)).collect(),
            false => Vec::new(),
        };
        let before = self.version;
        for (name, mark) in &marks {
            self.add_mark(name.clone(), *mark);
        }
        let batches = self.log_tags(logged, version);
        let live = self.members().filter(|member| member.state.is_probed());
        let protocol = live.map(|member| member.standing.protocol).min();
        marks.extend(self.add_stand_ins(protocol.unwrap_or(PROTOCOL)));
        self.announce(&marks, &batches);
        self.version != before || !batches.is_empty()
    }

    /// Sends the cleared version, `marks` and `batches` to all live nodes. It does so even if another node's
    /// later clear or mark covers them, because that one may not have reached every node yet.
    fn announce(&mut self, marks: &[(Name, Mark)], batches: &[TagBatch]) {
        for id in self.ids_where(State::is_probed) {
            self.send_news(&id, |message| {
                (message.marks, message.batches) = (marks.to_vec(), batches.to_vec());
                message.wants_confirmation = true;
            });
        }
    }

    /// The version up to which everything is known to be cleared. It only grows.
    pub fn cleared(&self) -> Version {
        self.cleared.everything
    }

    /// All marks that this node knows.
    pub fn marks(&self) -> &Arc<Marks> {
        &self.cleared.marks
    }

    /// Counts a client's request that found no room among the marks.
    pub fn count_marks_refused(&mut self) {
        self.counters.marks_refused += 1;
    }

    /// Builds the request for the local cores to clear everything or mark `names`, at a version
    /// that covers all acknowledged writes. The cores return the version they used, which
    /// [`Membership::clear`] and [`Membership::mark`] send to the peers.
    pub fn to_forget(&mut self, now_ms: u64, everything: bool, names: Vec<Name>) -> Forget {
        self.advance(now_ms);
        let mark = Mark {
            version: self.covering(),
            until: self.remembered_until(),
        };
        Forget {
            everything,
            names,
            mark,
        }
    }

    /// A version covering all writes acknowledged by other nodes. Local cores cover their own.
    pub(super) fn covering(&self) -> Version {
        let time = Version::at(self.cluster_time()).later(STAMPS_APART_MS);
        self.cleared.newest.max(time)
    }

    /// Retires or renews expired marks. Call about as often as [`Membership::tick`].
    pub fn mind_marks(&mut self, now_ms: u64, cores: CoresKnow) {
        self.advance(now_ms);
        self.cleared.newest = cores.newest.max(self.cleared.newest);
        if !self.joined || self.gave_way {
            return;
        }
        let now = self.cluster_time();
        let remember_ms = self.config.remember_ms;
        if self.cleared.complete.is_none() {
            (self.cleared.complete, self.cleared.in_touch_since) = (Some(now), Some(now));
        }
        if !self.is_in_touch() {
            self.cleared.in_touch_since = None;
            return;
        }
        let was_cut_off = self.cleared.in_touch_since.is_none();
        let since = *self.cleared.in_touch_since.get_or_insert(now);
        // Leave margins: it takes time to notice being cut off, and to catch up afterwards.
        if now.0.saturating_sub(since.0) >= remember_ms / 8 {
            let complete = UnixMs(now.0.saturating_sub(remember_ms / 4));
            self.cleared.complete = self.cleared.complete.max(Some(complete));
        }
        let marks = &self.cleared.marks;
        let is_over = |mark: Mark| mark.until <= now;
        let over = marks.iter().filter(|(_, mark)| is_over(*mark));
        let last_over = over.map(|(_, mark)| mark.until).max();
        let is_behind = cores
            .removing_since
            .is_some_and(|since| now.0.saturating_sub(since.0) >= remember_ms / 4 * 3);
        if was_cut_off && !marks.is_empty() || is_behind && last_over.is_some() {
            // Peers may not have these marks yet.
            let until = self.remembered_until();
            Arc::make_mut(&mut self.cleared.marks).renew(until);
            self.mark_changed();
        } else if let Some(last) = last_over {
            Arc::make_mut(&mut self.cleared.marks).retain(|_, mark| !is_over(mark));
            self.cleared.retired = last.max(self.cleared.retired);
            self.mark_changed();
        }
        self.mind_batches(was_cut_off, is_behind);
    }

    /// The newest version seen, if it is so far ahead of the clock that peers need it; else zero.
    pub(super) fn newest_if_ahead(&self) -> Version {
        let time = Version::at(self.cluster_time()).later(STAMPS_APART_MS);
        match self.cleared.newest > time {
            true => self.cleared.newest,
            false => Version::ZERO,
        }
    }

    pub(super) fn cluster_time(&self) -> UnixMs {
        self.time_at(self.clock.told().0)
    }

    /// The expiry for a mark made now.
    pub(super) fn remembered_until(&self) -> UnixMs {
        let remember_ms = self.config.remember_ms;
        let step = (remember_ms / ENDS_PER_LIFE).max(1);
        let until = self.cluster_time().0.saturating_add(remember_ms);
        UnixMs(until.div_ceil(step).saturating_mul(step))
    }

    /// Merges the sender's clears and marks, refusing implausible ones. Returns whether the two
    /// nodes' marks still differ.
    pub(super) fn hear_cleared(&mut self, message: &Message) -> bool {
        let now = self.cluster_time();
        if message.cleared > self.cleared.everything {
            match message.cleared.is_credible(now) {
                true => self.set_cleared(message.cleared),
                false => self.counters.clears_refused += 1,
            }
        }
        if message.newest.is_credible(now) {
            self.cleared.newest = message.newest.max(self.cleared.newest);
        }
        for (name, mark) in &message.marks {
            let marks = &self.cleared.marks;
            let has_room = marks.len() < HEARD_MAX || marks.get(name).is_some();
            if !mark.version.is_credible(now) || !has_room {
                self.counters.clears_refused += 1;
            } else if mark.until > now && mark.version > self.cleared.everything {
                self.add_mark(name.clone(), *mark);
            }
        }
        self.add_stand_ins(message.standing.protocol);
        message.marks_digest != self.cleared.marks.digest() && !planted(Mutation::TellClearsOnce)
    }

    /// Records the expiry of the last retired mark. If this node may have missed that mark, starts
    /// over and returns true. Call before applying the message's member updates, which could make
    /// this node believe it is in contact again.
    pub(super) fn has_missed_marks(&mut self, message: &Message) -> bool {
        let retired = message.retired.min(message.time);
        self.cleared.retired = retired.max(self.cleared.retired);
        let complete = self
            .cleared
            .complete
            .filter(|_| !planted(Mutation::KeepForgotten));
        let remembered = |complete: UnixMs| complete.0.saturating_add(self.config.remember_ms);
        if complete.is_none_or(|complete| retired.0 <= remembered(complete)) {
            return false;
        }
        self.gave_way = true;
        self.outgoing.clear();
        self.outgoing.push_back(Action::StartOver);
        true
    }

    fn set_cleared(&mut self, version: Version) {
        self.cleared.everything = version;
        if !self.cleared.marks.is_empty() {
            Arc::make_mut(&mut self.cleared.marks).retain(|_, mark| mark.version > version);
        }
        self.mark_changed();
    }

    pub(super) fn add_mark(&mut self, name: Name, mark: Mark) {
        if Arc::make_mut(&mut self.cleared.marks).add(name, mark) {
            self.mark_changed();
        }
    }

    /// Attaches all marks to `answer` if the peer's digest `differs`.
    pub(super) fn with_marks(&self, differs: bool, mut answer: Message) -> Message {
        if differs {
            answer.marks = self.all_marks();
        }
        answer
    }

    /// Sends all marks to a peer.
    pub(super) fn list_marks_to(&mut self, id: &Arc<str>) {
        let marks = self.all_marks();
        self.send_news(id, |message| message.marks = marks);
    }

    fn all_marks(&self) -> Vec<(Name, Mark)> {
        let marks = self.cleared.marks.iter();
        marks.map(|(name, mark)| (name.clone(), mark)).collect()
    }

    pub(super) fn send_news(&mut self, id: &Arc<str>, fill: impl FnOnce(&mut Message)) {
        let Some(peer) = self.others.get(id) else {
            return;
        };
        let (address, ip) = peer.member.address();
        let mut message = self.compose(Kind::News, &[id]);
        fill(&mut message);
        self.post(address, ip, message);
    }
}
