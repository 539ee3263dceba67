//! The rounds in which owners report their items: Look and Prepare.

use super::deltas::DELTA_BYTES_MIN;
use super::state::{ChangeWork, Denial, Phase, Request, Survey};
use crate::cluster::env::{
    Best, BestBody, COLLECTED_BYTES_MAX, Env, Lane, OwnerSet, Targets, is_plain,
};
use crate::cluster::message::{Answer, HeldBody, PeerOp, PrepareOp, Refusal};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::{Action, Command};
use crate::mutation::{Mutation, planted};

impl ChangeWork {
    /// The bit of an owner that a change's first Look can do without, or 0. This node and one peer are a
    /// quorum of three, and nearly always agree. A read asks all, so that no stall delays it.
    pub(super) fn spare_owner(&self, env: &Env, command: &Command<'_>) -> OwnerSet {
        let targets = &self.survey.targets;
        let peers = targets.all() & !targets.bit(env.view.me());
        let is_first = self.op.contention.expects_agreement() && !self.op.values;
        if !is_first || command.action.reads() || targets.len != 3 || peers.len() != 2 {
            return OwnerSet::NONE;
        }
        let needs_frame = |owner: NodeIx| {
            env.peers
                .links
                .get(owner.index())
                .is_none_or(|link| !link.data.has_awaited_frame())
        };
        let dearest = targets
            .among(peers)
            .max_by_key(|&(_, owner)| needs_frame(owner));
        dearest.map_or(OwnerSet::NONE, |(bit, _)| bit)
    }

    /// Forgets what the owners have reported.
    pub(super) fn begin_asking(&mut self, env: &mut Env, command: &Request<'_>) {
        env.operations.collected_bytes -= self.newest_bytes();
        if let Some(transaction) = &mut self.transaction {
            transaction.clear(env);
        }
        let partition = self.hash.partition();
        let targets = Targets::of(&env.view, partition);
        self.survey = Survey {
            view: env.operations.view(),
            configuration: env.view.configuration(partition),
            targets,
            unasked: targets.all(),
            since: env.peers.wait_clock.now(),
            followers: self.count_followers(command),
            invalidations: env.local.invalidations(),
            ..Survey::default()
        };
    }

    /// Asks the spare owner if the other one is slow, has failed or has proven nothing.
    pub(super) fn hedge_look(&mut self, here: &mut Here<'_>, command: &Command<'_>) {
        let is_prompt = |owner| !here.env.is_slow(owner) && !here.env.is_stalled(owner);
        if self.survey.unasked.is_empty()
            || self
                .survey
                .targets
                .filter(self.round.votes.open, is_prompt)
                .any()
        {
            return;
        }
        let spare = std::mem::take(&mut self.survey.unasked);
        let is_proven = self.suffices(self.round.votes.done)
            && self.weigh_denials(here.env, here.now)
            && self.suffices(self.proofs());
        if is_proven {
            self.survey
                .targets
                .among(spare)
                .for_each(|(_, owner)| here.env.share_hit(owner, self.hash));
        } else {
            self.ask_to_promise(here, command, spare);
        }
    }

    /// Which of `peers` to ask for the value: a prompt one, in this node's zone if possible, or else all.
    fn value_sources(&self, env: &Env, peers: OwnerSet) -> OwnerSet {
        let in_reach = peers & env.in_reach(&self.survey.targets);
        let prompt = in_reach & !env.slow_among(&self.survey.targets, in_reach);
        let owners = self.survey.targets.among(prompt);
        let nearest = owners.min_by_key(|&(_, owner)| !env.view.is_near(owner));
        nearest.map_or(peers, |(bit, _)| bit)
    }

    /// Asks the owners in `whom` for their items and, in the Prepare round, for a promise.
    pub(super) fn ask_to_promise(
        &mut self,
        here: &mut Here<'_>,
        command: &Command<'_>,
        whom: OwnerSet,
    ) {
        let call = here.env.operations.call(self.slot);
        let (hash, key) = (command.hash, command.key);
        let ballot = (self.round.phase == Phase::Prepare)
            .then(|| (self.ballot.version, here.env.local.origin()));
        let targets = self.survey.targets;
        let me = targets.bit(here.env.view.me());
        let needs_value = match &command.action {
            Action::Change(_, change) => change.needs_value(),
            _ => true,
        };
        let has_value = || me.any() && here.env.local.shard().peek(hash, key, here.now).is_some();
        // The first owner has sent it. Another copy is worth its cost only if it is small.
        let has_fetched = self.newest_bytes() >= DELTA_BYTES_MIN;
        let mut sources = match whom != me && needs_value && !has_fetched && !has_value() {
            true => self.value_sources(here.env, whom & !me),
            false => OwnerSet::NONE,
        };
        // Any owner may have a live record. One that is here too is not sent again: it can be large.
        if self.op.values || self.transaction.is_some() && ballot.is_some() && !has_value() {
            sources = whom & !me;
        }
        self.round.votes.sources |= sources;
        let wants_stub = || match &command.action {
            Action::Change(_, change) => change.inputs().stub,
            _ => self.op.works_on_parts,
        };
        let takes_stub = sources.any() && !self.survey.needs_whole && wants_stub();
        let is_retry = sources.any()
            && match &command.action {
                Action::Change(_, change) if !self.op.in_transaction => change.is_retry(),
                _ => self.op.is_retry,
            };
        let reserves = self.op.is_reserved || self.op.contention.reserves();
        let mut op = PrepareOp {
            configuration: self.survey.configuration,
            key,
            value: false,
            takes_stub,
            is_retry,
            ballot,
            queues: false,
            in_transaction: self.op.in_transaction,
            // If a brief turn ended before the commit, no owner could tell which write the transaction has used.
            is_behind: here.replica.is_behind() && !(self.op.in_transaction && reserves),
            reserves: reserves && ballot.is_some(),
        };
        let line = self
            .op
            .line
            .filter(|_| ballot.is_some() && !self.round.votes.may_have_effect());
        self.survey.unasked &= !whom;
        if ballot.is_some() {
            self.ballot.promised |= whom;
        }
        for (bit, owner) in targets.among(whom) {
            op.queues = line == Some(owner);
            if bit == me {
                let answer = here.replica.promise(here.env, hash, &op, here.now);
                self.note_promised(here, owner, &answer);
                continue;
            }
            op.value = (sources & bit).any();
            if here.env.push(owner, Lane::Data, call, &PeerOp::Prepare(op)) {
                self.round.votes.open |= bit;
            } else {
                self.round.votes.lost |= bit;
            }
        }
    }

