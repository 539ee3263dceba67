//! Tells a command from the flags of a node, also if the command's options come before it.

use std::borrow::Cow;
use std::ffi::OsString;

use clap::{Arg, Command, CommandFactory};

use super::arguments::Arguments;

/// The arguments with their command at the front; `None` if they are meant for a node.
pub fn command_first(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let all = Arguments::command();
    let words = Vec::from_iter(arguments.iter().map(|word| word.to_string_lossy()));
    let Some(at) = place_of_command(&all, &words) else {
        // Other options, such as --token, may be misspelt flags of a node.
        return match words.first()?.split('=').next()? {
            "--json" => Some(arguments.to_vec()),
            // Without arguments, the usage is printed.
            "--url" | "-u" => Some(Vec::new()),
            _ => None,
        };
    };
    let mut ordered = arguments.to_vec();
    ordered[..=at].rotate_right(1);
    // Users of Redis write GET.
    if let Some(command) = all.find_subcommand(words[at].to_ascii_lowercase()) {
        ordered[0] = command.get_name().into();
    }
    Some(ordered)
}

/// The first word that is neither an option of a command nor the value of one.
fn place_of_command(all: &Command, words: &[Cow<'_, str>]) -> Option<usize> {
    let mut at = 0;
    while words.get(at)?.starts_with('-') {
        match words_of_option(all, &words[at]) {
            Some(count) => at += count,
            None if at == 0 => return None,
            // The command will name the option that it does not know.
            None => {
                return (at..words.len()).find(|&at| all.find_subcommand(&*words[at]).is_some());
            }
        }
    }
    Some(at)
}

/// How many arguments an option takes up with its value; `None` if no command has it.
fn words_of_option(all: &Command, word: &str) -> Option<usize> {
    let (name, has_value) = match word.strip_prefix("--") {
        Some(long) => (long.split('=').next()?, long.contains('=')),
        None => (word.get(1..2)?, word.len() > 2),
    };
    let is_named = |option: &&Arg| match word.starts_with("--") {
        true => option.get_long() == Some(name),
        false => option.get_short() == name.chars().next(),
    };
    let commands = all.get_subcommands().chain([all]);
    let option = commands.flat_map(Command::get_arguments).find(is_named)?;
    Some(1 + usize::from(option.get_action().takes_values() && !has_value))
}
