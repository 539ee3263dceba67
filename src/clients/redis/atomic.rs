//! Atomic read-modify-write on one key: commands such as GETDEL, scripts, and transactions on a
//! watched key.
//!
//! A [`Plan`] applies its requests to a [`Draft`], and the result is committed as one [`update`].
//! The total work is limited, because it blocks the key's core.

use std::sync::Arc;

use super::change::{Lookup, Moment};
use super::commands;
use super::lua::Script;
use super::one_key::Effect;
use super::parser::{Args, OwnedArgs};
use super::render::{RedisFormat, Reply};
use super::reply::{Error, OK, Resp, push_array, push_no_array};
use super::scripts;
use crate::clients::update::{self, Shared};
use crate::clock::{Origin, Version};
use crate::commands::change::{Change, Condition, Decide, Made, Present, Unchanged};
use crate::commands::{Action, Found, Outcome};
use crate::server::{Context, Responses};
use crate::store::{Attributes, ValueView};

/// What the requests of one step may copy together, replies included: this, and [`VALUES_MAX`] of the longest values.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// See [`COPIED_BYTES_MAX`].
const VALUES_MAX: usize = 4;

/// What each request counts for besides, whatever comes of it.
const REQUEST_BYTES: usize = 1 << 10;

/// The version of what a key held when WATCH looked at it, if it held anything; nothing before it has.
pub type Seen = Arc<Shared<Option<Option<Version>>>>;

/// What is done to a key.
#[derive(Debug)]
pub enum Work {
    /// A command.
    Command(OwnedArgs),
    /// A script, and what [`scripts::run`] is to be told.
    Script(Script, OwnedArgs),
    /// WATCH: it is looked at.
    Watch(Seen),
    /// EXEC: these commands, if it still holds what was seen.
    Transaction(Option<Version>, Vec<OwnedArgs>),
}

/// Work on one key.
#[derive(Debug)]
pub struct Plan {
    work: Work,
    moment: Moment,
    resp: Resp,
    reply: Shared<Vec<u8>>,
}

impl Decide for Plan {
    fn decide(&self, present: Option<Present<'_>>) -> Result<Made<'static>, Unchanged> {
        let version = present.map(|known| known.version);
        let mut draft = Draft::new(present, self.moment, self.resp);
        let reply = &mut *self.reply.get();
        reply.clear();
        let done = match &self.work {
            Work::Command(args) => draft.request(args.get(), reply),
            Work::Script(script, args) => scripts::run(script, args.get(), &mut draft, reply),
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
            // What was done until then is not done either.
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
    /// Work of this moment, for a client that understands `resp`.
    pub fn new(work: Work, mut moment: Moment, resp: Resp) -> Self {
        moment.has_looked = !matches!(work, Work::Command(_));
        Self {
            work,
            moment,
            resp,
            reply: Shared::default(),
        }
    }

    /// How much memory it takes: the request, and a value that is made of it.
    pub fn weight(&self) -> usize {
        2 * match &self.work {
            Work::Command(args) | Work::Script(_, args) => args.held(),
            Work::Watch(_) => 0,
            Work::Transaction(_, requests) => requests.iter().map(OwnedArgs::held).sum(),
        }
    }
}

/// A key while requests look at it and change it: nothing is written before all are through.
pub struct Draft<'a> {
    /// What it holds.
    present: Option<Present<'a>>,
    /// What it is to hold, once a request has changed it.
    made: Option<Made<'static>>,
    /// How many bytes may still be copied.
    bytes_left: usize,
    moment: Moment,
    resp: Resp,
}

impl<'a> Draft<'a> {
    fn new(present: Option<Present<'a>>, moment: Moment, resp: Resp) -> Self {
        let values = moment.value_bytes_max as usize * VALUES_MAX;
        Self {
            present,
            made: None,
            bytes_left: COPIED_BYTES_MAX + values,
            moment,
            resp,
        }
    }
}

impl Draft<'_> {
    /// What the key holds by now.
    fn present(&self) -> Option<Present<'_>> {
        let Some(made) = &self.made else {
            return self.present;
        };
        let has_expired = made.expires_at.is_some_and(|at| at <= self.moment.now);
        Some(Present {
            // No reply tells it.
            version: Version::ZERO,
            value: made.value.as_deref().filter(|_| !has_expired)?,
            attributes: Attributes::of(&made.attributes),
            expires_at: made.expires_at,
        })
    }

    /// Counts what is copied.
    ///
    /// # Errors
    ///
    /// If it is too much: then nothing of it all is done.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or(0);
        left.map(drop)
            .ok_or_else(|| Error::new("this is too much for one step; nothing of it was done"))
    }

    /// Carries out a command on the key.
    ///
    /// # Errors
    ///
    /// Its own, and for those that cannot be a part of something larger.
    pub fn request(&mut self, args: Args<'_>, reply: &mut Vec<u8>) -> Result<(), Error> {
        self.charge(REQUEST_BYTES)?;
        let before = reply.len();
        let command = commands::find(args.get(0))?;
        let made = match command.part(args, &self.moment)? {
            Effect::Action(action, tells) => self.act(action, tells, args.get(1), reply)?,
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

    /// What an action makes of the key.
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

    fn transaction(&mut self, requests: &[OwnedArgs], reply: &mut Vec<u8>) -> Result<(), Error> {
        push_array(reply, requests.len());
        for args in requests {
            match self.request(args.get(), reply) {
                Ok(()) => {}
                Err(error) if self.bytes_left == 0 => return Err(error),
                Err(error) => error.write(reply),
            }
        }
        Ok(())
    }

    /// Carries out a command for a script, which reads replies in the older form.
    ///
    /// # Errors
    ///
    /// As [`Draft::request`].
    pub fn request_of_script(&mut self, args: Args<'_>) -> Result<Vec<u8>, Error> {
        let mut reply = Vec::new();
        let resp = std::mem::replace(&mut self.resp, Resp::V2);
        let done = self.request(args, &mut reply);
        self.resp = resp;
        done.map(|()| reply)
    }

    /// What the client understands.
    pub fn resp(&self) -> Resp {
        self.resp
    }
}

fn found(present: Present<'_>) -> Outcome<ValueView<'_>> {
    Outcome::Found(Found {
        value: ValueView::Bytes(present.value),
        attributes: None,
        version: present.version,
        // No reply tells it.
        origin: Origin(0),
        expires_at: present.expires_at,
    })
}
