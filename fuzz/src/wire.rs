//! A connection in memory.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hypercache::budget::{Budget, CoreBudget};
use hypercache::http;
use hypercache::runtime::{Aborter, Deadlines, Segment, Timeouts, Transport};
use hypercache::server::connection::{Limits, Protocol, Service, Shared, serve};
use hypercache::server::hosts::Hosts;

/// Limits that are small enough for short inputs to reach.
pub const fn small_limits(body_bytes_max: u64) -> Limits {
    Limits {
        request: http::Limits {
            head_bytes_max: 600,
            target_bytes_max: 200,
            headers_max: 8,
            body_bytes_max,
        },
        pipeline_depth: 3,
        copied_bytes_max: 0,
        idle_seconds: 60,
        hosts: Hosts::Any,
    }
}

/// Runs a connection until it closes. `client` must always be ready, so one poll is enough.
pub fn run_connection<S: Service<State = ()>>(
    service: Rc<S>,
    protocol: impl Protocol<S>,
    limits: Limits,
    client: impl Transport,
) {
    let wait = Duration::from_secs(1);
    let deadlines = Deadlines::new(Timeouts {
        read: wait,
        write: wait,
        idle: wait,
        exchange: wait,
    });
    let shared = Shared::new(limits, Rc::new(CoreBudget::new(Budget::unlimited())));
    let watch = deadlines.watch(Aborter::default());
    let served = std::pin::pin!(serve(service, (), protocol, shared, client, watch));
    let mut context = Context::from_waker(Waker::noop());
    assert_eq!(served.poll(&mut context), Poll::Ready(()));
}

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
