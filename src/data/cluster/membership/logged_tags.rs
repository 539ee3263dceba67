//! How the [tag log](super::tag_log) spreads and expires.
//!
//! A namespace's tags go to the log once its room among the [marks](super::clearing) is used up.
//! Versions, confirmations and retention are those of marks.
//!
//! **Spreading.** Every message carries the sender's positions. The origin sends a new batch to all
//! live members. One that finds a gap before it does not confirm, and replies with its positions.
//! Whoever sees that a peer lacks batches sends a page of them, and the peer pings for more until
//! it has caught up. Like marks, that is a condition for joining.
//!
//! **Older releases** know no log. A node that meets one adds a *stand-in* for each namespace in
//! its log: a mark of the whole namespace. Snapshots carry stand-ins too, for older readers only.

use std::sync::Arc;

use super::tag_log::{TagBatch, TagLog, Tags};
use super::{Kind, Membership, Message};
use crate::clock::{UnixMs, Version};
use crate::mutation::{Mutation, planted};
use crate::store::{Mark, Name};

/// The first [`PROTOCOL`](super::PROTOCOL) with the log.
pub const KNOWS_TAG_LOG: u8 = 8;

/// The highest configurable size of the log.
pub const TAG_LOG_BYTES_MAX: usize = 1 << 30;

/// A log of this size takes no more from peers. It is above every limit for clients, because
/// refusing a peer's batch delays an invalidation.
const HEARD_BYTES_MAX: usize = 2 * TAG_LOG_BYTES_MAX;

/// A message takes batches until they have this size in memory.
const PAGE_BYTES: usize = 512 << 10;

impl Membership {
    /// The log of tags that this node knows.
    pub fn tag_log(&self) -> &TagLog {
        &self.cleared.log
    }

    /// Adds this node's own batches, and returns them.
    pub(super) fn log_tags(&mut self, logged: Vec<Tags>, version: Version) -> Vec<TagBatch> {
        let until = self
            .cluster_time()
            .0
            .saturating_add(self.config.remember_ms);
        let mark = Mark {
            version,
            until: UnixMs(until),
        };
        self.cleared.needs_stand_ins |= !logged.is_empty();
        let append = |tags| {
            self.cleared
                .log
                .append(self.me.identity.process, mark, tags)
        };
        logged.into_iter().map(append).collect()
    }

    /// Merges the sender's batches. Returns whether it has more that this node lacks.
    pub(super) fn hear_batches(&mut self, message: &Message) -> bool {
        let now = self.cluster_time();
        let log = &mut self.cleared.log;
        for position in &message.positions {
            if log.lacks(position) {
                log.skip_to(position.origin, position.first, now);
            }
        }
        let mut has_advanced = false;
        for batch in &message.batches {
            match batch.mark.version.is_credible(now) && log.bytes() < HEARD_BYTES_MAX {
                true => has_advanced |= log.insert(batch.clone()),
                false => self.counters.clears_refused += 1,
            }
        }
        self.cleared.needs_stand_ins |= has_advanced;
        let lacks = message.positions.iter().any(|it| log.lacks(it));
        // Being behind on other origins is usual for an announcement: their batches are in flight.
        if lacks && has_advanced && !message.wants_confirmation {
            self.send(&message.from.id, Kind::Ping, None);
        }
        lacks
    }

    /// Whether the message announces batches that this node could not take, and must not confirm.
    pub(super) fn has_gap_before(&self, message: &Message) -> bool {
        let mut positions = message.positions.iter();
        let own = positions.find(|it| it.origin == message.from.process);
        !message.batches.is_empty()
            && message.wants_confirmation
            && own.is_some_and(|own| self.cleared.log.lacks(own))
            && !planted(Mutation::ConfirmOverGap)
    }

    /// The next batches that the sender of `message` lacks, if it is to get them in response.
    pub(super) fn page_for(&self, message: &Message) -> Vec<TagBatch> {
        let is_exchange = matches!(
            message.kind,
            Kind::Ping | Kind::Ack | Kind::Gossip | Kind::GossipReply
        );
        if !is_exchange || message.standing.protocol < KNOWS_TAG_LOG {
            return Vec::new();
        }
        let mut bytes = 0;
        let fits = |batch: &&TagBatch| {
            let had_room = bytes < PAGE_BYTES;
            bytes += batch.tags.bytes();
            had_room
        };
        let lacking = self.cleared.log.after(&message.positions);
        let mut page: Vec<_> = lacking.take_while(fits).cloned().collect();
        // This node renews them once it is in contact again.
        if self.joined && self.cleared.in_touch_since.is_none() {
            let until = self.remembered_until();
            page.iter_mut().for_each(|batch| batch.mark.until = until);
        }
        page
    }

    /// Sends a page to a peer whose message gets no reply.
    pub(super) fn send_page(&mut self, id: &Arc<str>, page: Vec<TagBatch>) {
        if !page.is_empty() {
            self.send_news(id, |message| message.batches = page);
        }
    }

    /// Marks that cover all that the log does, for a release without it.
    pub(super) fn stand_ins(&self) -> Vec<(Name, Mark)> {
        if planted(Mutation::NoStandIns) {
            return Vec::new();
        }
        let until = self.remembered_until();
        let newest = self.cleared.log.newest_by_namespace().into_iter();
        let marks = newest.filter_map(|((namespace, is_soft), version)| {
            let name = Name::namespace(&namespace);
            let name = if is_soft { name.soft()? } else { name };
            Some((name, Mark { version, until }))
        });
        marks.collect()
    }

    /// Adds stand-ins if a peer of this protocol needs them, and returns them.
    pub(super) fn add_stand_ins(&mut self, protocol: u8) -> Vec<(Name, Mark)> {
        if protocol >= KNOWS_TAG_LOG || !std::mem::take(&mut self.cleared.needs_stand_ins) {
            return Vec::new();
        }
        let mut stand_ins = self.stand_ins();
        stand_ins.retain(|(_, mark)| mark.version > self.cleared.everything);
        for (name, mark) in &stand_ins {
            self.add_mark(name.clone(), *mark);
        }
        stand_ins
    }

    /// Retires expired batches, or renews all as [`Membership::mind_marks`] does with marks.
    pub(super) fn mind_batches(&mut self, was_cut_off: bool, cores_are_behind: bool) {
        let now = self.cluster_time();
        if was_cut_off || cores_are_behind && self.cleared.log.has_expired(now) {
            let until = self.remembered_until();
            self.cleared.log.renew(until);
        } else if let Some(last) = self.cleared.log.retire(now, self.config.remember_ms)
            && !planted(Mutation::RetireBatchesSilently)
        {
            self.cleared.retired = last.max(self.cleared.retired);
        }
    }
}
