//! Cluster-wide invalidation, as a pure state machine: of everything up to a version, or by name
//! with [marks](crate::store::Marks). This file has the rounds that serve requests. The [`Ledger`]
//! is what a node knows, and repairs what a round has missed.
//!
//! ```text
//!  request ─► each core clears up to a version ─► the highest is sent to all live nodes ─┐
//!       response ◄─ they confirm ◄─ their cores apply it ◄─ this node's cores apply it ◄─┘
//! ```
//!
//! One round runs at a time. Requests that arrive meanwhile are batched into the next, so each node
//! gets one message per round trip. A node confirms only after its cores have applied the round, so
//! it serves no invalidated item after the response.
//!
//! **The version** must exceed every acknowledged write. The first guess is 1.5 seconds ahead of the
//! clock. But an earlier mark has moved all clocks as far ahead, and a burst of writes moves one
//! core's clock further. So each peer confirms with the newest version that its cores had *before*
//! they applied the round. If one is newer, the requests are **repeated** above all of them.
//!
//! One repeat is enough. Every write acknowledged before the request was on some core when the
//! first round arrived. Whatever overtakes the second round was written during the request.
//!
//! **Tags** for which their namespace has no [`room`] among the marks go to the
//! [tag log](tag_log), in the same rounds.
//!
//! **Driving it.** All of this travels in [`Membership`]'s messages. So the shell passes those to
//! [`Invalidation::receive`], and takes the actions of both machines from
//! [`Invalidation::poll_action`]. `now_ms` is always the machine's boot clock.

mod confirmation;
mod ledger;
mod request;
mod room;
mod tag_log;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{replace, take};
use std::net::IpAddr;
use std::sync::Arc;

use super::membership::{self, Membership, Message, State};
use super::rng::Rng;
use crate::clock::Version;
use crate::commands::NotCleared;
use crate::mutation::{Mutation, planted};
use crate::namespace::Namespace;
use crate::store::{Name, TagMarks};
use confirmation::Confirmation;
pub use ledger::{CoresKnow, Ledger, TAG_LOG_BYTES_MAX};
pub use request::{Cleared, Forget, Limits, Request};
use room::Room;
pub use tag_log::TagLog;

/// A round waits for confirmations for a heartbeat, but at least this long.
const CONFIRM_MS_MIN: u64 = 20;

/// The pause after a round with several requests for tags. A round costs every node the same however
/// many it serves, so under load a few large ones are much cheaper.
const REST_MS: u64 = 20;

/// A namespace stays with the log while its requests are this close together. At such rates, filling
/// its marks again whenever they expire would cost the cores thousands of views.
const BUSY_GAP_MS: u64 = 100;

/// An action for the shell to perform.
#[derive(Debug)]
pub enum Action<Client, Peer> {
    /// One of membership's. Its message also tells what the ledger has.
    Member(membership::Action),
    /// Send a message like membership's. Also report its reply or its failure, at most once, to
    /// [`Invalidation::answered`].
    Announce {
        /// The peer address of the receiver.
        to: Arc<str>,
        /// The receiver's observed source IP.
        ip: Option<IpAddr>,
        /// What to send.
        message: Box<Message>,
        /// Goes with the reply.
        round: RoundId,
    },
    /// Have every core do this, then call [`Invalidation::cores_done`]. There is one at a time.
    Cores(CoreTask),
    /// Reply to a peer's message.
    Reply(Peer, Vec<u8>),
    /// Answer a client's request.
    Done(Client, Result<Cleared, NotCleared>),
}

/// Work for the cores. Each reports a version, and the machine gets the highest.
#[derive(Debug)]
pub enum CoreTask {
    /// Report the version up to which this is forgotten.
    Forget(Forget),
    /// Report the newest version, then take the marks of the tag log.
    Report,
    /// Take a current view, then do as for [`CoreTask::Report`].
    Update,
}

/// Tells the rounds of one process apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoundId(u64);

/// The figures for the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The tags in the log.
    pub logged_tags: u64,
    /// The memory of the log.
    pub tag_log_bytes: u64,
    /// Clients' requests refused for lack of room.
    pub marks_refused: u64,
    /// Peers' clears and marks refused for an implausible version, or at the mark limit.
    pub clears_refused: u64,
}

