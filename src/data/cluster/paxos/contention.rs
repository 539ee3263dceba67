//! Decides how an operation tries again when other writes of its key are in the way.
//!
//! The rounds report their setbacks, and ask what to try next. No answer can make a write count twice or get lost:
//! an owner checks every ballot, whatever way it has come.
//!
//! | the operation | its next ballot |
//! |---|---|
//! | is a change that has met nobody | is an attempt if possible (`attempts`), and otherwise goes to all owners at once |
//! | is a transaction whose record has no rivals | goes to all owners at once, and takes a place in the line if it is refused |
//! | is a change that was refused, or has rivals | goes to the key's first owner alone, which admits nodes in order (`replica::lines`) |
//! | has rivals, and follows its own node's deletion of the key | goes there after a Look, so that the others can see the key free |
//! | was admitted and then interrupted, or has met a hold | goes past the line, once |
//! | was outrun by a plain write, on a tour twice | reserves the key (`replica::reservations`) |
//! | is on a node that the key's tour comes by | waits for that (`tours`) unless its last write is unconfirmed; the first two are proposed if possible, and the others go to all owners at once |
//!
//! An owner holds no request. It refuses at once, so a node in its line polls, once in each round trip. The first
//! owner's own changes pause instead, until `Paxos::wake` tells that a turn has ended, or else for 50 ms.

use super::step::{Phase, Step};
use crate::clock::Version;
use crate::cluster::replica::tours::Turn;

/// A read reserves its key after plain writes have outrun it so often. It then waits like a change.
const READ_OUTRUNS_MAX: u8 = 3;
/// How often an operation tries to read without promises: enough to outlast the turn of one writer.
const LOOKS_MAX: u8 = 5;
/// A contended key's ballot is often just above its item. So it leaves versions for this many late followers.
const LATE_VERSIONS: usize = 8;

/// The ballots that an operation may try in one turn of a tour: proposals, two rounds, and those with a reservation.
const TRIES_PER_TURN: u8 = 5;
/// A proposal that a plain write has outrun mostly succeeds the second time, and holds up no other plain write.
const PROPOSALS_ON_TOUR: u8 = 2;

/// What has kept a round from succeeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    /// An owner has refused it, or doubts its item, because of another write of the key.
    Refused,
    /// A plain write has replaced the item, or has got ahead of the ballot.
    Outrun,
    /// An owner has refused its write for this newer version.
    Outbid(Version),
    /// A transaction holds its key.
    Held,
    /// It has to start over although its turn had come.
    Interrupted,
}

/// Whom a Prepare asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Try {
    /// All owners at once, past the line.
    AskAll,
    /// The first owner alone. The others follow once it has admitted this node.
    Queue,
    /// All owners at once. If the first refuses, it keeps a place in its line.
    QueueAndAskAll,
    /// The owner in this node's zone alone, whose promise is enough for a proposal.
    AskSponsor,
}

/// What one operation has learned of its rivals.
#[derive(Debug, Default)]
pub(super) struct Contention {
    has_tried: bool,
    was_refused: bool,
    has_met_hold: bool,
    has_turn: bool,
    outruns: u8,
    looks: u8,
    reserves: bool,
    outbid_by: Version,
    /// How many ballots it may still try in the present turn of a tour; `None` before the first.
    tries_left: Option<u8>,
    tries_on_tour: u8,
}

impl Contention {
    pub(super) fn note(&mut self, setback: Setback) {
        match setback {
            Setback::Refused => self.was_refused = true,
            Setback::Outrun => self.outruns = self.outruns.saturating_add(1),
            Setback::Outbid(version) => self.outbid_by = version.max(self.outbid_by),
            Setback::Held => self.has_met_hold = true,
            Setback::Interrupted => self.has_turn = true,
        }
    }

    /// Starts the operation, or starts it over. Returns whether it needs promises that keep plain writes away, even to read.
    pub(super) fn start(&mut self, is_read: bool) -> bool {
        let outruns_max = match is_read {
            true => READ_OUTRUNS_MAX,
            false if self.has_toured() => PROPOSALS_ON_TOUR - 1,
            false => 0,
        };
        self.reserves = self.outruns > outruns_max;
        self.reserves
    }

    /// Records that the key's tour has come.
    pub(super) fn begin_turn(&mut self) {
        (self.tries_left, self.was_refused) = (Some(TRIES_PER_TURN), true);
    }

    /// Whether it has had a turn of a tour.
    pub(super) fn has_toured(&self) -> bool {
        self.tries_left.is_some()
    }

    /// Whether a queued operation has to wait for the key's tour before it asks for promises.
    pub(super) fn awaits_tour(&self, turn: Turn) -> bool {
        turn == Turn::Awaited || turn == Turn::Held && self.tries_left.unwrap_or(0) == 0
    }

    /// Like `next_try`, on a node that the key's tour comes by.
    pub(super) fn next_try_on_tour(&mut self) -> Try {
        self.tries_left = self.tries_left.map(|it| it.saturating_sub(1));
        self.has_turn = false;
        self.tries_on_tour = self.tries_on_tour.saturating_add(1);
        match self.tries_on_tour <= PROPOSALS_ON_TOUR && self.has_toured() && !self.reserves {
            true => Try::AskSponsor,
            false => Try::AskAll,
        }
    }

    pub(super) fn next_try(&mut self, is_transaction: bool, has_rivals: bool) -> Try {
        match std::mem::take(&mut self.has_turn) {
            true => Try::AskAll,
            false if has_rivals => Try::Queue,
            false if is_transaction => Try::QueueAndAskAll,
            false if self.was_refused => Try::Queue,
            // While nobody competes, the line would only cost a round trip.
            false => Try::AskAll,
        }
    }

