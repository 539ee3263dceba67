//! A *joint read* is one request for several keys, such as MGET. It sees them at one moment.
//!
//! Its keys are read one by one, like those of any pipeline. If each owner had stored its item before the request began,
//! all were current at that moment: a transaction holds all its keys before it writes any, and reads wait for holds.
//! Otherwise a job reads the keys again, and its response replaces theirs. The keys that this core has answered
//! at once need no check, since they were read at that very moment.

use std::any::Any;
use std::ops::Range;
use std::rc::Rc;

use super::job_place::Stage;
use super::{FollowUp, Format, JobPlace, Pipeline, Responses, Waiting};
use crate::branches::{Branch, reached};
use crate::bytes::{Reader, put_part};
use crate::clock::UnixMs;
use crate::commands::schedule::{EntryId, Footprint, Order};
use crate::commands::{Consistency, Outcome, Schedule, Sighting};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// A read of more keys is not checked.
pub const JOINT_KEYS_MAX: usize = 10_000;

/// If its keys arrive as requests of their own, their responses stay together up to this size.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;

/// The buffers for the keys keep room for about so many.
const KEYS_KEPT: usize = 128;

/// What it takes to read the keys again.
#[derive(Clone, Copy, Debug)]
pub struct ReadAgain<F> {
    /// For all keys but the last, and for that.
    pub formats: [F; 2],
    pub level: Consistency,
    /// Makes the job, of the service's type. If its response is empty, the first one stays.
    pub job: fn(Self, FirstTry) -> Box<dyn Any>,
}

/// A joint read that may not have seen one moment.
#[derive(Debug)]
pub struct FirstTry {
    pub keys: StoredKeys,
    /// The size of their values.
    pub bytes: usize,
    /// Some of what it has seen. None of these writes has an open waypoint.
    pub seen: Vec<Sighting>,
    /// Whether no write follows it, so that it may wait for waypoints.
    pub heeds_waypoints: bool,
}

/// Keys in stored form. An empty one cannot exist.
#[derive(Clone, Debug, Default)]
pub struct StoredKeys(Vec<u8>);

impl StoredKeys {
    #[inline]
    pub fn push(&mut self, key: &[u8]) {
        put_part(&mut self.0, key);
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = Reader(&self.0);
        std::iter::from_fn(move || reader.part().ok())
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// A place among the responses of a pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub(super) waiting: usize,
    pub(super) at: usize,
    pub(super) shared: usize,
    /// [`Responses::len`].
    len: usize,
}

/// The joint read whose keys are being handled.
#[derive(Debug, Default)]
pub(super) struct OpenRead {
    start: Option<Mark>,
    keys: StoredKeys,
    hashes: Vec<KeyHash>,
}

/// A joint read that waits for its check, or for its place in the responses.
#[derive(Debug)]
pub(super) struct JointRead<F> {
    pub(super) check: EntryId,
    /// The number of its pass.
    pub(super) pass: u64,
    pub(super) responses: Range<Mark>,
    began: UnixMs,
    again: (ReadAgain<F>, StoredKeys),
    /// The job that has read it again for the sake of its [run](super::read_runs).
    pub(super) repeated: Option<Rc<JobPlace>>,
    /// Its memory use.
    pub(super) held: usize,
}

impl<F> JointRead<F> {
    pub(super) fn places(&self) -> Range<usize> {
        self.responses.start.waiting..self.responses.end.waiting
    }
}

impl OpenRead {
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.start.is_some()
    }

    #[inline]
    pub(super) fn held(&self) -> usize {
        self.keys.0.capacity() + self.hashes.capacity() * size_of::<KeyHash>()
    }
}

impl<F: Format> Pipeline<F> {
    #[inline]
    fn mark(&mut self) -> Mark {
        // A lone request has no place yet.
        self.schedule();
        let Responses { bytes, shared, .. } = &self.responses;
        Mark {
            waiting: self.waiting.len(),
            at: bytes.len(),
            shared: shared.len(),
            len: self.responses.len(),
        }
    }

    /// Comes before the response to the first key.
    #[inline]
    pub fn begin_joint_read(&mut self) {
        self.abandon_joint_read();
        self.open_read.start = Some(self.mark());
    }

    /// Whether a joint read lacks further keys, and has room for their responses.
    #[inline]
    pub fn is_within_joint_read(&self) -> bool {
        self.open_read.start.is_some_and(|start| {
            let bytes_max = self.responses.room.min(start.len + UNWRITTEN_BYTES_MAX);
            self.responses.len() <= bytes_max && !self.is_crowded
        })
    }

    /// Adds a key to the joint read, if there is one.
    #[inline]
    pub fn note_joint_key(&mut self, hash: KeyHash, key: &[u8]) {
        let open = &mut self.open_read;
        if open.hashes.len() == JOINT_KEYS_MAX {
            self.abandon_joint_read();
        } else if open.start.is_some() {
            open.keys.push(key);
            open.hashes.push(hash);
        }
    }

