//! Finds the commit that `--version` names, and has the linker replace some of Luau's functions.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// How Luau prints numbers, reads positions and raises errors. See src/clients/redis/lua/stack.rs.
const REPLACED: [&str; 3] = [
    "_Z12luai_num2strPcd",
    "lua_tointegerx",
    "_Z10luaD_throwP9lua_Statei",
];

/// See src/clients/redis/lua/allocations.rs.
const ALLOCATIONS: [&str; 4] = [
    "_Z9luaM_new_P9lua_Statemh",
    "_Z12luaM_trynew_P9lua_Statemh",
    "_Z12luaM_newgco_P9lua_Statemhii",
    "_Z13luaM_realloc_P9lua_StatePvmmh",
];

fn main() {
    println!("cargo::rerun-if-changed={}", file!());
    wrap(&REPLACED);
    println!("cargo::rustc-check-cfg=cfg(wraps_allocations)");
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=wraps_allocations");
        wrap(&ALLOCATIONS);
    }
    if let Some(commit) = of_package().or_else(of_checkout) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}

/// Sends the calls of each symbol to the function of that name with `__wrap_` before it.
fn wrap(symbols: &[&str]) {
    for symbol in symbols {
        println!("cargo::rustc-link-arg=-Wl,--wrap={symbol}");
    }
}

/// `cargo package` records the commit in the crate.
fn of_package() -> Option<String> {
    let record = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = record.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

fn of_checkout() -> Option<String> {
    // Otherwise git would find a repository that this tree was merely unpacked in.
    if !Path::new(".git").exists() {
        return None;
    }
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo takes a missing file for a changed one, in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let printed = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| printed.trim().to_owned())
}
