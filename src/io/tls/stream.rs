//! A connection under TLS, as a [`Transport`].
//!
//! **Reading.** The socket reads into the caller's buffer, and records are decrypted there, so an idle
//! connection has no buffer of its own. It gets one for what must wait: the start of an incomplete record,
//! plaintext that the caller's buffer has no room for, and records beyond [`RECORDS_PER_TURN`]. Empty
//! buffers are freed. The rest of the input is moved only once more than half of it is processed, so that
//! many small records cost no more than their bytes.
//!
//! **Turns.** After [`RECORDS_PER_TURN`] records other connections get their turn, whether the records had
//! data or not.
//!
//! **Writing.** What fits one record is encrypted into a buffer of its own, and sent together with the other
//! writes of this turn. Anything larger is encrypted piece by piece ([`Stream::pace`]) into one buffer of the
//! core and sent at once, while it is still in the processor's cache. A connection keeps only what its socket
//! did not take of the last piece.
//!
//! **The end.** A read returns 0 after the peer's close_notify, and also if the socket closes without one:
//! the reader knows the length of a message and sees that it was cut off ([`TlsStream::ended_in_order`]
//! distinguishes the two). Incomplete records are never delivered. After a record that cannot be decrypted,
//! an alert is sent if the socket takes it at once, and every further call fails.
//!
//! What rustls wants to say by itself (an answer to a key update, a warning) goes out with
//! the next write.

use std::cell::RefCell;
use std::io;
use std::task::{Context, Poll};

use rustls::CommonState;
use rustls::pki_types::CertificateDer;

use super::session::{Next, RECORD_DATA_MAX, Sealed, Session, SessionError};
use crate::runtime::{Cursor, Segment, Stream, Transport, yield_to_io};

/// How many records are opened before others have their turn.
const RECORDS_PER_TURN: usize = 32;

/// The least room that is made for the rest of a record.
const REST_BYTES_MIN: usize = 1 << 10;

/// How much a connection that waits for pushes reads at once.
const PUSHING_READ_BYTES: usize = 4 << 10;

/// What each core keeps to put plaintext together in.
const SCRATCH_BYTES_KEPT: usize = 64 << 10;

thread_local! {
    /// Plaintext on its way; used between two awaits only, and empty otherwise.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    /// A piece of a large write; used between two awaits only.
    static SEALED: RefCell<Sealed> = RefCell::default();
}

fn with_scratch<T>(work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    SCRATCH.with_borrow_mut(|scratch| {
        let result = work(scratch);
        scratch.clear();
        scratch.shrink_to(SCRATCH_BYTES_KEPT);
        result
    })
}

/// A TCP connection under TLS, living on one core.
pub struct TlsStream {
    stream: Stream,
    session: Session,
    /// Received and not opened, from `input_at` on.
    input: Vec<u8>,
    input_at: usize,
    /// Opened and not given out, from `plain_at` on.
    plain: Vec<u8>,
    plain_at: usize,
    /// Records opened since others had their turn.
    records: usize,
    /// Why nothing can be read or written any more.
    failed: Option<SessionError>,
    finished: bool,
}

impl TlsStream {
    /// A connection whose handshake is done; `input` came behind it.
    pub(super) fn new(stream: Stream, session: Session, input: Vec<u8>) -> Self {
        Self {
            stream,
            session,
            input,
            input_at: 0,
            plain: Vec::new(),
            plain_at: 0,
            records: 0,
            failed: None,
            finished: false,
        }
    }

    /// The opposite of [`TlsStream::new`]. Nothing may have been read.
    pub(super) fn into_parts(self) -> (Stream, Session, Vec<u8>) {
        debug_assert!(self.input_at == 0 && self.plain.is_empty());
        (self.stream, self.session, self.input)
    }