    /// Records an owner's response in a Look or Prepare round.
    pub(super) fn note_promised(&mut self, here: &mut Here<'_>, node: NodeIx, answer: &Answer<'_>) {
        let bit = self.survey.targets.bit(node);
        match *answer {
            Answer::Promised { held, .. } => {
                if self.round.phase == Phase::Prepare && self.op.line == Some(node) {
                    self.op.line = None;
                }
                if held.is_none_or(|held| held.version.is_credible(here.now)) {
                    self.note_told(here.env, node, answer);
                }
            }
            // The owner knows of a clear that we do not. The others may still form a quorum.
            Answer::Refused(Refusal::Skewed) if node != here.env.view.me() => {
                self.round.votes.lost |= bit;
                self.round.votes.heard = false;
            }
            // It will not be the first owner, but may be needed for a quorum.
            Answer::Refused(Refusal::Behind) => {
                self.round.votes.lost |= bit;
                self.survey.unasked |= bit;
            }
            Answer::Refused(Refusal::InTransaction) => {
                self.ballot.promised &= !bit;
                (self.round.votes.refused, self.round.votes.met_transaction) = (true, true);
            }
            Answer::Refused(Refusal::Busy) => {
                self.ballot.promised &= !bit;
                self.round.votes.refused = true;
                here.replica
                    .lines_mut()
                    .note_refusal(self.hash, None, here.now);
            }
            Answer::Stale {
                version, origin, ..
            } if version.is_credible(here.now) => {
                self.round.votes.is_outrun |= is_plain((version, origin));
                self.round.votes.refused = true;
                here.env.local.observe(version);
            }
            _ => {}
        }
    }

    /// Records the item that an owner reported.
    fn note_told(&mut self, env: &mut Env, node: NodeIx, answer: &Answer<'_>) {
        let Answer::Promised {
            holding,
            sure,
            full,
            held,
        } = *answer
        else {
            return;
        };
        let bit = self.survey.targets.bit(node);
        self.round.votes.done |= bit;
        self.survey.full = self.survey.full.with(full);
        if holding || planted(Mutation::TrustEmptyReplicas) {
            self.survey.held |= bit;
        }
        let surely = bit.when(sure);
        self.survey.has_doubt |= !sure;
        let Some(held) = held else {
            self.survey.absent |= surely;
            return;
        };
        if held.is_denial() {
            let (owner, version) = (bit, held.version);
            return self.survey.denials.push(Denial {
                owner,
                version,
                sure,
            });
        }
        let stamp = held.stamp();
        let known = self.survey.newest.as_ref().map(Best::stamp);
        if self
            .survey
            .newest
            .as_ref()
            .is_none_or(|old| old.yields_to(&held))
        {
            env.operations.collected_bytes -= self.newest_bytes();
            let room = COLLECTED_BYTES_MAX.saturating_sub(env.operations.collected_bytes);
            let newest = match node == env.view.me() {
                true => Best::local(&held, node),
                false => Best::from_held(&held, node, room),
            };
            env.operations.collected_bytes += newest.bytes();
            self.survey.newest = Some(newest);
        } else if known == Some(stamp)
            && let Some(newest) = &mut self.survey.newest
        {
            newest.made_from = newest.made_from.or(held.made_from);
            if held.body == HeldBody::Tombstone {
                // A tag invalidated the item, and not all owners know yet.
                env.operations.collected_bytes -= newest.bytes();
                (newest.body, newest.expires_at) = (BestBody::Tombstone, held.expires_at);
            }
        }
        match known {
            Some(known) if known > stamp => {}
            Some(known) if known == stamp => {
                self.survey.same |= surely;
                self.survey.have |= bit;
            }
            _ => (self.survey.same, self.survey.have) = (surely, bit),
        }
    }
}
