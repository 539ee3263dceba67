//! Decides a batch that its coordinator has not ended, by a *poll* of all its owners.
//!
//! An owner polls for a share that is overdue, and a coordinator for a batch that it could not withdraw everywhere. Once the
//! prompt owners have answered, the first row that fits decides:
//!
//! | the owners say | the batch |
//! |---|---|
//! | one knows that it is committed | commits |
//! | most owners of one partition lack it | aborts |
//! | one lacks it, or they disagree on the replaced values | follows its verdict, for which this core proposes to abort |
//! | a quorum of each partition has it | follows its verdict, for which this core proposes to commit |
//! | anything else | is polled again |
//!
//! The coordinator may have replied without a word to any owner, so silence never aborts. Two polls that hear different owners
//! may then conclude differently, and only the [verdict](crate::commands::staged::Verdict) makes them agree.
//!
//! A batch that is stored and forgotten looks like one that never arrived. So an abort only stops a share from being stored, and
//! its owner fetches the keys before it lets go of them (`cluster::finishing`).

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::SteadyMs;
use crate::cluster::env::{Call, Env, Lane, Stamp};
use crate::cluster::finishing::ABANDONED_MS;
use crate::cluster::message::{Answer, BatchHead, Ending, PeerOp, ShareState};
use crate::cluster::promises::TURN_MS;
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::Consistency;
use crate::commands::staged::Verdict;
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};

/// One core's polls.
#[derive(Debug, Default)]
pub struct Recovery(BTreeMap<Stamp, Poll>);

/// An owner, with one of its partitions.
type Voter = (NodeIx, PartitionId);

#[derive(Debug)]
struct Poll {
    stamp: Stamp,
    partitions: Box<[u8]>,
    /// When the present round began, by the steady clock and by the `WaitClock`.
    began: (SteadyMs, SteadyMs),
    /// How many answers each owner owes, of any round.
    owed: BTreeMap<NodeIx, usize>,
    votes: BTreeMap<Voter, ShareState>,
    /// Whether the owners were told of a decision in this round.
    has_told: bool,
    commits: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
enum Finding {
    Decided { commits: bool },
    Proposed { commits: bool },
}

impl Recovery {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Polls for a batch, unless this core does so already.
    pub fn begin(&mut self, here: &mut Here<'_>, batch: BatchHead<'_>) {
        self.0.entry(batch.stamp).or_insert_with(|| {
            let mut poll = Poll {
                stamp: batch.stamp,
                partitions: batch.partitions.into(),
                began: Default::default(),
                owed: BTreeMap::new(),
                votes: BTreeMap::new(),
                has_told: false,
                commits: None,
            };
            poll.ask(here.env);
            poll
        });
    }

    /// Whether a batch commits, once that is decided.
    pub fn commits(&self, batch: Stamp) -> Option<bool> {
        self.0.get(&batch)?.commits
    }

    pub fn note_answer(
        &mut self,
        here: &mut Here<'_>,
        batch: Stamp,
        voter: Voter,
        answer: Option<&Answer<'_>>,
    ) {
        let Some(poll) = self.0.get_mut(&batch) else {
            return;
        };
        if let Some(&Answer::Polled(state)) = answer {
            poll.votes.insert(voter, state);
        }
        let owed = poll.owed.entry(voter.0).or_default();
        *owed = owed.saturating_sub(1);
        if *owed == 0 {
            poll.conclude(here);
        }
    }

    /// Polls for the overdue shares, and for the batches that a coordinator `is_awaiting`.
    pub fn tick(&mut self, here: &mut Here<'_>, is_awaiting: impl Fn(Stamp) -> bool) {
        let (shares, now) = (
            &mut here.replica.key_holds_mut().shares,
            here.env.steady.now(),
        );
        shares.forget_ended(here.env, here.now);
        (self.0).retain(|&batch, _| shares.contains(batch) || is_awaiting(batch));
        let overdue = shares.overdue(now, ABANDONED_MS + here.env.late_ms());
        let new = overdue.filter(|it| here.env.view.joined() && !self.0.contains_key(&it.stamp));
        for (stamp, partitions) in Vec::from_iter(new.map(|it| (it.stamp, it.partitions.to_vec())))
        {
            let partitions = &partitions;
            self.begin(here, BatchHead { stamp, partitions });
        }
        for poll in self.0.values_mut() {
            poll.conclude(here);
            let is_due = now.since(poll.began.0) >= TURN_MS + here.env.late_ms();
            if is_due && poll.awaited(here.env).next().is_none() {
                poll.ask(here.env);
            }
        }
    }

    /// The owners that polls wait for although another peer has answered, each with the time since when.
    pub fn awaited_owners<'a>(
        &'a self,
        env: &'a Env,
    ) -> impl Iterator<Item = (NodeIx, SteadyMs)> + 'a {
        let has_heard = |poll: &&Poll| poll.votes.keys().any(|it| it.0 != env.view.me());
        let polls = self.0.values().filter(has_heard);
        polls.flat_map(|poll| poll.awaited(env).map(|node| (node, poll.began.1)))
    }
}

