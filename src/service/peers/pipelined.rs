//! A connection to a peer on which requests do not wait for earlier answers (RFC 9112, section 9.3.2).
//!
//! One task has the [`Sender`] and another the [`Receiver`]. A single task would deadlock: while it wrote
//! a large request, the peer could be waiting to write a large answer.
//!
//! Each request has a tag, which comes back with its answer. The first error ends the connection, and
//! the tags of the unanswered requests stay in it. The peer has [`Timeouts::exchange`](crate::runtime::Timeouts)
//! for each next answer, and a second more for each MiB in flight.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::answer::AnswerBuffer;
use super::dialer::{Channel, Dialed, Dialer, Route};
use crate::budget::SMALL_BYTES_MAX;
use crate::runtime::{Aborter, Segment, Stream, Transport, Wait, Watch};
use crate::tls::halves::{self, TlsReader, TlsWriter};

/// The head and the body of a request.
pub enum Request {
    Whole(Vec<u8>),
    Parts(Vec<Segment>),
}

impl Request {
    /// `bytes` with each value at its offset in them. The offsets must not fall. Nothing is copied.
    #[inline]
    pub fn with_values<'v>(
        bytes: Vec<u8>,
        values: impl ExactSizeIterator<Item = (usize, &'v Arc<[u8]>)>,
    ) -> Self {
        if values.len() == 0 {
            return Self::Whole(bytes);
        }
        let (end, bytes, mut taken) = (bytes.len(), Arc::new(bytes), 0);
        let mut parts = Vec::with_capacity(2 * values.len() + 1);
        for (offset, value) in values {
            parts.push(Segment::Slice(Arc::clone(&bytes), taken..offset));
            parts.push(Segment::Shared(Arc::clone(value)));
            taken = offset;
        }
        parts.push(Segment::Slice(bytes, taken..end));
        Self::Parts(parts)
    }

    fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Parts(parts) => parts.iter().map(|part| part.as_ref().len()).sum(),
        }
    }
}

struct Unanswered<T> {
    tag: T,
    bytes: usize,
    sent: Instant,
}

/// What the two halves share.
pub struct Connection<T> {
    pub route: Route,
    watch: Watch,
    /// The sender's end of the socket. The watch has the receiver's.
    socket: Aborter,
    unanswered: RefCell<VecDeque<Unanswered<T>>>,
    unanswered_bytes: Cell<usize>,
    /// Since when the next answer is awaited.
    awaited_since: Cell<Instant>,
    has_answered: Cell<bool>,
    error: RefCell<Option<io::Error>>,
    has_ended: Cell<bool>,
    /// As of the last [`Connection::take_retransmissions`], and whether a request was in flight since.
    retransmissions: Cell<u32>,
    was_used: Cell<bool>,
    /// As of the last [`Connection::has_new_losses`].
    losses: Cell<u32>,
}

/// How far the bytes of a connection have got.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    received: u64,
    delivered: u64,
}

pub struct Sender<T> {
    half: Half<TlsWriter>,
    /// The buffer of the last request, for the next one.
    spare: Vec<u8>,
    connection: Rc<Connection<T>>,
}

pub struct Receiver<T> {
    half: Half<TlsReader>,
    answers: AnswerBuffer,
    connection: Rc<Connection<T>>,
}

enum Half<S> {
    Plain(Stream),
    Tls(S),
}

pub struct Answer<'a, T> {
    pub tag: T,
    pub round_trip: Duration,
    /// When it was whole.
    pub at: Instant,
    pub body: &'a [u8],
}

pub async fn open<T>(dialer: &Dialer) -> io::Result<(Sender<T>, Receiver<T>)> {
    let Dialed {
        stream,
        watch,
        route,
    } = dialer.dial().await?;
    let duplicate = stream.duplicate()?;
    let socket = duplicate.aborter();
    let (reader, writer) = match dialer.secure(stream, &route, &watch).await? {
        Channel::Plain(stream) => (Half::Plain(stream), Half::Plain(duplicate)),
        Channel::Tls(stream) => {
            let (reader, writer) = halves::split(*stream, duplicate);
            (Half::Tls(reader), Half::Tls(writer))
        }
    };
    let connection = Rc::new(Connection {
        route,
        watch,
        socket,
        unanswered: RefCell::default(),
        unanswered_bytes: Cell::new(0),
        awaited_since: Cell::new(Instant::now()),
        has_answered: Cell::new(false),
        error: RefCell::default(),
        has_ended: Cell::new(false),
        retransmissions: Cell::new(0),
        was_used: Cell::new(false),
        losses: Cell::new(0),
    });
    let sender = Sender {
        half: writer,
        spare: Vec::new(),
        connection: Rc::clone(&connection),
    };
    let receiver = Receiver {
        half: reader,
        answers: AnswerBuffer::default(),
        connection,
    };
    Ok((sender, receiver))
}

