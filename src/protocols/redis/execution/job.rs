//! The jobs of Redis requests.

use crate::commands::Consistency;
use crate::redis::render::RedisFormat;
use crate::redis::reply::Error;
use crate::server::Context;
use crate::telemetry::latency::Operation;

/// A handler's result. `None` means that the reply is written or has a reserved slot.
pub type Called = Result<Option<Job>, Error>;

/// A request of several steps.
pub type Job = crate::job::Job<RedisFormat>;

pub type Steps<'a> = crate::job::Steps<'a, RedisFormat>;

/// A job whose function writes the reply, or returns the error that takes its place.
pub fn job(
    operation: Operation,
    weight: usize,
    function: impl AsyncFnOnce(&mut Steps<'_>) -> Result<(), Error> + 'static,
) -> Called {
    Ok(Some(Job::new(operation, weight, async |steps| {
        if let Err(error) = function(steps).await {
            error.answer(&mut steps.pipeline.responses);
        }
    })))
}

/// The consistency level for reads: as configured, but at least QUORUM if the client may cache the
/// reply. A lagging replica might never report the write that it lacks.
#[inline]
pub fn read_level(context: &Context<'_>, is_tracked: bool) -> Consistency {
    match context.read_level(context.settings.redis_consistency) {
        Consistency::One | Consistency::Unleased if is_tracked => Consistency::Quorum,
        level => level,
    }
}
