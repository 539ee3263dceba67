//! The operator's commands: `hypercache copy`, `status`, `top`, `profile`, `health`, `get`, `set`, `del` and `keys`.
//!
//! They are ordinary blocking clients of a node's listeners. They live in the node's binary so that
//! they work in its image, which has no shell.
//!
//! | file | |
//! |---|---|
//! | [`arguments`], [`order`] | the command line; where the command stands in it |
//! | [`failure`] | errors and exit codes |
//! | [`access`], [`local`] | credentials and TLS; where the node on this machine listens |
//! | [`server`], [`retry`] | HTTP requests |
//! | [`go_server`] | how the Go server spells keys, and where its peer ports are |
//! | [`listing`] | finds all keys of a server |
//! | [`copy`], [`status`], [`top`], [`profile`], [`health`], [`items`] | the commands |
//! | [`output`] | text for people and programs |

mod access;
mod arguments;
mod copy;
mod failure;
mod go_server;
mod health;
mod items;
mod listing;
mod local;
mod order;
mod output;
mod profile;
mod retry;
mod server;
mod status;
mod top;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use serde_json::json;

use arguments::{Arguments, Command};
use failure::{Answer, Failure};

pub use order::command_first;

/// Runs a command, given the arguments that [`command_first`] returns.
pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let program = OsString::from("hypercache");
    let Arguments { command, json } = Arguments::parse_from([program].into_iter().chain(arguments));
    // A copy reports its own failure, beside what it had copied by then.
    let reports_in_json = json && !matches!(command, Command::Copy(_));
    let outcome = match command {
        Command::Copy(options) => copy::run(&options, json),
        Command::Status(options) => status::run(&options, json),
        Command::Top(options) => top::run(&options, json),
        Command::Profile(options) => profile::run(&options, json),
        Command::Health(options) => health::run(&options, json),
        Command::Get(options) => items::get(&options, json),
        Command::Set(options) => items::set(&options, json),
        Command::Del(options) => items::delete(&options, json),
        Command::Keys(options) => items::keys(&options, json),
        Command::Completions { shell } => completions(shell),
    };
    finish(outcome, reports_in_json)
}

/// Prints what a node's flags ask for, such as the help. Unlike `print!`, it never panics.
pub fn print(text: &str) -> ExitCode {
    finish(output::bytes(text.as_bytes()).map(|()| Answer::Yes), false)
}

fn finish(outcome: Result<Answer, Failure>, reports_in_json: bool) -> ExitCode {
    match outcome {
        Ok(answer) => answer.exit_code(),
        Err(Failure::OutputClosed) => ExitCode::SUCCESS,
        Err(failure) => {
            output::note(&failure.to_string());
            if reports_in_json {
                let _ = output::json(&json!({"error": failure.to_string()}));
            }
            failure.exit_code()
        }
    }
}

fn completions(shell: clap_complete::Shell) -> Result<Answer, Failure> {
    // The node's flags are parsed by `settings`. They are added here only to be completed.
    let mut command = Arguments::command().args(crate::settings::flags());
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "hypercache", &mut script);
    output::bytes(&script)?;
    Ok(Answer::Yes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Invocation, Settings};

    #[test]
    fn the_arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn the_help_of_the_node_names_every_command() {
        let Ok(Invocation::Help(help)) = Settings::from(["--help".into()], [], "host") else {
            panic!("no help");
        };
        for command in Arguments::command().get_subcommands() {
            let name = command.get_name();
            assert!(help.contains(&format!("\n  {name} ")), "{name}");
        }
    }

    #[test]
    fn the_short_help_fits_a_screen_and_has_examples_that_parse() {
        let Ok(Invocation::Help(help)) = Settings::from(["-h".into()], [], "host") else {
            panic!("no help");
        };
        assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80));
        let (examples, commands) = help.split_once("Commands:").unwrap();
        for command in Arguments::command().get_subcommands() {
            assert!(commands.contains(command.get_name()), "{command}");
        }
        let examples = examples
            .lines()
            .filter_map(|line| line.strip_prefix("  hypercache "));
        assert_eq!(examples.clone().count(), 4);
        for example in examples {
            let words = example.split(' ').map(OsString::from);
            let parses = match example.starts_with("--") {
                true => Settings::from(words, [], "host").is_ok(),
                false => Arguments::try_parse_from(["hypercache".into()].into_iter().chain(words))
                    .is_ok(),
            };
            assert!(parses, "{example}");
        }
    }
}
