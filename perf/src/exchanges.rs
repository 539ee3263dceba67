//! Loads of any requests. An *exchange* is one or more requests that are written together, and all their replies.
//!
//! Replies are counted and not kept, so that long ones hardly slow the load generator. An error or a miss ends the load.

use std::io;
use std::sync::Arc;

use crate::protocol::{HEAD_BYTES_MAX, Protocol, http_head, number, refused};

#[derive(Clone)]
pub struct Exchanges {
    /// The bytes of each exchange that a connection sends, by the connection's number. It starts over after the last.
    pub of_connection: Arc<dyn Fn(usize) -> Vec<Vec<u8>> + Send + Sync>,
    /// How many replies each exchange has. In memcached's protocol, each value and the `END` count.
    pub replies: usize,
}

/// The beginning of a reply, or of an element of one.
struct Head {
    bytes: usize,
    /// The bytes of the value or the body behind it.
    body_bytes: usize,
    /// The elements behind it, if it begins an array.
    elements: usize,
}

/// Finds the ends of exchanges in a stream that is cut at any byte.
pub struct Replies {
    protocol: Protocol,
    per_exchange: usize,
    /// The replies and elements of this exchange whose heads have yet to come.
    due: usize,
    /// What is left of the last head's body.
    body_bytes: usize,
    /// A head that is not complete.
    cut: Vec<u8>,
}

impl Replies {
    pub fn new(protocol: Protocol, per_exchange: usize) -> Self {
        Self {
            protocol,
            per_exchange,
            due: per_exchange,
            body_bytes: 0,
            cut: Vec::new(),
        }
    }

    /// Takes more of the stream. Returns how many exchanges it completes.
    pub fn take(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut joined = std::mem::take(&mut self.cut);
        let mut bytes = match joined.is_empty() {
            true => bytes,
            false => {
                joined.extend_from_slice(bytes);
                &joined
            }
        };
        let mut completed = 0;
        while let Some(rest) = bytes.get(self.body_bytes..) {
            if self.due == 0 {
                (completed, self.due) = (completed + 1, self.per_exchange);
            }
            let Some(head) = self.head(rest)? else {
                if rest.len() > HEAD_BYTES_MAX {
                    return Err(refused(rest));
                }
                (self.cut, self.body_bytes) = (rest.to_vec(), 0);
                return Ok(completed);
            };
            (bytes, self.body_bytes) = (&rest[head.bytes..], head.body_bytes);
            self.due = self.due - 1 + head.elements;
        }
        self.body_bytes -= bytes.len();
        Ok(completed)
    }

    /// `None` if the head goes on.
    #[inline]
    fn head(&self, bytes: &[u8]) -> io::Result<Option<Head>> {
        let head = |bytes, (body_bytes, elements)| Head {
            bytes,
            body_bytes,
            elements,
        };
        if self.protocol == Protocol::Http {
            return Ok(http_head(bytes, false)?.map(|(length, end)| head(end, (length, 0))));
        }
        let Some(end) = memchr::memchr(b'\n', bytes) else {
            return Ok(None);
        };
        let value = |length| number(length).map(|bytes| (bytes + 2, 0));
        let follows = match (self.protocol, bytes[..end].trim_ascii_end()) {
            (Protocol::Memcached, b"END") => Some((0, 0)),
            (Protocol::Memcached, line) => (line.strip_prefix(b"VALUE "))
                .and_then(|fields| value(fields.rsplit(|&byte| byte == b' ').next()?)),
            (_, [b'+' | b':', ..]) => Some((0, 0)),
            (_, [b'$', length @ ..]) => value(length),
            (_, [b'*', count @ ..]) => number(count).map(|elements| (0, elements)),
            _ => None,
        };
        Ok(Some(head(end + 1, follows.ok_or_else(|| refused(bytes))?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each has two replies.
    const EXCHANGES: [(Protocol, &[u8]); 4] = [
        (Protocol::Resp, b"+OK\r\n:7\r\n"),
        (
            Protocol::Resp,
            b"*0\r\n*2\r\n$1\r\n0\r\n*2\r\n$0\r\n\r\n$4\r\n-\r\n*\r\n",
        ),
        (Protocol::Memcached, b"VALUE k 0 5\r\nEND\r\n\r\nEND\r\n"),
        (
            Protocol::Http,
            b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n\r\n\
              HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        ),
    ];

    #[test]
    fn an_exchange_ends_with_its_last_byte_however_it_is_cut() {
        for (protocol, exchange) in EXCHANGES {
            let stream = exchange.repeat(3);
            for size in 1..=stream.len() {
                let (mut replies, mut taken, mut completed) = (Replies::new(protocol, 2), 0, 0);
                for piece in stream.chunks(size) {
                    taken += piece.len();
                    completed += replies.take(piece).unwrap();
                    assert_eq!(completed, taken / exchange.len(), "pieces of {size}");
                }
            }
        }
    }

    #[test]
    fn an_error_or_a_miss_is_refused_even_within_an_array() {
        for (protocol, stream) in [
            (Protocol::Resp, &b"*2\r\n:1\r\n-ERR no\r\n"[..]),
            (Protocol::Resp, b"*1\r\n$-1\r\n"),
            (Protocol::Resp, b"*-1\r\n"),
            (Protocol::Resp, &[b'+'; HEAD_BYTES_MAX + 1]),
            (Protocol::Memcached, b"SERVER_ERROR out of memory\r\n"),
            (Protocol::Http, b"HTTP/1.1 404 Not Found\r\n"),
        ] {
            assert!(Replies::new(protocol, 1).take(stream).is_err());
        }
    }
}