/// One node's invalidation. `Client` and `Peer` say where the answer to a request or a message goes.
#[derive(Debug)]
pub struct Invalidation<Client, Peer> {
    ledger: Ledger,
    limits: Limits,
    /// Requests for the next round.
    asked: Vec<Pending<Client>>,
    /// Peers' messages that wait for the cores.
    heard: Vec<(Message, Peer)>,
    cores: Cores<Client, Peer>,
    phase: Phase<Client>,
    last_round: RoundId,
    /// When each busy namespace last used the log.
    busy: BTreeMap<Namespace, u64>,
    /// The log's marks at the last [`CoreTask::Update`].
    given: TagMarks,
    marks_refused: u64,
    actions: VecDeque<Action<Client, Peer>>,
}

/// A request on its way through one or two rounds.
#[derive(Debug)]
struct Pending<Client> {
    request: Request,
    client: Client,
    /// The result of its first round, if that is being repeated.
    first: Option<Cleared>,
    /// Whether its tags go to the log.
    is_logged: bool,
}

/// The task that the cores have, and what waits for it.
#[derive(Debug)]
enum Cores<Client, Peer> {
    Idle,
    /// They pick the version of a round.
    Forgetting(Vec<Pending<Client>>),
    /// They take this node's round.
    TakingOwn,
    /// They report their newest version before these messages are applied.
    Reporting(Vec<(Message, Peer)>),
    /// They take what peers have sent. `before` is their report, if they were asked for one.
    TakingHeard {
        replies: Vec<(Peer, Reply)>,
        before: Option<Version>,
    },
}

#[derive(Debug)]
enum Reply {
    Confirm,
    /// An encoded message, or nothing.
    Other(Vec<u8>),
}

/// Where this node's own rounds stand. It does not hold up the cores: two nodes that invalidate at
/// the same time would wait for each other.
#[derive(Debug)]
enum Phase<Client> {
    Ready,
    Announced(Round<Client>),
    Resting { until_ms: u64 },
}

#[derive(Debug)]
struct Round<Client> {
    requests: Vec<Pending<Client>>,
    version: Version,
    /// How many peers have yet to answer.
    awaited: usize,
    /// Whether all that have answered have confirmed.
    is_confirmed: bool,
    /// Whether a peer had a newer write.
    is_overtaken: bool,
    /// `None` until this node's cores have taken the round.
    deadline_ms: Option<u64>,
}

impl<Client, Peer> Invalidation<Client, Peer> {
    /// Goes on from an empty ledger, or from a restored one.
    pub fn new(ledger: Ledger) -> Self {
        Self {
            ledger,
            limits: Limits::default(),
            asked: Vec::new(),
            heard: Vec::new(),
            cores: Cores::Idle,
            phase: Phase::Ready,
            last_round: RoundId::default(),
            busy: BTreeMap::new(),
            given: TagMarks::default(),
            marks_refused: 0,
            actions: VecDeque::new(),
        }
    }

    /// What this node knows.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The figures for the metrics.
    pub fn counts(&self) -> Counts {
        Counts {
            logged_tags: self.ledger.tag_log().marks().len() as u64,
            tag_log_bytes: self.ledger.tag_log().bytes() as u64,
            marks_refused: self.marks_refused,
            clears_refused: self.ledger.refused(),
        }
    }

    /// Queues a client's request, and sets the limits of the next round. Call
    /// [`Invalidation::tick`] after the last request that is at hand.
    pub fn ask(&mut self, request: Request, limits: Limits, client: Client) {
        self.limits = limits;
        self.asked.push(Pending {
            request,
            client,
            first: None,
            is_logged: false,
        });
    }

    /// Whether a peer's request goes to [`Invalidation::queue`], and not to [`Invalidation::receive`].
    pub fn needs_cores(message: &Message) -> bool {
        message.wants_confirmation || !message.marks.is_empty()
    }

    /// Queues a peer's request, whose reply waits until the cores have applied it. Call
    /// [`Invalidation::tick`] next.
    pub fn queue(&mut self, message: Message, peer: Peer) {
        self.heard.push((message, peer));
    }

