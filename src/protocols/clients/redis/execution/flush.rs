//! Clears a database, or everything but the scripts.

use super::{Call, Called, Job};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, OK};
use crate::clients::service::{Answer, Step};
use crate::commands::NotCleared;
use crate::namespace::Namespace;
use crate::server::Pipeline;

/// Returns a job that clears one namespace, or all. `options` is the index of the optional ASYNC or
/// SYNC argument.
///
/// # Errors
///
/// For any other argument.
pub fn flush(call: &Call<'_, '_>, options: usize, namespace: Option<Namespace>) -> Called {
    // The option is ignored: clearing is immediate either way.
    let is_known = |option: &[u8]| {
        option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC")
    };
    if call.args.len() > options + 1 || !call.args.from(options).all(is_known) {
        return Err(Error::syntax());
    }
    Ok(Some(Job::Clear(Work { namespace })))
}

/// A flush in progress.
#[derive(Debug)]
pub struct Work {
    /// `None` for all.
    namespace: Option<Namespace>,
}

impl Work {
    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
    ) -> Result<Step, Error> {
        let Some(Answer::Cleared(result)) = answer else {
            return Ok(Step::Clear(self.namespace));
        };
        result.map_err(refused)?;
        pipeline.responses.bytes.extend_from_slice(OK);
        Ok(Step::Done)
    }
}

fn refused(why: NotCleared) -> Error {
    let code = match why {
        NotCleared::Joining => "LOADING",
        NotCleared::Draining => "READONLY",
        NotCleared::Busy => "TRYAGAIN",
        NotCleared::OldRelease | NotCleared::TooMany | NotCleared::TableFull => "ERR",
    };
    Error::coded(code, why.to_string())
}
