//! Takes the [waypoints](crate::commands::waypoints) of batches, tells which ones their commands have met, and asks the sources
//! for the replies that wait.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Coordinator;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::{Call, Lane};
use crate::cluster::message::{Answer, PassedOp, PeerOp, Refusal, WaypointsOp};
use crate::cluster::view::NodeIx;
use crate::commands::batch::KeyUse;
use crate::commands::waypoints::{KeyWaypoint, Met, Progress, Source, Waypoint};
use crate::commands::{Batch, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// A question is repeated at once so often. After that it waits until a reply looks again.
const PROMPT_REPEATS: u8 = 2;
/// For so long an answer is kept for the replies that wait.
const KEPT_MS: u64 = 200;

/// What this core has asked, by source and key.
#[derive(Debug, Default)]
pub(super) struct Questions {
    asked: BTreeMap<(Source, KeyHash), Question>,
    /// Counts the answers that end a wait.
    news: Arc<Progress>,
}

#[derive(Debug, Default)]
struct Question {
    passed: u64,
    is_open: bool,
    repeats: u8,
    used_at: SteadyMs,
}

impl Questions {
    pub(super) fn is_empty(&self) -> bool {
        self.asked.is_empty()
    }
}

impl Coordinator {
    /// Comes before the commands of a batch start.
    #[inline]
    pub(super) fn take_waypoints(&mut self, batch: &mut Batch, now: UnixMs) {
        if batch.waypoint.is_some() || !batch.met.is_empty() || !self.env.waypoints.is_empty() {
            self.add_waypoints(batch, now);
        }
    }

    #[inline(never)]
    fn add_waypoints(&mut self, batch: &mut Batch, now: UnixMs) {
        let (waypoints, steady) = (&mut self.env.waypoints, self.env.steady.now());
        for passed in batch.met.drain(..) {
            waypoints.note_passed(&passed.on_key, steady);
        }
        if let Some(waypoint) = batch.waypoint.take().filter(|it| !it.is_passed()) {
            waypoints.open(waypoint, steady);
            let version = Version::at(now);
            for index in 0..batch.len() {
                let hash = batch.hash(index);
                match batch.use_of(index) {
                    KeyUse::Read => {}
                    KeyUse::PlainWrite => waypoints.add_own(hash, version, false),
                    KeyUse::Change => {
                        let is_sent = self.env.view.owners(hash.partition()).len() > 1;
                        waypoints.add_own(hash, version, is_sent);
                    }
                    KeyUse::Transaction(it) if it.only_reads() => {}
                    KeyUse::Transaction(it) => {
                        it.keys(&mut |key, _| waypoints.add_own(KeyHash::of(key), version, false))
                    }
                }
            }
        }
        self.env.follow_waypoints(now);
    }

    /// Comes once they have all ended.
    #[inline]
    pub(super) fn report_waypoints(&self, batch: &mut Batch) {
        batch.strict_keys = Some(self.env.waypoints.strict_keys());
        if !self.env.waypoints.is_empty() {
            self.add_met(batch);
        }
    }

    #[inline(never)]
    fn add_met(&self, batch: &mut Batch) {
        let (waypoints, connection) = (&self.env.waypoints, batch.connection);
        let mut met = std::mem::take(&mut batch.met);
        for index in 0..batch.len() {
            let outcome = || batch.outcome(index).map(|it| it.1);
            match batch.use_of(index) {
                KeyUse::PlainWrite => {}
                _ if planted(Mutation::BareRefusal)
                    && matches!(outcome(), Some(Outcome::Unmet { .. })) => {}
                KeyUse::Read | KeyUse::Change => {
                    let version = batch.shown_version(index);
                    waypoints.meet(batch.hash(index), version, connection, &mut met);
                }
                KeyUse::Transaction(it) if it.is_blind() => {}
                // It has run without meeting any.
                KeyUse::Transaction(it)
                    if it.heeds_waypoints() && !matches!(outcome(), Some(Outcome::PutOff)) => {}
                KeyUse::Transaction(it) => {
                    // It would be put off for those of its own connection too.
                    let connection = connection * usize::from(!it.heeds_waypoints());
                    it.keys(&mut |key, _| {
                        waypoints.meet(KeyHash::of(key), Version::MAX, connection, &mut met)
                    })
                }
            }
        }
        batch.met = met;
    }

    /// What a reply has to wait for that may show any key of this core.
    pub fn open_waypoints(&mut self, now: UnixMs) -> Vec<Met> {
        self.env.follow_waypoints(now);
        self.env.waypoints.meet_all()
    }

    /// Tells the sources to write these keys without waypoints for a while.
    pub fn make_strict(&mut self, met: &[Met]) {
        met.iter().for_each(|it| _ = self.ask(&it.on_key, true));
    }

    /// Drops the waypoints that are passed, and asks about the others. Returns what to wait for before the next call, which
    /// should come after a millisecond at the latest. `None` once all are passed.
    pub fn await_waypoints(&mut self, met: &mut Vec<Met>, now: UnixMs) -> Option<Waypoint> {
        self.env.steady.advance(now);
        met.retain(|it| match &it.waypoint {
            Some(waypoint) => waypoint.is_awaited(),
            None => self.is_awaited(&it.on_key),
        });
        let news = &self.questions.news;
        let next = met.first()?.waypoint.clone();
        Some(next.unwrap_or_else(|| news.waypoint_at(news.reached() + 1)))
    }

    /// Whether waypoints may be open. Their source is then being asked.
    fn is_awaited(&mut self, it: &KeyWaypoint) -> bool {
        if it.number <= self.env.waypoints.watermark(it.source) {
            return false;
        }
        let question = self
            .questions
            .asked
            .entry((it.source, it.hash))
            .or_default();
        question.used_at = self.env.steady.now();
        it.number > question.passed
            && (planted(Mutation::NeverAsk)
                || std::mem::replace(&mut question.is_open, true)
                || self.ask(it, false))
    }

    /// Returns false if the source is out of reach.
    fn ask(&mut self, it: &KeyWaypoint, makes_strict: bool) -> bool {
        let op = PassedOp {
            source: it.source,
            hash: it.hash,
            number: it.number,
            makes_strict,
        };
        let mut nodes = self.env.view.nodes();
        let node = nodes.find_map(|(ix, node)| (node.process.0 == it.source.process).then_some(ix));
        drop(nodes);
        let is_asked = node.is_some_and(|node| self.push_question(node, op));
        if !is_asked {
            self.end_question(&op, true);
        }
        is_asked
    }

    fn push_question(&mut self, node: NodeIx, op: PassedOp) -> bool {
        let is_for_other_core = !self.env.is_here(op.source.home);
        let is_pushed = (self.env).push(node, Lane::Data, Call::Passed, &PeerOp::Passed(op));
        if is_pushed {
            (self.env.peers.links[node.index()].data).span_cores_if(|| is_for_other_core);
        }
        is_pushed
    }

    /// Takes the answer to such a question. Without one, nothing waits for that source any more.
    #[cold]
    pub(super) fn passed_answered(
        &mut self,
        node: NodeIx,
        op: &PeerOp<'_>,
        answer: Option<&Answer<'_>>,
        now: UnixMs,
    ) {
        let PeerOp::Passed(op) = *op else { return };
        if answer.is_none() {
            (self.env).learn_waypoints(&WaypointsOp::new(op.source, op.number, &[]), now);
        }
        let is_passed = answer != Some(&Answer::Refused(Refusal::Busy));
        let question = self.questions.asked.get_mut(&(op.source, op.hash));
        if let Some(question) = question.filter(|it| !is_passed && it.repeats < PROMPT_REPEATS) {
            question.repeats += 1;
            if self.push_question(node, op) {
                return;
            }
        }
        self.end_question(&op, is_passed);
    }

    fn end_question(&mut self, op: &PassedOp, is_passed: bool) {
        let question = self
            .questions
            .asked
            .entry((op.source, op.hash))
            .or_default();
        (question.is_open, question.used_at) = (false, self.env.steady.now());
        if is_passed {
            (question.passed, question.repeats) = (question.passed.max(op.number), 0);
            self.questions
                .news
                .advance(self.questions.news.reached() + 1);
        }
    }

    pub(super) fn tick_waypoints(&mut self, now: UnixMs) {
        self.env.tick_waypoints(now);
        let steady = self.env.steady.now();
        (self.questions.asked).retain(|_, it| it.is_open || steady.since(it.used_at) < KEPT_MS);
    }
}
