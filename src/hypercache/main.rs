//! The hypercache binary: arguments, settings, start, exit code; nothing else.

use std::process::ExitCode;

use hypercache::settings::{Invocation, Settings};
use hypercache::store::Allocator;
use hypercache::telemetry::logs;
use hypercache::{cli, runtime, startup};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    resolve_without_nss_modules();
    let arguments = Vec::from_iter(std::env::args_os().skip(1));
    if let Some(command) = cli::command_first(&arguments) {
        return cli::run(command);
    }
    let hostname = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let process_bytes = runtime::memory_limit_bytes();
    match Settings::within(process_bytes, arguments, std::env::vars_os(), &hostname) {
        Ok(Invocation::Run(settings)) => run(*settings),
        Ok(Invocation::Help(text)) => cli::print(&text),
        Ok(Invocation::Version) => cli::print(&version()),
        Ok(Invocation::CheckConfig(settings)) => match startup::check(&settings) {
            Ok(warnings) => {
                for warning in warnings {
                    eprintln!("hypercache: {warning}");
                }
                cli::print("configuration ok\n")
            }
            Err(error) => refuse(&error),
        },
        Err(error) => refuse(&error),
    }
}

/// The text of `--version`. A build without git or a package's record does not know its commit.
fn version() -> String {
    let commit = option_env!("BUILD_COMMIT").and_then(|commit| commit.get(..12));
    let (version, commit) = (env!("CARGO_PKG_VERSION"), commit.unwrap_or("unknown"));
    format!("hypercache {version} (commit {commit})\n")
}

/// Says what is wrong with the settings.
fn refuse(error: &dyn std::error::Error) -> ExitCode {
    logs::start_error(&error.to_string());
    ExitCode::from(2)
}

fn run(settings: Settings) -> ExitCode {
    keep_frees_short();
    if let Err(error) = logs::init(settings.log_level) {
        logs::start_error(&format!("cannot start a thread: {error}"));
        return ExitCode::FAILURE;
    }
    let code = startup::run(settings).unwrap_or_else(|error| {
        logs::start_error(&error.to_string());
        ExitCode::FAILURE
    });
    logs::flush();
    code
}

/// Has glibc merge small freed blocks as they are freed. By default it keeps them
/// apart and merges all of them when the next large block is asked for: after
/// millions of evicted items that one call takes tens of milliseconds.
fn keep_frees_short() {
    #[cfg(target_env = "gnu")]
    // SAFETY: mallopt takes plain numbers; no other thread runs yet.
    unsafe {
        libc::mallopt(libc::M_MXFAST, 0);
    }
}

/// Has a static binary look names up in /etc/hosts and DNS, whatever /etc/nsswitch.conf says.
/// For any other source glibc loads a shared library of the machine, and some of those, such as
/// systemd's `myhostname`, crash a static binary.
fn resolve_without_nss_modules() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: declared as in <nss.h>; both strings are static; no other thread runs yet.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