impl Poll {
    fn head(&self) -> BatchHead<'_> {
        BatchHead {
            stamp: self.stamp,
            partitions: &self.partitions,
        }
    }

    /// The owners that serve reads. Those that follow them copy no partition past a share.
    fn voters(&self, env: &Env) -> Vec<Voter> {
        let of = |partition| (env.view.owners(partition).iter()).map(move |&it| (it, partition));
        self.head().partitions().flat_map(of).collect()
    }

    fn awaited<'a>(&'a self, env: &'a Env) -> impl Iterator<Item = NodeIx> + 'a {
        let owing = self.owed.iter().filter(|it| *it.1 > 0).map(|it| *it.0);
        owing.filter(|&node| env.waits_for(node))
    }

    /// Begins a round. An owner that owes the answers of the last gets no further questions.
    fn ask(&mut self, env: &mut Env) {
        (self.began, self.has_told) = ((env.steady.now(), env.peers.wait_clock.now()), false);
        self.votes.clear();
        self.owed.retain(|_, owed| *owed > 0);
        let (batch, mut voters) = (self.stamp, self.voters(env));
        voters.retain(|it| !self.owed.contains_key(&it.0));
        for (node, partition) in voters {
            env.spans_cores |= !env.is_here(partition);
            let op = PeerOp::Poll { batch, partition };
            *self.owed.entry(node).or_default() +=
                usize::from(env.push(node, Lane::Data, Call::Batch, &op));
        }
    }

    /// Whether a quorum of a partition's owners has given such an answer.
    fn has_quorum(
        &self,
        env: &Env,
        partition: PartitionId,
        is_meant: fn(ShareState) -> bool,
    ) -> bool {
        let owners = env.view.owners(partition);
        let votes = owners
            .iter()
            .filter_map(|&it| self.votes.get(&(it, partition)));
        votes.filter(|&&it| is_meant(it)).count() >= Consistency::Quorum.needed(owners.len())
    }

    fn has_vote(&self, is_meant: fn(ShareState) -> bool) -> bool {
        self.votes.values().any(|&it| is_meant(it))
    }

    fn is_disputed(&self) -> bool {
        let mut first = BTreeMap::new();
        self.votes.iter().any(|(&(_, partition), &vote)| {
            matches!(vote, ShareState::Staged { replaced } if replaced != 0
                && *first.entry(partition).or_insert(replaced) != replaced)
        })
    }

    /// The table at the head of this file.
    fn finding(&self, env: &Env) -> Option<Finding> {
        let mut partitions = self.head().partitions();
        let is_silence_no =
            planted(Mutation::SilenceIsNo) && self.votes.len() < self.voters(env).len();
        if self.has_vote(|it| it == ShareState::Committed) || planted(Mutation::CommitWithoutPoll) {
            Some(Finding::Decided { commits: true })
        } else if partitions.any(|it| self.has_quorum(env, it, is_lacking)) {
            Some(Finding::Decided { commits: false })
        } else if self.has_vote(is_lacking) || self.is_disputed() || is_silence_no {
            Some(Finding::Proposed { commits: false })
        } else {
            let is_whole = (self.head().partitions()).all(|it| self.has_quorum(env, it, is_staged));
            is_whole.then_some(Finding::Proposed { commits: true })
        }
    }

    /// Tells the owners of the decision, once there is one.
    fn conclude(&mut self, here: &mut Here<'_>) {
        let env = &mut *here.env;
        if self.has_told || self.awaited(env).next().is_some() {
            return;
        }
        let commits = match self.finding(env) {
            None => return,
            Some(Finding::Decided { commits }) => commits,
            Some(Finding::Proposed { commits }) => match self.verdict(env, commits) {
                Some(commits) => commits,
                None => return,
            },
        };
        (self.commits, self.has_told) = (Some(commits), true);
        let is_heard = |it| self.has_quorum(env, it, |_| true);
        if commits && !self.has_vote(is_staged) && self.head().partitions().all(is_heard) {
            here.replica.key_holds_mut().shares.settle(self.stamp);
        }
        let ending = if commits {
            Ending::Commit
        } else {
            Ending::Abort
        };
        let owners = self.voters(env).into_iter().map(|it| it.0);
        for node in BTreeSet::from_iter(owners.chain([env.view.me()])) {
            env.push(
                node,
                Lane::Data,
                Call::Repair,
                &PeerOp::End(self.head(), ending),
            );
        }
    }

    /// The verdict, if this core knows it. Otherwise it proposes one.
    fn verdict(&self, env: &mut Env, proposes_commit: bool) -> Option<bool> {
        let proposal = Verdict::on_batch(self.stamp, proposes_commit);
        let verdict = match planted(Mutation::DecideWithoutVerdict) {
            true => Some(proposes_commit),
            false => env.verdict(proposal.key()),
        };
        if verdict.unwrap_or(proposes_commit) && !planted(Mutation::CommitPastOwner) {
            // An owner without its share would serve the old values.
            for voter in self.voters(env) {
                if !self.votes.get(&voter).is_some_and(|&it| is_staged(it)) {
                    env.note_lost_writes(voter.0);
                }
            }
        }
        if verdict.is_none() && !(proposes_commit && env.peers.awaits_leases) {
            env.want_verdict(proposal);
        }
        verdict
    }
}

fn is_lacking(vote: ShareState) -> bool {
    vote == ShareState::Lacking
}

fn is_staged(vote: ShareState) -> bool {
    matches!(vote, ShareState::Staged { .. })
}
