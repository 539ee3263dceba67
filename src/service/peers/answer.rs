//! Finds the answers of a peer in what a connection receives.
//!
//! Only status 200 with a single plain length is accepted, which is what every release sends.
//! Ambiguous framing is rejected, and the caller closes the connection.

use std::io;

use super::head;
use crate::http::content_length;
use crate::runtime::Watch;

/// The largest value or collection that can be set, and the other answers of its frame.
pub const ANSWER_BYTES_MAX: usize = (1 << 30) + (256 << 20);

const FIELDS_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 8 << 10;
/// How large a buffer a connection keeps for the next answer.
const BUFFER_BYTES_KEPT: usize = 64 << 10;
const READ_BYTES_MIN: usize = 16 << 10;
/// Memory follows the bytes that have come, not those that were announced.
const READ_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswerHead {
    pub len: usize,
    /// At most [`ANSWER_BYTES_MAX`].
    pub body_len: usize,
    pub closes: bool,
}

/// Status 400: the peer cannot decode the request.
#[derive(Debug, thiserror::Error)]
#[error("the peer cannot read this release's messages")]
pub struct Unreadable;

impl Unreadable {
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}

/// Status 404: the request has reached another node than it was for.
#[derive(Debug, thiserror::Error)]
#[error("a node with another ID or name answers there")]
pub struct Misdirected;

impl Misdirected {
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}

/// Reads the head at the start of `bytes`; `None` while it is incomplete.
///
/// # Errors
///
/// [`io::ErrorKind::PermissionDenied`] for status 401; [`io::ErrorKind::NotFound`] for 404, which
/// another node answers than was meant; [`io::ErrorKind::InvalidData`] for everything else but an
/// answer of status 200 with a length.
pub fn parse_head(bytes: &[u8]) -> io::Result<Option<AnswerHead>> {
    if let Some((len, body_len)) = head::answer_lengths(bytes) {
        return Ok(Some(AnswerHead {
            len,
            body_len,
            closes: false,
        }));
    }
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut response = httparse::Response::new(&mut fields);
    let len = match response.parse(bytes) {
        Ok(httparse::Status::Complete(len)) => len,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(_) => return Err(broken("the answer is not HTTP")),
    };
    match response.code {
        Some(200) => {}
        Some(400) => return Err(io::Error::new(io::ErrorKind::InvalidData, Unreadable)),
        Some(401) => return Err(io::Error::from(io::ErrorKind::PermissionDenied)),
        Some(404) => return Err(io::Error::new(io::ErrorKind::NotFound, Misdirected)),
        _ => return Err(broken("the peer refused the request")),
    }
    let (mut body_len, mut closes) = (None, false);
    for field in response.headers {
        if field.name.eq_ignore_ascii_case("Content-Length") {
            if body_len.is_some() {
                return Err(broken("the answer has two lengths"));
            }
            let length = content_length(field.value).and_then(|length| length.try_into().ok());
            body_len = length.filter(|&length| length <= ANSWER_BYTES_MAX);
            if body_len.is_none() {
                return Err(broken("the answer's length is no number, or too large"));
            }
        } else if field.name.eq_ignore_ascii_case("Transfer-Encoding") {
            return Err(broken("the answer is not sent by its length"));
        } else if field.name.eq_ignore_ascii_case("Connection") {
            closes |= field.value.eq_ignore_ascii_case(b"close");
        }
    }
    let body_len = body_len.ok_or_else(|| broken("the answer has no length"))?;
    Ok(Some(AnswerHead {
        len,
        body_len,
        closes,
    }))
}

/// What a connection has received, from the next answer on.
#[derive(Default)]
pub(super) struct AnswerBuffer {
    bytes: Vec<u8>,
    /// Where the next answer begins.
    start: usize,
}

impl AnswerBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.start == self.bytes.len()
    }

    /// Reads until the next answer is whole, and returns its head. `read` appends to its buffer.
    /// `admit` gets the length of an answer that no kept buffer holds, before the rest of it is read.
    pub(super) async fn fill(
        &mut self,
        watch: &Watch,
        admit: impl AsyncFnOnce(usize),
        mut read: impl AsyncFnMut(Vec<u8>) -> (io::Result<usize>, Vec<u8>),
    ) -> io::Result<AnswerHead> {
        let (mut head, mut admit) = (None, Some(admit));
        loop {
            let received = &self.bytes[self.start..];
            if head.is_none() && !received.is_empty() {
                head = parse_head(received)?.inspect(|head| watch.allow_transfer(head.body_len));
            }
            let room = match head {
                Some(head) if received.len() >= head.len + head.body_len => return Ok(head),
                Some(head) => (head.len + head.body_len - received.len()).min(READ_BYTES_MAX),
                None if received.len() <= HEAD_BYTES_MAX => READ_BYTES_MIN,
                None => return Err(broken("the answer's head is too long")),
            };
            if let Some(head) = head.filter(|head| head.body_len > BUFFER_BYTES_KEPT)
                && let Some(admit) = admit.take()
            {
                admit(head.body_len).await;
            }
            self.compact();
            self.bytes.reserve(room);
            let count;
            (count, self.bytes) = read(std::mem::take(&mut self.bytes)).await;
            if count? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Takes the answer that [`AnswerBuffer::fill`] has found, and returns its body.
    pub(super) fn take(&mut self, head: AnswerHead) -> &[u8] {
        let body = self.start + head.len;
        self.start = body + head.body_len;
        &self.bytes[body..self.start]
    }

    /// Drops the answers that were taken, and a large buffer if nothing follows them.
    pub(super) fn compact(&mut self) {
        self.bytes.drain(..std::mem::take(&mut self.start));
        if self.bytes.is_empty() && self.bytes.capacity() > BUFFER_BYTES_KEPT {
            self.bytes = Vec::new();
        }
    }
}

pub(super) fn broken(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> io::Result<Option<AnswerHead>> {
        parse_head(text.as_bytes())
    }

    #[test]
    fn only_whole_answers_with_status_200_and_a_length_count() {
        assert!(parsed("HTTP/1.1 200 OK\r\nContent-Le").unwrap().is_none());
        let answer = parsed("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc");
        let expected = AnswerHead {
            len: 38,
            body_len: 3,
            closes: false,
        };
        assert_eq!(answer.unwrap(), Some(expected));
        let closing = parsed("HTTP/1.1 200 OK\r\nconnection: Close\r\nContent-Length: 0\r\n\r\n");
        assert!(closing.unwrap().unwrap().closes);
        for bad in [
            "HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n",
            "nonsense\r\n\r\n",
        ] {
            assert!(parsed(bad).is_err(), "{bad}");
        }
        let denied = parsed("HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n").unwrap_err();
        assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied);
    }

    #[test]
    fn an_answer_whose_end_is_open_to_doubt_is_refused() {
        for fields in [
            "Content-Length: +3\r\n",
            "Content-Length: 3, 3\r\n",
            "Content-Length:\r\n",
            "Content-Length: 3\r\nContent-Length: 3\r\n",
            "Content-Length: 3\r\nContent-Length: 4\r\n",
            "Content-Length: 3\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: chunked\r\n",
        ] {
            assert!(
                parsed(&format!("HTTP/1.1 200 OK\r\n{fields}\r\n")).is_err(),
                "{fields:?}"
            );
        }
    }
}
