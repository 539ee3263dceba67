//! Carries the frames of one [`Lane`] to one node, and hands back their answers or their failure.
//!
//! One task sends, and another for each connection receives. Nothing else waits for them.
//!
//! | if | then |
//! |---|---|
//! | a frame is late | empty frames follow it, so that TCP notices a lost packet ([`RoundTrips`]) |
//! | the connection stays silent, or loses packets and nudges do not help | a second one is dialed, and takes over if the peer answers only there |
//! | a connection that had worked breaks | its unanswered frames are sent once more, in order, over a new one |
//! | anything else goes wrong | all frames fail |
//!
//! So a peer that is only slow gets no frame twice.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use super::Peers;
use super::linger::LinkLoad;
use crate::clock::UnixMs;
use crate::cluster::NodeIx;
use crate::cluster::coordinator::{Coordinator, Lane, Travelling};
use crate::cluster::outbox::Leeway;
use crate::node::core::env::Env;
use crate::node::core::observation::costs::FrameWork;
use crate::node::core::observation::spans::Calling;
use crate::peers::client::HEAD_BYTES;
use crate::peers::dialer::Dialer;
use crate::peers::pipelined::{self, Answer, Connection, Receiver, Request, Sender};
use crate::peers::round_trips::RoundTrips;
use crate::runtime::{self, Alarm};
use crate::server::memory_queue::hold_in_turn;
use crate::telemetry::peers::PeerCounts;
use crate::telemetry::work::Work;

/// A frame that a request waits for is held while each turn of the core brings requests, but for no turn that begins later than this.
const GATHER: Duration = Duration::from_micros(200);

/// With io_uring a task that has yielded runs before those with input, so one turn would always seem quiet.
const QUIET_TURNS: u32 = 2;

/// The time that each byte in flight adds to [`Dialer::silence_max`]: a second for each MB, as to the timeout.
const TIME_PER_BYTE: Duration = Duration::from_micros(1);
/// When a packet that was sent again is lost too, TCP's window closes, and it waits for its timeout. So
/// with this nudge, a connection that loses packets is suspected.
const NUDGES_BEFORE_REDIAL: u32 = 2;
/// A peer that was paused answers on both connections within this time.
const GRACE: Duration = Duration::from_millis(20);
/// After lost packets a pause is the less likely cause, and writes soon leave the peer behind.
const GRACE_AFTER_LOSS: Duration = Duration::from_millis(5);

/// A frame of the coordinator on its way. A nudge has none.
struct InFlight {
    sequence: u64,
    /// Whether it was sent over an earlier connection too.
    is_repeated: bool,
    calling: Option<Box<Calling>>,
}

/// When an empty frame follows the last write, if a frame is still in flight by then.
#[derive(Clone, Copy, PartialEq)]
enum Nudge {
    None,
    At(Instant),
    Due,
}

type Tag = Option<InFlight>;
type Halves = (Sender<Tag>, Receiver<Tag>);

/// What the tasks of one lane share.
pub(super) struct PeerLink {
    node: NodeIx,
    lane: Lane,
    /// The path and the query of a frame's request, and those of one that spans cores.
    targets: [String; 2],
    pub(super) dialer: Dialer,
    is_gone: Cell<bool>,
    /// Rings when there may be something to send, or the connection has ended.
    pub(super) alarm: Rc<Alarm>,
    round_trips: Cell<RoundTrips>,
    nudge: Cell<Nudge>,
    /// Whether the sending task waits for the last answers on a connection, in order to close it.
    is_closing: Cell<bool>,
    connection: RefCell<Weak<Connection<Tag>>>,
    /// Set while a second connection is tried.
    is_redialing: Cell<bool>,
    redialed_at: Cell<Option<Instant>>,
    /// The second connection, once it is to take over.
    successor: RefCell<Option<Halves>>,
    retransmissions: Cell<u64>,
    redials: Cell<u64>,
    work: FrameWork,
}

impl PeerLink {
    pub(super) fn start(
        peers: &Rc<Peers>,
        node: NodeIx,
        lane: Lane,
        targets: [String; 2],
        dialer: Dialer,
    ) -> Rc<Self> {
        let link = Rc::new(Self {
            node,
            lane,
            targets,
            dialer,
            is_gone: Cell::new(false),
            alarm: peers.env.output.watch_outbox(node, lane),
            round_trips: Cell::default(),
            work: FrameWork::default(),
            nudge: Cell::new(Nudge::None),
            is_closing: Cell::new(false),
            connection: RefCell::default(),
            is_redialing: Cell::new(false),
            redialed_at: Cell::new(None),
            successor: RefCell::default(),
            retransmissions: Cell::new(0),
            redials: Cell::new(0),
        });
        let carrier = Carrier {
            peers: Rc::clone(peers),
            link: Rc::clone(&link),
            sender: None,
            nudges: 0,
            load: LinkLoad::default(),
        };
        runtime::spawn(carrier.run());
        link
    }

