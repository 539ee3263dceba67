//! Talks to one Redis server, across closed connections.

use redis::{Arg, Cmd, InfoDict, Value};

use super::connection::{Address, Connection, Dialer, is_transient};
use super::{command, says, text};
use crate::cli::failure::Failure;
use crate::cli::retry::retrying;
use crate::clock::UnixMs;
use crate::runtime::wall_time;

/// Redis may close the connection on an argument of this size, because its limits can be set to a mebibyte.
pub const LARGE_BYTES: usize = 1_000_000;

/// So many connections break on a large argument before its size counts as the cause.
const BREAKS_MAX: usize = 3;

/// Stands for the reply that Redis sends before it closes, and which the close can overtake.
const TOO_LARGE: &[u8] = b"-ERR Protocol error: invalid bulk length\r\n";

/// What a server tells about itself, and what it lets this user do.
pub struct Greeting {
    /// `None` if it refuses INFO, as some hosted ones do.
    pub info: Option<InfoDict>,
    /// Every user may send HELLO, but servers before Redis 6 lack it.
    hello: Vec<Value>,
    pub has_transactions: bool,
    pub has_field_ttls: bool,
    /// Whether our reads leave its order of eviction alone.
    pub is_untouched: bool,
}

impl Greeting {
    fn of(connection: &mut Connection, address: &Address) -> Result<Self, Failure> {
        let commands = [
            "INFO",
            "HELLO 2",
            "CLIENT NO-TOUCH ON",
            "HTTL",
            "MULTI",
            "EXEC",
        ];
        let mut replies = Vec::new();
        // One by one, so that the reason of a server that turns us away is read before it closes.
        for words in commands {
            let reply = connection.ask(&command(words))?;
            match &reply {
                _ if says(&reply, "max number of clients") => {
                    let message = format!("Redis at {address} has too many clients");
                    return Err(Failure::Unavailable(message));
                }
                Value::ServerError(error)
                    if is_transient(error) || matches!(error.code(), "NOAUTH" | "DENIED") =>
                {
                    return Err(address.unexpected(&reply));
                }
                _ => replies.push(reply),
            }
        }
        Ok(Self {
            info: text(&replies[0]).map(InfoDict::new),
            hello: replies[1].as_sequence().unwrap_or_default().to_vec(),
            is_untouched: replies[2] == Value::Okay,
            has_field_ttls: says(&replies[3], "wrong number of arguments")
                || says(&replies[3], "permission"),
            has_transactions: matches!(replies[5], Value::Array(_)),
        })
    }

    pub fn info(&self, name: &str) -> Option<String> {
        self.info.as_ref()?.get(name)
    }

    fn hello_value(&self, name: &str) -> Option<&Value> {
        let mut pairs = self.hello.as_chunks::<2>().0.iter();
        let pair = pairs.find(|pair| text(&pair[0]) == Some(name))?;
        Some(&pair[1])
    }

    pub fn hello(&self, name: &str) -> Option<&str> {
        text(self.hello_value(name)?)
    }

    /// Valkey has renamed the field of INFO.
    pub fn is_sentinel(&self) -> bool {
        let by_info = self.info("redis_mode").or_else(|| self.info("server_mode"));
        by_info.as_deref().or(self.hello("mode")) == Some("sentinel")
    }

    /// `None` if the server does not tell.
    pub fn is_cluster(&self) -> Option<bool> {
        let by_info = self.info("cluster_enabled").map(|flag| flag == "1");
        by_info.or(self.hello("mode").map(|mode| mode == "cluster"))
    }

    /// Whether the process that sent an `earlier` greeting sent this one. `None` if that is unknown.
    fn is_same_process(&self, earlier: &Self) -> Option<bool> {
        if let (Some(id), Some(earlier)) = (self.info("run_id"), earlier.info("run_id")) {
            return Some(id == earlier);
        }
        // A process numbers its clients in ascending order.
        match (self.hello_value("id"), earlier.hello_value("id")) {
            (Some(Value::Int(id)), Some(Value::Int(earlier))) if id <= earlier => Some(false),
            _ => None,
        }
    }
}

pub struct Session {
    pub address: Address,
    pub greeting: Greeting,
    /// When the commands of the last replies were sent.
    pub asked_at: UnixMs,
    /// How often another process may have taken over. A cursor of SCAN holds only in its own.
    pub unverified_reconnects: usize,
    connection: Option<Connection>,
    database: u32,
}

