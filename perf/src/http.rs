//! A blocking client of HTTP/1.1, which takes answers as they come and judges none.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use serde_json::Value;

use crate::fail;

/// How long an answer may take unless told otherwise.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// One connection.
pub struct Client<S = TcpStream> {
    pub stream: S,
    received: Vec<u8>,
}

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
        self.head.lines().find_map(|line| {
            let (field, value) = line.split_once(':')?;
            field.eq_ignore_ascii_case(name).then_some(value.trim())
        })
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Null if it is none.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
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
    let answer = Client::connect(address, PATIENCE)?.exchange(&request(method, target, "", b""))?;
    let text = answer.text();
    match answer.status {
        200..300 => Ok(text),
        status => fail(format!("{method} {address}{target}: {status} {text}")),
    }
}

impl Client {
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

impl<S: Read + Write> Client<S> {
    /// Speaks over a connection that was made otherwise.
    pub fn over(stream: S) -> Self {
        Self {
            stream,
            received: Vec::new(),
        }
    }

    /// Sends a request, and takes its answer.
    pub fn exchange(&mut self, request: &[u8]) -> io::Result<Answer> {
        self.stream.write_all(request)?;
        self.answer()
    }

    /// The next answer.
    pub fn answer(&mut self) -> io::Result<Answer> {
        let answer = self.answer_to("GET")?;
        answer.ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }

    /// The next answer, to a request of this method; `None` where the stream ends before it.
    pub fn answer_to(&mut self, method: &str) -> io::Result<Option<Answer>> {
        let Some(head) = self.take_until(b"\r\n\r\n")? else {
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
            let length: usize = length.ok_or_else(bad)?;
            while self.received.len() < length {
                self.fill()?.then_some(()).ok_or(ErrorKind::UnexpectedEof)?;
            }
            answer.body = self.received.drain(..length).collect();
        }
        Ok(Some(answer))
    }

    /// The next line, without its end; `None` where the stream ends before it.
    pub fn line(&mut self) -> io::Result<Option<String>> {
        let line = self.take_until(b"\n")?;
        Ok(line.map(|line| line.trim_end().to_owned()))
    }

    /// What comes up to the end of this; `None` where the stream ends before anything comes.
    fn take_until(&mut self, end: &[u8]) -> io::Result<Option<String>> {
        loop {
            if let Some(at) = memchr::memmem::find(&self.received, end) {
                let taken: Vec<u8> = self.received.drain(..at + end.len()).collect();
                return Ok(Some(String::from_utf8_lossy(&taken).into_owned()));
            }
            if !self.fill()? {
                return match &*self.received {
                    [] => Ok(None),
                    rest => Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        format!("cut off: {:?}", String::from_utf8_lossy(rest)),
                    )),
                };
            }
        }
    }

    /// Reads more; false at the end of the stream, which a reset is too.
    fn fill(&mut self) -> io::Result<bool> {
        let mut chunk = [0; 65536];
        match self.stream.read(&mut chunk) {
            Ok(count) => {
                self.received.extend_from_slice(&chunk[..count]);
                Ok(count > 0)
            }
            Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(false),
            Err(error) => Err(error),
        }
    }
}
