//! Repeats the plain reads of a joint read until they have seen one moment. That holds up no writer.
//!
//! An item is *settled* if it was stored before its try began, or if the try before has seen it too.
//!
//! - If all items of a try are settled, they were current when it began.
//! - If all but one are, and the next try finds the others unchanged, they were current when that one was read. So one busy
//!   key, such as a counter, does not outrun the read.

use crate::branches::{Branch, reached};
use crate::commands::{Action, Command, CommandId, Consistency, Fanout, Sighting, VERSION_AGAIN};
use crate::job::{IfOverBudget, Steps};
use crate::mutation::{Mutation, planted};
use crate::server::pipeline::FirstTry;
use crate::store::ValueIn;

/// A transaction costs as much as many tries, and holds up writers. So tries go on while they fail narrowly: until they have met so
/// many unsettled items, of which a single try counts only some.
const UNSETTLED_MAX: usize = 48;
const COUNTED_MAX: usize = 16;

/// The reads of the keys that can exist.
pub struct Try {
    pub fanout: Fanout,
    pub asked: Vec<CommandId>,
}

pub enum Unsettled {
    /// Several keys keep changing.
    Outrun,
    /// A read has failed, or has found a large collection.
    Unknown,
}

pub async fn settle<F>(
    first: &FirstTry,
    level: Consistency,
    steps: &mut Steps<'_, F>,
) -> Result<Try, Unsettled> {
    let mut seen = first.seen.clone();
    // The last try, if only the read with this number was not settled.
    let mut nearly: Option<(Try, usize)> = None;
    let mut unsettled_count = 0;
    while unsettled_count < UNSETTLED_MAX {
        let began = steps.core.context().now;
        let this = read(first, level, steps).await;
        let sightings = this.fanout.sightings().map(|(it, at)| Some((it?, at)));
        let sightings = (sightings.collect::<Option<Vec<_>>>()).ok_or(Unsettled::Unknown)?;
        seen.sort_unstable();
        let is_settled = |(it, stored_by)| stored_by < began || seen.binary_search(&it).is_ok();
        let mut unsettled = (0..sightings.len()).filter(|&it| !is_settled(sightings[it]));
        let Some(busy) = unsettled.next() else {
            return Ok(this);
        };
        let count = 1 + unsettled.count();
        unsettled_count += count.min(COUNTED_MAX);
        if count == 1 && planted(Mutation::TrustOneYoungItem) {
            return Ok(this);
        }
        seen = Vec::from_iter(sightings.iter().map(|it| it.0));
        if let Some((last, _)) = nearly.filter(|(last, busy)| last.differs_only_in(*busy, &seen)) {
            reached(Branch::ReadBesideOneBusyKey);
            return Ok(last);
        }
        nearly = (count == 1).then_some((this, busy));
        // The next try has to see the writes that these cover.
        if first.heeds_waypoints && !steps.pipeline.fanout.met.is_empty() {
            let met = std::mem::take(&mut steps.pipeline.fanout.met);
            steps.core.await_waypoints(met, false).await;
        }
    }
    Err(Unsettled::Outrun)
}

async fn read<F>(first: &FirstTry, level: Consistency, steps: &mut Steps<'_, F>) -> Try {
    let fanout = steps.fanout();
    // This finds a string whole, and counts no further hit.
    let again = || Action::Query(ValueIn::Bytes(VERSION_AGAIN));
    let keys = first.keys.iter().filter(|key| !key.is_empty());
    let asked = Vec::from_iter(keys.map(|key| fanout.ask(Command::new(key, again(), level))));
    steps.run(IfOverBudget::Fail).await;
    let fanout = steps.pipeline.fanout.take_commands();
    Try { fanout, asked }
}

impl Try {
    fn differs_only_in(&self, busy: usize, next: &[Sighting]) -> bool {
        let mut pairs = self.fanout.sightings().zip(next).enumerate();
        pairs.all(|(number, ((own, _), &next))| number == busy || own == Some(next))
    }
}

impl Drop for Try {
    /// Returns its batches to the pool.
    fn drop(&mut self) {
        self.fanout.reset();
    }
}