    /// Handles any other message or reply, for both machines. Returns the reply to send, if any.
    pub fn receive(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        rng: &mut Rng,
        message: &Message,
    ) -> Option<Message> {
        self.ledger.receive(members, now_ms, rng, message)
    }

    /// Retires or renews expired marks and batches. Call about as often as [`Membership::tick`].
    pub fn expire(&mut self, members: &mut Membership, now_ms: u64, cores: CoresKnow) {
        self.ledger.expire(members, now_ms, cores);
    }

    /// When [`Invalidation::tick`] has work next, unless something else happens first.
    pub fn deadline_ms(&self) -> Option<u64> {
        match &self.phase {
            Phase::Ready => None,
            Phase::Announced(round) => round.deadline_ms,
            Phase::Resting { until_ms } => Some(*until_ms),
        }
    }

    /// Whether no round begins before the deadline, so that requests need not wake the shell.
    pub fn is_resting(&self) -> bool {
        matches!(self.phase, Phase::Resting { .. })
    }

    /// Ends a rest or a round whose time is over, and begins what waits.
    pub fn tick(&mut self, members: &mut Membership, now_ms: u64, rng: &mut Rng) {
        if matches!(self.phase, Phase::Resting { until_ms } if now_ms >= until_ms) {
            self.phase = Phase::Ready;
        }
        self.go_on(members, now_ms, rng);
    }

    /// Handles the reply to an [`Action::Announce`]; `None` if there is none.
    pub fn answered(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        rng: &mut Rng,
        round: RoundId,
        reply: Option<&[u8]>,
    ) {
        let confirmation = reply.and_then(|reply| Confirmation::decode(reply).ok());
        let newest = confirmation.map(|it| it.newest);
        let newest = newest.filter(|&newest| self.ledger.hear_confirmed(members, newest));
        // A reply that comes after its round's deadline says nothing about the next round.
        let is_current = round == self.last_round || planted(Mutation::CountLateConfirmations);
        if let Phase::Announced(round) = &mut self.phase
            && is_current
        {
            debug_assert!(
                round.awaited > 0 || planted(Mutation::CountLateConfirmations),
                "each announcement is answered once"
            );
            round.awaited = round.awaited.saturating_sub(1);
            // Any other reply asks for what its sender lacks.
            round.is_confirmed &= newest.is_some();
            round.is_overtaken |= newest > Some(round.version);
        }
        self.go_on(members, now_ms, rng);
    }

    /// Handles the end of an [`Action::Cores`], with the highest version that a core has reported.
    pub fn cores_done(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        rng: &mut Rng,
        version: Version,
    ) {
        match replace(&mut self.cores, Cores::Idle) {
            Cores::Idle => debug_assert!(false, "the cores had no task"),
            Cores::Forgetting(requests) => self.announce(members, now_ms, requests, version),
            Cores::TakingOwn => {
                if let Phase::Announced(round) = &mut self.phase {
                    let wait_ms = members.config().heartbeat_ms.max(CONFIRM_MS_MIN);
                    round.deadline_ms = Some(now_ms.saturating_add(wait_ms));
                }
                // Peers and clients take turns, so that neither can starve the other.
                self.begin_hearing(members, now_ms, rng);
            }
            Cores::Reporting(heard) => self.apply(members, now_ms, rng, heard, Some(version)),
            Cores::TakingHeard { replies, before } => {
                let newest = before.unwrap_or(version);
                for (peer, reply) in replies {
                    let body = match reply {
                        Reply::Confirm => Confirmation { newest }.encoded(),
                        Reply::Other(body) => body,
                    };
                    self.actions.push_back(Action::Reply(peer, body));
                }
            }
        }
        self.go_on(members, now_ms, rng);
    }

    /// Returns the next action of either machine. Drain after every mutating call to one of them.
    pub fn poll_action(&mut self, members: &mut Membership) -> Option<Action<Client, Peer>> {
        if let Some(mut action) = members.poll_action() {
            if let membership::Action::Send { message, .. } = &mut action {
                self.ledger.tell(members, message);
            }
            return Some(Action::Member(action));
        }
        // The log changes without a new view, so only this brings pages and expiries to the cores.
        let logged = self.ledger.tag_log().marks();
        if matches!(self.cores, Cores::Idle) && logged.has_changed_since(&self.given) {
            let (replies, before) = (Vec::new(), None);
            self.start(CoreTask::Update, Cores::TakingHeard { replies, before });
        }
        self.actions.pop_front()
    }