impl Session {
    /// Fails at once if the server is unreachable.
    pub fn open(dialer: &Dialer, address: &Address) -> Result<Self, Failure> {
        let mut connection = dialer.connect(address)?;
        Ok(Self {
            address: address.clone(),
            greeting: Greeting::of(&mut connection, address)?,
            asked_at: wall_time(),
            unverified_reconnects: 0,
            connection: Some(connection),
            database: 0,
        })
    }

    /// Asks for INFO again, until the server has loaded its data.
    pub fn refresh(&mut self, dialer: &Dialer) -> Result<(), Failure> {
        retrying(|| {
            self.greeting.info = text(&self.ask(dialer, command("INFO"))?).map(InfoDict::new);
            match self.greeting.info("loading").as_deref() {
                Some("1") => Err(Failure::Unavailable(format!(
                    "Redis at {} is still loading its data",
                    self.address
                ))),
                _ => Ok(()),
            }
        })
    }

    /// Changes the database, or returns the server's refusal.
    pub fn select(&mut self, dialer: &Dialer, database: u32) -> Result<Result<(), Value>, Failure> {
        if database != self.database {
            match self.ask(dialer, command(&format!("SELECT {database}")))? {
                Value::Okay => self.database = database,
                refusal => return Ok(Err(refusal)),
            }
        }
        Ok(Ok(()))
    }

    /// Like [`Session::select`], but a refusal is a failure.
    pub fn enter(&mut self, dialer: &Dialer, database: u32) -> Result<(), Failure> {
        let explained = |why| {
            format!(
                "cannot select database {database}: {why}; \
                 allow +select, or name the databases to copy with --namespace"
            )
        };
        let selected = self.select(dialer, database)?;
        selected.map_err(|refusal| match self.address.unexpected(&refusal) {
            Failure::Denied(why) => Failure::Denied(explained(why)),
            failure => Failure::Failed(explained(failure.to_string())),
        })
    }

    pub fn ask(&mut self, dialer: &Dialer, command: Cmd) -> Result<Value, Failure> {
        Ok(self.exchange(dialer, &[command])?.pop().unwrap_or_default())
    }

    /// One reply for each command, errors included. The commands must be harmless to repeat: they are, while the
    /// server is unreachable or busy.
    pub fn exchange(&mut self, dialer: &Dialer, commands: &[Cmd]) -> Result<Vec<Value>, Failure> {
        self.exchange_anew(dialer, || commands)
    }

    /// Like [`Session::exchange`], with commands that are made for each attempt. A command with an argument of
    /// [`LARGE_BYTES`] must go alone: if the server takes new connections and never that argument, all get an error.
    pub fn exchange_anew<C: AsRef<[Cmd]>>(
        &mut self,
        dialer: &Dialer,
        commands: impl Fn() -> C,
    ) -> Result<Vec<Value>, Failure> {
        let mut breaks = 0;
        retrying(|| {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => self.reconnect(dialer)?,
            };
            self.asked_at = wall_time();
            let made = commands();
            let replies = match connection.exchange(made.as_ref()) {
                Err(failure @ Failure::Unavailable(_)) if made.as_ref().iter().any(is_large) => {
                    breaks += 1;
                    return match redis::parse_redis_value(TOO_LARGE) {
                        Ok(reply) if breaks >= BREAKS_MAX => Ok(vec![reply; made.as_ref().len()]),
                        _ => Err(failure),
                    };
                }
                replies => replies?,
            };
            self.connection = Some(connection);
            let is_busy =
                |reply: &&Value| matches!(reply, Value::ServerError(error) if is_transient(error));
            match replies.iter().find(is_busy) {
                Some(reply) => Err(self.address.unexpected(reply)),
                None => Ok(replies),
            }
        })
    }

    fn reconnect(&mut self, dialer: &Dialer) -> Result<Connection, Failure> {
        let address = &self.address;
        let mut connection = dialer.connect(address)?;
        let greeting = Greeting::of(&mut connection, address)?;
        let is_same = greeting.is_same_process(&self.greeting);
        if is_same == Some(false) {
            return Err(Failure::Failed(format!(
                "Redis at {address} restarted or failed over during the copy, \
                 and may have lost keys; run the copy again"
            )));
        }
        if self.database != 0 {
            match connection.ask(command("SELECT").arg(self.database))? {
                Value::Okay => {}
                refusal => return Err(address.unexpected(&refusal)),
            }
        }
        self.unverified_reconnects += usize::from(is_same.is_none());
        self.greeting = greeting;
        Ok(connection)
    }
}

fn is_large(command: &Cmd) -> bool {
    let mut arguments = command.args_iter();
    arguments.any(|it| matches!(it, Arg::Simple(bytes) if bytes.len() >= LARGE_BYTES))
}
