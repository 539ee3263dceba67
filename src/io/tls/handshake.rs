//! TLS handshakes, as server and as client, that do not stall a core.
//!
//! ```text
//! accept -> read one record -> a slot is free? -> its turn -> one step -> write -> read ... -> done
//!           too slow, gone       no: refused      too slow, too long, gone, not TLS: failed
//! ```
//!
//! A step of a server's handshake takes 0.1 to 1 ms, on a thread that also serves requests. So the handshakes of a core
//! take turns, with one step in each turn of its loop, and after a step the core pauses handshakes for as long as the step took.
//! Whatever clients send, an established connection waits for about one step, and a step checks about ten signatures at most
//! ([`super::config::ClientVerifier`]). A handshake that has timed out takes no step. A flood slows new connections, not old ones.
//!
//! **In a storm** no work may be thrown away, and the first step is most of it. So handshakes that have begun go first, and the
//! time that one has waited for its turn is given back to it. Of the new ones, the oldest and the newest take turns: clients
//! that give up after a while would all be about to when their turn comes. One that has given up takes no step.
//!
//! **What one handshake may cost.** Apart from the waits for its turn, its duration is at most the read timeout
//! ([`Wait::Handshake`]), however its bytes are spread; it takes at most
//! [`RECEIVED_BYTES_MAX`] in [`RECORDS_MAX`] records.
//!
//! **Handshakes in flight** are limited. A client counts once it has sent a whole record. Until then it holds its connection
//! and a buffer: [`READ_BYTES`], or about twice what it has sent. The limit on connections and the read timeout bound how many
//! do so, and they keep nobody else from a handshake. Over the limit the newest client is refused before anything is computed.
//!
//! **A resumed session** shows no certificate: rustls restores it from the ticket, where
//! it was put when it was verified, perhaps long ago. So it is verified again.
//!
//! After a failure the client gets an alert, and [`Wait::Linger`] to read it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::config::ServerTls;
use super::session::{Next, Session, SessionError, next_record};
use super::stream::TlsStream;
use crate::runtime::{self, Stream, Transport, Wait, Watch, oneshot};

/// The most that a client may send before its handshake is done: a chain of large
/// certificates fits several times.
const RECEIVED_BYTES_MAX: usize = 64 << 10;

/// The most records of a handshake. Ten are many.
const RECORDS_MAX: usize = 64;

/// Room for a first message, with a post-quantum key share.
const READ_BYTES: usize = 2 << 10;

/// How much a client may still send after it was refused, while it reads the alert.
const LINGER_BYTES_MAX: usize = 64 << 10;

/// The shortest pause: timers are no finer. Shorter ones add up.
const PAUSE_MIN: Duration = Duration::from_millis(1);

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("too many TLS handshakes are in progress")]
    Refused,
    #[error("the TLS handshake timed out")]
    TimedOut,
    #[error("the connection closed during the TLS handshake")]
    Closed,
    #[error("the TLS handshake is too large")]
    TooLong,
    #[error("the TLS handshake failed: {0}")]
    Tls(#[from] SessionError),
    #[error("the TLS handshake failed: {0}")]
    Io(#[from] io::Error),
}

impl From<rustls::Error> for HandshakeError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error.into())
    }
}

