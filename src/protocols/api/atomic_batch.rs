//! A batch with `"atomic": true`: its writes and their conditions as one [transaction](crate::commands::transaction).

use std::sync::Arc;

use crate::clock::{UnixMs, Version};
use crate::commands::change::Present;
use crate::commands::transaction::{Transact, Writes};
use crate::commands::{Change, Command, Condition, Consistency, Outcome};
use crate::job::Steps;
use crate::namespace;
use crate::server::ApiError;
use crate::store::ValueIn;
use crate::throttle;
use crate::update::Shared;

/// One record with more writes would hold its core for long.
pub const ITEMS_MAX: usize = 2_048;

#[derive(Debug)]
pub struct Write {
    /// In stored form.
    pub key: Box<[u8]>,
    condition: Condition,
    change: Change<ValueIn<'static>>,
}

#[derive(Debug, Default)]
pub struct AtomicBatch {
    pub writes: Vec<Write>,
    /// The first write whose condition the last run has found unmet, and the version of its key.
    unmet: Shared<Option<(usize, Option<Version>)>>,
}

impl AtomicBatch {
    pub fn add(&mut self, command: Command<'_>) {
        if let Some((condition, change)) = command.action.into_change() {
            self.writes.push(Write {
                key: command.key.into(),
                condition,
                change: change.map(|it| ValueIn::Shared(it.to_shared())),
            });
        }
    }

    /// # Errors
    ///
    /// 412 if a condition is not met, or that of a commit which has failed.
    pub async fn commit<F>(self: &Arc<Self>, steps: &mut Steps<'_, F>) -> Result<(), ApiError> {
        match self.writes.len() {
            0 => return Ok(()),
            1..=throttle::FREE_KEYS_MAX => self.transact(steps).await?,
            keys => throttle::run(keys, self.transact(steps)).await?,
        }
        let Some((index, present)) = *self.unmet.get() else {
            return Ok(());
        };
        let error = ApiError::of(&Outcome::Unmet { present }, false);
        Err(of_item(namespace::split(&self.writes[index].key).1, error))
    }

    async fn transact<F>(self: &Arc<Self>, steps: &mut Steps<'_, F>) -> Result<(), ApiError> {
        let transaction = Arc::clone(self) as _;
        match steps.transact(transaction, Consistency::Linearizable).await {
            Outcome::Stored(_) => Ok(()),
            failed @ Outcome::Unknown => Err(ApiError::of(&failed, false).maybe_applied()),
            failed => Err(ApiError::of(&failed, false).with_nothing_written()),
        }
    }
}

/// The error of a whole batch for that of one item.
pub fn of_item(key: &[u8], mut error: ApiError) -> ApiError {
    let key: String = String::from_utf8_lossy(key).chars().take(64).collect();
    error.message = format!("no item was written, because of {key:?}: {}", error.message).into();
    error
}

impl Transact for AtomicBatch {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.writes.iter().for_each(|it| visit(&it.key, false));
    }

    fn request_bytes(&self) -> usize {
        let bytes = |write: &Write| match &write.change {
            Change::Put { value, .. } => write.key.len() + value.bytes().len(),
            _ => write.key.len(),
        };
        self.writes.iter().map(bytes).sum()
    }

    fn is_blind(&self) -> bool {
        self.writes.iter().all(|it| it.condition == Condition::Any)
    }

    fn heeds_waypoints(&self) -> bool {
        !self.is_blind()
    }

    /// Each condition is judged by what its key has held before the batch.
    fn decide(&self, items: &[Option<Present<'_>>], now: UnixMs) -> Option<Writes> {
        let make = |(index, (write, &item)): (usize, (&Write, &Option<Present<'_>>))| {
            let made = write.change.make(write.condition, item, now);
            made.map(|it| (index, it.into_owned()))
                .map_err(|_| (index, item.map(|it| it.version)))
        };
        let writes: Result<Writes, _> = self
            .writes
            .iter()
            .zip(items)
            .enumerate()
            .map(make)
            .collect();
        *self.unmet.get() = writes.as_ref().err().copied();
        Some(writes.unwrap_or_default())
    }
}
