//! Reads the items of listed keys from a node.

use std::collections::BTreeSet;

use super::Item;
use super::feed::{BATCH_BYTES_MAX, BATCH_KEYS_MAX};
use super::report::{Reason, Report};
use crate::cli::failure::Failure;
use crate::cli::listing::Key;
use crate::cli::server::Server;
use crate::keyspace::record::{self, Record};
use crate::runtime::wall_time;

/// Few, because the size of the values is not known yet.
const FIRST_KEYS: usize = 8;

/// Takes the items that have been fetched.
pub type Write<'a> = &'a dyn Fn(Vec<Item>) -> Result<(), Failure>;

#[derive(Clone)]
pub struct Exporter<'a> {
    server: &'a Server,
    consistency: &'a str,
    report: &'a Report,
    /// How many keys the next request asks for. It adapts to the size of the values.
    keys_at_once: usize,
}

/// The server will not answer for so many keys at once, and says why.
struct TooLarge(String);

impl<'a> Exporter<'a> {
    pub fn new(server: &'a Server, consistency: &'a str, report: &'a Report) -> Self {
        Self {
            server,
            consistency,
            report,
            keys_at_once: FIRST_KEYS,
        }
    }

    /// Hands the items to `write`, some at a time, and reports the keys that have none.
    pub fn fetch(&mut self, mut keys: &[Key], write: Write<'_>) -> Result<(), Failure> {
        while !keys.is_empty() {
            let (some, rest) = keys.split_at(self.keys_at_once.min(keys.len()));
            match (self.export(some)?, some) {
                (Ok(items), _) => {
                    self.adapt(some.len(), items.iter().map(Item::encoded_len).sum());
                    write(items)?;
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

    fn export(&self, keys: &[Key]) -> Result<Result<Vec<Item>, TooLarge>, Failure> {
        let records = keys
            .iter()
            .map(|key| Record::of_key(key.namespace, &key.bytes));
        let body = record::encode_body(wall_time(), records);
        let headers = [
            ("X-Cache-Consistency", self.consistency.as_bytes()),
            ("Content-Type", record::MEDIA_TYPE.as_bytes()),
        ];
        let response = self
            .server
            .send_retrying("POST", "/v1/export", &headers, &body)?;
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
}