impl From<HandshakeError> for io::Error {
    fn from(error: HandshakeError) -> Self {
        let kind = match &error {
            HandshakeError::Io(error) => error.kind(),
            HandshakeError::TimedOut => io::ErrorKind::TimedOut,
            HandshakeError::Closed => io::ErrorKind::UnexpectedEof,
            HandshakeError::Refused => io::ErrorKind::ConnectionRefused,
            HandshakeError::TooLong | HandshakeError::Tls(_) => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandshakeCounts {
    pub completed: u64,
    /// For other reasons than the next two.
    pub failed: u64,
    pub timed_out: u64,
    /// Because too many were in flight.
    pub refused: u64,
}

/// How far a handshake has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Begun,
}

/// The handshakes that wait for their turn to take a step.
struct Turns<T> {
    begun: VecDeque<T>,
    new: VecDeque<T>,
    /// Changes with each first step that is taken.
    prefers_newest: bool,
}

impl<T> Turns<T> {
    fn new() -> Self {
        Self {
            begun: VecDeque::new(),
            new: VecDeque::new(),
            prefers_newest: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.new.is_empty()
    }

    fn push(&mut self, stage: Stage, turn: T) {
        match stage {
            Stage::New => self.new.push_back(turn),
            Stage::Begun => self.begun.push_back(turn),
        }
    }

    fn pop(&mut self) -> Option<T> {
        self.begun
            .pop_front()
            .or_else(|| match self.prefers_newest {
                true => self.new.pop_back(),
                false => self.new.pop_front(),
            })
    }
}

/// The server's handshakes of one core.
pub struct Handshakes {
    in_progress_max: usize,
    /// Each handshake in progress holds a clone, so the references count them.
    in_progress: Rc<()>,
    counts: Cell<HandshakeCounts>,
    waiting: RefCell<Turns<oneshot::Sender<()>>>,
    /// Whether a task gives out turns.
    scheduling: Cell<bool>,
    /// When the core may take the next step.
    paused_until: Cell<Instant>,
}

impl Handshakes {
    pub fn new(in_progress_max: usize) -> Rc<Self> {
        Rc::new(Self {
            in_progress_max,
            in_progress: Rc::default(),
            counts: Cell::default(),
            waiting: RefCell::new(Turns::new()),
            scheduling: Cell::new(false),
            paused_until: Cell::new(Instant::now()),
        })
    }

    /// How many are in progress: their first record has come, and they have not ended.
    pub fn in_progress(&self) -> usize {
        Rc::strong_count(&self.in_progress) - 1
    }

    pub fn counts(&self) -> HandshakeCounts {
        self.counts.get()
    }

    /// What a handshake holds while it is in progress; `None` if there are too many.
    fn begin(&self) -> Option<Rc<()>> {
        (self.in_progress() < self.in_progress_max).then(|| Rc::clone(&self.in_progress))
    }

    fn count<T>(&self, result: &Result<T, HandshakeError>) {
        let mut counts = self.counts.get();
        let ending = match result {
            Ok(_) => &mut counts.completed,
            Err(HandshakeError::Refused) => &mut counts.refused,
            Err(HandshakeError::TimedOut) => &mut counts.timed_out,
            Err(_) => &mut counts.failed,
        };
        *ending += 1;
        self.counts.set(counts);
    }

    /// Takes a step of a handshake when it is its turn, unless it has timed out by then or its client
    /// has gone.
    async fn step(
        self: &Rc<Self>,
        stage: Stage,
        watch: &Watch,
        step: impl FnOnce() -> Result<(), HandshakeError>,
    ) -> Result<(), HandshakeError> {
        let (turn, its_turn) = oneshot::channel();
        self.waiting.borrow_mut().push(stage, turn);
        if !self.scheduling.replace(true) {
            runtime::spawn(Rc::clone(self).schedule());
        }
        // The sender is not dropped before it has sent.
        let has_waited = watch.excuse(async { _ = its_turn.await }).await;
        if watch.expired().is_some() {
            return Err(HandshakeError::TimedOut);
        }
        if stage == Stage::New {
            if has_waited && watch.socket().is_at_end() {
                return Err(HandshakeError::Closed);
            }
            self.waiting.borrow_mut().prefers_newest ^= true;
        }
        let began = Instant::now();
        let result = step();
        let paused_until = paused_until(self.paused_until.get(), began, Instant::now());
        self.paused_until.set(paused_until);
        result
    }

    /// Gives one waiting handshake after another its turn, until none is left.
    async fn schedule(self: Rc<Self>) {
        while !self.waiting.borrow().is_empty() {
            let until = self.paused_until.get();
            let pause = until.saturating_duration_since(Instant::now());
            if pause >= PAUSE_MIN {
                runtime::sleep(Duration::from_millis(pause.as_millis() as u64)).await;
            }
            // Chosen after the pause, in which a begun handshake may have come.
            let turn = self.waiting.borrow_mut().pop();
            if turn.is_some_and(|turn| turn.send(()).is_ok()) {
                runtime::yield_to_io().await;
            }
        }
        self.scheduling.set(false);
    }
}

/// A pause lasts as long as the step before it, and what was left of the last pause.
fn paused_until(before: Instant, began: Instant, ended: Instant) -> Instant {
    ended + (ended - began) + before.saturating_duration_since(began)
}

/// Does the server's side of a handshake, and sets what `watch` waits for. After a failure the connection is closed, and the
/// client has been told if that was possible.
pub async fn accept(
    stream: Stream,
    tls: &ServerTls,
    handshakes: &Rc<Handshakes>,
    watch: &Watch,
) -> Result<TlsStream, HandshakeError> {
    watch.wait_for(Wait::Handshake);
    let mut accepted = server_handshake(stream, tls, handshakes, watch).await;
    if watch.expired() == Some(Wait::Handshake) {
        accepted = Err((HandshakeError::TimedOut, None));
    }
    watch.wait_for(Wait::Nothing);
    let (result, refused) = match accepted {
        Ok(stream) => (Ok(stream), None),
        Err((error, stream)) => (Err(error), stream),
    };
    handshakes.count(&result);
    if let Err(failure) = &result {
        super::refusals::log(failure, refused.as_ref());
    }
    if let Some(stream) = refused {
        linger(stream, watch).await;
    }
    result
}

/// A failure, and the connection if the peer may still read why.
type Failure = (HandshakeError, Option<Stream>);

#[expect(clippy::result_large_err, reason = "a success is larger still")]
async fn server_handshake(
    stream: Stream,
    tls: &ServerTls,
    handshakes: &Rc<Handshakes>,
    watch: &Watch,
) -> Result<TlsStream, Failure> {
    let mut wire = Wire::new(stream);
    // Only a client that has sent a whole record counts and gets a session: one that just connects, or sends
    // byte by byte, costs no more than its buffer.
    let end = wire.record(0).await.map_err(|error| (error, None))?;
    let _slot = handshakes.begin().ok_or((HandshakeError::Refused, None))?;
    let session = Session::server(Arc::clone(&tls.config));
    let mut session = session.map_err(|error| (error.into(), None))?;
    let shaken = shake(&mut wire, &mut session, end, tls, handshakes, watch).await;
    let alert = session.take_output();
    match shaken {
        Ok(()) => Ok(TlsStream::new(wire.stream, session, wire.input)),
        Err(HandshakeError::Tls(error)) if !alert.is_empty() => {
            let told = wire.send(alert).await.is_ok();
            Err((error.into(), told.then_some(wire.stream)))
        }
        Err(error) => Err((error, None)),
    }
}

/// From the first record, which ends at `end`, to the last.
async fn shake(
    wire: &mut Wire,
    session: &mut Session,
    mut end: usize,
    tls: &ServerTls,
    handshakes: &Rc<Handshakes>,
    watch: &Watch,
) -> Result<(), HandshakeError> {
    let mut stage = Stage::New;
    for _ in 0..RECORDS_MAX {
        let input = &mut wire.input;
        let step = handshakes.step(stage, watch, || server_step(session, tls, input, end));
        step.await?;
        stage = Stage::Begun;
        wire.send(session.take_output()).await?;
        if !session.state().is_handshaking() {
            wire.input.shrink_to_fit();
            return Ok(());
        }
        end = wire.record(session.kept()).await?;
    }
    Err(HandshakeError::TooLong)
}

/// Processes one record of the client.
fn server_step(
    session: &mut Session,
    tls: &ServerTls,
    input: &mut Vec<u8>,
    end: usize,
) -> Result<(), HandshakeError> {
    // No data comes before the end of a handshake.
    let done = session.open(input, end, &mut Vec::new())?;
    input.drain(..done);
    let state = session.state();
    let is_resumed = state.handshake_kind() == Some(rustls::HandshakeKind::Resumed);
    if !state.is_handshaking()
        && is_resumed
        && let Some(clients) = &tls.clients
        && let Some(chain) = state.peer_certificates()
    {
        let now = tls.config.time_provider.current_time();
        clients.verify(chain, now.ok_or(rustls::Error::FailedToGetCurrentTime)?)?;
    }
    Ok(())
}

/// Does the client's side of a handshake with a server that must have this name. The caller keeps the deadline.
pub async fn connect(
    stream: Stream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> Result<TlsStream, HandshakeError> {
    let mut session = Session::client(config, name)?;
    let mut wire = Wire::new(stream);
    for _ in 0..RECORDS_MAX {
        wire.send(session.take_output()).await?;
        if !session.state().is_handshaking() {
            wire.input.shrink_to_fit();
            return Ok(TlsStream::new(wire.stream, session, wire.input));
        }
        let end = wire.record(session.kept()).await?;
        match session.open(&mut wire.input, end, &mut Vec::new()) {
            Ok(done) => drop(wire.input.drain(..done)),
            Err(error) => {
                // Not worth waiting for: the server may be no peer.
                let _ = wire.stream.write_now(&session.take_output());
                return Err(error.into());
            }
        }
        runtime::yield_to_io().await;
    }
    Err(HandshakeError::TooLong)
}

/// A connection during its handshake, with the input that is not processed yet.
struct Wire {
    stream: Stream,
    input: Vec<u8>,
    received: usize,
}

impl Wire {
    fn new(stream: Stream) -> Self {
        Self {
            stream,
            input: Vec::with_capacity(READ_BYTES),
            received: 0,
        }
    }

    /// Waits until there is a whole record behind the first `kept` bytes; returns where
    /// it ends.
    async fn record(&mut self, kept: usize) -> Result<usize, HandshakeError> {
        loop {
            let missing = match next_record(&self.input, kept) {
                Next::Whole { end } => return Ok(end),
                Next::Missing { bytes } => bytes,
            };
            if self.received >= RECEIVED_BYTES_MAX {
                return Err(HandshakeError::TooLong);
            }
            // Memory follows bytes that came, not bytes that were announced.
            self.input.reserve(missing.min(READ_BYTES));
            let input = std::mem::take(&mut self.input);
            let (read, input) = self.stream.read(input).await;
            self.input = input;
            match read {
                Ok(0) => return Err(HandshakeError::Closed),
                Ok(count) => self.received += count,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn send(&mut self, output: Vec<u8>) -> Result<(), HandshakeError> {
        if output.is_empty() {
            return Ok(());
        }
        Ok(self.stream.write_all(output).await.0?)
    }
}

/// Reads on for a while, since closing a socket with unread input makes the kernel send
/// a reset, which can overtake the alert.
async fn linger(mut stream: Stream, watch: &Watch) {
    if stream.shutdown_write().is_err() {
        return;
    }
    watch.wait_for(Wait::Linger);
    let mut discarded = 0;
    let mut buffer = Vec::with_capacity(READ_BYTES);
    while discarded < LINGER_BYTES_MAX && watch.expired().is_none() && !watch.stopping() {
        buffer.clear();
        let (read, returned) = stream.read(buffer).await;
        buffer = returned;
        match read {
            Ok(count) if count > 0 => discarded += count,
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests;
