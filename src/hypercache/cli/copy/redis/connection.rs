//! One connection to a Redis server: TCP, TLS and the login.
//!
//! The `redis` crate only encodes and parses. Its own connections cannot verify a certificate
//! against another name than their address.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ConnectionAddr, ConnectionInfo, Parser, RedisError, ServerError, Value};

use super::command;
use crate::cli::access::Access;
use crate::cli::copy::socket::{self, Stream};
use crate::cli::copy::tls::Tls;
use crate::cli::failure::Failure;

const PASSWORD_HINT: &str = "see --source-token or --destination-token";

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
            "NOAUTH" | "WRONGPASS" => Failure::Denied(format!("{message}; {PASSWORD_HINT}")),
            "NOPERM" => Failure::Denied(message),
            "MASTERDOWN" => Failure::Failed(format!("{message} Copy from the primary")),
            _ if is_transient(error) => Failure::Unavailable(message),
            _ => Failure::Failed(message),
        }
    }

    fn broken(&self, error: &io::Error) -> Failure {
        socket::broken(&format!("Redis at {self}"), error)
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

/// Opens connections to the server of the URL, and to the other members of its cluster.
pub struct Dialer {
    pub seed: Address,
    /// The host names that members announce beside their addresses.
    pub host_names: BTreeMap<Address, String>,
    user: Option<String>,
    /// Tried in this order.
    passwords: Vec<Vec<u8>>,
    /// Those of the options. The primary behind a Sentinel gets them, even if the Sentinel's URL has its own.
    given_passwords: Vec<Vec<u8>>,
    is_behind_sentinel: bool,
    tls: Option<Tls>,
    timeout: Duration,
}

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
            _ => return Err(Failure::Usage("the URL of Redis has no host".into())),
        };
        let login = url.redis_settings();
        Ok(Self {
            seed: Address {
                host: host.clone(),
                port: *port,
            },
            host_names: BTreeMap::new(),
            user: login.username().map(str::to_owned),
            passwords: (login.password()).map_or_else(|| passwords.clone(), |own| vec![own.into()]),
            given_passwords: passwords,
            is_behind_sentinel: false,
            tls: tls.transpose()?,
            timeout: access.timeout,
        })
    }

    /// Replaces the seed, which is a Sentinel, with its primary.
    pub fn turn_to(&mut self, primary: Address) {
        let sentinel = std::mem::replace(&mut self.seed, primary.clone());
        self.host_names.insert(primary, sentinel.host);
        if !self.given_passwords.is_empty() {
            self.passwords = self.given_passwords.clone();
        }
        self.is_behind_sentinel = true;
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
                    "Redis at {address} refuses the user or password, or has none; {PASSWORD_HINT}"
                )),
            });
        }
        match refusal {
            Some(refusal) if !self.does_without_login(&mut connection) => Err(refusal),
            _ => Ok(connection),
        }
    }

    /// Often only one of a Sentinel and its primary has a password.
    fn does_without_login(&self, connection: &mut Connection) -> bool {
        let reply = connection.ask(&command("INFO server"));
        let info = reply.as_ref().ok().and_then(super::text);
        info.is_some_and(|it| self.is_behind_sentinel || it.contains("_mode:sentinel"))
    }

    fn stream(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let mut aliases = vec![self.seed.host.as_str()];
        aliases.extend(self.host_names.get(address).map(String::as_str));
        let address = (address.host.as_str(), address.port);
        socket::connect(address, self.tls.as_ref(), &aliases, self.timeout)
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
