//! Reads the items of listed keys from an HTTP server.

use std::borrow::Cow;
use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::json;

use super::feed::{BATCH_BYTES_MAX, BATCH_KEYS_MAX};
use super::report::{Reason, Report};
use super::sample::Sample;
use super::{Item, RESPELLED};
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::listing::Key;
use crate::cli::retry::retrying;
use crate::cli::server::{Generation, Response, Server, cache_path, key_path};
use crate::clients::keyspace::record::{self, Record};
use crate::clock::UnixMs;
use crate::runtime::wall_time;
use crate::store::NewAttributes;

/// Few, because the size of the values is not known yet.
const FIRST_KEYS: usize = 8;

/// Enough to meet the only owner among 12 nodes, if each connection reaches one at random.
const CONNECTIONS_MAX: usize = 200;

/// Applications may have deleted so many of the keys that the Go server has listed.
const VANISHED_PERCENT_MAX: usize = 10;

const NO_OWNER: &str = "only its owners know its TTL, and this address of the Go server leads to none that has it; \
    copy from a Service or load balancer of all nodes, or from each node in turn";

const RISK: &str = "reading one expired key makes the Go server delete every key, and it lists expired keys \
    like live ones, so this copy can empty its source; the longer it takes, the more keys expire";

const VANISHED: &str = "keys have vanished since the Go server listed them; unless they were deleted, \
    they had expired, and it may have deleted live keys with them";

#[derive(Clone)]
pub struct Fetcher<'a> {
    server: &'a Server,
    generation: Generation,
    consistency: &'a str,
    decodes: bool,
    /// Of the keys that the Go server has listed, and then given out or lost.
    sample: &'a Sample,
    report: &'a Report,
    /// How many keys the next request asks for. It adapts to the size of the values.
    keys_at_once: usize,
    /// How many connections are tried to meet a key's owner.
    connections_max: usize,
    /// Whether the Go server has lost a key of the last request.
    has_vanished: bool,
}

/// The server will not answer for so many keys at once, and says why.
struct TooLarge(String);

#[derive(Deserialize)]
struct BatchResponse {
    results: Vec<Envelope>,
    #[serde(default)]
    node: String,
}

/// An item in JSON.
#[derive(Deserialize)]
struct Envelope {
    found: Option<bool>,
    #[serde(default)]
    value: String,
    ttl_ms: Option<u64>,
    expires_at: Option<String>,
    version: Option<u64>,
    error: Option<String>,
    owners: Option<Vec<String>>,
    /// Whether the node that answered a batch is no owner.
    #[serde(skip)]
    is_forwarded: bool,
}

impl<'a> Fetcher<'a> {
    pub fn new(
        server: &'a Server,
        generation: Generation,
        consistency: &'a str,
        decodes: bool,
        sample: &'a Sample,
        report: &'a Report,
    ) -> Self {
        if generation == Generation::Go {
            report.warn(RISK);
        }
        if generation == Generation::Namespaces {
            report.doubt(
                "this release of the source does not give out tags, memcached flags, keep=true and \
                 stale periods, so the copy lacks them; upgrade it in place first if its values have any",
            );
        }
        Self {
            server,
            generation,
            consistency,
            decodes,
            sample,
            report,
            keys_at_once: FIRST_KEYS,
            connections_max: CONNECTIONS_MAX,
            has_vanished: false,
        }
    }

