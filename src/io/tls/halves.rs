//! A TLS connection for two tasks, of which one reads and one writes.
//!
//! Each half has its own [`Stream`]. They share the session, and borrow it only between two awaits.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use super::TlsStream;
use super::session::{Next, Sealed, Session};
use crate::runtime::{Cursor, Stream, Transport};

/// How much is read at once.
const READ_BYTES: usize = 32 << 10;
/// How much is encrypted at once.
const PIECE_BYTES: usize = 64 << 10;

struct Shared {
    session: Session,
    /// Received and not opened.
    input: Vec<u8>,
}

pub struct TlsReader {
    stream: Stream,
    shared: Rc<RefCell<Shared>>,
    received: Vec<u8>,
}

pub struct TlsWriter {
    stream: Stream,
    shared: Rc<RefCell<Shared>>,
}

/// Splits a connection on which nothing has been read. `duplicate` is a second stream on its socket.
pub fn split(connection: TlsStream, duplicate: Stream) -> (TlsReader, TlsWriter) {
    let (stream, session, input) = connection.into_parts();
    let shared = Rc::new(RefCell::new(Shared { session, input }));
    let writer = TlsWriter {
        stream: duplicate,
        shared: Rc::clone(&shared),
    };
    let reader = TlsReader {
        stream,
        shared,
        received: Vec::with_capacity(READ_BYTES),
    };
    (reader, writer)
}

impl Shared {
    /// Appends the data of all whole records to `plain`. Returns whether the peer may send more.
    fn open(&mut self, plain: &mut Vec<u8>) -> io::Result<bool> {
        let mut done = 0;
        while !self.session.is_closed_by_peer()
            && let Next::Whole { end } = self.session.next(&self.input[done..])
        {
            done += self.session.open(&mut self.input[done..], end, plain)?;
        }
        self.input.drain(..done);
        Ok(!self.session.is_closed_by_peer())
    }

    fn seal<'p>(&mut self, parts: impl Iterator<Item = &'p [u8]>) -> io::Result<Vec<u8>> {
        let mut sealed = Sealed::default();
        for part in parts {
            self.session.seal(part, &mut self.input, &mut sealed)?;
        }
        Ok(sealed.into_vec())
    }
}

impl TlsReader {
    /// Appends some data to `plain`, which may grow. Returns how much; 0 at the end of the stream.
    pub async fn read(&mut self, plain: &mut Vec<u8>) -> io::Result<usize> {
        let before = plain.len();
        while self.shared.borrow_mut().open(plain)? && plain.len() == before {
            let read;
            (read, self.received) = self.stream.read(std::mem::take(&mut self.received)).await;
            if read? == 0 {
                break;
            }
            self.shared.borrow_mut().input.append(&mut self.received);
        }
        Ok(plain.len() - before)
    }
}

impl TlsWriter {
    /// Writes all of `parts`, or fails. They are encrypted piece by piece.
    pub async fn write(&mut self, parts: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut cursor = Cursor::default();
        let mut left: usize = parts.iter().map(|part| part.as_ref().len()).sum();
        while left > 0 {
            let bytes = left.min(PIECE_BYTES);
            let sealed = self.shared.borrow_mut().seal(cursor.peek(parts, bytes))?;
            self.stream.write_all(sealed).await.0?;
            cursor.advance(parts, bytes);
            left -= bytes;
        }
        Ok(())
    }
}
