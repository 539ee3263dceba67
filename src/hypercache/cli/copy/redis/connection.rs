//! One connection to a Redis server: TCP, TLS and the login.
//!
//! The `redis` crate only encodes and parses. Its own connections cannot verify a certificate
//! against another name than their address.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ConnectionAddr, ConnectionInfo, Parser, RedisError, ServerError, Value};

use super::command;
use super::tls::Tls;
use crate::auth::text_file;
use crate::cli::access::{Access, first_token};
use crate::cli::failure::Failure;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl Address {
    /// An address that this server gave. Without a host it means the server's own.
    pub fn announced(&self, host: &str, port: u16) -> Self {
        let host = match host {
            "" | "?" => &self.host,
            host => host,
        };
        Self {
            host: host.to_owned(),
            port,
        }
    }

    /// Where this server's MOVED or ASK points.
    pub fn redirected(&self, error: &ServerError) -> Option<Self> {
        let (_slot, target) = error.details()?.split_once(' ')?;
        let (host, port) = target.rsplit_once(':')?;
        Some(self.announced(host.trim_matches(['[', ']']), port.parse().ok()?))
    }

    /// The failure for a reply of this server that is not what was asked for.
    pub fn unexpected(&self, reply: &Value) -> Failure {
        let Value::ServerError(error) = reply else {
            return Failure::Failed(format!("Redis at {self} sent a malformed reply"));
        };
        let message = format!("Redis at {self}: {}", error_text(error));
        match error.code() {
            "NOAUTH" | "WRONGPASS" => Failure::Denied(format!("{message}; see --source-token")),
            "NOPERM" => Failure::Denied(message),
            "MASTERDOWN" => Failure::Failed(format!("{message} Copy from the primary")),
            _ if is_transient(error) => Failure::Unavailable(message),
            _ => Failure::Failed(message),
        }
    }

    fn broken(&self, error: &io::Error) -> Failure {
        match error.get_ref().filter(|inner| inner.is::<rustls::Error>()) {
            Some(why) => Failure::Failed(format!(
                "TLS with Redis at {self} failed: {why}. To trust it, give its CA or its self-signed \
                 certificate with --source-cacert, or skip the check with --insecure. If it wants a client \
                 certificate, see --source-cert and --source-key"
            )),
            None if error.kind() == ErrorKind::WouldBlock => {
                Failure::Unavailable(format!("Redis at {self} did not answer within --timeout"))
            }
            None => Failure::Unavailable(format!("cannot reach Redis at {self}: {error}")),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.host, self.port)
    }
}

pub fn error_text(error: &ServerError) -> String {
    format!("{} {}", error.code(), error.details().unwrap_or_default())
}

/// Whether the same command may succeed later.
pub fn is_transient(error: &ServerError) -> bool {
    match error.code() {
        "LOADING" | "BUSY" | "TRYAGAIN" => true,
        "CLUSTERDOWN" => error.details() != Some("Hash slot not served"),
        _ => false,
    }
}

/// What a file may mean: all of its text or of its bytes but the last line break, or else the first
/// token of a token file.
pub fn passwords_in(file: &[u8]) -> Vec<Vec<u8>> {
    let whole = |bytes: &[u8]| {
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
        bytes.strip_suffix(b"\r").unwrap_or(bytes).to_vec()
    };
    let text = text_file::decode(file).ok().map(|it| whole(it.as_bytes()));
    let token = first_token(file).ok().map(String::into_bytes);
    let mut passwords = Vec::from_iter([Some(whole(file)), text, token].into_iter().flatten());
    passwords.dedup();
    passwords
}

