//! Takes the holds of a group's keys, and decides what follows if an owner refuses one.
//!
//! | in its way is | the group |
//! |---|---|
//! | the hold of a large transaction's part, or of a move | lets the others in its record's queue pass, and then asks for that key before any other |
//! | a hold whose record has no quorum | gives way at once |
//! | a hold of a lower record | [moves there](crate::commands::route), unless it is a part or a move |
//! | any other hold | asks again at once for half a turn, and then gives way |
//! | a write, or a key that is kept free for one | asks again, and after a few tries insists, which keeps new writes away |
//!
//! Only parts and moves wait for lower records while they hold keys. All give way, so there is no deadlock.

use super::{Transaction, queued_transactions};
use crate::clock::SteadyMs;
use crate::cluster::env::{Env, Wait};
use crate::cluster::message::HoldOp;
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::keys::Key;
use crate::cluster::paxos::proposer::{await_verdict, first_owner};
use crate::cluster::paxos::register::{Ask, Role};
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::promises::TURN_MS;
use crate::cluster::replica::Here;
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// How many tries of a group leave its keys to the writes that want them.
const YIELDS_MAX: u8 = 5;

/// What has been in the way of a group's holds.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// How often an owner has refused a key for a write, and since when one does for a hold.
    refusals: u8,
    blocked_since: Option<SteadyMs>,
    /// Whether it has given way for a key, which may be a follower's.
    has_given_way: bool,
    awaited: Option<AwaitedKey>,
}

/// A key that a large transaction holds. To take the others meanwhile, again and again, could keep its next part from them.
#[derive(Debug)]
struct AwaitedKey {
    name: Box<[u8]>,
    /// Whether it waits twice as long. Two parts that have each got some of the holds would otherwise try again in step,
    /// for ever.
    pauses_again: bool,
}

impl Obstacles {
    /// `None` if the group may start over now.
    pub fn before_start(&mut self, first: &Request<'_>) -> Option<Step> {
        match std::mem::take(&mut self.awaited.as_mut()?.pauses_again) {
            true => Some(Step::Pause),
            false => (!first.is_queued).then_some(Step::Queue),
        }
    }

    pub fn take_awaited_key(&mut self) -> Option<Box<[u8]>> {
        Some(self.awaited.take()?.name)
    }

    pub fn allow_followers(&self) -> bool {
        !self.has_given_way
    }
}

impl Transaction {
    /// Asks all owners to report every key and, in a Prepare, to hold it, also those that have done so before.
    pub(super) fn prepare_keys(&mut self, here: &mut Here<'_>) {
        let (proposer, record) = (&self.proposer, &self.proposer.register);
        let (home, call) = (record.hash().partition(), proposer.call(here.env));
        let promises = proposer.phase() == Phase::Prepare;
        let hold = HoldOp {
            home,
            may_write: false,
            is_staged: self.holds_long(),
        };
        let ask = Ask {
            role: Role::KeyOfTransaction,
            promises,
            hold: promises.then_some(hold),
            takes_stub: self.members.iter().any(|it| it.works_on_parts()),
            is_retry: true,
            reserves: proposer.contention.reserves_keys(),
            needs_whole_turn: proposer.contention.reserves_keys(),
            ..Ask::default()
        };
        self.owners.begin_round();
        self.asked_at = here.env.peers.wait_clock.now();
        self.keys.take_events();
        for key in self.keys.iter_mut() {
            if proposer.wants_all_values() && !promises && key.needs_value() {
                key.want_all_values();
            }
            key.begin_survey(here, Some(record), ask);
            // In the line of a busy key, it gets its turn among the changes of that key alone.
            let line =
                promises.then(|| first_owner(here.env, here.replica, key.register.targets()));
            let line = line
                .flatten()
                .filter(|&it| !self.owners.is(it, |it| it.is_behind));
            key.ask(here, call, record.ballot(), line);
            let register = &key.register;
            self.looks.has_met_waypoint |= !promises && here.env.waypoints.is_open(register.hash());
            for (_, owner) in register.targets().among(register.votes().open) {
                self.owners.get(owner).owed += 1;
            }
        }
    }

    /// Whether a prompt owner has yet to answer. One without the hold would serve old values at ONE, so it is awaited like
    /// one without a write.
    pub(super) fn awaits_owners(&self, env: &Env) -> bool {
        let needs_all = !planted(Mutation::HoldAtQuorumOnly);
        self.owners.open().any(|(owner, _)| match needs_all {
            true => env.waits_for(owner),
            false => !env.is_slow(owner),
        })
    }

    /// The owners whose holds are all that the group waits for.
    pub fn awaited_holders(&self) -> impl Iterator<Item = Wait> {
        let is_holding =
            self.proposer.phase() == Phase::Prepare && self.proposer.register.has_quorum();
        let open = self.owners.open().filter(move |_| is_holding);
        open.map(|(node, _)| Wait {
            node,
            since: self.asked_at,
            follows_lapse: false,
        })
    }

