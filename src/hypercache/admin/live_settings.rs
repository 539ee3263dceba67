//! `POST /debug/logging`: the settings that change without a restart.

use serde_json::{Value, json};

use crate::duration::GoText;
use crate::http::Query;
use crate::server::ApiError;
use crate::settings::{Settings, slow_threshold};
use crate::telemetry::live::{self, LiveChange};

pub(super) fn change(query: Option<&[u8]>) -> Result<Value, ApiError> {
    let level = Query::first(query, b"log_level").map(|it| LiveChange::log_level(&it));
    let threshold = Query::first(query, b"slow_request").map(|it| slow_request(&it));
    let changes: Result<Vec<LiveChange>, _> = level.into_iter().chain(threshold).collect();
    changes
        .map_err(ApiError::bad_request)?
        .into_iter()
        .for_each(LiveChange::apply);
    Ok(json!({
        "log_level": live::log_level(),
        "slow_request_us": live::slow_request().map(|it| it.as_micros() as u64),
    }))
}

/// The value of each setting that is no secret: as it was given, unless it has been changed since.
pub(super) fn effective(settings: &Settings) -> Vec<(&'static str, String)> {
    let (level, threshold) = (live::log_level(), live::slow_request().unwrap_or_default());
    let mut values = settings.effective.clone();
    for (variable, value) in &mut values {
        match *variable {
            "HYPERCACHE_LOG_LEVEL" if !level.eq_ignore_ascii_case(settings.log_level.as_str()) => {
                value.clone_from(&level)
            }
            "HYPERCACHE_SLOW_REQUEST" if threshold != settings.slow_request => {
                *value = GoText(threshold).to_string()
            }
            _ => {}
        }
    }
    values
}

/// Takes the values of `HYPERCACHE_SLOW_REQUEST`.
fn slow_request(text: &[u8]) -> Result<LiveChange, &'static str> {
    let threshold = str::from_utf8(text).ok().and_then(slow_threshold);
    let threshold = threshold
        .ok_or("slow_request must be a duration such as 100ms, at most 24h; 0 for none")?;
    Ok(LiveChange::SlowRequest(
        Some(threshold).filter(|it| !it.is_zero()),
    ))
}
