//! `hypercache profile`: records a CPU profile of one node.

use std::fs;
use std::io::{self, IsTerminal};
use std::time::Duration;

use serde_json::json;

use super::access::Access;
use super::arguments::Profile;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output;

pub fn run(options: &Profile, json: bool) -> Result<Answer, Failure> {
    let Profile {
        node,
        seconds,
        format,
        ..
    } = options;
    if options.output.is_none() && (json || io::stdout().is_terminal()) {
        return Err(Failure::Usage(format!(
            "name a file for the profile, as in --output cpu.{format}"
        )));
    }
    let mut access = Access::of(&node.connection)?;
    access.timeout += Duration::from_secs(*seconds);
    let server = local::server(node.url(), Listener::Management, &access)?;
    let route = match (&**format, options.merge_cores) {
        ("svg", false) => "flamegraph?",
        ("svg", true) => "flamegraph?merge_cores=true&",
        (_, false) => "profile?",
        (_, true) => {
            return Err(Failure::Usage(
                "--merge-cores is only for --format svg".to_owned(),
            ));
        }
    };
    let profile = server
        .get(&format!("/debug/pprof/{route}seconds={seconds}"))?
        .ok()?
        .body;
    let Some(path) = &options.output else {
        return output::bytes(&profile).map(|()| Answer::Yes);
    };
    fs::write(path, &profile)
        .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", path.display())))?;
    if json {
        output::json(&json!({"file": path.to_string_lossy(), "bytes": profile.len()}))?;
    }
    Ok(Answer::Yes)
}
