//! `/debug/pprof/profile` and `/debug/pprof/flamegraph`: a CPU profile of this node.

use std::cell::RefCell;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::http::{Query, Status};
use crate::runtime::{self, Aborter};
use crate::server::ApiError;
use crate::telemetry::profile::Profile;

/// The default of Go's `net/http/pprof`.
const SECONDS_DEFAULT: u64 = 30;
pub const SECONDS_MAX: u64 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub struct ProfileRequest {
    duration: Duration,
    is_svg: bool,
    merges_cores: bool,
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
        let merges_cores = match Query::first(query, b"merge_cores")
            .filter(|_| is_svg)
            .as_deref()
        {
            None | Some(b"false") => false,
            Some(b"true") => true,
            Some(_) => return Err(ApiError::bad_request("merge_cores must be true or false")),
        };
        Ok(Self {
            merges_cores,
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
}

/// Records one profile at a time.
#[derive(Default)]
pub(super) struct Profiler {
    /// The client of the profile in progress.
    client: RefCell<Weak<Aborter>>,
    ends_early: Arc<AtomicBool>,
}

impl Profiler {
    pub(super) async fn run(
        &self,
        request: ProfileRequest,
        node: String,
        client: &Aborter,
    ) -> Result<Vec<u8>, ApiError> {
        // A client that has only closed its sending side looks the same, so a profile ends early only to make way for another.
        let other = || self.client.borrow().upgrade();
        while other().is_some_and(|it| it.has_peer_closed()) {
            self.ends_early.store(true, Ordering::Relaxed);
            runtime::sleep(POLL_INTERVAL).await;
        }
        if other().is_some() {
            return Err(ApiError::new(
                Status::Conflict,
                "CONFLICT",
                "another profile of this node is in progress",
            ));
        }
        let client = Rc::new(client.clone());
        self.client.replace(Rc::downgrade(&client));
        self.ends_early.store(false, Ordering::Relaxed);
        self.record(request, node).await
    }

    /// Records on a thread of its own.
    async fn record(&self, request: ProfileRequest, node: String) -> Result<Vec<u8>, ApiError> {
        let ends_early = Arc::clone(&self.ends_early);
        let record = move || {
            let profile = Profile::record(request.duration, request.merges_cores, &ends_early)?;
            match request.is_svg {
                true => Ok(profile.to_svg(&node).into_bytes()),
                false => profile.to_pprof(),
            }
        };
        let failed = |error: io::Error| {
            ApiError::internal(format!(
                "cannot profile: {error}; it needs /proc, and a seccomp profile that allows timer_create"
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