    /// Has the tasks end, once the frames in flight have.
    pub(super) fn stop(&self) {
        self.is_gone.set(true);
        self.alarm.ring();
    }

    /// Wakes the sending task if its nudge is due. Otherwise returns when it will be.
    pub(super) fn nudge(&self, now: Instant) -> Option<Instant> {
        match self.nudge.get() {
            Nudge::At(_) if !self.has_frames_in_flight() => self.nudge.set(Nudge::None),
            Nudge::At(due) if due > now => return Some(due),
            Nudge::At(_) => {
                self.nudge.set(Nudge::Due);
                self.alarm.ring();
            }
            Nudge::None | Nudge::Due => {}
        }
        None
    }

    fn has_frames_in_flight(&self) -> bool {
        let connection = self.connection.borrow().upgrade();
        connection.is_some_and(|it| it.awaits(Option::is_some))
    }

    pub(super) fn counts(&self) -> PeerCounts {
        self.count_retransmissions();
        // Repair takes long for other reasons than the network.
        let round_trip = self
            .round_trips
            .get()
            .smoothed()
            .filter(|_| self.lane == Lane::Data);
        PeerCounts {
            round_trip_us: round_trip.map(|it| it.as_micros() as u64),
            retransmissions: self.retransmissions.get(),
            redials: self.redials.get(),
            left_behind: false,
        }
    }

    fn count_retransmissions(&self) {
        if let Some(connection) = self.connection.borrow().upgrade() {
            let more = u64::from(connection.take_retransmissions());
            self.retransmissions.set(self.retransmissions.get() + more);
        }
    }

    /// Dials a second connection if frames have waited in silence. A NAT or a firewall that has
    /// forgotten a connection drops its packets, and tells nobody.
    pub(super) fn redial_if_silent(self: &Rc<Self>) {
        let Some(connection) = self.connection.borrow().upgrade() else {
            return;
        };
        let Some(since) = connection.awaited_since() else {
            return;
        };
        let bytes = u32::try_from(connection.unanswered_bytes()).unwrap_or(u32::MAX);
        let usual = self.round_trips.get().smoothed().unwrap_or_default();
        let silence_max = self.dialer.silence_max().max(2 * usual) + bytes * TIME_PER_BYTE;
        let since = self.redialed_at.get().map_or(since, |at| at.max(since));
        if since.elapsed() >= silence_max {
            self.begin_redial(connection, GRACE);
        }
    }

    fn begin_redial(self: &Rc<Self>, connection: Rc<Connection<Tag>>, grace: Duration) {
        if may_repeat(&connection) && !connection.has_ended() && !self.is_redialing.replace(true) {
            runtime::spawn(Rc::clone(self).redial(connection, grace));
        }
    }

    async fn redial(self: Rc<Self>, silent: Rc<Connection<Tag>>, grace: Duration) {
        let progress = silent.progress();
        if let Ok((mut sender, mut receiver)) = pipelined::open(&self.dialer).await {
            sender
                .send(
                    None,
                    self.request_of(&Travelling::default(), None, Vec::new()),
                )
                .await;
            let is_answered = receiver.receive().await.is_some();
            runtime::sleep(grace).await;
            if is_answered && !silent.has_ended() && !silent.has_moved_since(progress) {
                self.redials.set(self.redials.get() + 1);
                self.successor.replace(Some((sender, receiver)));
                silent.end(io::ErrorKind::ConnectionReset.into());
            }
        }
        self.redialed_at.set(Some(Instant::now()));
        self.is_redialing.set(false);
    }

    /// The request that carries a frame, built in the empty buffer `pending`. Large values are not copied.
    fn request_of(
        &self,
        frame: &Travelling,
        calling: Option<&Calling>,
        mut pending: Vec<u8>,
    ) -> Request {
        let (bytes, values) = frame.parts();
        let within = calling.map(|calling| &calling.begun.context);
        pending.reserve_exact(HEAD_BYTES + bytes.len());
        self.dialer.put_head(
            &mut pending,
            within,
            "POST",
            &self.targets[usize::from(frame.spans_cores())],
            frame.encoded_len(),
        );
        let head_len = pending.len();
        pending.extend_from_slice(bytes);
        let values = values.iter().map(|it| (head_len + it.offset, &it.bytes));
        Request::with_values(pending, values)
    }