    /// Hands the items to `write`, some at a time, and reports the keys that have none.
    pub fn fetch(
        &mut self,
        mut keys: &[Key],
        write: &dyn Fn(Vec<Item>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while !keys.is_empty() {
            let (some, rest) = keys.split_at(self.keys_at_once.min(keys.len()));
            let fetched = match self.generation {
                Generation::Transfer => self.export(some)?,
                Generation::Plain | Generation::Namespaces => self.get_batches(some)?,
                Generation::Go => self.get_from_owners(some)?,
            };
            match (fetched, some) {
                (Ok(items), _) => {
                    self.adapt(some.len(), items.iter().map(Item::encoded_len).sum());
                    write(items)?;
                    if self.has_vanished {
                        self.check_not_emptied()?;
                    }
                }
                (Err(TooLarge(why)), [key]) => {
                    self.report
                        .skip(&key.namespace, &key.bytes, Reason::Unreadable, &why)?;
                }
                (Err(_), _) => {
                    self.keys_at_once = some.len() / 2;
                    continue;
                }
            }
            keys = rest;
        }
        Ok(())
    }

    /// Fails if the Go server has lost many of the keys that it listed.
    pub fn check_not_emptied(&self) -> Result<(), Failure> {
        let lists = |name: &str| go_server::lists(self.server, name);
        let (missing, checked) = self.sample.count_missing(lists)?;
        let is_one_delete = missing == 1 && checked > 1;
        if is_one_delete || missing * 100 <= checked * VANISHED_PERCENT_MAX {
            return Ok(());
        }
        Err(Failure::Emptied(format!(
            "{} has lost {missing} of {checked} sampled keys since it listed them. Unless they were deleted, \
             a read of an expired key has made it delete live ones. Keep what was copied: \
             another copy cannot bring those back, even if it exits with 0",
            self.server.url()
        )))
    }

    fn adapt(&mut self, keys: usize, bytes: usize) {
        let fitting = keys * BATCH_BYTES_MAX / bytes.max(1);
        self.keys_at_once = fitting.clamp(1, BATCH_KEYS_MAX.min(2 * self.keys_at_once));
    }

    fn report_missing(&self, keys: &[Key], items: &[Item]) -> Result<(), Failure> {
        if keys.len() == items.len() {
            return Ok(());
        }
        let found = BTreeSet::from_iter(items.iter().map(|item| (&item.namespace, &*item.key)));
        let mut missing = keys
            .iter()
            .filter(|key| !found.contains(&(&key.namespace, &key.bytes)));
        missing.try_for_each(|key| {
            self.report
                .skip(&key.namespace, &key.bytes, Reason::Expired, "")
        })
    }

    fn send(
        &self,
        method: &str,
        target: &str,
        media_type: &str,
        body: &[u8],
    ) -> Result<Response, Failure> {
        let describes = if body.is_empty() {
            "Accept"
        } else {
            "Content-Type"
        };
        let mut headers = vec![
            ("X-Cache-Consistency", self.consistency.as_bytes()),
            (describes, media_type.as_bytes()),
        ];
        // A Service leads the next connection to another node.
        headers
            .extend((self.generation == Generation::Go).then_some(("Connection", &b"close"[..])));
        self.server.send_retrying(method, target, &headers, body)
    }

    fn export(&self, keys: &[Key]) -> Result<Result<Vec<Item>, TooLarge>, Failure> {
        let records = keys
            .iter()
            .map(|key| Record::of_key(key.namespace, &key.bytes));
        let body = record::encode_body(wall_time(), records);
        let response = self.send("POST", "/v1/export", record::MEDIA_TYPE, &body)?;
        if response.status == 413 {
            return Ok(Err(TooLarge(response.message())));
        }
        let response = response.ok()?;
        let records = record::decode_body(&response.body, wall_time(), usize::MAX);
        let records = records.map_err(|_| response.malformed())?;
        let items = Vec::from_iter(records.into_iter().map(Record::into_owned));
        self.report_missing(keys, &items)?;
        Ok(Ok(items))
    }

    /// A Go node reports a million times the TTL of a key that it does not own, or none if that overflows.
    /// It also calls such a key missing whenever it cannot ask an owner.
    fn get_from_owners(&mut self, keys: &[Key]) -> Result<Result<Vec<Item>, TooLarge>, Failure> {
        let (mut items, mut answered, mut open) = (Vec::new(), Vec::new(), keys.to_vec());
        for round in 1..=self.connections_max {
            let envelopes = match retrying(|| self.get_batch(&open))? {
                Ok(envelopes) => envelopes,
                Err(too_large) => return Ok(Err(too_large)),
            };
            let received = wall_time();
            for (key, envelope) in std::mem::take(&mut open).into_iter().zip(envelopes) {
                let name = String::from_utf8_lossy(&key.bytes);
                let is_open = match &envelope {
                    Some(envelope) => envelope.is_forwarded,
                    // A listing scans all keys, so it is asked ever less often.
                    None => !round.is_power_of_two() || go_server::lists(self.server, &name)?,
                };
                if is_open {
                    open.push(key);
                    continue;
                }
                let item = self.complete(&key, envelope, received)?;
                let expires_at = item.as_ref().and_then(|item| item.expires_at);
                self.sample.add(&key.bytes, || name.into(), expires_at);
                items.extend(item);
                answered.push(key);
            }
            if open.is_empty() {
                break;
            }
        }
        for key in open {
            self.connections_max = 1;
            self.report
                .skip(&key.namespace, &key.bytes, Reason::Unreadable, NO_OWNER)?;
        }
        self.has_vanished = items.len() < answered.len();
        if self.has_vanished {
            self.report.warn(VANISHED);
        }
        self.report_missing(&answered, &items)?;
        for item in items.iter_mut().filter(|_| self.decodes) {
            if let Cow::Owned(key) = go_server::key_of(&item.key) {
                self.report.warn(RESPELLED);
                item.key = key.into();
            }
        }
        Ok(Ok(items))
    }

    /// Reads from a server that has no `/v1/export`.
    fn get_batches(&self, keys: &[Key]) -> Result<Result<Vec<Item>, TooLarge>, Failure> {
        let mut items = Vec::with_capacity(keys.len());
        let is_text = |key: &Key| std::str::from_utf8(&key.bytes).is_ok();
        // A batch is JSON, and has one namespace.
        for group in keys
            .chunk_by(|one, next| one.namespace == next.namespace && is_text(one) && is_text(next))
        {
            let envelopes = match group {
                [key] => vec![self.get(key)?],
                _ => match retrying(|| self.get_batch(group))? {
                    Ok(envelopes) => envelopes,
                    Err(too_large) => return Ok(Err(too_large)),
                },
            };
            let received = wall_time();
            for (key, envelope) in group.iter().zip(envelopes) {
                items.extend(self.complete(key, envelope, received)?);
            }
        }
        self.report_missing(keys, &items)?;
        Ok(Ok(items))
    }

    fn get_batch(&self, keys: &[Key]) -> Result<Result<Vec<Option<Envelope>>, TooLarge>, Failure> {
        let texts = Vec::from_iter(keys.iter().map(|key| String::from_utf8_lossy(&key.bytes)));
        let target = format!("{}/batch/get", cache_path(&keys[0].namespace));
        let body = json!({"keys": texts}).to_string();
        let response = self.send("POST", &target, "application/json", body.as_bytes())?;
        if response.status == 413 {
            return Ok(Err(TooLarge(response.message())));
        }
        let malformed = response.malformed();
        let BatchResponse { mut results, node } = response.json()?;
        if results.len() != keys.len() {
            return Err(malformed);
        }
        if let Some(error) = results.iter().find_map(|result| result.error.as_ref()) {
            return Err(Failure::Unavailable(format!(
                "{}: {error}",
                self.server.url()
            )));
        }
        for result in &mut results {
            result.is_forwarded = result.owners.as_ref().is_some_and(|it| !it.contains(&node));
        }
        let if_found = |result: Envelope| (result.found == Some(true)).then_some(result);
        Ok(Ok(results.into_iter().map(if_found).collect()))
    }

    fn get(&self, key: &Key) -> Result<Option<Envelope>, Failure> {
        match self.send(
            "GET",
            &key_path(&key.namespace, &key.bytes),
            "application/json",
            &[],
        )? {
            response if response.status == 404 => Ok(None),
            response => response.json().map(Some),
        }
    }

    /// Makes an item of an envelope, with what only a HEAD tells.
    fn complete(
        &self,
        key: &Key,
        mut envelope: Option<Envelope>,
        mut received: UnixMs,
    ) -> Result<Option<Item>, Failure> {
        /// A key that changes faster than it can be read twice keeps its latest content type.
        const REREADS_MAX: usize = 3;
        let mut attributes = NewAttributes::default();
        for _ in 0..REREADS_MAX {
            let Some(known) = envelope
                .as_ref()
                .filter(|_| self.generation == Generation::Namespaces)
            else {
                break;
            };
            let head = self.send("HEAD", &key_path(&key.namespace, &key.bytes), "*/*", &[])?;
            if head.status == 404 {
                return Ok(None);
            }
            let head = head.ok()?;
            attributes = described(&head);
            if head.header("X-Cache-Version")
                == known
                    .version
                    .map(|version| version.to_string())
                    .as_deref()
                    .map(str::as_bytes)
            {
                break;
            }
            (envelope, received) = (self.get(key)?, wall_time());
        }
        let Some(envelope) = envelope else {
            return Ok(None);
        };
        let not_base64 = |_| {
            Failure::Failed(format!(
                "{} sent a value that is not base64",
                self.server.url()
            ))
        };
        // A server may leave out a TTL of 0, of an item in its last millisecond.
        let ttl_ms = envelope
            .ttl_ms
            .filter(|&ttl_ms| ttl_ms > 0)
            .or(envelope.expires_at.map(|_| 0));
        Ok(Some(Item {
            value: STANDARD.decode(envelope.value).map_err(not_base64)?.into(),
            attributes: Cow::Owned(attributes.get().bytes().to_vec()),
            expires_at: ttl_ms.map(|ttl_ms| UnixMs(received.0.saturating_add(ttl_ms))),
            ..Record::of_key(key.namespace, &key.bytes).into_owned()
        }))
    }
}

/// The attributes that the response to a HEAD shows.
fn described(head: &Response) -> NewAttributes {
    let mut attributes = NewAttributes::default();
    // The limits are those of the release that stored the attributes, so they fit.
    if let Some(media_type) = head
        .header("Content-Type")
        .filter(|&given| given != b"application/octet-stream")
    {
        attributes = attributes
            .with_content_type(media_type)
            .unwrap_or(attributes);
    }
    if let Some(encoding) = head.header("Content-Encoding") {
        attributes = attributes
            .with_content_encoding(encoding)
            .unwrap_or(attributes);
    }
    match head.header("X-Cache-Stale") {
        Some(_) => attributes.get().made_stale(),
        None => attributes,
    }
}
