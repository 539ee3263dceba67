//! Reads the keys of a [joint read](crate::server::pipeline::ReadAgain) again, as one transaction that writes nothing.

use std::any::Any;
use std::sync::Arc;

use super::job::{IfOverBudget, Job, Steps};
use super::keyspace::batch::ITEM_BYTES;
use super::update::Shared;
use crate::clock::{Origin, UnixMs};
use crate::commands::change::Present;
use crate::commands::transaction::{Transact, Writes};
use crate::commands::{Consistency, Found, Outcome};
use crate::server::pipeline::{Format, JOINT_KEYS_MAX, ReadAgain, StoredKeys};
use crate::server::{Context, Responses};
use crate::store::{Attributes, ValueView};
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

type Item = Found<Box<[u8]>>;

#[derive(Debug)]
struct Snapshot {
    keys: StoredKeys,
    bytes_max: usize,
    heeds_waypoints: bool,
    /// One for each key that can exist. `None` if they have grown too large.
    items: Shared<Option<Vec<Option<Item>>>>,
}

impl Transact for Snapshot {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        let keys = self.keys.iter().filter(|key| !key.is_empty());
        keys.for_each(|key| visit(key, true));
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let copy = |item: &Present<'_>| Found {
            value: item.value.into(),
            attributes: (item.attributes != Attributes::NONE)
                .then(|| item.attributes.bytes().into()),
            version: item.version,
            origin: item.origin.unwrap_or(Origin::DENIAL),
            expires_at: item.expires_at,
        };
        let bytes: usize = items.iter().flatten().map(|it| it.value.len()).sum();
        let copies = items.iter().map(|it| it.as_ref().map(copy));
        *self.items.get() = (bytes <= self.bytes_max).then(|| copies.collect());
        Some(Writes::new())
    }

    fn may_write(&self, _: usize) -> bool {
        false
    }

    fn only_reads(&self) -> bool {
        true
    }

    fn heeds_waypoints(&self) -> bool {
        self.heeds_waypoints
    }
}

/// The items of keys, at one moment.
struct Items {
    snapshot: Arc<Snapshot>,
    items: Vec<Option<Item>>,
}

impl Items {
    /// `None` if they are too large, or if owners have failed. `bytes` is the expected size of the values.
    async fn read<F>(
        keys: StoredKeys,
        bytes: usize,
        (level, heeds_waypoints): (Consistency, bool),
        steps: &mut Steps<'_, F>,
    ) -> Option<Self> {
        let context = steps.core.context();
        fits(keys.iter().count(), bytes, &context).then_some(())?;
        let snapshot = Arc::new(Snapshot {
            keys,
            bytes_max: bytes_max(&context),
            heeds_waypoints,
            items: Shared::default(),
        });
        let mut memory = steps.memory();
        memory.hold(2 * bytes);
        let outcome = steps.transact(Arc::clone(&snapshot) as _, level).await;
        matches!(outcome, Outcome::Stored(_)).then_some(())?;
        let items = snapshot.items.get().take()?;
        Some(Self { snapshot, items })
    }

    fn outcomes(&self) -> impl Iterator<Item = (&[u8], Outcome<ValueView<'_>>)> {
        let mut items = self.items.iter();
        self.snapshot.keys.iter().map(move |key| {
            let item = (!key.is_empty()).then(|| items.next()?.as_ref()).flatten();
            let found = item.map(|item| Found {
                value: ValueView::Bytes(&item.value),
                attributes: item.attributes.as_deref().map(ValueView::Bytes),
                version: item.version,
                origin: item.origin,
                expires_at: item.expires_at,
            });
            (key, found.map_or(Outcome::Missing, Outcome::Found))
        })
    }
}

/// For a joint read in a pipeline.
#[inline]
pub fn again<F: Format>(formats: [F; 2], level: Consistency) -> ReadAgain<F> {
    ReadAgain {
        formats,
        level,
        heeds_waypoints: false,
        job,
    }
}

fn job<F: Format>(again: ReadAgain<F>, keys: StoredKeys, bytes: usize) -> Box<dyn Any> {
    let count = keys.iter().count();
    let weight = 2 * keys.bytes() + count * ITEM_BYTES;
    Box::new(Job::<F>::new(
        Operation::BatchGet,
        weight,
        async move |steps| {
            steps.operation = None;
            let Some(items) =
                Items::read(keys, bytes, (again.level, again.heeds_waypoints), steps).await
            else {
                return;
            };
            // The first responses are the ones that count.
            let (mut responses, context) = (Responses::default(), steps.core.context());
            responses.is_flat = true;
            for (index, (key, outcome)) in items.outcomes().enumerate() {
                let format = again.formats[usize::from(index + 1 == count)];
                format.write(key, outcome, &mut responses, &context);
            }
            steps.pipeline.responses.bytes = responses.bytes;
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
    if let Some(items) = Items::read(keys, fanout.found_bytes(), (level, true), steps).await {
        fanout.replace_outcomes(items.outcomes().map(|(_, outcome)| outcome));
    }
    fanout.met = std::mem::take(&mut steps.fanout().met);
    steps.pipeline.fanout = fanout;
}
