//! Takes what a source reads, and queues it for the workers in bounded batches at the allowed rate.

use std::num::NonZeroU32;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;

use super::Item;
use super::report::{Reason, Report};
use crate::cli::failure::Failure;
use crate::cli::listing::{Key, Observer};
use crate::cli::retry::check_interrupt;

/// A core prepares a batch without yielding, so its other clients wait for it.
pub const BATCH_KEYS_MAX: usize = 500;

/// Well below the default body limit of a node. One larger item is a batch of its own.
pub const BATCH_BYTES_MAX: usize = 512 << 10;

/// A limited rate is spread over this many batches per second.
const BATCHES_PER_SECOND: u32 = 20;

pub enum Batch {
    /// Their items are still to be fetched.
    Keys(Vec<Key>),
    Items(Vec<Item>),
}

pub struct Feed<'a> {
    pub report: &'a Report,
    queue: Sender<Batch>,
    /// Keys per second.
    rate: Option<NonZeroU32>,
    /// When the last batch was due.
    due: Instant,
    keys: Vec<Key>,
    items: Vec<Item>,
    items_bytes: usize,
}

impl<'a> Feed<'a> {
    pub fn new(queue: Sender<Batch>, rate: Option<NonZeroU32>, report: &'a Report) -> Self {
        Self {
            report,
            queue,
            rate,
            due: Instant::now(),
            keys: Vec::new(),
            items: Vec::new(),
            items_bytes: 0,
        }
    }

    /// The most keys in one batch.
    pub fn batch_keys(&self) -> usize {
        let share = |rate: NonZeroU32| rate.get().div_ceil(BATCHES_PER_SECOND) as usize;
        self.rate.map_or(BATCH_KEYS_MAX, share).min(BATCH_KEYS_MAX)
    }

    pub fn item(&mut self, item: Item) -> Result<(), Failure> {
        let is_full = self.items.len() >= self.batch_keys();
        if is_full || self.items_bytes + item.encoded_len() > BATCH_BYTES_MAX {
            self.flush()?;
        }
        self.items_bytes += item.encoded_len();
        self.items.push(item);
        Ok(())
    }

    /// Queues what has been collected.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.items_bytes = 0;
        let (keys, items) = (
            std::mem::take(&mut self.keys),
            std::mem::take(&mut self.items),
        );
        self.send(keys.len(), Batch::Keys(keys))?;
        self.send(items.len(), Batch::Items(items))
    }

    fn send(&mut self, keys: usize, batch: Batch) -> Result<(), Failure> {
        if keys == 0 {
            return Ok(());
        }
        if let Some(rate) = self.rate {
            // Time lost to a slow server is not made up for with a burst.
            let now = Instant::now();
            self.due = now.max(self.due + Duration::from_secs(keys as u64) / rate.get());
            thread::sleep(self.due - now);
        }
        check_interrupt()?;
        // The workers end early only after a failure, which is reported instead of this one.
        self.queue.send(batch).map_err(|_| Failure::Interrupted)
    }
}

impl Observer for Feed<'_> {
    fn keys(&mut self, keys: Vec<Key>) -> Result<(), Failure> {
        for key in keys {
            self.keys.push(key);
            if self.keys.len() >= self.batch_keys() {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn unreadable(&mut self, key: &Key, why: &str) -> Result<(), Failure> {
        self.report
            .skip(&key.namespace, &key.bytes, Reason::Unreadable, why)
    }

    fn progress(&mut self, share: f64) {
        self.report.progress(share);
    }

    fn warn(&mut self, text: &str) {
        self.report.warn(text);
    }

    fn doubt(&mut self, text: &str) {
        self.report.doubt(text);
    }
}