    fn go_on(&mut self, members: &mut Membership, now_ms: u64, rng: &mut Rng) {
        match replace(&mut self.phase, Phase::Ready) {
            Phase::Announced(round) if round.is_over(now_ms) => self.end_round(now_ms, round),
            phase => self.phase = phase,
        }
        self.begin_round(members, now_ms);
        self.begin_hearing(members, now_ms, rng);
    }

    fn start(&mut self, task: CoreTask, waiting: Cores<Client, Peer>) {
        debug_assert!(
            matches!(self.cores, Cores::Idle),
            "a core's mailbox has room for one task"
        );
        if matches!(task, CoreTask::Update) {
            self.given = self.ledger.tag_log().marks().clone();
        }
        self.cores = waiting;
        self.actions.push_back(Action::Cores(task));
    }

    fn begin_round(&mut self, members: &mut Membership, now_ms: u64) {
        if self.asked.is_empty()
            || !matches!((&self.cores, &self.phase), (Cores::Idle, Phase::Ready))
        {
            return;
        }
        let requests = self.accept(members, now_ms);
        if requests.is_empty() {
            return;
        }
        let forget = Forget {
            everything: requests.iter().any(|it| it.request.names.is_none()),
            names: names_of(requests.iter()),
            mark: self.ledger.next_mark(members, now_ms),
        };
        self.start(CoreTask::Forget(forget), Cores::Forgetting(requests));
    }

    /// Answers the waiting requests that are refused, and returns the others.
    fn accept(&mut self, members: &Membership, now_ms: u64) -> Vec<Pending<Client>> {
        (self.busy).retain(|_, last_ms| now_ms.saturating_sub(*last_ms) < BUSY_GAP_MS);
        let outlived = ledger::outlived(members);
        let log_is_open = (self.ledger.tag_log()).has_room(self.limits.tag_log_bytes, outlived);
        let mut room = Room::of(self.ledger.marks(), self.limits.marks, outlived);
        let mut accepted = Vec::new();
        for pending in take(&mut self.asked) {
            let request = &pending.request;
            let is_logged = match &request.names {
                // It has its room, and has taken effect already.
                _ if pending.first.is_some() => Ok(pending.is_logged),
                _ if !members.joined() => Err(NotCleared::Joining),
                _ if members.has_left() => Err(NotCleared::Draining),
                None => Ok(false),
                Some(names) if log_is_open && request.is_of_tags() => {
                    let is_busy = self.busy.contains_key(&request.namespace);
                    Ok(is_busy || room.is_tight_for(names) || room.take(names).is_err())
                }
                Some(names) => {
                    let taken = room.take(names).map(|()| false);
                    taken.inspect_err(|_| self.marks_refused += 1)
                }
            };
            match is_logged {
                Ok(is_logged) => accepted.push(Pending {
                    is_logged,
                    ..pending
                }),
                Err(why) => (self.actions).push_back(Action::Done(pending.client, Err(why))),
            }
        }
        accepted
    }

