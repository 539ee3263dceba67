//! Generates docs/reference/redis-commands.md from the table, and checks that the page is current.

use std::fmt::Write;
use std::{env, fs};

use super::execution::command::ReturnsValue;
use super::execution::{Command, script};
use super::table::TABLE;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/redis-commands.md"
);

const UPDATE: &str = "WRITE_REFERENCE=1 cargo test --lib redis::reference";

const INTRODUCTION: &str = "\
These are all the commands of the Redis listener; any other returns an error that names it. The
[client guide](../redis.md) describes connections, transactions, error codes and what differs from Redis.

*Scope* is what an [identity](../security.md#scopes) needs. *In scripts* marks the commands that `redis.call` can run in
a [script](../redis.md#scripts).";

fn row(command: &Command) -> String {
    let name = command.name.to_uppercase();
    let syntax = command
        .arguments()
        .fold(name, |syntax, argument| syntax + " " + argument);
    let scope = command.scope.map_or("none", |scope| scope.name());
    let also = match command.returns_value {
        ReturnsValue::Never => "",
        ReturnsValue::Always => " and read",
        ReturnsValue::IfAsked => "; with `GET` also read",
    };
    let is_callable = command.check_part().is_ok()
        || script::runs_without_key(command)
        || script::lists_keys(command);
    let in_scripts = if is_callable { "yes" } else { "" };
    let (syntax, summary) = (syntax.replace('|', "\\|"), command.summary);
    format!("| `{syntax}` | {summary} | {scope}{also} | {in_scripts} |\n")
}

fn page() -> String {
    let mut page = format!(
        "# Redis commands\n\n<!-- Generated from src/protocols/clients/redis/table.rs by: {UPDATE} -->\n\n{INTRODUCTION}\n"
    );
    let mut commands: Vec<&Command> = TABLE.commands.iter().collect();
    commands.sort_by_key(|command| command.group as u8);
    for family in commands.chunk_by(|one, other| one.group == other.group) {
        let group = format!("{:?}", family[0].group).replace("SortedSets", "Sorted sets");
        write!(
            page,
            "\n## {group}\n\n| command | does | scope | in scripts |\n|---|---|---|---|\n"
        )
        .unwrap();
        page.extend(family.iter().map(|command| row(command)));
    }
    page
}

#[test]
fn the_reference_page_matches_the_table() {
    if env::var_os("WRITE_REFERENCE").is_some() {
        fs::write(PAGE, page()).unwrap();
    }
    let is_current = fs::read_to_string(PAGE).is_ok_and(|text| text == page());
    assert!(
        is_current,
        "docs/reference/redis-commands.md is out of date; run: {UPDATE}"
    );
}
