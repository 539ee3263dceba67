//! Instructions per request of whole servers, counted by callgrind.
//!
//! Unlike the bench that `profile instructions` counts, this includes connections, the runtime,
//! authorization and metrics, and it works for any build and for other servers. It leaves out the
//! kernel. Other work on the machine hardly changes the counts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use hypercache_perf::fail;
use hypercache_perf::servers::{number_after, output, this_build};

use crate::cases::{SCENARIOS, name_of};
use crate::files::Folder;
use crate::load::Load;
use crate::peer::{Launcher, Peer};
use crate::report::Table;

const OUT: &str = "target/profiles";

/// Counts the instructions that servers take for a request, with callgrind
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Options {
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "hypercache,hypercache-redis"
    )]
    servers: Vec<Peer>,
    #[arg(long, value_delimiter = ',', default_value = "get,get-p16,put,put-p16")]
    scenarios: Vec<Load>,
    /// How many requests to count
    #[arg(long, default_value_t = 16_384)]
    requests: usize,
    /// Count this build of the node instead
    #[arg(long)]
    node: Option<PathBuf>,
}

pub fn run(options: &Options) -> io::Result<()> {
    fs::create_dir_all(OUT)?;
    let mut table = Table::default();
    for scenario in &options.scenarios {
        for &peer in options.servers.iter().filter(|peer| peer.takes(scenario)) {
            if let Some(count) = count(peer, scenario, options)? {
                table.push(&name_of(&peer), &scenario.name, count);
            }
        }
    }
    println!("\n**instructions per request**\n{table}");
    println!("By function: callgrind_annotate {OUT}/callgrind.SERVER.SCENARIO.PROCESS");
    Ok(())
}

/// The instructions of all the peer's processes per request; `None` if it is not installed.
fn count(peer: Peer, scenario: &Load, options: &Options) -> io::Result<Option<f64>> {
    let files = Folder::new();
    let prefix = format!("--vgdb-prefix={}", files.path("vgdb"));
    let launcher = Launcher {
        node: options.node.clone().map_or_else(this_build, Ok)?,
        wrapper: vec![
            "valgrind".into(),
            "--tool=callgrind".into(),
            "--quiet".into(),
            format!("--callgrind-out-file={}", files.path("%p")),
            prefix.clone(),
        ],
    };
    // Valgrind does not see what the kernel writes through io_uring.
    let settings = [("IO_DRIVER", "epoll")];
    let Some((_servers, load)) = peer.start_with(&launcher, scenario, &settings, &files)? else {
        return Ok(None);
    };
    if !peer.is_static() {
        load.store(load.keys.clone(), None)?;
    }
    let tell_all = |order: &str| {
        load.pids.iter().try_for_each(|pid| {
            output(Command::new("vgdb").args([&prefix, &format!("--pid={pid}"), order])).map(drop)
        })
    };
    let requests = load.send(options.requests, || tell_all("zero"))?;
    tell_all("dump")?;
    let mut instructions = 0.0;
    for (number, pid) in load.pids.iter().enumerate() {
        let profile = fs::read_to_string(files.path(&format!("{pid}.1")))?;
        instructions += number_after(&profile, "\ntotals:", 0)?;
        let name = format!("callgrind.{}.{}.{number}", load.name, scenario.name);
        // Calls that began before counting did. callgrind_annotate would take their cost for the caller's own.
        let profile = profile.replace("\ncalls=0 ", "\ncalls=1 ");
        fs::write(Path::new(OUT).join(name.replace('/', "-")), profile)?;
    }
    if instructions == 0.0 {
        return fail(format!("{}: nothing was counted", load.name));
    }
    Ok(Some(instructions / requests as f64))
}