    /// Hands the answers of one connection to the coordinator.
    async fn receive(self: Rc<Self>, peers: Rc<Peers>, mut receiver: Receiver<Tag>) {
        let mut memory = peers.answer_memory();
        while let Some(answer) = receiver
            .receive_within(async |bytes| hold_in_turn(&mut memory, bytes).await)
            .await
        {
            self.take_answer(&peers.env, answer);
            memory.hold(0);
            if self.is_closing.get() {
                self.alarm.ring();
            }
        }
        self.alarm.ring();
    }

    fn take_answer(&self, env: &Env, answer: Answer<'_, Tag>) {
        let (Self { node, lane, .. }, Some(frame)) = (self, answer.tag) else {
            return;
        };
        let mut round_trips = self.round_trips.get();
        round_trips.add(answer.round_trip, answer.at);
        self.round_trips.set(round_trips);
        if let Some(calling) = frame.calling {
            env.spans.end_call(*calling, false);
        }
        self.tell(env, |cluster, now| {
            if *lane == Lane::Data {
                cluster.set_window(*node, round_trips.window());
            }
            match frame.is_repeated {
                true => cluster.answered_again(*node, *lane, frame.sequence, answer.body, now),
                false => cluster.answered(*node, *lane, frame.sequence, answer.body, now),
            }
        });
    }

    /// Gives the coordinator news of a frame, and carries out what follows.
    fn tell(&self, env: &Env, news: impl FnOnce(&mut Coordinator, UnixMs)) {
        let piece = match self.lane {
            Lane::Data => env.meter.begin_lightly(Work::PeerAnswers),
            Lane::Bulk => env.meter.begin(Work::PeerAnswers),
        };
        news(&mut env.cluster.borrow_mut(), env.meter.began_at(&piece));
        let own_ns = self.work.add(env.meter.end_timed(piece)).unwrap_or(0);
        let worked_ns = own_ns + env.cluster.borrow().peer_work_ns();
        if worked_ns > 0 {
            env.cluster.borrow_mut().charge(worked_ns);
        }
        env.after_cluster();
    }
}

/// Whether the unanswered frames of a connection may go over another one.
fn may_repeat(connection: &Connection<Tag>) -> bool {
    let is_repeated = |tag: &Tag| tag.as_ref().is_some_and(|frame| frame.is_repeated);
    connection.has_answered() && !connection.awaits(is_repeated)
}

/// The task that sends.
struct Carrier {
    peers: Rc<Peers>,
    link: Rc<PeerLink>,
    sender: Option<Sender<Tag>>,
    /// How many nudges have followed the last frame.
    nudges: u32,
    load: LinkLoad,
}

impl Carrier {
    async fn run(mut self) {
        let (env, link) = (Rc::clone(&self.peers.env), Rc::clone(&self.link));
        loop {
            gather(&env, link.node, link.lane, &link.alarm, &mut self.load).await;
            while let Some(ended) = self.sender.take_if(|it| it.connection().has_ended()) {
                self.recover(ended).await;
            }
            // A new connection begins only when the old one has no frame left to overtake.
            let is_outdated = self
                .connection()
                .is_some_and(|it| !link.dialer.is_current(&it.route));
            link.is_closing.set(is_outdated || link.is_gone.get());
            if link.is_closing.get() {
                if link.has_frames_in_flight() {
                    self.wait().await;
                    continue;
                }
                self.sender = None;
                if link.is_gone.get() {
                    return;
                }
            }
            if let Some((frame, request)) = self.next_frame() {
                self.send(frame, request).await;
                if env.cluster.borrow().may_send(link.node, link.lane) {
                    continue;
                }
            }
            self.wait().await;
        }
    }

    fn connection(&self) -> Option<&Connection<Tag>> {
        self.sender.as_ref().map(|sender| &**sender.connection())
    }

    fn next_frame(&mut self) -> Option<(InFlight, Request)> {
        let (env, node, lane) = (&self.peers.env, self.link.node, self.link.lane);
        let mut cluster = env.cluster.borrow_mut();
        let (sequence, frame) = cluster.poll(node, lane)?;
        self.load.note_sent(frame.len(), runtime::boot_ms());
        let calling = env.spans.begin_call(&env.view.borrow(), node, lane, frame);
        let calling = calling.map(Box::new);
        let buffer = self.sender.as_mut().map(Sender::take_buffer);
        let request = self
            .link
            .request_of(frame, calling.as_deref(), buffer.unwrap_or_default());
        let is_repeated = false;
        Some((
            InFlight {
                sequence,
                is_repeated,
                calling,
            },
            request,
        ))
    }

    async fn send(&mut self, frame: InFlight, request: Request) {
        if self.sender.is_none()
            && let Err(error) = self.connect().await
        {
            return self.fail(frame, &error);
        }
        self.nudges = 0;
        self.write(Some(frame), request).await;
    }

