//! Generates the pages of the commands that exist and of those that are missing, and checks that they are current.

use std::fmt::Write;
use std::{env, fs};

use super::commands::monitoring::equivalent;
use super::execution::command::ReturnsValue;
use super::execution::{Command, script};
use super::table::TABLE;
use super::unsupported;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

const UPDATE: &str = "WRITE_REFERENCE=1 cargo test --lib redis::reference";

const INTRODUCTION: &str = "\
These are all the commands of the Redis listener; [any other](missing-commands.md) returns an error that names it. The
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
        "# Redis commands\n\n<!-- Generated from src/protocols/redis/table.rs by: {UPDATE} -->\n\n{INTRODUCTION}\n"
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

const MISSING_ON_DATA: &str = "\
Redis has these commands, and hypercache does not. Each returns an error that names it. The reference also lists
[the commands that exist](redis-commands.md), some of which lack options or subcommands.

## Commands on data

An application that sends one of these does not work as it would with Redis, so a node
[reports it](../monitoring.md#refusals-that-applications-hide). `INFO commandstats` on your Redis shows which commands you use.

| family | commands |
|---|---|
";

const MISSING_ON_SERVER: &str = "
## Commands on the server

Clients and exporters may try these, and carry on without them.

| command | instead |
|---|---|
";

/// Each family with the beginnings of its commands' names. A command belongs to the first that fits.
const FAMILIES: [(&str, &[&str]); 10] = [
    (
        "modules",
        &[
            "bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts.",
        ],
    ),
    ("streams", &["x"]),
    ("blocking pops", &["bl", "br", "bz"]),
    ("geo indexes", &["geo"]),
    ("bitmaps", &["bit", "getbit", "setbit"]),
    ("HyperLogLog", &["pf"]),
    ("TTLs of hash fields", &["h"]),
    ("functions", &["fcall"]),
    ("vector sets", &["v"]),
    ("others", &[""]),
];

fn missing_page() -> String {
    let mut page = format!(
        "# Missing Redis commands\n\n<!-- Generated from src/protocols/redis/unsupported.rs by: {UPDATE} -->\n\n{MISSING_ON_DATA}"
    );
    let names = unsupported::all().map(|(_, name)| name);
    let (mut on_data, on_server): (Vec<_>, Vec<_>) =
        names.partition(|name| unsupported::is_on_data(name));
    let code = |name: &str| format!("`{}`", name.to_uppercase());
    for (family, beginnings) in FAMILIES {
        let fits = |name: &mut &str| beginnings.iter().any(|it| name.starts_with(it));
        let names = Vec::from_iter(on_data.extract_if(.., fits).map(code));
        if !names.is_empty() {
            writeln!(page, "| {family} | {} |", names.join(", ")).unwrap();
        }
    }
    page += MISSING_ON_SERVER;
    for name in on_server {
        let instead = equivalent(name.as_bytes()).unwrap_or_default();
        writeln!(page, "| {} | {instead} |", code(name)).unwrap();
    }
    page
}

fn check(page: &str, generated: &str) {
    let path = format!("{ROOT}/{page}");
    if env::var_os("WRITE_REFERENCE").is_some() {
        fs::write(&path, generated).unwrap();
    }
    let is_current = fs::read_to_string(path).is_ok_and(|text| text == generated);
    assert!(is_current, "{page} is out of date; run: {UPDATE}");
}

#[test]
fn the_reference_page_matches_the_table() {
    check("docs/reference/redis-commands.md", &page());
}

#[test]
fn the_page_of_missing_commands_matches_their_list() {
    check("docs/reference/missing-commands.md", &missing_page());
}
