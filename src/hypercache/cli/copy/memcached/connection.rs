//! One connection to memcached: its URL, the login, and the lines of the text protocol.

use std::io::{self, BufRead, BufReader, Read, Write};

use percent_encoding::percent_decode_str;
use ureq::http::Uri;

use crate::cli::access::{self, Access};
use crate::cli::arguments::SourceConnection;
use crate::cli::copy::socket::{self, Stream};
use crate::cli::copy::tls::Tls;
use crate::cli::failure::Failure;
use crate::cli::output::printable;

const PORT: u16 = 11211;

/// A listed key takes up to 750 bytes.
const LINE_BYTES_MAX: u64 = 4096;

pub struct Connection {
    /// For messages.
    pub server: String,
    stream: BufReader<Box<dyn Stream>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Url {
    host: String,
    port: u16,
    has_tls: bool,
    user: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let url: Uri = text.parse().ok()?;
        let (authority, host) = (url.authority()?.as_str(), url.host()?);
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let is_bare = matches!(url.path(), "" | "/") && url.query().is_none();
        let url = Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: match address.strip_prefix(host)? {
                "" => PORT,
                port => port.strip_prefix(':')?.parse().ok()?,
            },
            has_tls: url.scheme_str() == Some("memcacheds"),
            user: decoded(user),
            password: decoded(password),
        };
        (is_bare && !host.is_empty() && !host.contains(',')).then_some(url)
    }
}

impl Connection {
    pub fn open(url: &str, access: Access, options: &SourceConnection) -> Result<Self, Failure> {
        let url = Url::parse(url).ok_or_else(|| {
            Failure::Usage(
                "the memcached source is malformed: expected the URL of one server, \
                 such as memcached://user:password@host:11211"
                    .into(),
            )
        })?;
        let access = access.with_source_tls(options)?;
        let passwords = match url.password {
            Some(password) => vec![password],
            None => access::source_passwords(options)?,
        };
        if url.user.is_some() == passwords.is_empty() {
            return Err(Failure::Usage(
                "a login to memcached needs both a user in its URL, and a password there or in --source-token".into(),
            ));
        }
        let tls = url
            .has_tls
            .then(|| Tls::new(&access, access.verifies_server));
        let server = format!("memcached at {}:{}", url.host, url.port);
        let address = (url.host.as_str(), url.port);
        let stream = socket::connect(address, tls.transpose()?.as_ref(), &[], access.timeout);
        let mut connection = Self {
            stream: BufReader::new(stream.map_err(|error| socket::broken(&server, &error))?),
            server,
        };
        if let Some(user) = url.user {
            connection.log_in(&user, &passwords)?;
        }
        Ok(connection)
    }

    /// The login is a `set`, which a server without logins would store for all its clients to read.
    fn log_in(&mut self, user: &[u8], passwords: &[Vec<u8>]) -> Result<(), Failure> {
        if self.ask(b"version\r\n")?.starts_with(b"VERSION") {
            return Ok(());
        }
        for password in passwords {
            let login = [user, b" ", password].concat();
            let head = format!("set login 0 0 {}\r\n", login.len());
            if self.ask(&[head.as_bytes(), &login, b"\r\n"].concat())? == b"STORED" {
                return Ok(());
            }
        }
        Err(self.denied())
    }

    pub fn send(&mut self, request: &[u8]) -> Result<(), Failure> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(request).and_then(|()| stream.flush());
        sent.map_err(|error| self.broken(&error))
    }

    pub fn ask(&mut self, request: &[u8]) -> Result<Vec<u8>, Failure> {
        self.send(request)?;
        self.line()
    }

    /// Without its line break.
    pub fn line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let read = (self.stream.by_ref().take(LINE_BYTES_MAX)).read_until(b'\n', &mut line);
        read.map_err(|error| self.broken(&error))?;
        if line.pop() != Some(b'\n') {
            return Err(self.cut_off());
        }
        line.pop_if(|last| *last == b'\r');
        Ok(line)
    }

    pub fn value(&mut self, bytes: u64) -> Result<Vec<u8>, Failure> {
        let mut value = Vec::new();
        let read = self.stream.by_ref().take(bytes).read_to_end(&mut value);
        read.map_err(|error| self.broken(&error))?;
        match self.line()?.is_empty() {
            true => Ok(value),
            false => Err(self.cut_off()),
        }
    }

    pub fn unexpected(&self, reply: &[u8], cure: &str) -> Failure {
        let reply: String = printable(reply).chars().take(100).collect();
        Failure::Failed(format!("{} answers \"{reply}\": {cure}", self.server))
    }

    pub fn denied(&self) -> Failure {
        Failure::Denied(format!(
            "{} wants a valid user and password; give them as in memcached://user:password@host, \
             or the password in --source-token",
            self.server
        ))
    }

    fn cut_off(&self) -> Failure {
        Failure::Failed(format!(
            "{} has closed the connection, or does not answer in the text protocol. If it has restarted, run the \
             copy again. With TLS it needs memcacheds://, and with SASL it cannot list its keys",
            self.server
        ))
    }

    /// A listing cannot be resumed, so nothing is tried again.
    fn broken(&self, error: &io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::ConnectionReset => self.cut_off(),
            _ => Failure::Failed(socket::broken(&self.server, error).to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_one_server() {
        let full = Url {
            host: "::1".into(),
            port: 1,
            has_tls: true,
            user: Some(b"ann".into()),
            password: Some(b"p@:".into()),
        };
        assert_eq!(Url::parse("memcacheds://ann:p%40:@[::1]:1/"), Some(full));
        assert_eq!(Url::parse("memcached://host").map(|it| it.port), Some(PORT));
        for rest in [
            "",
            ":1",
            "host:99999",
            "host:x",
            "host/0",
            "a,b",
            "a:1,b:1",
            "host?x",
        ] {
            assert_eq!(Url::parse(&format!("memcached://{rest}")), None, "{rest}");
        }
    }
}
