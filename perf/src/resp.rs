//! A blocking client of Redis' protocol, RESP2 and RESP3.

use std::fmt;
use std::io::{self, Read, Write};

use crate::connection::{Connection, Parsed, needed};
use crate::fail;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Integer(i64),
    /// A simple or a bulk string, a double or a boolean.
    Text(String),
    Error(String),
    /// An array, a set, or the keys and values of a map.
    Array(Vec<Value>),
    Push(Vec<Value>),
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

/// One line: errors begin with `-`, pushes with `>`, and arrays are in brackets.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |all: &[Self]| Vec::from_iter(all.iter().map(Self::to_string)).join(" ");
        match self {
            Self::Null => f.write_str("nil"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(text),
            Self::Error(error) => write!(f, "-{error}"),
            Self::Array(elements) => write!(f, "[{}]", list(elements)),
            Self::Push(elements) => write!(f, ">[{}]", list(elements)),
        }
    }
}

/// Encodes a request.
pub fn request(words: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    let words = Vec::from_iter(words);
    let mut bytes = format!("*{}\r\n", words.len());
    for word in words.iter().map(AsRef::as_ref) {
        bytes += &format!("${}\r\n{word}\r\n", word.len());
    }
    bytes.into_bytes()
}

pub fn parse(bytes: &[u8]) -> Parsed<Value> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(bytes[..end].trim_ascii_end());
    let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
    let mut length = end + 1;
    let value = match (kind, rest.parse::<i64>()) {
        ("+" | "," | "#", _) => Value::Text(rest.to_owned()),
        ("-", _) => Value::Error(rest.to_owned()),
        (":", Ok(number)) => Value::Integer(number),
        ("$" | "*", Ok(-1)) | ("_", _) => Value::Null,
        ("$", Ok(size @ 0..)) => {
            let Some(line) = bytes[length..].get(..size as usize + 2) else {
                return Ok(None);
            };
            length += line.len();
            // The strict check is many times faster.
            let text = String::from_utf8(line[..size as usize].to_vec());
            Value::Text(text.unwrap_or_else(|it| String::from_utf8_lossy(it.as_bytes()).into()))
        }
        ("*" | "~" | "%" | ">", Ok(count @ 0..)) => {
            let mut elements = Vec::new();
            for _ in 0..count * if kind == "%" { 2 } else { 1 } {
                let Some((element, size)) = parse(&bytes[length..])? else {
                    return Ok(None);
                };
                elements.push(element);
                length += size;
            }
            match kind {
                ">" => Value::Push(elements),
                _ => Value::Array(elements),
            }
        }
        _ => return fail(format!("not a RESP reply: {line:?}")),
    };
    Ok(Some((value, length)))
}

impl<S: Read + Write> Connection<S> {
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
        requests.iter().map(|_| self.reply()).collect()
    }

    pub fn reply(&mut self) -> io::Result<Value> {
        needed(self.read(parse))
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
