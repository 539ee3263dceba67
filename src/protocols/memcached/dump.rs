//! Key listings: `lru_crawler metadump` and `stats cachedump`.
//!
//! They list the whole cluster, as one slab class, without the keys that this protocol cannot read.
//! The request stays in the input until its last part is written, so a listing of any length needs
//! the memory of one scan.

use std::cell::RefCell;
use std::io::Write;
use std::rc::Rc;

use super::parse::KEY_BYTES_MAX;
use super::request::{DumpFormat, DumpRequest, SLAB_CLASS};
use super::style::push_line;
use super::{Job, MemcachedFormat, cas};
use crate::commands::{Action, Command, Consistency, Found, Outcome};
use crate::hash::PARTITION_COUNT;
use crate::job::{self, Awaited, IfOverBudget};
use crate::keyspace::scan::{self, Goal, PAGE_KEYS_MAX};
use crate::namespace::Namespace;
use crate::server::calendar::Calendar;
use crate::store::{Position, ValueView};
use crate::telemetry::latency::Operation;

type Steps<'a> = job::Steps<'a, MemcachedFormat>;

/// How many items one part of the response describes.
const PART_KEYS_MAX: usize = 128;

/// Estimated memory use of a scan: a few pages of keys.
const SCAN_WEIGHT: usize = 1 << 20;

/// A listing in progress. Its connection shares it with the job of the current part.
#[derive(Clone, Debug)]
pub struct Dump(Rc<RefCell<Option<Progress>>>);

#[derive(Debug)]
struct Progress {
    /// Its limit counts down.
    request: DumpRequest,
    /// Where the next scan begins.
    next: Position,
    /// The number of partitions in the next scan.
    partitions: usize,
    /// Scanned, but not yet listed.
    keys: Vec<Box<[u8]>>,
}

impl Dump {
    pub fn new(request: DumpRequest) -> Self {
        Self(Rc::new(RefCell::new(Some(Progress {
            request,
            next: Position::START,
            partitions: 1,
            keys: Vec::new(),
        }))))
    }

    /// Bytes of memory retained between two parts.
    pub fn held(&self) -> usize {
        let progress = self.0.borrow();
        let keys = progress.iter().flat_map(|progress| &progress.keys);
        keys.map(|key| size_of_val(key) + key.len()).sum()
    }

    /// The job that writes the next part. `None` once the response is complete.
    pub fn next_part(&self) -> Option<Job> {
        let mut progress = self.0.take()?;
        let dump = self.clone();
        let weight = match progress.keys.is_empty() {
            true => SCAN_WEIGHT,
            false => 0,
        };
        Some(Job::new(Operation::List, weight, async move |steps| {
            match progress.write_part(steps).await {
                Ok(()) if progress.is_done() => {
                    push_line(&mut steps.pipeline.responses.bytes, "END")
                }
                Ok(()) => *dump.0.borrow_mut() = Some(progress),
                // Clients skip an error line here, and would wait for `END` for ever.
                Err(line) => {
                    push_line(&mut steps.pipeline.responses.bytes, line);
                    steps.pipeline.responses.events.fail();
                    steps.pipeline.closes = true;
                }
            }
        }))
    }
}

impl Progress {
    fn is_done(&self) -> bool {
        self.request.limit == 0 || (self.keys.is_empty() && self.next >= Position::END)
    }