    /// Records what the cores have forgotten, and asks the live nodes to confirm it. They are asked
    /// even if another node's later clear or mark covers it, because that one may not have reached
    /// every node yet.
    fn announce(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        requests: Vec<Pending<Client>>,
        version: Version,
    ) {
        debug_assert!(matches!(self.phase, Phase::Ready), "one round at a time");
        members.advance(now_ms);
        let (mut marks, mut batches) = (Vec::new(), Vec::new());
        if requests.iter().any(|it| it.request.names.is_none()) {
            self.ledger.clear(members, version);
        } else {
            let logged = requests.iter().filter(|it| it.is_logged);
            let logged = request::batches(logged.map(|it| &it.request));
            (self.busy).extend(logged.iter().map(|tags| (tags.namespace, now_ms)));
            let names = names_of(requests.iter().filter(|it| !it.is_logged));
            (marks, batches) = self.ledger.mark(members, names, logged, version);
        }
        self.last_round.0 += 1;
        let is_asked = |state| match state {
            State::Suspect => !planted(Mutation::SkipSuspects),
            state => state == State::Alive,
        };
        let news = members.news_for(is_asked);
        self.phase = Phase::Announced(Round {
            requests,
            version,
            awaited: news.len(),
            is_confirmed: true,
            is_overtaken: false,
            deadline_ms: None,
        });
        for (to, ip, mut message) in news {
            self.ledger.tell(members, &mut message);
            (message.marks, message.batches) = (marks.clone(), batches.clone());
            message.wants_confirmation = true;
            self.actions.push_back(Action::Announce {
                to,
                ip,
                message: Box::new(message),
                round: self.last_round,
            });
        }
        self.start(CoreTask::Update, Cores::TakingOwn);
    }

    /// Answers the requests of a round, or queues them for their repeat.
    fn end_round(&mut self, now_ms: u64, round: Round<Client>) {
        let of_tags = round.requests.iter().filter(|it| it.request.is_of_tags());
        if of_tags.count() > 1 {
            let until_ms = now_ms.saturating_add(REST_MS);
            self.phase = Phase::Resting { until_ms };
        }
        let all_answered = round.awaited == 0 || planted(Mutation::CountSilentPeers);
        let cleared = Cleared {
            version: round.version,
            everywhere: round.is_confirmed && all_answered,
        };
        for pending in round.requests {
            let first = pending.first;
            debug_assert!(first.is_none_or(|first| first.version < cleared.version));
            if round.is_overtaken && first.is_none() && !planted(Mutation::SkipRepeat) {
                let first = Some(cleared);
                self.asked.push(Pending { first, ..pending });
                continue;
            }
            // A node that missed the first round may have had a write that neither round covers.
            let first = first.filter(|_| !planted(Mutation::ForgetFirstRound));
            let everywhere = cleared.everywhere && first.is_none_or(|first| first.everywhere);
            let cleared = Ok(Cleared {
                everywhere,
                ..cleared
            });
            self.actions
                .push_back(Action::Done(pending.client, cleared));
        }
    }

    fn begin_hearing(&mut self, members: &mut Membership, now_ms: u64, rng: &mut Rng) {
        if self.heard.is_empty() || !matches!(self.cores, Cores::Idle) {
            return;
        }
        let heard = take(&mut self.heard);
        // Once a core has a mark, all that it writes is newer than the mark. So it reports before it
        // gets a view. The tag log comes after the report anyway, which saves a trip.
        let is_logged = |(it, _): &(Message, _)| !it.batches.is_empty() && it.marks.is_empty();
        match heard.iter().all(is_logged) {
            true => self.apply(members, now_ms, rng, heard, None),
            false => self.start(CoreTask::Report, Cores::Reporting(heard)),
        }
    }

    /// Takes peers' messages into the ledger, and has the cores follow before any is replied to.
    fn apply(
        &mut self,
        members: &mut Membership,
        now_ms: u64,
        rng: &mut Rng,
        heard: Vec<(Message, Peer)>,
        before: Option<Version>,
    ) {
        let mut replies = Vec::with_capacity(heard.len());
        for (message, peer) in heard {
            let reply = match self.ledger.receive(members, now_ms, rng, &message) {
                None if message.wants_confirmation => Reply::Confirm,
                reply => Reply::Other(Message::reply_body(reply)),
            };
            replies.push((peer, reply));
        }
        self.start(CoreTask::Update, Cores::TakingHeard { replies, before });
    }
}

impl<Client> Round<Client> {
    fn is_over(&self, now_ms: u64) -> bool {
        (self.deadline_ms).is_some_and(|deadline_ms| self.awaited == 0 || now_ms >= deadline_ms)
    }
}

/// The names of these requests, each once.
fn names_of<'p, Client: 'p>(requests: impl Iterator<Item = &'p Pending<Client>>) -> Vec<Name> {
    let names = requests.flat_map(|it| it.request.names.iter().flatten());
    Vec::from_iter(BTreeSet::from_iter(names.cloned()))
}
