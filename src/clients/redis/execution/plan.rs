//! Atomic read-modify-write on one key: commands such as GETDEL, scripts, and transactions on a
//! watched key.
//!
//! A [`Plan`] applies its requests to a [`Draft`], and the result is committed as one [`update`].
//! The total work is limited, because it blocks the key's core.

use std::sync::Arc;

use super::command::{Combine, Run};
use super::{Command, Effect, Lookup, Table, script};
use crate::clients::redis::lua::Script;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, OK, Resp, push_array, push_no_array};
use crate::clients::redis::time::Moment;
use crate::clients::update::{self, Shared};
use crate::clock::{Origin, Version};
use crate::commands::change::{Change, Condition, Decide, Made, Present, Unchanged};
use crate::commands::{Action, Found, Outcome};
use crate::server::{Context, Responses};
use crate::store::{Attributes, ValueView};

/// A plan may copy this many bytes, replies included, plus [`VALUES_MAX`] maximum-size values.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// See [`COPIED_BYTES_MAX`].
const VALUES_MAX: usize = 4;

/// The fixed cost charged per request, even if it fails.
const REQUEST_BYTES: usize = 1 << 10;

/// The version that WATCH saw: `Some(None)` for a missing key, `None` until WATCH has run.
pub type Seen = Arc<Shared<Option<Option<Version>>>>;

/// The operation that a [`Plan`] runs.
#[derive(Debug)]
pub enum Work {
    /// A command.
    Command(&'static Command, OwnedArgs),
    /// A script and the arguments for [`script::run`].
    Script(Script, OwnedArgs),
    /// WATCH: records the key's version.
    Watch(Seen),
    /// EXEC: runs the commands if the key still has the watched version.
    Transaction(Option<Version>, Vec<(&'static Command, OwnedArgs)>),
}

/// An atomic operation on one key, and its buffered reply.
#[derive(Debug)]
pub struct Plan {
    work: Work,
    table: &'static Table,
    moment: Moment,
    resp: Resp,
    reply: Shared<Vec<u8>>,
}

impl Decide for Plan {
    fn decide(&self, present: Option<Present<'_>>) -> Result<Made<'static>, Unchanged> {
        let version = present.map(|known| known.version);
        let mut draft = Draft {
            present,
            made: None,
            bytes_left: COPIED_BYTES_MAX + self.moment.value_bytes_max as usize * VALUES_MAX,
            moment: self.moment,
            // Scripts read replies in RESP2, whatever their client speaks.
            resp: match self.work {
                Work::Script(..) => Resp::V2,
                _ => self.resp,
            },
        };
        let reply = &mut *self.reply.get();
        reply.clear();
        let done = match &self.work {
            Work::Command(command, args) => draft.request(command, args.get(), reply),
            Work::Script(script, args) => {
                script::run(script, args.get(), self.table, &mut draft, self.resp, reply)
            }
            Work::Watch(seen) => {
                *seen.get() = Some(version);
                reply.extend_from_slice(OK);
                Ok(())
            }
            Work::Transaction(seen, _) if *seen != version => {
                push_no_array(reply, self.resp);
                Ok(())
            }
            Work::Transaction(_, requests) => draft.transaction(requests, reply),
        };
        if let Err(error) = done {
            // Roll back: discard the draft and the partial reply.
            reply.clear();
            error.write(reply);
            return Err(Unchanged::Unmet);
        }
        draft.made.ok_or(Unchanged::Unmet)
    }
}

impl update::Decide for Plan {
    fn reply(
        &self,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        match Error::of(&outcome, false) {
            Some(error) => error.write(&mut responses.bytes),
            None => responses.bytes.extend_from_slice(&self.reply.get()),
        }
    }
}

impl Plan {
    pub fn new(work: Work, table: &'static Table, mut moment: Moment, resp: Resp) -> Self {
        moment.has_looked = !matches!(work, Work::Command(..));
        Self {
            work,
            table,
            moment,
            resp,
            reply: Shared::default(),
        }
    }

    /// Estimated memory use: the request, plus a value built from it.
    pub fn weight(&self) -> usize {
        2 * match &self.work {
            Work::Command(_, args) | Work::Script(_, args) => args.held(),
            Work::Watch(_) => 0,
            Work::Transaction(_, requests) => requests.iter().map(|(_, args)| args.held()).sum(),
        }
    }
}

/// A working copy of a key. Nothing is committed until all requests have run.
pub struct Draft<'a> {
    /// The stored item.
    present: Option<Present<'a>>,
    /// The pending write, if a request has changed the key.
    made: Option<Made<'static>>,
    /// How many bytes may still be copied.
    bytes_left: usize,
    moment: Moment,
    resp: Resp,
}

impl Draft<'_> {
    /// The item as modified so far.
    fn present(&self) -> Option<Present<'_>> {
        let Some(made) = &self.made else {
            return self.present;
        };
        let has_expired = made.expires_at.is_some_and(|at| at <= self.moment.now);
        Some(Present {
            // A placeholder: no reply includes the version.
            version: Version::ZERO,
            value: made.value.as_deref().filter(|_| !has_expired)?,
            attributes: Attributes::of(&made.attributes),
            expires_at: made.expires_at,
        })
    }

    /// Charges `bytes` to the copy budget.
    ///
    /// # Errors
    ///
    /// If the budget is exceeded, which aborts the whole plan.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or(0);
        left.map(drop)
            .ok_or_else(|| Error::new("the script or transaction runs too many commands or copies too much data; nothing was changed"))
    }

