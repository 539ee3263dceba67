//! A blocking connection to a server. [`crate::http`] and [`crate::resp`] speak their protocols over it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// How long an answer may take unless told otherwise.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// The least that one read asks for.
const READ_BYTES: usize = 16 << 10;

/// The first message in some bytes and its length, or `None` if it is incomplete.
pub type Parsed<T> = io::Result<Option<(T, usize)>>;

/// Its stream blocks unless the caller changes that.
pub struct Connection<S = TcpStream> {
    pub stream: S,
    received: Vec<u8>,
    /// How much of `received` has been read. The rest is room.
    filled: usize,
    /// How much of `received` has been returned as messages.
    taken: usize,
}

impl Connection {
    pub fn open(address: &str) -> io::Result<Self> {
        Self::connect(address, PATIENCE)
    }

    /// Connects; no read or write may take longer than `patience`.
    pub fn connect(address: &str, patience: Duration) -> io::Result<Self> {
        let address = address.to_socket_addrs()?.next();
        let address = address.ok_or(ErrorKind::AddrNotAvailable)?;
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        Ok(Self::over(stream))
    }
}

impl<S: Read + Write> Connection<S> {
    /// Speaks over a connection that was made otherwise.
    pub fn over(stream: S) -> Self {
        Self {
            stream,
            received: Vec::new(),
            filled: 0,
            taken: 0,
        }
    }

    /// What has been received and not taken.
    pub fn unread(&self) -> &[u8] {
        &self.received[self.taken..self.filled]
    }

    /// Reads from the stream once; false at its end.
    pub fn receive(&mut self) -> io::Result<bool> {
        if self.taken > 0 {
            self.received.copy_within(self.taken..self.filled, 0);
            self.filled -= std::mem::take(&mut self.taken);
        }
        // Each read is followed by a parse from the start, so reads grow with the message.
        let end = self.filled + self.filled.max(READ_BYTES);
        if end > self.received.len() {
            // Unlike `resize`, this is quick in a debug build.
            self.received
                .extend_from_slice(&vec![0; end - self.received.len()]);
        }
        let read = self.stream.read(&mut self.received[self.filled..end])?;
        self.filled += read;
        Ok(read > 0)
    }

    /// The next message, if it has been received whole.
    pub fn take<T>(&mut self, parse: impl Fn(&[u8]) -> Parsed<T>) -> io::Result<Option<T>> {
        Ok(parse(self.unread())?.map(|(message, length)| {
            self.taken += length;
            message
        }))
    }

    /// Waits for the next message; `None` where the stream ends before it.
    pub fn read<T>(&mut self, parse: impl Fn(&[u8]) -> Parsed<T>) -> io::Result<Option<T>> {
        loop {
            if let Some(message) = self.take(&parse)? {
                return Ok(Some(message));
            }
            if !self.receive()? {
                let cut = format!("cut off: {:?}", String::from_utf8_lossy(self.unread()));
                return match self.unread() {
                    [] => Ok(None),
                    _ => Err(io::Error::new(ErrorKind::UnexpectedEof, cut)),
                };
            }
        }
    }

    /// The text up to `end`, without it.
    pub fn read_until(&mut self, end: &str) -> io::Result<Option<String>> {
        self.read(|bytes| {
            let at = memchr::memmem::find(bytes, end.as_bytes());
            Ok(at.map(|at| (String::from_utf8_lossy(&bytes[..at]).into(), at + end.len())))
        })
    }

    /// The next `count` bytes.
    pub fn bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        needed(self.read(|bytes| Ok(bytes.get(..count).map(|it| (it.to_vec(), count)))))
    }

    /// All that comes until the stream ends.
    pub fn rest(&mut self) -> io::Result<Vec<u8>> {
        while self.receive()? {}
        self.received.truncate(std::mem::take(&mut self.filled));
        Ok(std::mem::take(&mut self.received))
    }
}

/// A message before which the stream must not end.
pub fn needed<T>(message: io::Result<Option<T>>) -> io::Result<T> {
    message?.ok_or_else(|| ErrorKind::UnexpectedEof.into())
}
