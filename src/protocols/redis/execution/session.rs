//! What a connection remembers between requests.

mod queuing;

use std::borrow::Cow;
use std::rc::Rc;

use super::acknowledged::Acknowledged;
use super::admission::Admission;
use super::array::ArrayRest;
use super::script::Recent;
use super::transaction::{Exec, LastWaiting, Queue, Watched};
use crate::commit_order::Line;
use crate::connected::{Activity, Profile};
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::redis::cluster::Routing;
use crate::redis::cluster::sentinels::KnownPrimary;
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::messaging::{Messaging, Tracking};
use crate::redis::parser::Args;
use crate::redis::render::RedisFormat;
use crate::redis::reply::{Error, Resp};
use crate::server::{Context, Pipeline};

/// A connection's client settings and transaction state.
#[derive(Debug, Default)]
pub struct Session {
    /// The negotiated protocol version.
    pub resp: Resp,
    /// The credentials from AUTH or HELLO, as an HTTP `Authorization` value.
    pub authorization: Option<Box<[u8]>>,
    /// What CLIENT LIST shows of the connection.
    pub profile: Rc<Profile>,
    pub last_command: Option<&'static str>,
    /// How many commands have run.
    pub commands: u64,
    /// The selected database.
    pub database: Namespace,
    /// The requests queued since MULTI.
    pub queue: Option<Box<Queue>>,
    /// The rest of a long array reply.
    pub array: Option<Box<ArrayRest>>,
    /// The transaction that is running.
    pub exec: Option<Box<Exec>>,
    /// Whether a request of the current pipeline was refused because the node is joining.
    pub is_loading: bool,
    /// How many [queries](super::query) the connection has made.
    pub queries: u64,
    /// Only while the connection gets pushes.
    pub messaging: Option<Box<Messaging>>,
    /// Keeps the messages of its PUBLISH requests in order.
    pub messages: Line,
    /// How many owners have its writes.
    pub acknowledged: Acknowledged,
    /// The keys named by WATCH.
    pub watched: Watched,
    /// Whether a WATCH that Redis would take was refused, so that the next transaction lacks its guard.
    pub has_refused_watch: bool,
    /// The scripts that the client has run lately.
    pub scripts: Recent,
    pub last_waiting: LastWaiting,
    /// Only for a client of Sentinel.
    pub primary: Option<Box<KnownPrimary>>,
    /// `HYPERCACHE_SENTINEL_ANONYMOUS`
    pub has_open_discovery: bool,
    /// Only on a cluster port.
    pub routing: Option<Routing>,
    pub admission: Admission,
}

impl Session {
    /// The stored form of a key in the selected database.
    ///
    /// # Errors
    ///
    /// If the key is empty or too long.
    #[inline(always)]
    pub fn stored<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        Ok(keys::stored(&self.database, key)?)
    }

    /// The server's mode, as HELLO and INFO name it.
    pub fn mode(&self) -> &'static str {
        match self.routing {
            Some(_) => "cluster",
            None => "standalone",
        }
    }

    /// `None` while CLIENT TRACKING is off.
    pub fn tracking_mut(&mut self) -> Option<&mut Tracking> {
        self.messaging.as_mut()?.tracking.as_mut()
    }

    /// Where the running request's scripts note what they read.
    #[inline]
    pub fn script_reads(&self) -> ScriptReads {
        let tracking = self.messaging.as_ref().and_then(|it| it.tracking.as_ref());
        tracking
            .and_then(Tracking::script_reads)
            .unwrap_or_default()
    }

    /// Whether the client may cache what the running command or transaction reads.
    #[inline]
    pub fn is_tracked(&self) -> bool {
        let tracking = self.messaging.as_ref().and_then(|it| it.tracking.as_ref());
        tracking.is_some_and(|tracking| tracking.is_tracked)
    }

    /// Replies `LOADING` if the node is joining, or was when this pipeline began; returns whether it
    /// did. As the rest of the pipeline is refused too, the client may send all of it again.
    #[inline]
    pub fn refuses_while_loading(
        &mut self,
        context: &Context<'_>,
        pipeline: &mut Pipeline<RedisFormat>,
    ) -> bool {
        self.is_loading |= !context.view.joined();
        if self.is_loading {
            Error::joining().answer_with_code(&mut pipeline.responses);
        }
        self.is_loading
    }

    /// Replies with an error. Inside MULTI, this also makes EXEC abort.
    #[cold]
    pub fn refuse(&mut self, error: &Error, pipeline: &mut Pipeline<RedisFormat>) {
        if let Some(queue) = &mut self.queue {
            queue.is_refused = true;
        }
        error.answer(&mut pipeline.responses);
    }

    /// Like [`Session::refuse`], for a request that may be a WATCH or an EXEC.
    #[cold]
    pub fn refuse_request(
        &mut self,
        args: Args<'_>,
        error: &Error,
        pipeline: &mut Pipeline<RedisFormat>,
    ) {
        let is = |name: &[u8]| args.get(0).eq_ignore_ascii_case(name);
        if is(b"exec") && self.queue.is_some() {
            self.discard();
            return error.aborting_exec().answer(&mut pipeline.responses);
        }
        // Redis refuses a WATCH only without keys or rights, and keeps nothing of it.
        let is_valid = args.len() > 1 && !error.is_forbidden() && !error.is_unauthorized();
        self.has_refused_watch |= is(b"watch") && is_valid && self.queue.is_none();
        self.refuse(error, pipeline);
    }

    /// Returns to the state of a new connection, which is still the same one to an operator.
    pub fn reset(&mut self) {
        self.profile.labels.borrow_mut().name = Vec::new();
        *self = Self {
            profile: Rc::clone(&self.profile),
            last_command: self.last_command,
            commands: self.commands,
            routing: self.routing.take(),
            has_open_discovery: self.has_open_discovery,
            ..Self::default()
        };
    }

    /// Whether it may use Sentinel although it has not logged in.
    #[inline]
    pub fn discovers_anonymously(&self) -> bool {
        self.has_open_discovery && self.authorization.is_none()
    }

    /// Updates the profile.
    #[inline]
    pub fn publish(&self) {
        self.profile.activity.set(Some(Activity {
            database: self.database.name().parse().unwrap_or(0),
            resp: self.resp.number() as u8,
            queued: self.queue.as_ref().map(|it| it.requests.count() as u32),
            last_command: self.last_command,
            commands: self.commands,
        }));
    }

    #[inline]
    pub fn held(&self) -> usize {
        let told = self.profile.labels.borrow().held()
            + self.authorization.as_ref().map_or(0, |shown| shown.len());
        told + self.array.as_ref().map_or(0, |array| array.held())
            + self.queue.as_ref().map_or(0, |queue| queue.requests.held())
            + self.messaging.as_ref().map_or(0, |it| it.held())
            + self.watched.len() * ITEM_BYTES
            + self.exec.as_ref().map_or(0, |exec| exec.held())
    }
}
