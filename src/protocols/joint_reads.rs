//! Reads the keys of a [joint read](crate::server::pipeline::ReadAgain) again: with further `tries`, or else as a `snapshot`.

mod snapshot;
mod tries;

use std::any::Any;

use self::tries::{Try, Unsettled};
use super::job::{self, IfOverBudget, Job, Steps};
use super::keyspace::batch::ITEM_BYTES;
use crate::branches::{Branch, reached};
use crate::clock::UnixMs;
use crate::commands::{Consistency, Outcome};
use crate::server::pipeline::{FirstTry, Format, JOINT_KEYS_MAX, ReadAgain, StoredKeys};
use crate::server::{Context, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;

/// The values of a joint read may exceed the value limit by so much. Larger ones are not read again.
const FURTHER_BYTES_MAX: usize = 256 << 10;

/// Whether a transaction can read so much.
pub fn fits(keys: usize, bytes: usize, context: &Context<'_>) -> bool {
    keys <= JOINT_KEYS_MAX && bytes <= bytes_max(context)
}

fn bytes_max(context: &Context<'_>) -> usize {
    context.settings.value_limit.0 as usize + FURTHER_BYTES_MAX
}

/// Tells whether the reads of a job have seen one moment.
#[derive(Debug)]
pub struct Check {
    began: UnixMs,
    /// Whether an owner may have stored an item since then.
    has_young_item: bool,
}

impl Check {
    /// Comes before the first read.
    pub fn begin<F>(steps: &mut Steps<'_, F>) -> Self {
        Self {
            began: steps.core.context().now,
            has_young_item: false,
        }
    }

    /// Runs a step of reads.
    pub async fn run<F>(&mut self, steps: &mut Steps<'_, F>) {
        steps.run(IfOverBudget::Retry).await;
        self.has_young_item |= steps.pipeline.fanout.stored_by() >= self.began;
    }

    pub fn has_passed(&self) -> bool {
        !self.has_young_item
    }
}

/// The items of the keys that can exist, at one moment.
enum Items {
    Read(Try),
    Held(Vec<Option<snapshot::Item>>),
}

impl Items {
    /// `None` if they are too large, or if owners have failed.
    async fn read<F>(
        first: &FirstTry,
        level: Consistency,
        steps: &mut Steps<'_, F>,
    ) -> Option<Self> {
        let context = steps.core.context();
        let bytes_max = bytes_max(&context);
        fits(first.keys.iter().count(), first.bytes, &context).then_some(())?;
        let level = match tries::settle(first, level, steps).await {
            Ok(read) => {
                return (read.fanout.found_bytes() <= bytes_max).then_some(Self::Read(read));
            }
            // At ONE, the transaction would begin with the same tries.
            Err(Unsettled::Outrun) if level == Consistency::One => Consistency::Quorum,
            Err(_) => level,
        };
        reached(Branch::ReadJointlyAsTransaction);
        let mut memory = steps.memory();
        memory.hold(2 * first.bytes);
        // Boxed, or every try would pay for its size.
        let items = Box::pin(snapshot::read(first, level, bytes_max, steps)).await;
        items.map(Self::Held)
    }

    fn outcomes<'a>(
        &'a self,
        keys: &'a StoredKeys,
    ) -> impl Iterator<Item = (&'a [u8], Outcome<ValueView<'a>>)> {
        let mut numbers = 0..;
        keys.iter().map(move |key| {
            let outcome = match ((!key.is_empty()).then(|| numbers.next()).flatten(), self) {
                (None, _) => Outcome::Missing,
                (Some(it), Self::Read(read)) => job::outcome(&read.fanout, read.asked[it]),
                (Some(it), Self::Held(items)) => snapshot::outcome(&items[it]),
            };
            (key, outcome)
        })
    }
}

/// For a joint read in a pipeline.
#[inline]
pub fn again<F: Format>(formats: [F; 2], level: Consistency) -> ReadAgain<F> {
    ReadAgain {
        formats,
        level,
        job,
    }
}

fn job<F: Format>(again: ReadAgain<F>, first: FirstTry) -> Box<dyn Any> {
    let count = first.keys.iter().count();
    let weight = 2 * first.keys.bytes() + count * ITEM_BYTES;
    Box::new(Job::<F>::new(
        Operation::BatchGet,
        weight,
        async move |steps| {
            steps.operation = None;
            let Some(items) = Items::read(&first, again.level, steps).await else {
                return;
            };
            // The first responses are the ones that count.
            let (mut responses, context) = (Responses::default(), steps.core.context());
            for (index, (key, outcome)) in items.outcomes(&first.keys).enumerate() {
                let format = again.formats[usize::from(index + 1 == count)];
                format.write(key, outcome, &mut responses, &context);
            }
            steps.pipeline.responses.append_uncounted(responses);
        },
    ))
}

/// Runs the reads in a job's fanout, and leaves the outcomes of one moment in it. The job has to be
/// [exclusive](crate::commands::schedule::Order::Exclusive).
pub async fn run<F>(level: Consistency, steps: &mut Steps<'_, F>) {
    let mut check = Check::begin(steps);
    check.run(steps).await;
    if steps.pipeline.fanout.keys().nth(1).is_some() && !check.has_passed() {
        // Boxed, or every batch would pay for its size.
        Box::pin(replace_outcomes(level, steps)).await;
    }
}

async fn replace_outcomes<F>(level: Consistency, steps: &mut Steps<'_, F>) {
    let mut fanout = steps.pipeline.fanout.take_commands();
    let mut keys = StoredKeys::default();
    fanout.keys().for_each(|key| keys.push(key));
    let is_passed = steps.pipeline.fanout.met.is_empty();
    let first = FirstTry {
        keys,
        bytes: fanout.found_bytes(),
        seen: Vec::from_iter(
            fanout
                .sightings()
                .filter_map(|it| it.0.filter(|_| is_passed)),
        ),
        heeds_waypoints: true,
    };
    if let Some(items) = Items::read(&first, level, steps).await {
        fanout.replace_outcomes(items.outcomes(&first.keys).map(|(_, outcome)| outcome));
    }
    fanout.met = std::mem::take(&mut steps.fanout().met);
    steps.pipeline.fanout = fanout;
}
