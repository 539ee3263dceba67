//! What the load speaks: requests written, answers taken from the stream and checked.
//!
//! Answers may arrive cut at any byte. Whatever is not the success that was asked for is an
//! error: a refusal, a redirect, a value of another length, and a miss unless the servers are full.

use std::io;

use crate::exchanges::Replies;
use crate::load::Load;
use crate::resp::request;

/// Bytes of an answer's head or line. A server that sends more speaks something else.
pub const HEAD_BYTES_MAX: usize = 8192;

/// Spaces pad each key of an HTTP batch to this length, so that the head can be written before the keys are drawn.
const BATCH_KEY_BYTES: usize = r#""key999999""#.len();

/// The least that a hit in a batch has beside its value.
const BATCH_HIT_BYTES_MIN: usize = 150;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Protocol {
    /// HTTP/1.1 GET or PUT of `/v1/cache/{key}`.
    #[default]
    Http,
    /// RESP GET or SET, as redis speaks it.
    Resp,
    /// The same, and each pipeline of writes ends with `WAIT`: they are answered when so many
    /// replicas have them.
    RespWait(usize),
    /// The meta commands of memcached: `mg` or `ms`. It answers each `get` by a system call of
    /// its own, but those `mg` together that came together.
    Memcached,
}

/// A success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// With a value, or any other body, of so many bytes.
    Value(usize),
    /// That says there is no value.
    Miss,
    /// That says a value was stored or changed.
    Stored,
    /// The same of a primary alone. [`Answers`] holds it back.
    Unreplicated,
    /// The replicas have all that was stored before.
    Replicated,
    /// All replies of an [exchange](crate::exchanges).
    Exchanged,
}

impl Load {
    /// Writes the request that reads a key, stores it or increments it.
    pub fn write(&self, key: usize, put: bool, out: &mut Vec<u8>) {
        if self.is_incr {
            return out.extend(match self.protocol {
                Protocol::Http => format!(
                    "POST /v1/cache/key{key}/add?by=1 HTTP/1.1\r\nHost: perf\r\nContent-Length: 0\r\n\r\n"
                )
                .into_bytes(),
                _ => request(["INCR", &format!("key{key}")]),
            });
        }
        let (bytes, query, headers) = (self.value_bytes, self.query, self.headers);
        let head = match (self.protocol, put) {
            (Protocol::Http, false) if self.is_mget => {
                format!("{:<BATCH_KEY_BYTES$},", format!("\"key{key}\""))
            }
            (Protocol::Http, false) => {
                format!("GET /v1/cache/key{key} HTTP/1.1\r\nHost: perf\r\n{headers}\r\n")
            }
            (Protocol::Http, true) => format!(
                "PUT /v1/cache/key{key}{query} HTTP/1.1\r\nHost: perf\r\n{headers}\
                 Content-Length: {bytes}\r\n\r\n"
            ),
            (Protocol::Memcached, false) => format!("mg key{key} v\r\n"),
            (Protocol::Memcached, true) => format!("ms key{key} {bytes}\r\n"),
            (_, false) if self.is_mget => resp_key(key),
            (_, false) => format!("*2\r\n$3\r\nGET\r\n{}", resp_key(key)),
            (_, true) => format!("*3\r\n$3\r\nSET\r\n{}${bytes}\r\n", resp_key(key)),
        };
        out.extend(head.into_bytes());
        if put {
            out.resize(out.len() + bytes, b'v');
            if self.protocol != Protocol::Http {
                out.extend(b"\r\n");
            }
        }
    }

    /// What takes the answers to its requests.
    pub fn answers(&self) -> Answers {
        Answers {
            pipeline: self.pipeline,
            may_miss: self.may_miss,
            batch_value_bytes: self.is_http_batch().then_some(self.value_bytes),
            replies: (self.exchanges.as_ref()).map(|it| Replies::new(self.protocol, it.replies)),
            ..Answers::new(self.protocol)
        }
    }

    fn is_http_batch(&self) -> bool {
        self.is_mget && self.protocol == Protocol::Http
    }

