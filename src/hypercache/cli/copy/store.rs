//! Writes items to an HTTP server.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::{Value, json};

use super::feed::BATCH_BYTES_MAX;
use super::report::{Reason, Report};
use super::sample::Sample;
use super::{Item, RESPELLED, unexpired};
use crate::cli::arguments::Copy;
use crate::cli::failure::Failure;
use crate::cli::go_server;
use crate::cli::listing::{self, Filter};
use crate::cli::retry::retrying;
use crate::cli::server::{Api, Server, is_transient, key_path, path_segment};
use crate::clock::UnixMs;
use crate::collections::Kind;
use crate::keyspace::record::{self, STRING};
use crate::namespace::Namespace;
use crate::runtime::wall_time;
use crate::store::KEY_BYTES_MAX;

const TOO_LARGE_FOR_GO: &str = "the Go server takes no request above 4 MiB";

const MAY_HAVE_EXPIRED: &str = "the Go server lists some of the keys already, but they may have expired, \
    and reading such a key makes it delete every key; --overwrite replaces them";

pub struct Destination {
    server: Server,
    api: Api,
    overwrites: bool,
    has_literal_keys: bool,
    /// What a Go server listed before the copy. Listing each key would scan all keys each time.
    listed: BTreeSet<Vec<u8>>,
    /// False for a Go server that cannot list: only a read could find a key there.
    can_look_up: bool,
    /// Of the copied keys, to notice a destination that is too small.
    sample: Sample,
}

#[derive(Deserialize)]
struct Imported {
    existing: Vec<usize>,
    failed: Vec<Failed>,
}

#[derive(Deserialize)]
struct Failed {
    index: usize,
    status: u16,
    error: String,
}

/// What became of one item.
#[derive(Clone)]
enum Outcome {
    Stored,
    Skipped(Reason, String),
    /// Try again.
    Unavailable(String),
}

impl Destination {
    pub fn open(server: Server, options: &Copy) -> Result<Self, Failure> {
        let api = server.client_api()?;
        let can_look_up = api == Api::Node || go_server::can_list(&server)?;
        let mut listed = BTreeSet::new();
        if api == Api::GoClients && !options.overwrite {
            if !can_look_up {
                return Err(Failure::Usage(format!(
                    "{} is a Go server before v0.8.7, which cannot list the keys that it has, \
                     and reading an expired one deletes the others too; copy with --overwrite",
                    server.url()
                )));
            }
            let mut all = Filter::new(Vec::new(), b"*");
            // The keys of a lost node have other owners.
            all.needs_quorum = false;
            listing::prefixes::list(&server, &all, &mut listed)?;
        }
        Ok(Self {
            api,
            listed,
            can_look_up,
            server,
            overwrites: options.overwrite,
            has_literal_keys: options.literal_keys,
            sample: Sample::default(),
        })
    }

    /// Stores the items, or reports why not.
    pub fn store(&self, mut items: Vec<Item>, report: &Report) -> Result<(), Failure> {
        let is_known =
            |kind| kind == STRING || self.api == Api::Node && Kind::of_number(kind).is_some();
        for item in items.extract_if(.., |item| {
            !is_known(item.kind) || item.key.len() > KEY_BYTES_MAX
        }) {
            let (reason, detail) = match item.kind {
                kind if is_known(kind) => (
                    Reason::Refused,
                    format!("the key is longer than {KEY_BYTES_MAX} bytes"),
                ),
                kind => (Reason::Type(record::kind_name(kind)), String::new()),
            };
            report.skip(&item.namespace, &item.key, reason, &detail)?;
        }
        retrying(|| {
            let now = wall_time();
            items = unexpired(std::mem::take(&mut items), now, report)?;
            let outcomes = match self.api {
                Api::Node => self.import(&items, now)?,
                _ => items
                    .iter()
                    .map(|item| self.put(item, report))
                    .collect::<Result<_, _>>()?,
            };
            let (mut stored, mut failure) = (Vec::new(), None);
            for (item, outcome) in std::mem::take(&mut items).into_iter().zip(outcomes) {
                match outcome {
                    Outcome::Stored => stored.push(item),
                    Outcome::Skipped(reason, detail) => {
                        report.skip(&item.namespace, &item.key, reason, &detail)?
                    }
                    Outcome::Unavailable(why) => {
                        failure = Some(Failure::Unavailable(format!(
                            "{}: {why}",
                            self.server.url()
                        )));
                        items.push(item);
                    }
                }
            }
            report.copied(&stored);
            for item in stored.iter().filter(|_| self.can_look_up) {
                self.sample
                    .add(&item.key, || self.name_of(item), item.expires_at);
            }
            failure.map_or(Ok(()), Err)
        })
    }

    /// The outcomes of the items, in their order.
    fn import(&self, items: &[Item], now: UnixMs) -> Result<Vec<Outcome>, Failure> {
        let bytes: usize = items.iter().map(Item::encoded_len).sum();
        match items {
            [] => Ok(Vec::new()),
            [_, _, ..] if bytes > BATCH_BYTES_MAX => self.import_halves(items, now),
            _ => match self.import_at_once(items, now) {
                Err(Failure::Unavailable(why)) => Ok(vec![Outcome::Unavailable(why); items.len()]),
                result => result,
            },
        }
    }

    fn import_halves(&self, items: &[Item], now: UnixMs) -> Result<Vec<Outcome>, Failure> {
        let (first, second) = items.split_at(items.len() / 2);
        Ok([self.import(first, now)?, self.import(second, now)?].concat())
    }