/// Opens connections to the server of the URL, and to the other members of its cluster.
pub struct Dialer {
    pub seed: Address,
    /// The host names that members announce beside their addresses.
    pub host_names: BTreeMap<Address, String>,
    user: Option<String>,
    /// Tried in this order.
    passwords: Vec<Vec<u8>>,
    tls: Option<Tls>,
    timeout: Duration,
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

pub struct Connection {
    address: Address,
    stream: Box<dyn Stream>,
    parser: Parser,
}

impl Dialer {
    /// A password in the URL wins over `passwords`.
    pub fn new(
        url: &ConnectionInfo,
        access: &Access,
        passwords: Vec<Vec<u8>>,
    ) -> Result<Self, Failure> {
        let (host, port, tls) = match url.addr() {
            ConnectionAddr::Tcp(host, port) => (host, port, None),
            ConnectionAddr::TcpTls {
                host,
                port,
                insecure,
                ..
            } => {
                let tls = Tls::new(access, access.verifies_server && !insecure);
                (host, port, Some(tls))
            }
            _ => return Err(Failure::Usage("the Redis source has no host".into())),
        };
        let unusable =
            |error| Failure::Usage(format!("a TLS file of the source cannot be used: {error}"));
        let login = url.redis_settings();
        Ok(Self {
            seed: Address {
                host: host.clone(),
                port: *port,
            },
            host_names: BTreeMap::new(),
            user: login.username().map(str::to_owned),
            passwords: login.password().map_or(passwords, |own| vec![own.into()]),
            tls: tls.transpose().map_err(unusable)?,
            timeout: access.timeout,
        })
    }

    pub fn connect(&self, address: &Address) -> Result<Connection, Failure> {
        let stream = self.stream(address);
        let mut connection = Connection {
            address: address.clone(),
            stream: stream.map_err(|error| address.broken(&error))?,
            parser: Parser::new(),
        };
        let mut refusal = None;
        for password in &self.passwords {
            let mut login = command("AUTH");
            login.arg(&self.user).arg(&password[..]);
            let mut reply = connection.ask(&login)?;
            // Before Redis 6 there are no users.
            if super::says(&reply, "wrong number of arguments") {
                reply = connection.ask(command("AUTH").arg(&password[..]))?;
            }
            refusal = Some(match &reply {
                Value::Okay => return Ok(connection),
                _ if super::says(&reply, "max number of clients") => {
                    Failure::Unavailable(format!("Redis at {address} has too many clients"))
                }
                // The reply is left out: one to an unknown command quotes the password.
                _ => Failure::Denied(format!(
                    "Redis at {address} refuses the user or password, or has none; see --source-token"
                )),
            });
        }
        refusal.map_or(Ok(connection), Err)
    }

    fn stream(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let mut socket = Err(ErrorKind::AddrNotAvailable.into());
        for candidate in (address.host.as_str(), address.port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&candidate, self.timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(socket));
        };
        let mut aliases = vec![self.seed.host.as_str()];
        aliases.extend(self.host_names.get(address).map(String::as_str));
        let stream = tls.start(socket, &address.host, &aliases);
        Ok(Box::new(stream.map_err(io::Error::other)?))
    }
}

impl Connection {
    pub fn ask(&mut self, command: &Cmd) -> Result<Value, Failure> {
        let replies = self.exchange(std::slice::from_ref(command))?;
        Ok(replies.into_iter().next().unwrap_or_default())
    }

    /// One reply for each command, errors included. After a failure the connection is useless.
    pub fn exchange(&mut self, commands: &[Cmd]) -> Result<Vec<Value>, Failure> {
        let mut request = Vec::new();
        for command in commands {
            command.write_packed_command(&mut request);
        }
        let sent = self.stream.write_all(&request);
        let sent = sent.and_then(|()| self.stream.flush());
        sent.map_err(|error| self.address.broken(&error))?;
        let replies = commands
            .iter()
            .map(|_| self.parser.parse_value(&mut self.stream));
        let replies: Result<_, RedisError> = replies.collect();
        replies.map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &RedisError) -> Failure {
        let address = &self.address;
        let cause = error
            .source()
            .and_then(|cause| cause.downcast_ref::<Arc<dyn Error + Send + Sync>>());
        match cause.and_then(|cause| cause.downcast_ref()) {
            Some(error) => address.broken(error),
            None => Failure::Failed(format!(
                "{address} did not answer as Redis does; does it need http:// or rediss://?"
            )),
        }
    }
}
