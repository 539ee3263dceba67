//! The rounds in which owners report their items: Look and Prepare.

use super::{Denial, Register, Survey};
use crate::clock::Version;
use crate::cluster::env::{
    Best, BestBody, COLLECTED_BYTES_MAX, Call, Env, Lane, OwnerSet, Targets, is_plain,
};
use crate::cluster::message::{Answer, Held, HeldBody, HoldOp, PeerOp, PrepareOp, Refusal};
use crate::cluster::paxos::deltas::DELTA_BYTES_MIN;
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::Here;
use crate::cluster::view::{Configuration, NodeIx};
use crate::mutation::{Mutation, planted};
use crate::store::Attributes;

/// What a Look or a Prepare asks of the owners.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ask {
    pub role: Role,
    /// Whether it is a Prepare.
    pub promises: bool,
    pub wants: Wants,
    /// Whether a key of a transaction has had its value already.
    pub wants_only_stamp: bool,
    /// These six are as in [`PrepareOp`].
    pub is_alone: bool,
    pub hold: Option<HoldOp>,
    pub whole: bool,
    pub takes_stub: bool,
    pub is_retry: bool,
    pub reserves: bool,
    /// Whether the turn is never a brief one, because its transaction reserves keys.
    pub needs_whole_turn: bool,
}

/// What a register's key is to its operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    OnlyKey,
    Record,
    KeyOfTransaction,
}

/// What the owners are to report of their items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wants {
    #[default]
    Stamp,
    /// One owner also sends its value, unless this node has one.
    Value,
    AllValues,
}

impl Wants {
    pub fn value_if(is_needed: bool) -> Self {
        if is_needed { Self::Value } else { Self::Stamp }
    }
}

impl Register {
    /// Forgets what the owners have reported.
    pub fn begin_survey(
        &mut self,
        env: &mut Env,
        (targets, configuration): (&Targets, Configuration),
        ask: Ask,
    ) {
        env.operations.collected_bytes -= self.newest_bytes();
        self.ask = ask;
        self.survey = Survey {
            configuration,
            targets: *targets,
            unasked: targets.all(),
            ..Survey::default()
        };
    }

    /// The owner in whose `line` it will wait, if any, is asked as the first owner.
    pub fn begin_ballot(&mut self, ballot: Version, line: Option<NodeIx>) {
        debug_assert!(
            ballot == self.ballot || self.promised.is_empty(),
            "the last ballot is used or withdrawn"
        );
        (self.ballot, self.line, self.missed) = (ballot, line, Missed::default());
    }

    /// Whether plain writes of the key are kept away while the promises last.
    pub fn is_reserved(&self) -> bool {
        self.ask.reserves
    }

    /// Returns the owners that have not been asked, and no longer counts on them.
    pub fn take_unasked(&mut self) -> OwnerSet {
        std::mem::take(&mut self.survey.unasked)
    }

    /// Asks the owners in `whom` for their items and, in a Prepare, for a promise.
    pub fn ask(&mut self, here: &mut Here<'_>, call: Call, key: &[u8], whom: OwnerSet) {
        let (ask, targets) = (self.ask, self.survey.targets);
        let me = self.own_bit(here.env);
        let in_transaction = ask.role == Role::KeyOfTransaction;
        let sources = self.value_sources(here, key, whom & !me);
        let mut op = PrepareOp {
            configuration: self.survey.configuration,
            key,
            value: false,
            takes_stub: sources.any() && ask.takes_stub,
            is_retry: sources.any() && ask.is_retry,
            ballot: ask
                .promises
                .then(|| (self.ballot, here.env.origin_for(self.hash))),
            queues: false,
            in_transaction,
            // If a key's brief turn ended before the commit, no owner could tell which write the transaction has used.
            // If the record's did, a rival could delay the commit until the keys' turns had ended too.
            is_behind: here.replica.is_behind() && !ask.needs_whole_turn,
            reserves: ask.reserves && ask.promises,
            whole: ask.whole,
            is_alone: ask.is_alone,
            hold: ask.hold,
        };
        let line = self.line.filter(|_| !self.votes.may_have_effect());
        self.votes.sources |= sources;
        self.survey.unasked &= !whom;
        self.promised |= whom.when(ask.promises);
        for (bit, owner) in targets.among(whom) {
            op.queues = line == Some(owner);
            if bit == me {
                let answer = here.replica.promise(here.env, self.hash, &op, here.now);
                if ask.is_alone && ask.wants != Wants::Stamp {
                    // It counts as a hit or a miss, as it would at any other owner.
                    here.env.local.fetch(self.hash, key, ask.is_retry, here.now);
                }
                self.note_promised(here, owner, &answer);
                continue;
            }
            op.value = (sources & bit).any();
            match here.env.push(owner, Lane::Data, call, &PeerOp::Prepare(op)) {
                true => self.votes.open |= bit,
                false => self.votes.lost |= bit,
            }
        }
    }

    /// This core among the owners.
    #[inline]
    pub fn own_bit(&self, env: &Env) -> OwnerSet {
        let me = env.view.me();
        self.targets().bit(me).when(env.is_local(me, self.hash))
    }