    /// Writes what comes before the first request of a pipeline.
    pub fn begin_pipeline(&self, out: &mut Vec<u8>) {
        if self.is_mget && self.protocol == Protocol::Resp {
            out.extend(format!("*{}\r\n$4\r\nMGET\r\n", self.pipeline + 1).into_bytes());
        }
        if self.is_http_batch() {
            let bytes = r#"{"keys":[]}"#.len() + self.pipeline * (BATCH_KEY_BYTES + 1) - 1;
            let head = format!(
                "POST /v1/cache/batch/get HTTP/1.1\r\nHost: perf\r\n{}Content-Length: {bytes}\r\n\r\n{{\"keys\":[",
                self.headers
            );
            out.extend(head.into_bytes());
        }
    }

    /// Writes what follows the last request of a pipeline.
    pub fn end_pipeline(&self, out: &mut Vec<u8>) {
        if let Protocol::RespWait(replicas) = self.protocol {
            out.extend(request(["WAIT", &replicas.to_string(), "0"]));
        }
        if self.is_http_batch() {
            out.pop();
            out.extend(b"]}");
        }
    }
}

fn resp_key(key: usize) -> String {
    let key = format!("key{key}");
    format!("${}\r\n{key}\r\n", key.len())
}

impl Answers {
    /// The answer whose head these bytes begin with, and how long the head is and what follows
    /// it; `None` if the head goes on.
    #[inline]
    fn head(&self, bytes: &[u8]) -> io::Result<Option<(Answer, usize, usize)>> {
        if self.protocol == Protocol::Http {
            let is_miss = self.may_miss && bytes.starts_with(b"HTTP/1.1 404");
            return Ok(
                http_head(bytes, is_miss)?.map(|(length, end)| match is_miss {
                    true => (Answer::Miss, end, length),
                    false => (Answer::Value(length), end, length),
                }),
            );
        }
        let Some(end) = memchr::memchr(b'\n', bytes) else {
            return Ok(None);
        };
        let line = |answer| Ok(Some((answer, end + 1, 0)));
        // Only its position tells the reply to WAIT from that to an INCR.
        let is_wait = self.unreplicated == self.pipeline;
        let value = match (self.protocol, bytes[..end].strip_suffix(b"\r")) {
            (Protocol::Resp, Some(b"+OK" | [b':', ..])) | (Protocol::Memcached, Some(b"HD")) => {
                return line(Answer::Stored);
            }
            (Protocol::RespWait(_), Some(b"+OK" | [b':', ..])) if !is_wait => {
                return line(Answer::Unreplicated);
            }
            (Protocol::RespWait(replicas), Some([b':', count @ ..]))
                if number(count) >= Some(replicas) =>
            {
                return line(Answer::Replicated);
            }
            (Protocol::Resp, Some(b"$-1")) if self.may_miss => return line(Answer::Miss),
            (Protocol::Resp, Some([b'$', length @ ..])) => number(length),
            // The length, then flags.
            (_, Some([b'V', b'A', b' ', fields @ ..])) => {
                fields.split(|&byte| byte == b' ').next().and_then(number)
            }
            _ => None,
        };
        let length = value.ok_or_else(|| refused(bytes))?;
        Ok(Some((Answer::Value(length), end + 1, length + 2)))
    }
}

impl Protocol {
    /// Whether this answers such a request well. That of an HTTP PUT may say anything.
    #[inline]
    pub fn is_right(self, answer: Answer, put: bool, value_bytes: usize) -> bool {
        match answer {
            Answer::Value(bytes) if !put => bytes == value_bytes,
            Answer::Value(_) => self == Self::Http,
            Answer::Miss => !put,
            Answer::Stored => put,
            Answer::Exchanged => true,
            Answer::Unreplicated | Answer::Replicated => false,
        }
    }
}

/// Takes answers from a stream.
#[derive(Default)]
pub struct Answers {
    protocol: Protocol,
    /// How many writes come before each `WAIT`.
    pipeline: usize,
    may_miss: bool,
    /// The size of each value, if a response is that of an HTTP batch of `pipeline` keys.
    batch_value_bytes: Option<usize>,
    /// What takes the stream instead, if the load has [exchanges](crate::exchanges).
    replies: Option<Replies>,
    /// A head that is not complete.
    cut: Vec<u8>,
    /// The answer whose head was taken, and how much of it is to come.
    pending: Option<Answer>,
    left: usize,
    unreplicated: usize,
}