    fn import_at_once(&self, items: &[Item], now: UnixMs) -> Result<Vec<Outcome>, Failure> {
        let body = record::encode_body(now, items);
        let mut target = format!("/v1/import?overwrite={}", self.overwrites);
        let mut body = &body[..];
        // One value may be as large as a body may be, so what precedes it goes in the URL.
        if let [item] = items {
            let head;
            (head, body) = body.split_at(body.len() - item.value.len());
            target = format!("{target}&head={}", URL_SAFE_NO_PAD.encode(head));
        }
        let media_type = [("Content-Type", record::MEDIA_TYPE.as_bytes())];
        let response = self.server.send("POST", &target, &media_type, body)?;
        match (response.status, items) {
            (413 | 414 | 431, [_]) => {
                return Ok(vec![Outcome::Skipped(Reason::Refused, response.message())]);
            }
            (413, _) => return self.import_halves(items, now),
            _ => {}
        }
        let malformed =
            || Failure::Failed(format!("{} sent a malformed response", self.server.url()));
        let Imported { existing, failed } = response.json()?;
        let mut outcomes = vec![Outcome::Stored; items.len()];
        for index in existing {
            *outcomes.get_mut(index).ok_or_else(malformed)? =
                Outcome::Skipped(Reason::Exists, String::new());
        }
        for Failed {
            index,
            status,
            error,
        } in failed
        {
            *outcomes.get_mut(index).ok_or_else(malformed)? = match is_transient(status) {
                true => Outcome::Unavailable(error),
                false => Outcome::Skipped(Reason::Refused, error),
            };
        }
        Ok(outcomes)
    }

    /// Writes to the Go server.
    fn put(&self, item: &Item, report: &Report) -> Result<Outcome, Failure> {
        let refused = |why: &str| Ok(Outcome::Skipped(Reason::Refused, why.into()));
        if item.namespace != Namespace::DEFAULT {
            return refused("the Go server cannot store namespaces");
        }
        if !item.attributes.is_empty() {
            return refused(
                "the Go server cannot store attributes such as content types, flags and tags",
            );
        }
        let name = self.name_of(item);
        // Without conditional writes, a key that is written after the listing is overwritten.
        if self.listed.contains(name.as_bytes()) {
            report.warn(MAY_HAVE_EXPIRED);
            return Ok(Outcome::Skipped(Reason::Exists, String::new()));
        }
        if item.value.len() > go_server::BODY_BYTES_MAX {
            return refused(TOO_LARGE_FOR_GO);
        }
        let ttl_ms = item
            .expires_at
            .map_or(0, |at| at.0.saturating_sub(wall_time().0).max(1));
        if name != path_segment(&item.key) {
            return self.put_in_batch(&name, &item.value, ttl_ms);
        }
        if name.contains('%') {
            report.warn(RESPELLED);
        }
        let target = format!("/v1/cache/{name}?ttl={ttl_ms}ms");
        let response = self
            .server
            .send_retrying("PUT", &target, &[], &item.value)?;
        match response.status {
            200 => Ok(Outcome::Stored),
            400 | 413 | 414 | 431 => refused(&response.message()),
            // Until it notices that the key's first owner is lost.
            500 => Ok(Outcome::Unavailable(response.message())),
            _ => Err(response.failure()),
        }
    }

    /// Only a batch can spell every name.
    fn put_in_batch(&self, name: &str, value: &[u8], ttl_ms: u64) -> Result<Outcome, Failure> {
        let value = STANDARD.encode(value);
        let item =
            json!({"key": name, "value": value, "value_encoding": "base64", "ttl_ms": ttl_ms});
        let body = json!({"items": [item]}).to_string();
        if body.len() > go_server::BODY_BYTES_MAX {
            return Ok(Outcome::Skipped(Reason::Refused, TOO_LARGE_FOR_GO.into()));
        }
        let media_type = [("Content-Type", &b"application/json"[..])];
        let response = (self.server).send_retrying(
            "POST",
            "/v1/cache/batch/put",
            &media_type,
            body.as_bytes(),
        )?;
        match response.status {
            413 => return Ok(Outcome::Skipped(Reason::Refused, response.message())),
            500 => return Ok(Outcome::Unavailable(response.message())),
            _ => {}
        }
        let result = &response.json::<Value>()?["results"][0];
        Ok(match result["stored"] == true {
            true => Outcome::Stored,
            false if result["code"] == "INTERNAL" => {
                Outcome::Unavailable(result["error"].to_string())
            }
            false => Outcome::Skipped(Reason::Refused, result["error"].to_string()),
        })
    }

    /// What finds an item: its path, or on the Go server its stored name.
    fn name_of(&self, item: &Item) -> String {
        match (self.api, str::from_utf8(&item.key)) {
            (Api::Node, _) => key_path(&item.namespace, &item.key),
            (_, Ok(text)) if self.has_literal_keys => text.to_owned(),
            _ => path_segment(&item.key),
        }
    }

    fn has(&self, name: &str) -> Result<bool, Failure> {
        match self.api {
            Api::Node => self.server.has(name),
            _ => go_server::lists(&self.server, name),
        }
    }

    pub fn check_sample(&self, report: &Report) -> Result<(), Failure> {
        let cause = match self.api {
            Api::Node => "it may have too little memory",
            _ => {
                "its sweep or a read of an expired key empties it, so stop its readers, and copy with --overwrite"
            }
        };
        (self.sample).check_destination(|name| self.has(name), cause, report)
    }
}