    /// The certificates that the peer has shown and proved to own, its own first.
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.session.state().peer_certificates()
    }

    pub fn state(&self) -> &CommonState {
        self.session.state()
    }

    /// Whether the peer has said that it will send no more.
    pub fn ended_in_order(&self) -> bool {
        self.session.is_closed_by_peer()
    }

    /// Reads into our own buffer, which has the start of a record.
    async fn read_rest(&mut self, missing: usize) -> io::Result<usize> {
        self.input.reserve(missing.max(REST_BYTES_MIN));
        let (read, input) = self.stream.read(std::mem::take(&mut self.input)).await;
        self.input = input;
        read
    }

    /// Decrypts records in our own buffer. Returns how much data they had.
    fn open_input(&mut self, buf: &mut Vec<u8>) -> usize {
        let mut input = std::mem::take(&mut self.input);
        let at = self.input_at;
        with_scratch(|scratch| {
            let done = self.open(&mut input[at..], scratch);
            self.keep(input, at + done);
            self.deliver(scratch, buf)
        })
    }

    /// Keeps what there is of `input` from `at` on.
    fn keep(&mut self, input: Vec<u8>, at: usize) {
        let rest = input.len() - at;
        (self.input, self.input_at) = if rest == 0 || self.failed.is_some() {
            (Vec::new(), 0)
        } else if rest < at {
            (input[at..].to_vec(), 0)
        } else {
            (input, at)
        };
    }

    /// Opens the records that were read into `buf` from `begin` on, and leaves plaintext
    /// in their place. Returns how much.
    fn open_in_place(&mut self, buf: &mut Vec<u8>, begin: usize) -> usize {
        with_scratch(|scratch| {
            let done = self.open(&mut buf[begin..], scratch);
            let rest = &buf[begin + done..];
            if !rest.is_empty() {
                let missing = match self.session.next(rest) {
                    Next::Missing { bytes } => bytes,
                    Next::Whole { .. } => 0,
                };
                self.input.reserve_exact(rest.len() + missing);
                self.input.extend_from_slice(rest);
            }
            buf.truncate(begin);
            self.deliver(scratch, buf)
        })
    }

    /// Opens whole records of `input`, as many as this turn may. Returns how many bytes
    /// are done with.
    fn open(&mut self, input: &mut [u8], data: &mut Vec<u8>) -> usize {
        let mut done = 0;
        while self.records < RECORDS_PER_TURN && !self.session.is_closed_by_peer() {
            let input = &mut input[done..];
            let Next::Whole { end } = self.session.next(input) else {
                break;
            };
            self.records += 1;
            match self.session.open(input, end, data) {
                Ok(bytes) => done += bytes,
                Err(error) => {
                    self.fail(error);
                    break;
                }
            }
        }
        done
    }

    /// Gives out `data`: what `buf` has room for, and the rest with the next reads.
    fn deliver(&mut self, data: &[u8], buf: &mut Vec<u8>) -> usize {
        let room = buf.capacity() - buf.len();
        let (now, later) = data.split_at(room.min(data.len()));
        buf.extend_from_slice(now);
        if !later.is_empty() {
            self.plain = later.to_vec();
            self.plain_at = 0;
        }
        now.len()
    }

    /// Gives out plaintext that had to wait.
    fn give(&mut self, buf: &mut Vec<u8>) -> usize {
        let room = buf.capacity() - buf.len();
        let waiting = &self.plain[self.plain_at..];
        let given = room.min(waiting.len());
        buf.extend_from_slice(&waiting[..given]);
        self.plain_at += given;
        if self.plain_at == self.plain.len() {
            self.plain = Vec::new();
            self.plain_at = 0;
        }
        given
    }

    fn fail(&mut self, error: SessionError) {
        self.failed = Some(error);
        self.keep(Vec::new(), 0);
        let alert = self.session.take_output();
        if !alert.is_empty() && !self.finished {
            // A peer that breaks the protocol is not worth waiting for.
            let _ = self.stream.write_now(&alert);
        }
    }

    /// Sends `parts` piece by piece.
    async fn send(&mut self, parts: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut cursor = Cursor::default();
        let mut left: usize = parts.iter().map(|part| part.as_ref().len()).sum();
        while left > 0 {
            let bytes = self.stream.pace(left).await;
            let unsent = self.send_now(cursor.peek(parts, bytes))?;
            self.stream.write_all(unsent).await.0?;
            cursor.advance(parts, bytes);
            left -= bytes;
        }
        Ok(())
    }

    /// Encrypts and sends the parts. Returns what the socket did not take at once.
    fn send_now<'p>(&mut self, parts: impl Iterator<Item = &'p [u8]>) -> io::Result<Vec<u8>> {
        SEALED.with_borrow_mut(|sealed| {
            sealed.clear();
            with_scratch(|joined| self.seal_parts(parts, joined, sealed))?;
            let sent = match self.stream.write_now(sealed.as_slice()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                sent => sent?,
            };
            Ok(sealed.as_slice()[sent..].to_vec())
        })
    }

    /// Short parts are `joined` first, so that they share records.
    fn seal_parts<'p>(
        &mut self,
        parts: impl Iterator<Item = &'p [u8]>,
        joined: &mut Vec<u8>,
        sealed: &mut Sealed,
    ) -> io::Result<()> {
        let mut parts = parts.peekable();
        while let Some(part) = parts.next() {
            let next = parts.peek().map_or(RECORD_DATA_MAX, |it| it.len());
            let is_last = joined.len() + part.len() + next > RECORD_DATA_MAX;
            if is_last && joined.is_empty() {
                self.seal(part, sealed)?;
                continue;
            }
            joined.extend_from_slice(part);
            if is_last {
                self.seal(joined, sealed)?;
                joined.clear();
            }
        }
        Ok(())
    }

    fn seal(&mut self, plain: &[u8], sealed: &mut Sealed) -> io::Result<()> {
        if let Some(error) = &self.failed {
            return Err(error.clone().into());
        }
        if self.finished {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let input = &mut self.input[self.input_at..];
        let result = self.session.seal(plain, input, sealed);
        result.map_err(|error| {
            self.failed = Some(error.clone());
            error.into()
        })
    }
}