impl Answers {
    pub fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            ..Self::default()
        }
    }

    /// Takes more of the stream, and calls `complete` for each answer it completes.
    pub fn take(
        &mut self,
        bytes: &[u8],
        mut complete: impl FnMut(Answer) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(replies) = &mut self.replies {
            return (0..replies.take(bytes)?).try_for_each(|_| complete(Answer::Exchanged));
        }
        let joined;
        let mut bytes = bytes;
        if !self.cut.is_empty() {
            self.cut.extend_from_slice(bytes);
            joined = std::mem::take(&mut self.cut);
            bytes = &joined;
        }
        loop {
            if self.left > bytes.len() {
                self.left -= bytes.len();
                return Ok(());
            }
            bytes = &bytes[std::mem::take(&mut self.left)..];
            match self.pending.take() {
                None => {}
                Some(Answer::Unreplicated) => self.unreplicated += 1,
                Some(Answer::Replicated) => {
                    (0..std::mem::take(&mut self.unreplicated))
                        .try_for_each(|_| complete(Answer::Stored))?;
                }
                Some(Answer::Value(length)) if let Some(bytes) = self.batch_value_bytes => {
                    if length < self.pipeline * (bytes * 4 / 3 + BATCH_HIT_BYTES_MIN) {
                        return Err(refused(b"a batch that is too short to have all values"));
                    }
                    (0..self.pipeline).try_for_each(|_| complete(Answer::Value(bytes)))?;
                }
                Some(answer) => complete(answer)?,
            }
            // Before the values that an MGET is answered with stands how many they are.
            if let (Protocol::Resp, b'*', Some(end)) = (
                self.protocol,
                bytes.first().copied().unwrap_or_default(),
                memchr::memchr(b'\n', bytes),
            ) {
                bytes = &bytes[end + 1..];
            }
            let Some((answer, head, rest)) = self.head(bytes)? else {
                if bytes.len() > HEAD_BYTES_MAX {
                    return Err(io::Error::other("an answer without end of its head"));
                }
                self.cut.extend_from_slice(bytes);
                return Ok(());
            };
            bytes = &bytes[head..];
            (self.pending, self.left) = (Some(answer), rest);
        }
    }
}

/// What came instead of a success.
#[cold]
pub fn refused(bytes: &[u8]) -> io::Error {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(1000)]);
    io::Error::other(format!("not a success: {text}"))
}

#[inline]
pub fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Whether a load has ended because a server answered `MOVED`.
pub fn is_redirect(error: &io::Error) -> bool {
    error.to_string().starts_with("not a success: -MOVED ")
}