    /// When to start over after a round that has failed. Unless it has waited for a peer, trying at once would spin.
    pub(super) fn retry(&self, has_heard_peer: bool, met_transaction: bool) -> Step {
        match has_heard_peer {
            _ if met_transaction => Step::Defer,
            true => Step::Ask(Phase::Start),
            false => Step::Pause,
        }
    }

    /// Whether the operation stays in the line when it takes this step: it will ask for a promise again.
    pub(super) fn keeps_place(&self, step: &Step) -> bool {
        matches!(
            step,
            Step::Pause | Step::Ask(Phase::Start | Phase::Turn | Phase::Prepare)
        )
    }

    /// Whether an operation that is expected only to read tries once more without promises.
    pub(super) fn take_look(&mut self) -> bool {
        let has_any = self.looks < LOOKS_MAX;
        self.looks += u8::from(has_any);
        has_any
    }

    /// How many versions a ballot leaves for the changes that are queued while it waits.
    pub(super) fn late_versions(&self, has_rivals: bool) -> usize {
        LATE_VERSIONS * usize::from(has_rivals)
    }

    /// Returns the version that the next ballot has to exceed. Only a retry goes above it: it may be that of an
    /// invalidation, which this node's other writes must not outrank before it knows.
    pub(super) fn begin_ballot(&mut self) -> Version {
        self.has_tried = true;
        self.outbid_by
    }

    /// Whether a Prepare reserves the operation's own key.
    pub(super) fn reserves(&self) -> bool {
        self.reserves
    }

    /// Whether a transaction reserves its keys. Unlike its record, they need not wait for a new start.
    pub(super) fn reserves_keys(&self) -> bool {
        self.outruns > 0
    }

    /// Whether the owners will most likely agree, so that a bare quorum is worth asking.
    pub(super) fn expects_agreement(&self) -> bool {
        !self.has_tried && !self.was_refused
    }

    /// Whether other writes of the key have been in its way.
    pub(super) fn has_met_rivals(&self) -> bool {
        self.was_refused
    }

    pub(super) fn has_met_hold(&self) -> bool {
        self.has_met_hold
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(setbacks: &[Setback]) -> Contention {
        let mut contention = Contention::default();
        setbacks.iter().for_each(|&it| contention.note(it));
        contention
    }

    #[test]
    fn quiet_key_skips_the_line() {
        let mut contention = after(&[]);
        assert!(!contention.start(false));
        assert_eq!(contention.next_try(false, false), Try::AskAll);
        assert!(contention.expects_agreement() && !contention.has_met_rivals());
    }

    #[test]
    fn rivals_send_everybody_to_the_line() {
        for is_transaction in [false, true] {
            assert_eq!(after(&[]).next_try(is_transaction, true), Try::Queue);
        }
    }

    #[test]
    fn refusal_leads_to_the_line() {
        let mut contention = after(&[Setback::Refused]);
        assert_eq!(contention.next_try(false, false), Try::Queue);
        assert!(contention.has_met_rivals() && !contention.expects_agreement());
    }

    #[test]
    fn transaction_always_takes_a_place() {
        assert_eq!(after(&[]).next_try(true, false), Try::QueueAndAskAll);
    }

    #[test]
    fn interruption_skips_the_line_once() {
        let mut contention = after(&[Setback::Refused, Setback::Interrupted]);
        let tries = [(); 2].map(|()| contention.next_try(false, true));
        assert_eq!(tries, [Try::AskAll, Try::Queue]);
    }

    #[test]
    fn outrun_write_reserves() {
        let mut contention = after(&[Setback::Outrun]);
        assert!(contention.reserves_keys());
        assert!(contention.start(false));
        assert!(contention.reserves());
    }

    #[test]
    fn outrun_write_on_a_tour_proposes_once_more() {
        let mut contention = after(&[]);
        contention.begin_turn();
        let tries = [(); 3].map(|()| {
            let start = contention.start(false);
            let next = contention.next_try_on_tour();
            contention.note(Setback::Outrun);
            (start, next)
        });
        let proposal = (false, Try::AskSponsor);
        assert_eq!(tries, [proposal, proposal, (true, Try::AskAll)]);
    }

    #[test]
    fn read_reserves_after_four_outruns() {
        let reserves = |count| after(&vec![Setback::Outrun; count]).start(true);
        assert!(!reserves(3));
        assert!(reserves(4));
        assert!(reserves(300));
    }

    #[test]
    fn first_owner_pauses_and_others_poll() {
        let retry = |has_heard_peer| after(&[Setback::Refused]).retry(has_heard_peer, false);
        assert!(matches!(
            [true, false].map(retry),
            [Step::Ask(Phase::Start), Step::Pause]
        ));
        assert!(
            [true, false]
                .iter()
                .all(|&it| after(&[]).keeps_place(&retry(it)))
        );
    }

    #[test]
    fn deferred_change_leaves_the_line() {
        let step = after(&[]).retry(true, true);
        assert!(matches!(step, Step::Defer) && !after(&[]).keeps_place(&step));
    }

    #[test]
    fn readers_look_five_times() {
        let mut contention = after(&[]);
        assert_eq!((0..300).filter(|_| contention.take_look()).count(), 5);
    }

    #[test]
    fn retry_exceeds_the_highest_bid() {
        let [low, high] = [3, 5].map(|it| Version::new(it).unwrap());
        let mut contention = after(&[Setback::Outbid(high), Setback::Outbid(low)]);
        assert_eq!(contention.begin_ballot(), high);
    }
}
