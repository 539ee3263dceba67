//! Instructions per request on the hot path, counted by callgrind.
//!
//! The program that is counted is the node's bench `instructions`: it names its cases, and runs
//! one with what is measured in a function of its own. The counts are of user code on one
//! thread, and the same each time: they tell two versions apart where the clock cannot. They
//! do not tell how long an instruction takes: a miss of the cache counts as much as an addition.

use std::io;
use std::path::Path;
use std::process::Command;

use hypercache_perf::fail;
use hypercache_perf::servers::{number_after, output};

/// Inside of which function is counted.
const MEASURED: &str = "*hypercache_measured*";

/// Requests of each case: all reads that are drawn, once.
const REQUESTS: &str = "65536";

/// Counts all cases of a build of the bench; callgrind's files go to this directory, by case.
pub fn count(bench: &Path, directory: &Path) -> io::Result<Vec<(String, f64)>> {
    let cases = output(Command::new(bench).arg("list"))?;
    let counts = cases.lines().map(|case| {
        let file = directory.join(format!("callgrind.out.{case}"));
        let mut command = Command::new("valgrind");
        command
            .args(["--tool=callgrind", "--quiet", "--collect-atstart=no"])
            .arg(format!("--toggle-collect={MEASURED}"))
            .arg(format!("--callgrind-out-file={}", file.display()))
            .arg(bench)
            .args([case, REQUESTS]);
        // It says how many requests it has answered in there.
        let requests = number_after(&output(&mut command)?, case, 0)?;
        let instructions = number_after(&std::fs::read_to_string(file)?, "\ntotals:", 0)?;
        if requests == 0.0 || instructions == 0.0 {
            return fail(format!("{case}: nothing was counted"));
        }
        Ok((case.to_owned(), instructions / requests))
    });
    counts.collect()
}
