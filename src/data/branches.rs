//! The reasons to put off, repeat or share a request. `tests/requests` fails unless its seeds reach each of them.

use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Clone, Copy, Debug)]
pub enum Branch {
    PutOffForTurn,
    PutOffAfterSlowScript,
    PutOffForMemory,
    PutOffUnfinished,
    PutOffLargeRead,
    ResendChain,
    RepeatRead,
    AnswerFailedRead,
    ShareAsChange,
    ShareWrittenValue,
    ShareFollowersWrite,
    ShareReadOfTag,
    ReadJointlyAgain,
    ReadBesideOneBusyKey,
    ReadJointlyAsTransaction,
    AwaitWaypoint,
    PutOffForWaypoint,
    RepeatReadOfRun,
    ShareInDeepPipeline,
}

/// With `REPORT_BRANCHES` in its environment, a debug build prints each branch once.
#[inline(always)]
pub fn reached(branch: Branch) {
    static REACHED: AtomicU32 = AtomicU32::new(0);
    let bit = 1 << branch as u32;
    if cfg!(debug_assertions)
        && REACHED.fetch_or(bit, Ordering::Relaxed) & bit == 0
        && std::env::var_os("REPORT_BRANCHES").is_some()
    {
        println!("reached {branch:?}");
    }
}