impl<T> Connection<T> {
    /// Ends the pending read and write. Only the first error is kept.
    pub fn end(&self, error: io::Error) {
        if !self.has_ended.replace(true) {
            let timeout = self.watch.expired().map(|_| io::ErrorKind::TimedOut.into());
            self.error.replace(timeout.or(Some(error)));
            self.watch.wait_for(Wait::Nothing);
            self.socket.shutdown_both();
        }
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Whether any request was answered, which shows that the right peer is there.
    pub fn has_answered(&self) -> bool {
        self.has_answered.get()
    }

    /// Why it has ended, and the tags of the requests that were left unanswered, oldest first.
    pub fn take_remains(&self) -> (Option<io::Error>, Vec<T>) {
        let tags = self.unanswered.take().into_iter().map(|it| it.tag);
        (self.error.take(), tags.collect())
    }

    /// Whether an unanswered request has such a tag.
    pub fn awaits(&self, is_meant: impl Fn(&T) -> bool) -> bool {
        self.unanswered.borrow().iter().any(|it| is_meant(&it.tag))
    }

    pub fn unanswered_bytes(&self) -> usize {
        self.unanswered_bytes.get()
    }

    /// Since when the next answer is awaited, if any is.
    pub fn awaited_since(&self) -> Option<Instant> {
        (self.unanswered_bytes() > 0).then(|| self.awaited_since.get())
    }

    pub fn progress(&self) -> Progress {
        Progress {
            received: self.watch.socket().received(),
            delivered: self.socket.delivered(),
        }
    }

    /// Whether bytes of an answer have come since then, or a request is still on its way.
    pub fn has_moved_since(&self, then: Progress) -> bool {
        let now = self.progress();
        let is_sending = now.delivered > then.delivered && now.delivered < self.socket.written();
        now.received > then.received || is_sending
    }

    /// How many packets the kernel has sent again since the last call. An unused connection costs no system call.
    pub fn take_retransmissions(&self) -> u32 {
        let was_used = self.was_used.replace(self.unanswered_bytes() > 0);
        let total = was_used.then(|| self.socket.retransmissions()).flatten();
        total.map_or(0, |total| {
            total.wrapping_sub(self.retransmissions.replace(total))
        })
    }

    /// Whether packets were lost since the last call, in either direction.
    pub fn has_new_losses(&self) -> bool {
        (self.socket.losses()).is_some_and(|losses| self.losses.replace(losses) != losses)
    }

    fn note_sent(&self, tag: T, bytes: usize) {
        let sent = Instant::now();
        if self.unanswered_bytes() == 0 {
            self.awaited_since.set(sent);
            self.was_used.set(true);
            self.watch.wait_for(Wait::Exchange);
        }
        self.watch.allow_transfer(bytes);
        self.unanswered_bytes.set(self.unanswered_bytes() + bytes);
        let request = Unanswered { tag, bytes, sent };
        self.unanswered.borrow_mut().push_back(request);
    }

    /// Returns the tag and the round trip of the oldest request.
    fn note_answered(&self) -> Option<(T, Duration)> {
        let request = self.unanswered.borrow_mut().pop_front()?;
        let (now, left) = (Instant::now(), self.unanswered_bytes() - request.bytes);
        self.unanswered_bytes.set(left);
        self.awaited_since.set(now);
        self.has_answered.set(true);
        self.watch.wait_for(if left > 0 {
            Wait::Exchange
        } else {
            Wait::Nothing
        });
        self.watch.allow_transfer(left);
        Some((request.tag, now - request.sent))
    }
}

impl<T> Sender<T> {
    pub fn connection(&self) -> &Rc<Connection<T>> {
        &self.connection
    }

    /// Writes a request. If that fails, the connection ends.
    pub async fn send(&mut self, tag: T, request: Request) {
        self.connection.note_sent(tag, request.len());
        let (written, bytes) = match (&mut self.half, request) {
            (Half::Plain(stream), Request::Whole(bytes)) => stream.write_all(bytes).await,
            (Half::Plain(stream), Request::Parts(parts)) => {
                (stream.write_vectored_all(parts).await.0, Vec::new())
            }
            (Half::Tls(stream), Request::Whole(bytes)) => (stream.write(&[&bytes]).await, bytes),
            (Half::Tls(stream), Request::Parts(parts)) => (stream.write(&parts).await, Vec::new()),
        };
        if bytes.capacity() <= SMALL_BYTES_MAX {
            self.spare = bytes;
        }
        if let Err(error) = written {
            self.connection.end(error);
        }
    }

    /// An empty buffer for the next request.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        self.spare.clear();
        std::mem::take(&mut self.spare)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.connection.end(io::ErrorKind::ConnectionAborted.into());
    }
}

impl<T> Receiver<T> {
    /// Waits for the next answer. `None` once the connection has ended.
    pub async fn receive(&mut self) -> Option<Answer<'_, T>> {
        self.receive_within(async |_| {}).await
    }

    /// The same. A large answer is read only after `admit` has got its length.
    pub async fn receive_within(
        &mut self,
        admit: impl AsyncFnOnce(usize),
    ) -> Option<Answer<'_, T>> {
        let (half, connection) = (&mut self.half, &*self.connection);
        let read = async |mut room: Vec<u8>| match half {
            Half::Plain(stream) => stream.read(room).await,
            Half::Tls(stream) => (stream.read(&mut room).await, room),
        };
        let filled = self.answers.fill(&connection.watch, admit, read).await;
        let head = filled.map_err(|error| connection.end(error)).ok()?;
        if connection.has_ended() {
            // Its requests are being sent again, or have failed.
            return None;
        }
        let Some((tag, round_trip)) = connection.note_answered() else {
            connection.end(super::answer::broken("an answer without a request"));
            return None;
        };
        // The answer may have been there already when the connection was shut down.
        if head.closes || connection.watch.expired().is_some() {
            connection.end(io::ErrorKind::UnexpectedEof.into());
        }
        let body = self.answers.take(head);
        let at = connection.awaited_since.get();
        Some(Answer {
            tag,
            round_trip,
            at,
            body,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stand_at_their_offsets() {
        let values = [b"1", b"2", b"3"].map(|it| Arc::<[u8]>::from(&it[..]));
        let placed = [2, 2, 4].into_iter().zip(&values);
        let Request::Parts(parts) = Request::with_values(b"abcd".to_vec(), placed) else {
            panic!("the values were copied");
        };
        let sent = Vec::from_iter(parts.iter().flat_map(AsRef::as_ref).copied());
        assert_eq!(sent, b"ab12cd3");
    }
}