    async fn write_part(&mut self, steps: &mut Steps<'_>) -> Result<(), &'static str> {
        match self.keys.is_empty() {
            _ if self.is_done() => Ok(()),
            true => self.scan(steps).await,
            false => self.describe(steps).await,
        }
    }

    /// Finds the next keys, and sizes the scan after it to about a page.
    async fn scan(&mut self, steps: &mut Steps<'_>) -> Result<(), &'static str> {
        let end = self.next.partition_index() + self.partitions;
        let mut request = scan::Request::of_partitions(self.next, end, b"*");
        request.goal = Goal::Page(PAGE_KEYS_MAX);
        let context = steps.core.context();
        let awaited = Awaited::at(context.read_level(context.settings.memcached_consistency));
        let (matches, silent) = steps.list(&request, awaited).await;
        let view = steps.core.context().view;
        // If fewer than a quorum are silent, every QUORUM write is on a node that answered.
        if !view.joined() || silent.len() >= Consistency::Quorum.needed(view.fewest_owners()) {
            return Err("SERVER_ERROR cannot list all keys: too few nodes answered");
        }
        let reach = matches.reach();
        let (mut keys, is_truncated) = matches.into_keys();
        if is_truncated && self.partitions == 1 {
            return Err("SERVER_ERROR there are too many keys to list them");
        }
        self.partitions = match is_truncated || keys.len() > PAGE_KEYS_MAX / 2 {
            true => self.partitions.div_ceil(2),
            false => PARTITION_COUNT.min(2 * self.partitions),
        };
        if !is_truncated {
            keys.retain(|key| is_valid_key(key));
            (self.next, self.keys) = (reach, keys);
        }
        Ok(())
    }

    /// Reads some of the scanned keys, and writes a line for each that still holds a string.
    async fn describe(&mut self, steps: &mut Steps<'_>) -> Result<(), &'static str> {
        let count = self.request.limit.min(PART_KEYS_MAX as u64) as usize;
        let keys = self.keys.split_off(self.keys.len().saturating_sub(count));
        let context = steps.core.context();
        let (settings, calendar) = (context.settings, *context.calendar);
        let level = context.read_level(settings.memcached_consistency);
        let stored: Vec<_> = keys
            .iter()
            .map(|key| Namespace::DEFAULT.stored(key))
            .collect();
        let get = |index: usize| Command::new(&stored[index], Action::Get, level);
        let (mut lines, mut unread) = (Vec::new(), Vec::new());

        let fanout = steps.fanout();
        let asked: Vec<_> = (0..keys.len())
            .map(|index| fanout.ask(get(index)))
            .collect();
        steps.run(IfOverBudget::Fail).await;
        for (index, asked) in asked.into_iter().enumerate() {
            if !self.list(&keys[index], &steps.outcome(asked), &calendar, &mut lines) {
                unread.push(index);
            }
        }
        // Large values may not fit all at once.
        for index in unread {
            let outcome = steps.ask(get(index)).await;
            if !self.list(&keys[index], &outcome, &calendar, &mut lines) {
                return Err("SERVER_ERROR cannot list all keys: one could not be read");
            }
        }
        steps.pipeline.responses.bytes.append(&mut lines);
        Ok(())
    }

    /// Writes the line of a key, if it has one. Returns false if the read has failed.
    fn list(
        &mut self,
        key: &[u8],
        outcome: &Outcome<ValueView<'_>>,
        calendar: &Calendar,
        out: &mut Vec<u8>,
    ) -> bool {
        match outcome {
            Outcome::Found(found) if !found.is_collection() => {
                push_item(self.request.format, key, found, calendar, out);
                self.request.limit -= 1;
                true
            }
            Outcome::Found(_) | Outcome::Missing => true,
            _ => false,
        }
    }
}

/// Other protocols can store keys that no memcached request can name.
fn is_valid_key(key: &[u8]) -> bool {
    let is_separator = |byte: &u8| *byte == b' ' || byte.is_ascii_control();
    (1..=KEY_BYTES_MAX).contains(&key.len()) && !key.iter().any(is_separator)
}

/// Escapes all but the unreserved characters of RFC 3986.
fn percent_encoded(key: &[u8]) -> String {
    let encode = |&byte: &u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    key.iter().map(encode).collect()
}

fn push_item(
    format: DumpFormat,
    key: &[u8],
    found: &Found<ValueView<'_>>,
    calendar: &Calendar,
    out: &mut Vec<u8>,
) {
    let size = found.value.bytes().len();
    let expiry_s = (found.expires_at).map(|at| calendar.shown(at).0.0.div_ceil(1000) as i64);
    // Writing to a `Vec` cannot fail.
    let _ = match format {
        DumpFormat::Metadump => writeln!(
            out,
            "key={} exp={} cas={} cls={SLAB_CLASS} size={size}",
            percent_encoded(key),
            expiry_s.unwrap_or(-1),
            cas::of(found),
        ),
        DumpFormat::Cachedump => {
            out.extend_from_slice(b"ITEM ");
            out.extend_from_slice(key);
            write!(out, " [{size} b; {} s]\r\n", expiry_s.unwrap_or(0))
        }
    };
}
