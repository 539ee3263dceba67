//! Reports a test that this machine cannot run.

use std::fs::OpenOptions;
use std::io::{Write, stderr};

/// Says that `what` is skipped, on stderr and in the summary of `./test`.
///
/// # Panics
///
/// If `HC_NO_SKIPS` is set, as it is in CI.
pub fn skip(what: &str, reason: &str) {
    let may_skip = std::env::var_os("HC_NO_SKIPS").is_none();
    assert!(may_skip, "{what} cannot run on this machine: {reason}");
    let line = format!("SKIPPED         {what}: {reason}\n");
    // Not `eprint!`: the harness hides what that prints in a test that passes.
    stderr().write_all(line.as_bytes()).expect("stderr is open");
    if let Some(path) = std::env::var_os("HC_TEST_SUMMARY") {
        let summary = OpenOptions::new().append(true).open(path);
        let written = summary.and_then(|mut summary| summary.write_all(line.as_bytes()));
        written.expect("the summary is writable");
    }
}
