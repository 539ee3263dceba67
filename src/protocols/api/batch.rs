//! Many keys in one request: `/v1/cache/batch/{get,put,delete}`.
//!
//! There is one result for each item, in the same order. A malformed item gets an error of its own and
//! does not fail the others, unless the batch is [atomic](super::atomic_batch). Sizes are bounded: at most
//! `HYPERCACHE_BATCH_LIMIT` items, and a response over [`RESPONSE_BYTES_MAX`] is refused with 413
//! rather than built.

use super::atomic_batch::{self, AtomicBatch};
use super::batch_body::{Body, Fields};
use super::json::{Text, parse};
use super::key_requests::{expiry, put_action};
use super::{members, tags};
use crate::auth::{Identity, Scope};
use crate::budget::{OverBudget, SMALL_BYTES_MAX};
use crate::clock::UnixMs;
use crate::commands::Consistency;
use crate::commands::{Action, Command, CommandId, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::http::Status;
use crate::keyspace::batch::{COPIES_BYTES_MAX, ITEM_BYTES, Kind, RESPONSE_BYTES_MAX};
use crate::keyspace::keys::{check_right, stored, value_in};
use crate::namespace::{self, Namespace};
use crate::server::owners::OwnerIds;
use crate::server::pipeline::PIPELINE_BYTES_KEPT;
use crate::server::response::{push_text, to_json};
use crate::server::{ApiError, Context, ResponseWriter};
use crate::store::NewAttributes;

/// A batch request with its unparsed body.
#[derive(Debug)]
pub struct Request {
    pub kind: Kind,
    namespace: Namespace,
    body: Vec<u8>,
    /// Known once the body is parsed.
    pub is_atomic: bool,
    pub consistency: Consistency,
    /// The caller, if its access is restricted to some keys.
    caller: Option<Identity>,
}

/// One item of a batch, while other cores work on it.
#[derive(Debug)]
pub enum Entry {
    /// Submitted: the outcome will be in the fanout.
    Asked {
        /// The command's id in the fanout.
        command: CommandId,
        hash: KeyHash,
        /// The length of the value, for a put.
        bytes: usize,
    },
    /// Rejected without running a command.
    Refused {
        /// The key as the client sent it.
        key: String,
        /// Why the item was rejected.
        error: Box<ApiError>,
    },
}

impl Request {
    pub fn new(kind: Kind, namespace: Namespace, body: Vec<u8>, consistency: Consistency) -> Self {
        Self {
            kind,
            namespace,
            body,
            is_atomic: false,
            consistency,
            caller: None,
        }
    }

    /// Sets the caller. Items whose keys it may not access are rejected.
    #[must_use]
    pub fn of(self, caller: Option<&Identity>) -> Self {
        // A caller without partial rights is already authorized for all keys.
        let caller = caller.filter(|caller| !caller.partial.is_empty());
        Self {
            caller: caller.cloned(),
            ..self
        }
    }

    pub fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// Estimated memory use: the body, the parts copied to other cores, and the items.
    pub fn weight(&self, items_max: usize) -> usize {
        // A comma comes between any two items.
        let items = items_max.min(memchr::memchr_iter(b',', &self.body).count() + 1);
        2 * self.body.len() + items * ITEM_BYTES
    }

    /// Parses the body and adds one command per valid item to `fanout`.
    ///
    /// # Errors
    ///
    /// 400 for a malformed body, 413 for more than `items_max` items. No commands are added then.
    pub fn ask(
        &mut self,
        fanout: &mut Fanout,
        items_max: usize,
        now: UnixMs,
    ) -> Result<Vec<Entry>, ApiError> {
        let mut text = std::mem::take(&mut self.body);
        fanout.limit_copies(COPIES_BYTES_MAX);
        let expected = match self.kind {
            Kind::Put => "{\"items\":[{\"key\",\"value\",…}]}",
            Kind::Get | Kind::Delete => "{\"keys\":[…]}",
        };
        if self.kind == Kind::Put {
            let body: Body<'_, Fields<'_>> = parse(&mut text, items_max, expected)?;
            self.admit(&body, items_max)?;
            let shared = body.rest.resolved(&self.namespace);
            let put = |item: Fields<'_>| {
                let key = item.key();
                let entry = shared.as_ref().map_err(Clone::clone).and_then(|shared| {
                    let item = item.resolved(&self.namespace)?.with_defaults(shared);
                    self.put(&item, now, fanout)
                });
                // An error about the key comes before one about the rest of the item.
                entry.unwrap_or_else(|error| self.one(key, 0, Err(error), fanout))
            };
            return Ok(body.list.into_iter().map(put).collect());
        }
        let body: Body<'_, Text<'_>> = parse(&mut text, items_max, expected)?;
        self.admit(&body, items_max)?;
        body.rest.check_for_keys(self.kind, &self.namespace)?;
        let action = || match self.kind {
            Kind::Get => Action::Get,
            _ => Action::Delete,
        };
        let ask = |Text(key)| self.one(key, 0, Ok(action()), fanout);
        Ok(body.list.into_iter().map(ask).collect())
    }

    fn admit<T>(&mut self, body: &Body<'_, T>, items_max: usize) -> Result<(), ApiError> {
        self.is_atomic = body.is_atomic;
        match (body.is_atomic, self.kind) {
            (false, _) => bound(body.list.len(), items_max),
            (true, Kind::Get) => Err(ApiError::bad_request(
                "only a put or a delete can be atomic",
            )),
            (true, _) => bound(body.list.len(), items_max.min(atomic_batch::ITEMS_MAX)),
        }
    }

    fn put(&self, item: &Fields<'_>, now: UnixMs, fanout: &mut Fanout) -> Result<Entry, ApiError> {
        let value = item.value()?;
        let attributes = match item.keeps() {
            true => NewAttributes::default().kept(),
            false => NewAttributes::default(),
        };
        let attributes = tags::with_list(attributes, &self.namespace, item.tags())?;
        let condition = item.condition()?;
        let expires_at = expiry(item.ttl_ms()?, now);
        let put = put_action(condition, value_in(&value), attributes.to_put(), expires_at);
        Ok(self.one(item.key(), value.len(), Ok(put), fanout))
    }

    /// Adds the command of one item to `fanout`, or refuses the item.
    fn one(
        &self,
        key: &str,
        bytes: usize,
        action: Result<Action<'_>, ApiError>,
        fanout: &mut Fanout,
    ) -> Entry {
        let scope = match self.kind {
            Kind::Get => Scope::Read,
            Kind::Put | Kind::Delete => Scope::Write,
        };
        let asked = check_right(self.caller.as_ref(), scope, &self.namespace, key.as_bytes())
            .and_then(|()| stored(&self.namespace, key.as_bytes()))
            .and_then(|key| {
                let command = Command::new(&key, action?, self.consistency);
                Ok((command.hash, fanout.ask(command)))
            });
        match asked {
            Ok((hash, command)) => Entry::Asked {
                command,
                hash,
                bytes,
            },
            Err(error) => Entry::Refused {
                key: key.to_owned(),
                error: Box::new(error),
            },
        }
    }

    /// Writes the response; every batch of `fanout` must have returned. `weight` is what the job holds.
    pub fn respond(
        &self,
        entries: &[Entry],
        weight: usize,
        fanout: &Fanout,
        writer: &mut ResponseWriter<'_>,
    ) {
        // A larger body grows as its memory is counted.
        let likely_bytes = entries.len() * ITEM_BYTES + 2 * fanout.found_bytes();
        let mut body = Vec::with_capacity(64 + likely_bytes.min(PIPELINE_BYTES_KEPT));
        match self.results(entries, weight, fanout, writer, &mut body) {
            Ok(()) => writer.respond(Status::Ok, "application/json", &body, &[]),
            Err(mut error) => {
                writer.responses.over_budget += u64::from(error == ApiError::over_budget());
                // The items have run, although their results cannot be sent.
                if self.kind != Kind::Get {
                    error = error.maybe_applied();
                }
                writer.error(&error);
            }
        }
    }

    /// Writes the response to an atomic batch that is committed. It has no versions, because other transactions may share its own.
    pub fn respond_to_atomic(
        &self,
        entries: &[Entry],
        batch: &AtomicBatch,
        writer: &mut ResponseWriter<'_>,
    ) {
        let mut out = b"{\"results\":[".to_vec();
        for (index, (entry, write)) in entries.iter().zip(&batch.writes).enumerate() {
            out.extend((index > 0).then_some(b','));
            self.begin(namespace::split(&write.key).1, true, &mut out);
            if let (Entry::Asked { bytes, .. }, Kind::Put) = (entry, self.kind) {
                members::number(&mut out, "bytes", *bytes as u64);
            }
            members::owners(
                &mut out,
                OwnerIds::of_hash(writer.context.view, KeyHash::of(&write.key)),
            );
            out.push(b'}');
        }
        end_results(&mut out, writer.context);
        writer.respond(Status::Ok, "application/json", &out, &[]);
    }

    fn results(
        &self,
        entries: &[Entry],
        weight: usize,
        fanout: &Fanout,
        writer: &ResponseWriter<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ApiError> {
        // Whether a retry can help depends on the whole response, which has at least the values that were found.
        let refusal =
            |written: usize| fanout.refusal(weight + 2 * written.max(fanout.found_bytes()));
        out.extend_from_slice(b"{\"results\":[");
        for (index, entry) in entries.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            self.result(entry, fanout, writer.context, refusal, out)?;
            out.push(b'}');
            if out.len() > RESPONSE_BYTES_MAX {
                return Err(response_too_large());
            }
            // The body exists twice while it is copied into the response buffer. Only a large one counts so.
            let copies = if out.len() > SMALL_BYTES_MAX { 2 } else { 1 };
            if !writer.responses.has_room_for(copies * out.len()) {
                return Err(refusal(out.len()).into());
            }
        }
        end_results(out, writer.context);
        Ok(())
    }

    /// Appends the result of one item, without its closing brace. An error fails the whole batch.
    fn result(
        &self,
        entry: &Entry,
        fanout: &Fanout,
        context: &Context<'_>,
        refusal: impl Fn(usize) -> OverBudget,
        out: &mut Vec<u8>,
    ) -> Result<(), ApiError> {
        let (command, hash, bytes) = match entry {
            Entry::Asked {
                command,
                hash,
                bytes,
            } => (*command, *hash, *bytes),
            Entry::Refused { key, error } => return self.failed(key.as_bytes(), error, out),
        };
        let (stored, outcome) = fanout
            .outcome(command)
            .ok_or_else(|| ApiError::internal("the owning core did not answer"))?;
        let (key, owners) = (
            namespace::split(stored).1,
            OwnerIds::of_hash(context.view, hash),
        );
        match outcome {
            Outcome::Missing => self.begin(key, false, out),
            Outcome::Found(found) if found.is_collection() => {
                self.failed(key, &ApiError::of(&Outcome::WrongType, false), out)?;
            }
            Outcome::Found(found) => {
                self.begin(key, true, out);
                members::item(out, &found, context);
                members::owners(out, owners);
            }
            Outcome::Stored(version) => {
                self.begin(key, true, out);
                members::number(out, "bytes", bytes as u64);
                members::owners(out, owners);
                members::number(out, "version", version.get());
            }
            Outcome::Deleted(_) => {
                self.begin(key, true, out);
                members::owners(out, owners);
            }
            Outcome::OverRequestLimit => return Err(response_too_large()),
            Outcome::OverBudget => return Err(refusal(out.len()).into()),
            _ => self.failed(key, &ApiError::of(&outcome, self.kind != Kind::Get), out)?,
        }
        if let Outcome::Unmet {
            present: Some(version),
        } = outcome
        {
            members::number(out, "version", version.get());
        }
        Ok(())
    }

    fn begin(&self, key: &[u8], success: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"key\":");
        push_text(out, key);
        match self.kind {
            Kind::Get => members::name(out, "found"),
            Kind::Put => members::name(out, "stored"),
            Kind::Delete => members::name(out, "deleted"),
        }
        match success {
            true => out.extend_from_slice(b"true"),
            false => out.extend_from_slice(b"false"),
        }
    }

    fn failed(&self, key: &[u8], error: &ApiError, out: &mut Vec<u8>) -> Result<(), ApiError> {
        self.begin(key, false, out);
        members::text(out, "error", &error.message);
        members::text(out, "code", error.code);
        if let Some(outcome) = &error.outcome {
            members::name(out, "outcome");
            to_json(out, outcome)?;
        }
        Ok(())
    }
}

/// The transaction of the commands that [`Request::ask`] has added.
///
/// # Errors
///
/// That of the first item which was refused.
pub fn as_one(entries: &[Entry], fanout: &Fanout) -> Result<AtomicBatch, ApiError> {
    let mut batch = AtomicBatch::default();
    for entry in entries {
        match entry {
            Entry::Asked { command, .. } => fanout
                .command(*command)
                .into_iter()
                .for_each(|it| batch.add(it)),
            Entry::Refused { key, error } => {
                return Err(atomic_batch::of_item(key.as_bytes(), (**error).clone()));
            }
        }
    }
    Ok(batch)
}

fn end_results(out: &mut Vec<u8>, context: &Context<'_>) {
    out.push(b']');
    members::text(out, "node", &context.settings.node_id);
    out.push(b'}');
}

fn bound(items: usize, items_max: usize) -> Result<(), ApiError> {
    if items > items_max {
        return Err(ApiError::too_large(format!(
            "the batch has {items} items, but the limit is {items_max}; split it"
        )));
    }
    Ok(())
}

fn response_too_large() -> ApiError {
    ApiError::too_large(format!(
        "the answer would exceed {RESPONSE_BYTES_MAX} bytes; ask for fewer keys at once"
    ))
}