    /// Applies a command to the draft and appends its reply.
    ///
    /// # Errors
    ///
    /// If the command fails, exceeds the copy budget, or is not a single-key command.
    pub fn request(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        self.charge(REQUEST_BYTES)?;
        let before = reply.len();
        let effect = command.part(args, &self.moment)?;
        if let Run::OnEachKey(_, Combine::Array) = command.run {
            push_array(reply, 1);
        }
        let made = match effect {
            Effect::Action(action, tells) => self.act(action, tells, command.key(args), reply)?,
            Effect::Decided(decide) => {
                let lookup = Lookup {
                    args,
                    present: self.present(),
                    moment: self.moment,
                    resp: self.resp,
                };
                decide(&lookup, reply)?.map(Made::into_owned)
            }
        };
        let value = made.as_ref().and_then(|made| made.value.as_ref());
        let copied = reply.len() - before + value.map_or(0, |value| value.len());
        self.made = made.or(self.made.take());
        self.charge(copied)
    }

    /// Evaluates an action and appends its reply. Returns the resulting write, if any.
    fn act(
        &self,
        action: Action<'_>,
        tells: Reply,
        key: &[u8],
        reply: &mut Vec<u8>,
    ) -> Result<Option<Made<'static>>, Error> {
        let present = self.present();
        let format = RedisFormat {
            reply: tells,
            resp: self.resp,
        };
        let (condition, change) = match action {
            Action::Get | Action::Lease(_) => {
                let outcome = present.map_or(Outcome::Missing, found);
                format.push(key, outcome, &self.moment, reply);
                return Ok(None);
            }
            Action::Delete => (Condition::Any, Change::Delete),
            Action::Change(condition, change) => (condition, change),
            Action::Put {
                value,
                attributes,
                expires_at,
            } => {
                let put = Change::Put {
                    value,
                    attributes,
                    expires_at,
                };
                (Condition::Any, put)
            }
        };
        let made = change.make(condition, present);
        let outcome = match &made {
            Ok(made) => change.outcome(Version::ZERO, made.number),
            Err(unchanged) => unchanged.outcome(present.map(|known| known.version)),
        };
        if let Some(error) = Error::of(&outcome, false) {
            return Err(error);
        }
        format.push(key, outcome, &self.moment, reply);
        Ok(made.ok().map(Made::into_owned))
    }

    fn transaction(
        &mut self,
        requests: &[(&Command, OwnedArgs)],
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        push_array(reply, requests.len());
        for (command, args) in requests {
            match self.request(command, args.get(), reply) {
                Ok(()) => {}
                // Only an exhausted copy budget aborts. Other errors become replies, as in Redis.
                Err(error) if self.bytes_left == 0 => return Err(error),
                Err(error) => error.write(reply),
            }
        }
        Ok(())
    }
}

fn found(present: Present<'_>) -> Outcome<ValueView<'_>> {
    Outcome::Found(Found {
        value: ValueView::Bytes(present.value),
        attributes: None,
        version: present.version,
        // A placeholder: no reply includes the origin.
        origin: Origin(0),
        expires_at: present.expires_at,
    })
}