impl Transport for TlsStream {
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        if buf.len() == buf.capacity() {
            return (Err(io::ErrorKind::InvalidInput.into()), buf);
        }
        loop {
            if self.plain_at < self.plain.len() {
                return (Ok(self.give(&mut buf)), buf);
            }
            if let Some(error) = &self.failed {
                return (Err(error.clone().into()), buf);
            }
            if self.session.is_closed_by_peer() {
                self.keep(Vec::new(), 0);
                return (Ok(0), buf);
            }
            if self.records >= RECORDS_PER_TURN {
                yield_to_io().await;
                self.records = 0;
            }
            let data = match self.session.next(&self.input[self.input_at..]) {
                Next::Whole { .. } => self.open_input(&mut buf),
                Next::Missing { bytes } if !self.input.is_empty() => {
                    match self.read_rest(bytes).await {
                        Ok(1..) => continue,
                        ended => return (ended, buf),
                    }
                }
                Next::Missing { .. } => {
                    let begin = buf.len();
                    let (read, back) = self.stream.read(buf).await;
                    buf = back;
                    match read {
                        Ok(1..) => self.open_in_place(&mut buf, begin),
                        ended => return (ended, buf),
                    }
                }
            };
            if data > 0 {
                return (Ok(data), buf);
            }
        }
    }

    fn watch_input(&mut self, is_likely: bool) -> bool {
        self.stream.watch_input(is_likely)
    }

    /// Opens records until there is plaintext: one without data, or half of one, is no input yet.
    fn poll_input(&mut self, context: &Context<'_>) -> Poll<()> {
        loop {
            let has_ended = self.failed.is_some() || self.session.is_closed_by_peer();
            if self.plain_at < self.plain.len() || has_ended {
                return Poll::Ready(());
            }
            match self.session.next(&self.input[self.input_at..]) {
                // The read lets other connections have their turn first.
                Next::Whole { .. } if self.records >= RECORDS_PER_TURN => return Poll::Ready(()),
                Next::Whole { .. } => {
                    self.open_input(&mut Vec::new());
                }
                Next::Missing { bytes } => {
                    if self.stream.poll_input(context).is_pending() {
                        self.records = 0;
                        return Poll::Pending;
                    }
                    self.input.reserve(bytes.max(PUSHING_READ_BYTES));
                    if !matches!(self.stream.read_now(&mut self.input), Ok(1..)) {
                        return Poll::Ready(());
                    }
                }
            }
        }
    }

    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        if buf.len() > RECORD_DATA_MAX {
            return (self.send(std::slice::from_ref(&buf)).await, buf);
        }
        let mut sealed = Sealed::default();
        if let Err(error) = self.seal(&buf, &mut sealed) {
            return (Err(error), buf);
        }
        (self.stream.write_all(sealed.into_vec()).await.0, buf)
    }

    async fn write_vectored_all(&mut self, parts: Vec<Segment>) -> (io::Result<()>, Vec<Segment>) {
        (self.send(&parts).await, parts)
    }

    /// Waits until the peer has taken the alert that says so, then shuts the socket.
    async fn shutdown_write(&mut self) -> io::Result<()> {
        if !self.finished && self.failed.is_none() {
            self.finished = true;
            let input = &mut self.input[self.input_at..];
            let alert = self.session.close(input)?;
            self.stream.write_all(alert).await.0?;
        }
        self.stream.shutdown_write()
    }

    fn set_linger_zero(&self) -> io::Result<()> {
        self.stream.set_linger_zero()
    }
}
