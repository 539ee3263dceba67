//! `POST /v1/export` and `/v1/import`: whole items, as [records](record), for `hypercache copy`.
//!
//! Unlike a [batch](super::batch), they carry keys of any bytes, several namespaces, and every
//! attribute of an item.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use crate::auth::{Identity, Scope};
use crate::budget::RESPONSES_BYTES_MAX;
use crate::clock::UnixMs;
use crate::collections::{Collection, Kind as CollectionKind};
use crate::commands::{Action, Command, CommandId, Condition, Consistency, Fanout, Outcome};
use crate::http::{Query, Status};
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys::{self, value_in};
use crate::keyspace::record::{self, Record, STRING};
use crate::namespace::{self, Namespace};
use crate::server::{ApiError, ResponseWriter};
use crate::store::ValueView;
use crate::store::{Attributes, ValueIn};
use crate::telemetry::latency::Operation;

/// The limit on the values of an export of several keys. One key can have a value of any size.
const EXPORT_BYTES_MAX: usize = 8 << 20;

/// A larger body is sent from its own buffer. No response has room for it twice.
const COPIED_BYTES_MAX: usize = RESPONSES_BYTES_MAX / 2;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Export,
    /// Stores the items whose keys meet this condition.
    Import(Condition),
}

/// A request with its undecoded body.
#[derive(Debug)]
pub struct Request {
    kind: Kind,
    body: Vec<u8>,
    consistency: Consistency,
    caller: Option<Identity>,
}

/// The command of each record, or why it has none.
pub type Entries = Vec<Result<CommandId, ApiError>>;

#[derive(Default, Serialize)]
struct ImportResponse {
    stored: usize,
    /// The positions of the records whose keys exist.
    existing: Vec<usize>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
struct Failed {
    index: usize,
    status: u16,
    #[serde(flatten)]
    error: ApiError,
}

impl Request {
    pub fn export(body: Vec<u8>, consistency: Consistency, caller: Option<&Identity>) -> Self {
        Self {
            kind: Kind::Export,
            body,
            consistency,
            caller: caller.cloned(),
        }
    }

    /// # Errors
    ///
    /// 400 for an invalid parameter.
    pub fn import(
        query: Option<&[u8]>,
        body: &[u8],
        consistency: Consistency,
        caller: Option<&Identity>,
    ) -> Result<Self, ApiError> {
        let condition = match Query::first(query, b"overwrite").as_deref() {
            None | Some(b"false") => Condition::Absent,
            Some(b"true") => Condition::Any,
            Some(_) => return Err(ApiError::bad_request("overwrite is neither true nor false")),
        };
        let head = URL_SAFE_NO_PAD.decode(Query::first(query, b"head").unwrap_or_default());
        let head =
            head.map_err(|_| ApiError::bad_request("head is not base64url without padding"))?;
        Ok(Self {
            kind: Kind::Import(condition),
            body: [&head, body].concat(),
            consistency,
            caller: caller.cloned(),
        })
    }

    /// The label for latency metrics.
    pub fn operation(&self) -> Operation {
        match self.kind {
            Kind::Export => Operation::BatchGet,
            Kind::Import(_) => Operation::BatchPut,
        }
    }

    /// Estimated memory use: the body, the parts copied to other cores, and the items.
    pub fn weight(&self, items_max: usize) -> usize {
        2 * self.body.len() + record::count_in_body(&self.body, items_max) * ITEM_BYTES
    }

    /// Decodes the body and adds one command per valid record to `fanout`.
    ///
    /// # Errors
    ///
    /// 400 for a malformed body, 413 for more than `items_max` records. No commands are added then.
    pub fn ask(
        &mut self,
        fanout: &mut Fanout,
        items_max: usize,
        now: UnixMs,
    ) -> Result<Entries, ApiError> {
        let body = std::mem::take(&mut self.body);
        let records = record::decode_body(&body, now, items_max.saturating_add(1))
            .map_err(|_| ApiError::bad_request("the body is not a time followed by records"))?;
        if records.len() > items_max {
            return Err(ApiError::too_large(format!(
                "the body has more than {items_max} records; split it"
            )));
        }
        fanout.limit_copies(if records.len() > 1 {
            EXPORT_BYTES_MAX
        } else {
            usize::MAX
        });
        Ok(records
            .iter()
            .map(|record| self.ask_one(record, fanout, now))
            .collect())
    }

    fn ask_one(
        &self,
        record: &Record<'_>,
        fanout: &mut Fanout,
        now: UnixMs,
    ) -> Result<CommandId, ApiError> {
        let scope = match self.kind {
            Kind::Export => Scope::Read,
            Kind::Import(_) => Scope::Write,
        };
        keys::check_right(self.caller.as_ref(), scope, &record.namespace, &record.key)?;
        let key = keys::stored(&record.namespace, &record.key)?;
        let attributes;
        let action = match self.kind {
            Kind::Export => Action::get_whole(),
            Kind::Import(condition) => {
                attributes = stored_attributes(record, now)?;
                let attributes = (!attributes.is_empty()).then(|| ValueIn::Bytes(&attributes));
                Action::put_if(
                    condition,
                    value_in(&record.value),
                    attributes,
                    record.expires_at,
                )
            }
        };
        Ok(fanout.ask(Command::new(&key, action, self.consistency)))
    }

