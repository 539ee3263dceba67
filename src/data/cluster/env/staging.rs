//! What a core knows of the transactions that commit [in parts](crate::commands::staged), and of the verdicts on batches.

use std::collections::BTreeMap;

use super::Env;
use crate::clock::{Origin, SteadyMs};
use crate::cluster::pubsub::Messages;
use crate::cluster::view::NodeIx;
use crate::commands::staged::{STAGED_MS, Verdict};
use crate::hash::PartitionId;

/// For so long a core remembers a transaction.
const KEPT_MS: u64 = 3 * STAGED_MS;
/// It proposes a verdict again after up to so long. The delay is random, because all cores that ask meet on one key.
const REPEAT_MS: usize = 200;

/// By the key of their verdict.
#[derive(Debug, Default)]
pub struct StagedTransactions(BTreeMap<Box<[u8]>, Staged>);

#[derive(Debug, Default)]
struct Staged {
    since: SteadyMs,
    commits: Option<bool>,
    /// The verdict that this core is to propose, and from when it may.
    wanted: Option<Verdict>,
    next_proposal: SteadyMs,
    /// The key events of the parts that this core has staged.
    events: BTreeMap<PartitionId, Messages>,
}

impl Env {
    fn staged_mut(&mut self, key: &[u8]) -> &mut Staged {
        let since = self.steady.now();
        self.staged.0.entry(key.into()).or_insert_with(|| Staged {
            since,
            ..Staged::default()
        })
    }

    /// Whether a transaction commits, if that is known here.
    pub fn verdict(&self, key: &[u8]) -> Option<bool> {
        self.staged.0.get(key)?.commits
    }

    pub fn note_verdict(&mut self, key: &[u8], commits: bool) {
        self.staged_mut(key).commits = Some(commits);
    }

    /// Has this core find out a verdict, by proposing one.
    pub fn want_verdict(&mut self, proposal: Verdict) {
        let staged = self.staged_mut(proposal.key());
        staged.wanted = Some(proposal);
    }

    /// Forgets old transactions, and returns the verdicts to propose now.
    pub fn take_wanted_verdicts(&mut self) -> Vec<Verdict> {
        let (now, mut due) = (self.steady.now(), Vec::new());
        self.staged.0.retain(|_, it| {
            if it.next_proposal <= now
                && let Some(proposal) = it.wanted.take()
            {
                it.next_proposal = now.later(self.rng.below(REPEAT_MS) as u64);
                due.extend(it.commits.is_none().then_some(proposal));
            }
            now.since(it.since) < KEPT_MS
        });
        due
    }

    /// Keeps the key events of a part until it ends.
    pub fn stage_events(&mut self, key: &[u8], record: PartitionId, events: Messages) {
        self.staged_mut(key).events.insert(record, events);
    }

    /// Takes the verdict on a part from its coordinator.
    pub fn end_part(&mut self, key: &[u8], record: PartitionId, commits: bool) {
        self.note_verdict(key, commits);
        if let Some(events) = self
            .staged_mut(key)
            .events
            .remove(&record)
            .filter(|_| commits)
        {
            self.events.commit(&events);
        }
    }

    /// Whether the process that has begun to stage a part so long ago may still be at work.
    pub fn spares(&self, coordinator: Origin, age_ms: u64) -> bool {
        let (view, hash) = (&self.view, coordinator.node());
        let found = view.nodes().find(|(_, it)| it.hash == hash);
        let is_at_work = |node: NodeIx| {
            let link = self.peers.links.get(node.index());
            link.is_some_and(|it| age_ms <= self.steady.now().since(it.known_since))
                && self.is_in_reach(node)
        };
        age_ms < STAGED_MS && found.is_some_and(|(node, _)| is_at_work(node))
    }
}
