//! The `main` of a test program without the harness.

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Instant;

/// The names of functions, and these.
#[macro_export]
macro_rules! cases {
    ($($case:ident),* $(,)?) => { &[$((stringify!($case), $case)),*] };
}

/// Runs all cases, or those whose names contain one of the arguments before the first flag. They are
/// skipped if `prepare` says why this machine cannot run them.
pub fn run(
    what: &str,
    cases: &[(&str, fn())],
    is_slow: bool,
    prepare: impl FnOnce() -> Result<(), String>,
) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    let filters = Vec::from_iter(arguments.iter().take_while(|it| !it.starts_with('-')));
    let is_chosen = |name: &str| filters.is_empty() || filters.iter().any(|it| name.contains(*it));
    let (mut run, mut failed) = (0, 0);
    if has("--list") {
        cases.iter().for_each(|(name, _)| println!("{name}: test"));
    } else if is_slow && !has("--ignored") && !has("--include-ignored") {
        println!("{what}: ignored, slow");
    } else if let Err(reason) = prepare() {
        crate::skip::skip(what, &reason);
    } else {
        for (name, case) in cases.iter().filter(|(name, _)| is_chosen(name)) {
            let start = Instant::now();
            let result = catch_unwind(case).map_or("FAILED", |()| "ok");
            (run, failed) = (run + 1, failed + usize::from(result != "ok"));
            println!("{what}: {name} ... {result} ({:.1?})", start.elapsed());
        }
        println!("{what}: {run} run, {failed} failed");
    }
    ExitCode::from(u8::from(failed > 0))
}
