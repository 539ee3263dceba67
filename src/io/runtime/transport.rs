//! A connection's byte stream: plain TCP or TLS.

use std::future::Future;
use std::io;
use std::task::{Context, Poll};

use super::segment::Segment;

/// Ordered bytes to and from a peer, with TLS or without.
///
/// Buffers always come back. No future may be dropped while pending.
pub trait Transport {
    /// Reads once, and appends to `buf` without growing it. 0 is the end of the stream. A buffer
    /// without room is an error.
    fn read(&mut self, buf: Vec<u8>) -> impl Future<Output = (io::Result<usize>, Vec<u8>)>;

    /// Ready if a read would not wait. Unlike a read, this wait may be given up. The default is for
    /// a transport that never waits.
    fn poll_input(&mut self, _context: &Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Prepares [`Transport::poll_input`], and returns whether it can be used. Some drivers need a second
    /// descriptor for that, which is taken only if input `is_likely`.
    fn watch_input(&mut self, _is_likely: bool) -> bool {
        true
    }

    /// Writes all of `buf`, or fails.
    fn write_all(&mut self, buf: Vec<u8>) -> impl Future<Output = (io::Result<()>, Vec<u8>)>;

    /// Writes all of `parts` in order, without copying them together, or fails.
    fn write_vectored_all(
        &mut self,
        parts: Vec<Segment>,
    ) -> impl Future<Output = (io::Result<()>, Vec<Segment>)>;

    /// Reading goes on.
    fn shutdown_write(&mut self) -> impl Future<Output = io::Result<()>>;

    /// Makes dropping it reset the connection: unsent bytes are discarded, and no `TIME_WAIT` is
    /// left behind.
    fn set_linger_zero(&self) -> io::Result<()>;
}