    /// Writes the response; every batch of `fanout` must have returned. `weight` is what the job holds.
    pub fn respond(
        &self,
        entries: Entries,
        weight: usize,
        fanout: &Fanout,
        writer: &mut ResponseWriter<'_>,
    ) {
        if let Kind::Import(_) = self.kind {
            return writer.json(Status::Ok, &imported(entries, fanout));
        }
        match exported(entries, weight, fanout, writer) {
            Ok(body) if body.len() > COPIED_BYTES_MAX => {
                writer.head(Status::Ok, Some(record::MEDIA_TYPE), body.len() as u64, &[]);
                writer.responses.push_body(ValueView::Shared(&body.into()));
            }
            Ok(body) => writer.respond(Status::Ok, record::MEDIA_TYPE, &body, &[]),
            Err(error) if error == ApiError::over_budget() => writer.over_budget(),
            Err(error) => writer.error(&error),
        }
    }
}

/// Checks a record that is to be stored, and returns the attributes of its item.
fn stored_attributes(record: &Record<'_>, now: UnixMs) -> Result<Vec<u8>, ApiError> {
    if record.expires_at.is_some_and(|at| at <= now) {
        return Err(ApiError::bad_request("the item has expired"));
    }
    let attributes = Attributes::checked(&record.attributes)
        .ok_or_else(|| ApiError::bad_request("an attribute is malformed, or of a later release"))?;
    if record.kind == STRING {
        return Ok(attributes.bytes().to_vec());
    }
    let why = match CollectionKind::of_number(record.kind) {
        None => "is not supported",
        Some(kind) => match Collection::parse(kind, &record.value) {
            Some(collection) if collection.is_consistent() => {
                return Ok(attributes.as_collection(record.kind));
            }
            _ => "does not fit the value, which is malformed",
        },
    };
    let kind = record::kind_name(record.kind);
    Err(ApiError::bad_request(format!("the type {kind} {why}")))
}

fn no_outcome() -> ApiError {
    ApiError::internal("the owning core did not answer")
}

fn imported(entries: Entries, fanout: &Fanout) -> ImportResponse {
    let mut response = ImportResponse::default();
    for (index, entry) in entries.into_iter().enumerate() {
        let error = match entry.and_then(|command| fanout.outcome(command).ok_or_else(no_outcome)) {
            Ok((_, Outcome::Stored(_))) => {
                response.stored += 1;
                continue;
            }
            Ok((_, Outcome::Unmet { .. })) => {
                response.existing.push(index);
                continue;
            }
            Ok((_, failed)) => ApiError::of(&failed, true),
            Err(error) => error,
        };
        let status = error.status.code();
        response.failed.push(Failed {
            index,
            status,
            error,
        });
    }
    response
}

/// The records of the keys that exist. Any failure fails the whole export, so a key that is left
/// out is known to be missing.
fn exported(
    entries: Entries,
    weight: usize,
    fanout: &Fanout,
    writer: &ResponseWriter<'_>,
) -> Result<Vec<u8>, ApiError> {
    let too_large = || {
        ApiError::too_large(format!(
            "the values exceed {EXPORT_BYTES_MAX} bytes; ask for fewer keys"
        ))
    };
    let (mut records, mut bytes, is_single) = (Vec::new(), 0, entries.len() == 1);
    // A backup leaves out a single key that is too large, so only several are ever that.
    let refusal = |response_bytes: usize| match is_single {
        true => ApiError::over_budget(),
        false => fanout.refusal(weight + response_bytes).into(),
    };
    for entry in entries {
        let (stored, found) = match fanout.outcome(entry?).ok_or_else(no_outcome)? {
            (_, Outcome::Missing) => continue,
            (stored, Outcome::Found(found)) => (stored, found),
            (_, Outcome::OverRequestLimit) => return Err(too_large()),
            (_, Outcome::OverBudget) => return Err(refusal(fanout.found_bytes())),
            (_, failed) => return Err(ApiError::of(&failed, false)),
        };
        let (name, key) = namespace::split(stored);
        let record = Record {
            kind: found.attributes().collection().unwrap_or(STRING),
            attributes: found.attributes().for_backup().into(),
            value: found.value.bytes().into(),
            expires_at: found.expires_at,
            ..Record::of_key(Namespace::parse(name).unwrap_or_default(), key)
        };
        bytes += record.encoded_len();
        records.push(record);
    }
    if bytes > EXPORT_BYTES_MAX && !is_single {
        return Err(too_large());
    }
    // The body exists twice while it is copied into the response buffer.
    if bytes <= COPIED_BYTES_MAX && !writer.responses.has_room_for(2 * bytes) {
        return Err(refusal(2 * bytes));
    }
    Ok(record::encode_body(writer.context.now, records))
}