    /// Leaves the keys so far unchecked.
    #[inline]
    pub fn abandon_joint_read(&mut self) {
        let open = &mut self.open_read;
        if let Some(start) = open.start.take() {
            self.run.is_open |= start.waiting < self.waiting.len();
            open.keys.0.clear();
            open.keys.0.shrink_to(64 * KEYS_KEPT);
            open.hashes.clear();
            open.hashes.shrink_to(KEYS_KEPT);
        }
    }

    /// Comes after the response to the last key. The request has begun no earlier than `began`.
    #[inline]
    pub fn end_joint_read(&mut self, began: UnixMs, again: ReadAgain<F>) {
        if let Some(start) = self.open_read.start
            && let end = self.mark()
            && start.waiting < end.waiting
        {
            self.add_check(start..end, began, again);
        }
        self.abandon_joint_read();
    }

    fn add_check(&mut self, responses: Range<Mark>, began: UnixMs, again: ReadAgain<F>) {
        let waiting = &mut self.waiting[responses.start.waiting..];
        let (commands, open) = (waiting.iter().map(|it| it.command), &self.open_read);
        let check = self.schedule.add_check(commands, &open.hashes);
        waiting[0].job = Some(check);
        let keys = open.keys.clone();
        self.passes.keep_joint_read(JointRead {
            check,
            pass: self.passes.current(),
            responses,
            began,
            held: size_of::<JointRead<F>>() + keys.bytes() + 2 * size_of_val(&open.hashes[..]),
            again: (again, keys),
            repeated: None,
        });
    }

    /// Ends a check that has started, or else hands it to the job that reads again.
    pub(super) fn check(&mut self, entry: EntryId) {
        let Some(read) = self.passes.joint_read(entry) else {
            unreachable!("a read stays until its check has ended")
        };
        let (places, pass, began) = (read.places(), read.pass, read.began);
        let waiting = self.passes.waiting_of(pass).unwrap_or(&mut self.waiting);
        if has_young_item(&mut waiting[places], began, &mut self.schedule)
            && !planted(Mutation::TrustYoungItems)
            && let Some(bytes) = self.size_of_joint_read(entry)
        {
            let heeds_waypoints = self.schedule.make_exclusive(entry);
            let place = self.follow_up_joint_read(entry, entry, (bytes, heeds_waypoints));
            place.advance(Stage::Ahead);
            return self.passes.insert_job(place);
        }
        self.schedule.end_job(entry);
    }

    /// Reads it again while nothing else is in progress.
    pub(super) fn read_jointly_again(&mut self, check: EntryId) {
        if let Some(bytes) = self.size_of_joint_read(check) {
            let entry = self.schedule.add_job(&Footprint::Chore, Order::Plain);
            let place = self.follow_up_joint_read(check, entry, (bytes, true));
            place.advance(Stage::InTurn);
            if let Some(read) = self.passes.joint_read(check) {
                read.repeated = Some(place);
            }
        }
    }

    /// The size of its responses. `None` if a read has failed, or waits for memory.
    fn size_of_joint_read(&mut self, check: EntryId) -> Option<usize> {
        let read = self.passes.joint_read(check)?;
        let (places, pass) = (read.places(), read.pass);
        let written = read.responses.end.len - read.responses.start.len;
        let waiting = self.passes.waiting_of(pass).unwrap_or(&mut self.waiting);
        let bytes = |read: &Waiting<F>| match self.schedule.outcome(read.command)?.1 {
            Outcome::Found(found) => Some(found.size()),
            Outcome::Missing => Some(0),
            _ => None,
        };
        Some(written + waiting[places].iter().map(bytes).sum::<Option<usize>>()?)
    }

    /// Has the service spawn the job that reads it again, as `entry`.
    fn follow_up_joint_read(
        &mut self,
        check: EntryId,
        entry: EntryId,
        (bytes, heeds_waypoints): (usize, bool),
    ) -> Rc<JobPlace> {
        reached(Branch::ReadJointlyAgain);
        let Some(read) = self.passes.joint_read(check) else {
            unreachable!("a read stays until it is answered")
        };
        let ((again, keys), places, pass) = (read.again.clone(), read.places(), read.pass);
        let waiting = &self.passes.waiting_of(pass).unwrap_or(&mut self.waiting)[places];
        let reads = waiting.iter().filter(|_| !self.waits.hold_up(check));
        let first = FirstTry {
            keys,
            bytes,
            seen: Vec::from_iter(reads.filter_map(|it| self.schedule.sighting(it.command))),
            heeds_waypoints,
        };
        let place = Rc::new(JobPlace::new(entry, None));
        self.follow_ups.push(FollowUp {
            job: (again.job)(again, first),
            place: Rc::clone(&place),
            counted_as: waiting[0].counted_as,
        });
        place
    }
}

/// Whether an owner may have stored an item since the request began.
fn has_young_item<F>(reads: &mut [Waiting<F>], began: UnixMs, schedule: &mut Schedule) -> bool {
    // This also turns each link into its command.
    let has_ended = reads
        .iter_mut()
        .all(|it| schedule.has_outcome(&mut it.command));
    debug_assert!(has_ended, "a check follows its commands");
    reads
        .iter()
        .any(|it| schedule.stored_by(it.command) >= began)
}
