//! A connection in memory.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use hypercache::runtime::{Segment, Transport};

/// A client that has sent everything already, and whose bytes arrive in pieces.
pub struct Wire<'a, P> {
    arriving: &'a [u8],
    pieces: P,
    buffer_bytes_max: usize,
    /// What it was answered.
    pub sent: Rc<RefCell<Vec<u8>>>,
    /// Whether the node has closed it.
    pub is_shut: Rc<Cell<bool>>,
}

impl<'a, P> Wire<'a, P> {
    /// `bytes` arrive in `pieces`, in a buffer of `buffer_bytes_max` at most.
    pub fn new(bytes: &'a [u8], pieces: P, buffer_bytes_max: usize) -> Self {
        Self {
            arriving: bytes,
            pieces,
            buffer_bytes_max,
            sent: Rc::default(),
            is_shut: Rc::default(),
        }
    }
}

impl<P: Iterator<Item = usize>> Transport for Wire<'_, P> {
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        assert!(
            buf.capacity() <= self.buffer_bytes_max,
            "{}",
            buf.capacity()
        );
        let room = buf.capacity() - buf.len();
        assert!(room > 0, "a read without room says that the client is gone");
        let piece = self.pieces.next().unwrap_or(1).min(room);
        let (piece, rest) = self.arriving.split_at(piece.min(self.arriving.len()));
        buf.extend_from_slice(piece);
        self.arriving = rest;
        (Ok(piece.len()), buf)
    }

    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        assert!(!self.is_shut.get());
        self.sent.borrow_mut().extend_from_slice(&buf);
        (Ok(()), buf)
    }

    async fn write_vectored_all(&mut self, parts: Vec<Segment>) -> (io::Result<()>, Vec<Segment>) {
        assert!(!self.is_shut.get());
        for part in &parts {
            self.sent.borrow_mut().extend_from_slice(part.as_ref());
        }
        (Ok(()), parts)
    }

    async fn shutdown_write(&mut self) -> io::Result<()> {
        self.is_shut.set(true);
        Ok(())
    }

    fn set_linger_zero(&self) -> io::Result<()> {
        Ok(())
    }
}
