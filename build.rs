//! Finds the commit that `--version` names, and makes Luau print numbers as Redis does.

use std::fs;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Sends the calls of `luai_num2str` to `write_number` in src/clients/redis/lua/stack.rs.
    println!("cargo::rustc-link-arg=-Wl,--wrap=_Z12luai_num2strPcd");
    if let Some(commit) = of_package().or_else(of_checkout) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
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