/// The head of an answer 200, or of a miss: its Content-Length, and how long it is itself. Walking along its
/// lines takes half the time of searching for its end and for the name.
#[inline]
pub fn http_head(bytes: &[u8], is_miss: bool) -> io::Result<Option<(usize, usize)>> {
    let (mut at, mut length) = (0, None);
    while let Some(end) = memchr::memchr(b'\n', &bytes[at..]) {
        let line = &bytes[at..at + end];
        if at == 0 && !is_miss && !line.starts_with(b"HTTP/1.1 200") {
            return Err(refused(bytes));
        }
        at += end + 1;
        if line == b"\r" {
            let length = length.ok_or_else(|| refused(b"an answer without its length"))?;
            return Ok(Some((length, at)));
        }
        if let Some(digits) = line.strip_prefix(b"Content-Length: ") {
            length = number(digits.trim_ascii_end());
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::Answer::{Stored, Value};
    use super::*;

    const STREAMS: [(Protocol, &[u8], &[Answer]); 5] = [
        (Protocol::RespWait(1), b"+OK\r\n+OK\r\n:2\r\n", &[Stored; 2]),
        (
            Protocol::RespWait(2),
            b"+OK\r\n+OK\r\n:2\r\n:2\r\n:7\r\n:2\r\n",
            &[Stored; 4],
        ),
        (
            Protocol::Http,
            b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nDate: x\r\n\r\nabc\
              HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n\
              HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n\r\n\r\n",
            &[Value(3), Value(0), Value(4)],
        ),
        (
            Protocol::Resp,
            b"$3\r\nabc\r\n+OK\r\n*2\r\n$0\r\n\r\n$4\r\n\r\n\r\n\r\n",
            &[Value(3), Stored, Value(0), Value(4)],
        ),
        (
            Protocol::Memcached,
            b"VA 3\r\nabc\r\nHD\r\nVA 0 f1\r\n\r\nVA 4 \r\nVA \n\r\n",
            &[Value(3), Stored, Value(0), Value(4)],
        ),
    ];

    fn answers(protocol: Protocol, pieces: &[&[u8]]) -> io::Result<Vec<Answer>> {
        let load = Load {
            protocol,
            pipeline: 2,
            ..Load::default()
        };
        answers_to(&load, pieces)
    }

    fn answers_to(load: &Load, pieces: &[&[u8]]) -> io::Result<Vec<Answer>> {
        let (mut answers, mut found) = (load.answers(), Vec::new());
        for piece in pieces {
            answers.take(piece, |answer| {
                found.push(answer);
                Ok(())
            })?;
        }
        Ok(found)
    }

    #[test]
    fn answers_are_found_however_they_are_cut() {
        for (protocol, stream, expected) in STREAMS {
            for first in 0..=stream.len() {
                for second in first..=stream.len() {
                    let pieces = [&stream[..first], &stream[first..second], &stream[second..]];
                    assert_eq!(answers(protocol, &pieces).unwrap(), expected);
                }
            }
            let but_one = answers(protocol, &[&stream[..stream.len() - 1]]).unwrap();
            let open = match protocol {
                Protocol::RespWait(_) => 2,
                _ => 1,
            };
            assert_eq!(but_one, expected[..expected.len() - open], "not complete");
        }
    }

    #[test]
    fn what_is_not_a_success_is_an_error() {
        let endless = vec![b'x'; HEAD_BYTES_MAX + 1];
        for (protocol, stream) in [
            (
                Protocol::Http,
                &b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"[..],
            ),
            (Protocol::Http, b"HTTP/1.1 200 OK\r\nDate: x\r\n\r\n"),
            (Protocol::Http, &endless),
            (Protocol::Resp, b"-ERR\r\n"),
            (Protocol::Resp, b"$-1\r\n"),
            (Protocol::Resp, b"$3\r\nabcd\r\n"),
            (Protocol::Memcached, b"EN\r\n"),
            (Protocol::RespWait(2), b"+OK\r\n+OK\r\n:1\r\n"),
            (Protocol::RespWait(2), b"+OK\r\n+OK\r\n+OK\r\n"),
            (Protocol::Memcached, b"NS\r\n"),
            (Protocol::Memcached, b"SERVER_ERROR out of memory\r\n"),
        ] {
            for size in [1, 7, stream.len()] {
                let pieces: Vec<&[u8]> = stream.chunks(size).collect();
                assert!(answers(protocol, &pieces).is_err(), "{stream:?}");
            }
        }
    }

    #[test]
    fn full_servers_may_miss() {
        let http = b"HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}";
        for (protocol, stream) in [(Protocol::Http, &http[..]), (Protocol::Resp, b"$-1\r\n")] {
            let load = Load {
                protocol,
                may_miss: true,
                ..Load::default()
            };
            let pieces = Vec::from_iter(stream.chunks(1));
            assert_eq!(answers_to(&load, &pieces).unwrap(), [Answer::Miss]);
            assert!(!protocol.is_right(Answer::Miss, true, 100));
        }
    }

    #[test]
    fn only_moved_is_a_redirect() {
        let redirects = |reply| is_redirect(&answers(Protocol::Resp, &[reply]).unwrap_err());
        assert!(redirects(b"-MOVED 7 b:1\r\n"));
        assert!(!redirects(b"-CLUSTERDOWN down\r\n"));
    }

    #[test]
    fn an_answer_must_be_that_of_its_request() {
        for protocol in [Protocol::Http, Protocol::Resp, Protocol::Memcached] {
            assert!(protocol.is_right(Value(100), false, 100));
            assert!(!protocol.is_right(Value(99), false, 100));
            assert!(!protocol.is_right(Stored, false, 100));
        }
        assert!(Protocol::Resp.is_right(Stored, true, 100));
        assert!(!Protocol::Resp.is_right(Value(100), true, 100));
        assert!(Protocol::Http.is_right(Value(27), true, 100));
    }
}