    async fn write(&mut self, tag: Tag, request: Request) {
        if let Some(sender) = &mut self.sender {
            sender.send(tag, request).await;
            let after = self.link.round_trips.get().nudge_after(self.nudges);
            let due = after.map(|after| Instant::now() + after);
            self.link.nudge.set(due.map_or(Nudge::None, Nudge::At));
            due.into_iter().for_each(|due| self.peers.nudges.set(due));
        }
    }

    async fn connect(&mut self) -> io::Result<()> {
        let (sender, receiver) = match self.link.successor.take() {
            Some(halves) => halves,
            None => pipelined::open(&self.link.dialer).await?,
        };
        runtime::spawn(Rc::clone(&self.link).receive(Rc::clone(&self.peers), receiver));
        self.link
            .connection
            .replace(Rc::downgrade(sender.connection()));
        self.sender = Some(sender);
        Ok(())
    }

    /// Waits for something to do, or sends a nudge if that is due.
    async fn wait(&mut self) {
        if self.link.nudge.get() != Nudge::Due || !self.link.has_frames_in_flight() {
            return self.link.alarm.rung().await;
        }
        self.link.nudge.set(Nudge::None);
        self.nudges += 1;
        if let Some(connection) = self.sender.as_ref().map(Sender::connection)
            && self.nudges == NUDGES_BEFORE_REDIAL
            && connection.has_new_losses()
        {
            self.link
                .begin_redial(Rc::clone(connection), GRACE_AFTER_LOSS);
        }
        self.write(
            None,
            self.link
                .request_of(&Travelling::default(), None, Vec::new()),
        )
        .await;
    }

    /// Repeats or fails the frames that a connection has left unanswered.
    async fn recover(&mut self, ended: Sender<Tag>) {
        self.link.count_retransmissions();
        let mut repeats = may_repeat(ended.connection());
        let (error, tags) = ended.connection().take_remains();
        let error = error.unwrap_or_else(|| io::ErrorKind::NotConnected.into());
        drop(ended);
        match error.kind() {
            io::ErrorKind::NotFound => {
                self.link.dialer.try_other_address();
                repeats = false;
            }
            io::ErrorKind::TimedOut
            | io::ErrorKind::InvalidData
            | io::ErrorKind::PermissionDenied => {
                repeats = false;
            }
            _ => {}
        }
        for mut frame in tags.into_iter().flatten() {
            frame.is_repeated = true;
            match repeats.then(|| self.request_again(&frame)).flatten() {
                Some(request) => self.send(frame, request).await,
                None => self.fail(frame, &error),
            }
        }
    }

    /// `None` if the frame has failed meanwhile.
    fn request_again(&self, frame: &InFlight) -> Option<Request> {
        let cluster = self.peers.env.cluster.borrow();
        let kept = cluster.in_flight(self.link.node, self.link.lane, frame.sequence)?;
        Some(
            self.link
                .request_of(kept, frame.calling.as_deref(), Vec::new()),
        )
    }

    fn fail(&self, frame: InFlight, error: &io::Error) {
        let Self { peers, link, .. } = self;
        if let Some(calling) = frame.calling {
            peers.env.spans.end_call(*calling, true);
        }
        tracing::debug!(
            core = peers.env.id.index(),
            address = %link.dialer.address(),
            %error,
            "a request to a peer failed"
        );
        link.tell(&peers.env, |cluster, now| {
            cluster.failed(link.node, link.lane, frame.sequence, now)
        });
    }
}

/// Lets a small frame take more operations, because it costs as much as several of them.
async fn gather(env: &Env, node: NodeIx, lane: Lane, alarm: &Alarm, load: &mut LinkLoad) {
    let leeway = || env.cluster.borrow().leeway(node, lane);
    if leeway() == Leeway::Linger && load.is_busy(runtime::boot_ms()) {
        let until_urgent = async {
            while leeway() == Leeway::Linger {
                alarm.rung().await;
            }
        };
        let has_lingered = env.node.lingering.hold(until_urgent).await;
        env.counters.peer_frames_lingered.add(has_lingered.into());
    }
    // The task was woken behind the others of its turn, so their operations are in the frame already.
    if leeway() != Leeway::WhileBusy || !load.expects_requests() {
        return;
    }
    let requests = || env.counters.requests.get() + env.counters.operations_for_others.get();
    let (began, at_first) = (Instant::now(), requests());
    let mut quiet_turns = 0;
    while quiet_turns < QUIET_TURNS && leeway() == Leeway::WhileBusy && began.elapsed() < GATHER {
        let before = requests();
        runtime::yield_to_io().await;
        quiet_turns = if requests() == before {
            quiet_turns + 1
        } else {
            0
        };
    }
    load.note_gathered(requests() != at_first);
}
