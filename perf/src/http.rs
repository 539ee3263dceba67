//! A blocking client of HTTP/1.1, which takes answers as they come and judges none.

use std::io::{self, ErrorKind, Read, Write};

use serde_json::Value;

use crate::connection::{Connection, needed};
use crate::fail;

/// One answer.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The status line and the header fields.
    pub head: String,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Null if it is none.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Checks that it is a success, for tests.
    #[track_caller]
    pub fn done(self) -> Self {
        assert_eq!(self.status, 200, "{}\n{}", self.head, self.text());
        self
    }

    /// Checks an error's status, code and form, for tests.
    pub fn expect_error(&self, status: u16, code: &str) {
        let body = self.json();
        assert_eq!(
            (self.status, &body["code"]),
            (status, &code.into()),
            "{self:?}"
        );
        let text = body["error"].as_str();
        assert!(text.is_some_and(|text| !text.is_empty()), "{self:?}");
        assert_eq!(self.header("Content-Type"), Some("application/json"));
    }
}

/// A field in the head of a request or an answer.
pub fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| {
        let (field, value) = line.split_once(':')?;
        field.eq_ignore_ascii_case(name).then_some(value.trim())
    })
}

/// The bytes of a request.
pub fn request(method: &str, target: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{method} {target} HTTP/1.1\r\nHost: test\r\n{headers}").into_bytes();
    if !body.is_empty() {
        bytes.extend(format!("Content-Length: {}\r\n", body.len()).into_bytes());
    }
    bytes.extend(b"\r\n");
    bytes.extend(body);
    bytes
}

/// One request on a connection of its own, whose answer must be a success; its body.
pub fn ask(address: &str, method: &str, target: &str) -> io::Result<String> {
    let answer = Connection::open(address)?.exchange(&request(method, target, "", b""))?;
    let text = answer.text();
    match answer.status {
        200..300 => Ok(text),
        status => fail(format!("{method} {address}{target}: {status} {text}")),
    }
}

impl<S: Read + Write> Connection<S> {
    /// Sends a request, and takes its answer.
    pub fn exchange(&mut self, request: &[u8]) -> io::Result<Answer> {
        self.stream.write_all(request)?;
        self.answer()
    }

    /// The next answer.
    pub fn answer(&mut self) -> io::Result<Answer> {
        needed(self.answer_to("GET"))
    }

    /// The next answer, to a request of this method; `None` where the stream ends before it.
    pub fn answer_to(&mut self, method: &str) -> io::Result<Option<Answer>> {
        let Some(head) = self.text_until("\r\n\r\n")? else {
            return Ok(None);
        };
        let status = head.get(9..12).and_then(|code| code.parse().ok());
        let mut answer = Answer {
            status: status.unwrap_or(0),
            head,
            body: Vec::new(),
        };
        let has_no_body = answer.status < 200 || answer.status == 304 || method == "HEAD";
        if !has_no_body {
            let length = answer.header("Content-Length");
            let length = length.and_then(|text| text.parse().ok());
            let bad = || io::Error::other(format!("an answer without length: {answer:?}"));
            answer.body = self.bytes(length.ok_or_else(bad)?)?;
        }
        Ok(Some(answer))
    }

    /// The next line, without its end; `None` where the stream ends before it.
    pub fn line(&mut self) -> io::Result<Option<String>> {
        let line = self.text_until("\n")?;
        Ok(line.map(|line| line.trim_end().to_owned()))
    }

    /// A reset ends the stream too: that is how a node closes on a request that it has not read.
    fn text_until(&mut self, end: &str) -> io::Result<Option<String>> {
        let is_reset = |error: &io::Error| error.kind() == ErrorKind::ConnectionReset;
        match self.read_until(end) {
            Err(error) if is_reset(&error) && self.unread().is_empty() => Ok(None),
            text => text,
        }
    }
}
