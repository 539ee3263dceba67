//! `/debug/pprof/profile` and `/debug/pprof/flamegraph`: a CPU profile of this node.

use std::io;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use crate::http::{Query, Status};
use crate::runtime;
use crate::server::ApiError;
use crate::telemetry::profile::Profile;

/// As in Go.
const SECONDS_DEFAULT: u64 = 30;
pub const SECONDS_MAX: u64 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub struct ProfileRequest {
    duration: Duration,
    is_svg: bool,
}

impl ProfileRequest {
    pub(super) fn parse(query: Option<&[u8]>, is_svg: bool) -> Result<Self, ApiError> {
        let seconds = Query::first(query, b"seconds");
        let seconds = seconds.map_or(Some(SECONDS_DEFAULT), |text| {
            str::from_utf8(&text).ok()?.parse().ok()
        });
        let Some(seconds @ 1..=SECONDS_MAX) = seconds else {
            return Err(ApiError::bad_request(format!(
                "seconds must be a whole number from 1 to {SECONDS_MAX}"
            )));
        };
        Ok(Self {
            duration: Duration::from_secs(seconds),
            is_svg,
        })
    }

    pub(super) fn media_type(self) -> &'static str {
        match self.is_svg {
            true => "image/svg+xml",
            false => "application/octet-stream",
        }
    }

    /// Records on a thread of its own. A profile in progress holds a reference to `permit`.
    pub(super) async fn run(self, node: String, permit: &Rc<()>) -> Result<Vec<u8>, ApiError> {
        if Rc::strong_count(permit) > 1 {
            return Err(ApiError::new(
                Status::Conflict,
                "CONFLICT",
                "another profile of this node is in progress",
            ));
        }
        let _permit = Rc::clone(permit);
        let record = move || {
            let profile = Profile::record(self.duration)?;
            match self.is_svg {
                true => Ok(profile.to_svg(&node).into_bytes()),
                false => profile.to_pprof(),
            }
        };
        let failed = |error: io::Error| {
            ApiError::internal(format!(
                "cannot profile: {error}; it needs /proc, and a seccomp profile that allows setitimer"
            ))
        };
        let recording = thread::Builder::new()
            .name("profiler".to_owned())
            .spawn(record)
            .map_err(failed)?;
        while !recording.is_finished() {
            runtime::sleep(POLL_INTERVAL).await;
        }
        recording
            .join()
            .map_err(|_| ApiError::internal("the profiler has failed"))?
            .map_err(failed)
    }
}