    /// `None` if a quorum has promised every key, and no owner has refused a hold.
    pub(super) fn check_keys(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Option<Step> {
        let needs_all = !planted(Mutation::HoldAtQuorumOnly);
        let mut keys = self.keys.iter_mut();
        let is_worth_asking = loop {
            let Key { register, .. } = keys.next()?;
            let is_refused = needs_all && register.votes().refused;
            if register.has_quorum() && !is_refused {
                match register.weigh_denials(here.env, here.now) {
                    true => continue,
                    false => return Some(await_verdict(register)),
                }
            }
            register.take_unasked();
            if !is_refused && register.is_worth_waiting(here.env, register.votes().done) {
                return Some(Step::Wait);
            }
            break register.votes().heard && here.env.has_quorum_in_reach(register.targets());
        };
        drop(keys);
        let contention = &mut self.proposer.contention;
        (self.keys.iter_mut()).for_each(|it| it.register.end_round(contention));
        let has_met_hold = (self.keys.iter()).any(|it| it.register.votes().holder.is_some());
        let refusals = &mut self.obstacles.refusals;
        *refusals = refusals.saturating_add(u8::from(!has_met_hold));
        if *refusals == YIELDS_MAX {
            contention.note(Setback::Outrun);
        }
        if let Some(step) = self.give_way(here, first) {
            return Some(step);
        }
        if !is_worth_asking {
            return Some(Step::Pause);
        }
        // The withdrawals and the next ballot travel together, so nobody gets in between.
        self.proposer.contention.note(Setback::Interrupted);
        Some(Step::Ask(Phase::Prepare))
    }

    /// Has the members take another record, unless they may have committed to this one.
    pub(super) fn leave_record(&mut self) -> Option<Step> {
        self.leave_with(Outcome::Unmet { present: None })
    }

    fn leave_with(&mut self, moved: Outcome<ValueView<'static>>) -> Option<Step> {
        self.proposer.unconfirmed().is_none().then(|| {
            (self.proposer.group).replace_outcomes(vec![moved; self.members.len()]);
            Step::Unchanged(moved)
        })
    }

    /// Ends the first transaction if `step` would have it wait for its record, and it [would rather not](crate::commands::Transact::gives_up_turn).
    pub(super) fn give_up_turn(&self, env: &Env, first: &Request<'_>, step: &Step) -> Option<Step> {
        let waits = matches!(step, Step::Ask(Phase::Start) | Step::Pause)
            && self.proposer.register.votes().refused
            && self.proposer.unconfirmed().is_none();
        let own = queued_transactions(env, first, 0).find(|it| waits && it.gives_up_turn())?;
        let (mut key, record) = (None, first.hash.partition());
        own.keys(&mut |name, _| _ = key.get_or_insert_with(|| KeyHash::of(name)));
        Some(Step::Done(Outcome::Met { key: key?, record }))
    }

    /// What to do about the holds of others. `None` to ask again.
    fn give_way(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Option<Step> {
        let (home, now) = (first.hash.partition(), here.env.steady.now());
        let registers = || self.keys.iter().map(|it| &it.register);
        registers().find_map(|it| it.votes().holder)?;
        if here.env.local.records().is_awaited(home) {
            return Some(self.supersede(here, first, Vec::new()));
        }
        if let Some(key) = self.keys.iter().find(|it| it.register.votes().met_part) {
            self.obstacles.has_given_way = true;
            if self.members.len() > 1 {
                return None;
            }
            self.obstacles.awaited = Some(AwaitedKey {
                name: key.name.clone(),
                pauses_again: self.holds_long() && here.env.rng.below(2) == 0,
            });
            // The next part may need this record.
            return Some(match self.proposer.unconfirmed() {
                None => Step::StandAside,
                Some(_) => Step::Pause,
            });
        }
        let holders = registers().filter_map(|it| Some((it.votes().holder?, it.hash())));
        let (record, key) = holders.min_by_key(|it| it.0)?;
        let will_end =
            (registers().filter_map(|it| it.votes().holder)).all(|it| here.env.reaches_quorum(it));
        if will_end
            && record < home
            && !self.holds_long()
            && let Some(step) = self.leave_with(Outcome::Met { key, record })
        {
            return Some(step);
        }
        let since = *self.obstacles.blocked_since.get_or_insert(now);
        if will_end && now.since(since) < TURN_MS / 2 + here.env.late_ms() {
            return None;
        }
        // That hold may need this record's turn in order to end.
        (self.obstacles.blocked_since, self.obstacles.has_given_way) = (None, true);
        Some(Step::Pause)
    }
}
