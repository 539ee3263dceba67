//! Clears a database, or everything but the scripts.

use super::command::are_flush_options;
use super::{Call, Called, job};
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::redis::reply::{Error, OK};
use crate::telemetry::latency::Operation;

/// Returns a job that clears one namespace, or all. `options` is the index of the optional ASYNC or
/// SYNC argument.
///
/// # Errors
///
/// For any other argument.
pub fn flush(call: &Call<'_, '_>, options: usize, namespace: Option<Namespace>) -> Called {
    if !are_flush_options(call.args.without(options)) {
        return Err(Error::syntax());
    }
    job(Operation::BatchDelete, 0, async move |steps| {
        steps.core.clear(namespace).await.map_err(refused)?;
        steps.pipeline.responses.bytes.extend_from_slice(OK);
        Ok(())
    })
}

fn refused(why: NotCleared) -> Error {
    let code = match why {
        NotCleared::Joining => "LOADING",
        NotCleared::Draining => "READONLY",
        NotCleared::Busy => "TRYAGAIN",
        NotCleared::TooMany | NotCleared::TableFull => "ERR",
    };
    Error::coded(code, why.to_string())
}
