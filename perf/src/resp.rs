//! RESP2 for clients that look at replies: a codec, and a blocking connection.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use hypercache_perf::fail;
use hypercache_perf::http::PATIENCE;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Integer(i64),
    /// A simple or a bulk string.
    Text(String),
    Error(String),
    Array(Vec<Value>),
}

impl Value {
    /// The number that an integer or a string holds.
    pub fn number(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            Self::Text(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// The elements of an array; none of anything else.
    pub fn elements(&self) -> &[Self] {
        match self {
            Self::Array(elements) => elements,
            _ => &[],
        }
    }
}

/// Encodes a request.
pub fn request(words: &[impl AsRef<str>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len());
    for word in words.iter().map(AsRef::as_ref) {
        bytes += &format!("${}\r\n{word}\r\n", word.len());
    }
    bytes.into_bytes()
}

/// The first reply in `bytes` and its length, or `None` if it is incomplete.
pub fn parse(bytes: &[u8]) -> io::Result<Option<(Value, usize)>> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(bytes[..end].trim_ascii_end());
    let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
    let mut length = end + 1;
    let value = match (kind, rest.parse::<i64>()) {
        ("+", _) => Value::Text(rest.to_owned()),
        ("-", _) => Value::Error(rest.to_owned()),
        (":", Ok(number)) => Value::Integer(number),
        ("$" | "*", Ok(-1)) => Value::Null,
        ("$", Ok(size @ 0..)) => {
            let Some(line) = bytes[length..].get(..size as usize + 2) else {
                return Ok(None);
            };
            length += line.len();
            Value::Text(String::from_utf8_lossy(&line[..size as usize]).into_owned())
        }
        ("*", Ok(count @ 0..)) => {
            let mut elements = Vec::new();
            for _ in 0..count {
                let Some((element, size)) = parse(&bytes[length..])? else {
                    return Ok(None);
                };
                elements.push(element);
                length += size;
            }
            Value::Array(elements)
        }
        _ => return fail(format!("not a RESP2 reply: {line:?}")),
    };
    Ok(Some((value, length)))
}

/// A connection. Its stream blocks unless the caller changes that.
pub struct Connection {
    pub stream: TcpStream,
    received: Vec<u8>,
    /// How much of `received` has been returned as replies.
    taken: usize,
}

impl Connection {
    pub fn open(address: &str) -> io::Result<Self> {
        let address = address.parse().map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self {
            stream,
            received: Vec::new(),
            taken: 0,
        })
    }

    /// Sends one request. An error reply is an error.
    pub fn ask(&mut self, words: &[&str]) -> io::Result<Value> {
        match self.ask_all(&[request(words)])?.remove(0) {
            Value::Error(error) => fail(format!("{}: {error}", words[0])),
            value => Ok(value),
        }
    }

    /// Sends one request whose reply is a string.
    pub fn ask_text(&mut self, words: &[&str]) -> io::Result<String> {
        match self.ask(words)? {
            Value::Text(text) => Ok(text),
            other => fail(format!("{words:?}: {other:?}")),
        }
    }

    /// Sends encoded requests as one pipeline, and returns their replies.
    pub fn ask_all(&mut self, requests: &[Vec<u8>]) -> io::Result<Vec<Value>> {
        self.stream.write_all(&requests.concat())?;
        let mut replies = Vec::new();
        while replies.len() < requests.len() {
            match self.next_reply()? {
                Some(reply) => replies.push(reply),
                None => self.receive()?,
            }
        }
        Ok(replies)
    }

    /// Reads from the stream once.
    pub fn receive(&mut self) -> io::Result<()> {
        self.received.drain(..std::mem::take(&mut self.taken));
        let mut chunk = [0; 16 << 10];
        let count = self.stream.read(&mut chunk)?;
        self.received.extend_from_slice(&chunk[..count]);
        match count {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// The next reply that has been received whole.
    pub fn next_reply(&mut self) -> io::Result<Option<Value>> {
        Ok(parse(&self.received[self.taken..])?.map(|(reply, length)| {
            self.taken += length;
            reply
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_parsed_once_it_is_whole() {
        let bytes = b"*5\r\n:-7\r\n$3\r\na\r\n\r\n$-1\r\n*1\r\n+OK\r\n-ERR no\r\n";
        for end in 0..bytes.len() {
            assert_eq!(parse(&bytes[..end]).unwrap(), None, "{end}");
        }
        let expected = Value::Array(vec![
            Value::Integer(-7),
            Value::Text("a\r\n".into()),
            Value::Null,
            Value::Array(vec![Value::Text("OK".into())]),
            Value::Error("ERR no".into()),
        ]);
        assert_eq!(parse(bytes).unwrap(), Some((expected, bytes.len())));
    }

    #[test]
    fn another_protocol_is_an_error() {
        assert!(parse(b"HTTP/1.1 400 Bad Request\r\n").is_err());
    }
}
