//! Which node's turn it is to change a key.
//!
//! The key's first owner keeps a *line* of the nodes that it has refused, and admits them in order.
//! This is only for speed and fairness: refusing is always safe.

use std::collections::{HashMap, VecDeque};

use super::promises::TURN_MS;
use crate::clock::{Origin, UnixMs};
use crate::hash::KeyHash;

/// A node that has not asked again within this time loses its place in a line.
pub(super) const PLACE_MS: u64 = TURN_MS / 2;
/// Maximum contended keys per core. Beyond it, nodes compete for a key in no order.
const CONTENDED_MAX: usize = 4096;

/// The name under which a node waits. Its transactions wait in a key's line beside its other changes.
#[inline]
pub fn in_line(node: Origin, in_transaction: bool) -> Origin {
    Origin(node.0 ^ (u32::from(in_transaction) << 31))
}

/// One core's lines.
#[derive(Debug, Default)]
pub struct Lines {
    contended: HashMap<KeyHash, ContendedKey>,
}

/// A key that several nodes want to change.
#[derive(Debug, Default)]
struct ContendedKey {
    last_refusal: UnixMs,
    /// Each node with the time when it last asked.
    line: VecDeque<(Origin, UnixMs)>,
    /// No tour starts before this.
    kept_until: UnixMs,
}

impl Lines {
    /// Whether a change of the key was refused recently, by this core or to it.
    #[inline]
    pub fn is_contended(&self, hash: KeyHash) -> bool {
        !self.contended.is_empty() && self.contended.contains_key(&hash)
    }

    /// Records a refusal. A `waiting` node joins the line, or keeps its place there. It comes with the time
    /// from which that place lasts.
    pub fn note_refusal(&mut self, hash: KeyHash, waiting: Option<(Origin, UnixMs)>, now: UnixMs) {
        if self.contended.len() >= CONTENDED_MAX && !self.is_contended(hash) {
            return;
        }
        let contention = self.contended.entry(hash).or_default();
        contention.last_refusal = now;
        if let Some((node, since)) = waiting {
            match contention.line.iter_mut().find(|place| place.0 == node) {
                Some(place) => place.1 = since,
                None => contention.line.push_back((node, since)),
            }
        }
    }

    /// Whether no other node is ahead of this one in the key's line.
    pub fn is_next(&self, hash: KeyHash, node: Origin, now: UnixMs) -> bool {
        if !self.is_contended(hash) {
            return true;
        }
        let mut line = self.contended[&hash].line.iter();
        let next = line.find(|(other, asked)| *other == node || asked.0 + PLACE_MS > now.0);
        next.is_none_or(|(other, _)| *other == node)
    }

    /// The nodes and transactions that have a place in the key's line.
    pub fn waiting(&self, hash: KeyHash, now: UnixMs) -> impl Iterator<Item = Origin> {
        let places = self
            .contended
            .get(&hash)
            .into_iter()
            .flat_map(|it| &it.line);
        places.filter_map(move |&(node, asked)| (asked.0 + PLACE_MS > now.0).then_some(node))
    }

    /// Whether a tour should replace the line, because `node` asks while another waits.
    pub(super) fn is_worth_a_tour(&self, hash: KeyHash, node: Origin, now: UnixMs) -> bool {
        self.is_contended(hash)
            && now >= self.contended[&hash].kept_until
            && self.waiting(hash, now).any(|other| other != node)
    }

    /// Has the key's changes use the line, and starts no tour of it for the time of a turn.
    pub fn keep_for_a_while(&mut self, hash: KeyHash, now: UnixMs) {
        self.note_refusal(hash, None, now);
        if let Some(contention) = self.contended.get_mut(&hash) {
            contention.kept_until = UnixMs(now.0 + TURN_MS);
        }
    }

    pub fn forget(&mut self, hash: KeyHash) {
        self.contended.remove(&hash);
    }

    pub fn leave_line(&mut self, hash: KeyHash, node: Origin) {
        if !self.contended.is_empty()
            && let Some(contention) = self.contended.get_mut(&hash)
        {
            contention.line.retain(|(other, _)| *other != node);
        }
    }

    /// Forgets the contention that has ended.
    pub fn tick(&mut self, now: UnixMs) {
        self.contended.retain(|_, contention| {
            let is_recent = |time: UnixMs| time.0.abs_diff(now.0) < TURN_MS;
            contention.line.retain(|(_, asked)| is_recent(*asked));
            is_recent(contention.last_refusal)
        });
    }
}