    /// Which of `peers` to ask for the value. One is enough if it is prompt, and best in this node's zone.
    fn value_sources(&self, here: &Here<'_>, key: &[u8], peers: OwnerSet) -> OwnerSet {
        let (env, targets) = (&*here.env, self.targets());
        let has_value = || {
            self.own_bit(env).any() && env.local.shard().peek(self.hash, key, here.now).is_some()
        };
        match self.ask.wants {
            Wants::AllValues => peers,
            Wants::Stamp => OwnerSet::NONE,
            Wants::Value if peers.is_empty() || has_value() => OwnerSet::NONE,
            // Any owner may have a live record.
            Wants::Value if self.ask.role == Role::Record && self.ask.promises => peers,
            // The first owner has sent it. Another copy is worth its cost only if it is small.
            Wants::Value if self.newest_bytes() >= DELTA_BYTES_MIN => OwnerSet::NONE,
            Wants::Value => {
                let in_reach = peers & env.in_reach(targets);
                let prompt = targets.among(in_reach & !env.slow_among(targets, in_reach));
                let nearest =
                    prompt.min_by_key(|&(_, it)| (it != env.view.me(), !env.view.is_near(it)));
                nearest.map_or(peers, |(bit, _)| bit)
            }
        }
    }

    /// Records an owner's response in a Look or Prepare round.
    pub(super) fn note_promised(&mut self, here: &mut Here<'_>, node: NodeIx, answer: &Answer<'_>) {
        let bit = self.targets().bit(node);
        match *answer {
            Answer::Promised {
                holding,
                sure,
                full,
                held,
            } => {
                self.line.take_if(|it| *it == node);
                if held.is_none_or(|held| held.version.is_credible(here.now)) {
                    self.votes.done |= bit;
                    self.survey.full = self.survey.full.with(full);
                    self.survey.held |= bit.when(holding || planted(Mutation::TrustEmptyReplicas));
                    self.note_item(here.env, node, held, sure);
                }
            }
            // The owner knows of a clear that we do not. The others may still form a quorum.
            Answer::Refused(Refusal::Skewed) if node != here.env.view.me() => {
                self.votes.lost |= bit;
                self.votes.heard = false;
            }
            // It will not be the first owner, but may be needed for a quorum.
            Answer::Refused(Refusal::Behind) => {
                self.votes.lost |= bit;
                self.survey.unasked |= bit;
            }
            Answer::Refused(Refusal::InTransaction) => {
                self.promised &= !bit;
                (self.votes.refused, self.votes.met_transaction) = (true, true);
            }
            Answer::OnHold {
                home, is_staged, ..
            } => {
                self.votes.met_part |= is_staged;
                self.promised &= !bit;
                (self.votes.refused, self.votes.holder) = (true, Some(home));
            }
            Answer::Refused(Refusal::Busy) => {
                self.promised &= !bit;
                self.votes.refused = true;
                here.replica
                    .lines_mut()
                    .note_refusal(self.hash, None, here.now);
            }
            Answer::Stale {
                version, origin, ..
            } if version.is_credible(here.now) => {
                self.votes.is_outrun |= is_plain((version, origin));
                self.votes.refused = true;
                here.env.local.observe(version);
            }
            _ => {}
        }
    }

    /// Records the item that an owner reported.
    fn note_item(&mut self, env: &mut Env, node: NodeIx, held: Option<Held<'_>>, sure: bool) {
        let bit = self.targets().bit(node);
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
        let (stamp, known) = (held.stamp(), self.stamp());
        if self.newest().is_none_or(|old| old.yields_to(&held)) {
            let others = env.operations.collected_bytes - self.newest_bytes();
            let newest = match env.is_local(node, self.hash) {
                true => Best::local(&held, node),
                false => Best::from_held(&held, node, COLLECTED_BYTES_MAX.saturating_sub(others)),
            };
            self.replace_newest(env, Some(newest));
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

    /// Takes the newest item's value, or the reply to a query, from an owner's later answer.
    pub fn note_fetched(&mut self, env: &mut Env, held: &Held<'_>) {
        if let Some(newest) = &mut self.survey.newest {
            env.operations.collected_bytes -= newest.bytes();
            let fetched = Best::from_held(held, env.view.me(), usize::MAX);
            // Those of a string's stub have the mark of a patch.
            (newest.body, newest.attributes) = (fetched.body, fetched.attributes);
            env.operations.collected_bytes += newest.bytes();
        }
    }

    /// Takes the local item, on a node that has no peers to ask.
    pub fn look_here(&mut self, env: &Env, key: &[u8]) {
        self.survey.full = env.local.shard().inventory().full_tiers(key);
        self.survey.newest = env.local.shard().entry(self.hash, key).map(|item| {
            let mut held = Held::of(item.resident());
            held.attributes = if item.is_kept() {
                Attributes::KEPT
            } else {
                Attributes::NONE
            };
            Best::local(&held, env.view.me())
        });
    }

    /// Only for a planted fault.
    pub fn ignore_doubts(&mut self) {
        (self.survey.same, self.survey.has_doubt) = (self.survey.have, false);
    }
}
