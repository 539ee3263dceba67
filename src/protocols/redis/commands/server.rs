//! Commands that describe the node, and that flush it.

use super::key_events;
use crate::auth::Scope;
use crate::keyspace::glob::KeyFilter;
use crate::keyspace::scan;
use crate::namespace::{DATABASES, Namespace};
use crate::redis::execution::command::Group;
use crate::redis::execution::flush::flush;
use crate::redis::execution::{Call, Called, Command, job};
use crate::redis::parser::integer;
use crate::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_map, push_null, push_pair, push_word,
};
use crate::redis::time::push_time;
use crate::telemetry::latency::Operation;
use crate::telemetry::live::{self, LiveChange};
use crate::telemetry::refusals::Refusal;
use crate::telemetry::slow_log::SLOW_LOG_MAX;
use std::time::Duration;

/// The Redis version reported to clients, which use it to choose their commands.
pub const REDIS_VERSION: &str = "7.2.4";

/// FLUSHALL
pub fn flushall(call: Call<'_, '_>) -> Called {
    flush(&call, 1, None)
}

/// FLUSHDB
pub fn flushdb(call: Call<'_, '_>) -> Called {
    let database = call.session.database;
    // Database 0 is shared with HTTP and memcached clients.
    let is_common = database == Namespace::DEFAULT;
    let caller = call.context.caller;
    if is_common && !caller.is_some_and(|caller| caller.scopes.contains(Scope::Admin)) {
        return Err(
            Error::coded("NOPERM", "flushing database 0 requires the admin scope")
                .refused(Refusal::ForbiddenWrite),
        );
    }
    flush(&call, 1, Some(database))
}

/// TIME
pub fn time(call: Call<'_, '_>) -> Called {
    let moment = call.moment();
    let ms = moment.calendar.shown(moment.now).0.0;
    push_time(ms * 1000, &mut call.pipeline.responses.bytes);
    Ok(None)
}

/// ACL
pub fn acl(call: Call<'_, '_>) -> Called {
    if !call.args.get(1).eq_ignore_ascii_case(b"WHOAMI") || call.args.len() > 2 {
        return Err(Error::new(
            "only ACL WHOAMI is supported; permissions are set in the cluster's auth policy",
        ));
    }
    let caller = call.context.caller.map_or("default", |caller| &caller.id);
    push_bulk(&mut call.pipeline.responses.bytes, caller.as_bytes());
    Ok(None)
}

/// CONFIG
pub fn config(call: Call<'_, '_>) -> Called {
    match (&*call.args.get(1).to_ascii_uppercase(), call.args.len()) {
        (b"GET", 3..) => config_get(call),
        (b"SET", 4) if key_events::is_named(call.args.get(2)) => {
            key_events::set(&call, call.args.get(3))
        }
        (b"SET", len @ 4..) if len % 2 == 0 => {
            let pairs = (2..len)
                .step_by(2)
                .map(|at| live_change(call.args.get(at), call.args.get(at + 1)));
            pairs
                .collect::<Result<Vec<_>, _>>()?
                .into_iter()
                .for_each(LiveChange::apply);
            call.ok()
        }
        _ => Err(unsupported_config()),
    }
}

fn unsupported_config() -> Error {
    Error::new(
        "only CONFIG GET pattern is supported, and SET of loglevel, slowlog-log-slower-than and notify-keyspace-events; configure nodes with flags or environment variables",
    )
}

fn live_change(name: &[u8], value: &[u8]) -> Result<LiveChange, Error> {
    match &*name.to_ascii_lowercase() {
        b"loglevel" => LiveChange::log_level(value).map_err(Error::new),
        b"slowlog-log-slower-than" => Ok(LiveChange::SlowRequest(
            u64::try_from(integer(value)?)
                .ok()
                .map(Duration::from_micros),
        )),
        name if key_events::is_named(name) => Err(Error::new(
            "notify-keyspace-events needs a CONFIG SET of its own; nothing was changed",
        )),
        _ => Err(unsupported_config()),
    }
}

fn config_get(call: Call<'_, '_>) -> Called {
    let filters = call.args.from(2).map(|text| {
        scan::check_pattern(text).map(|text| KeyFilter::Redis(text.to_ascii_lowercase()))
    });
    let filters = filters.collect::<Result<Vec<_>, _>>()?;
    // Benchmarks and clients ask for these.
    let settings = call.context.settings;
    let timeout_s = match settings.closes_all_idle {
        true => settings.idle_timeout.as_secs(),
        false => 0,
    };
    // In Redis 0 logs every request, and a negative time none.
    let slow_us = live::slow_request().map_or(-1, |it| it.as_micros() as i64);
    let parameters = [
        ("appendonly", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("loglevel", live::log_level()),
        ("maxclients", settings.connections.to_string()),
        ("maxmemory", (call.usage)().memory_limit_bytes.to_string()),
        ("maxmemory-policy", settings.eviction.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", slow_us.to_string()),
        ("slowlog-max-len", SLOW_LOG_MAX.to_string()),
        ("timeout", timeout_s.to_string()),
    ];
    let is_asked = |name: &str| filters.iter().any(|filter| filter.matches(name.as_bytes()));
    let mut told = Vec::from_iter(parameters.into_iter().filter(|(name, _)| is_asked(name)));
    let resp = call.session.resp;
    if !is_asked(key_events::PARAMETER) {
        push_parameters(&mut call.pipeline.responses.bytes, &told, resp);
        return Ok(None);
    }
    job(Operation::List, 0, async move |steps| {
        let (choice, _) = key_events::refresh(steps).await;
        let flags = key_events::in_force(choice, steps);
        told.push((key_events::PARAMETER, flags.to_string()));
        push_parameters(&mut steps.pipeline.responses.bytes, &told, resp);
        Ok(())
    })
}

fn push_parameters(out: &mut Vec<u8>, parameters: &[(&str, String)], resp: Resp) {
    push_map(out, parameters.len(), resp);
    for (name, value) in parameters {
        push_pair(out, name, value);
    }
}

/// COMMAND
pub fn command(call: Call<'_, '_>) -> Called {
    let (args, resp, commands) = (call.args, call.session.resp, call.table.commands);
    let is_cluster = call.session.routing.is_some();
    let out = &mut call.pipeline.responses.bytes;
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"" | b"INFO" if args.len() <= 2 => {
            push_array(out, commands.len());
            for command in commands {
                push_command(out, command, is_cluster);
            }
        }
        b"INFO" => {
            push_array(out, args.len() - 2);
            for name in args.from(2) {
                match (call.table.find)(name) {
                    Ok(command) => push_command(out, command, is_cluster),
                    Err(_) => push_null(out, resp),
                }
            }
        }
        b"GETKEYS" if args.len() > 2 => {
            let request = args.without(2);
            let command = (call.table.find)(request.get(0));
            let command = command.map_err(|_| Error::new("Invalid command specified"))?;
            command
                .check(request.len())
                .map_err(|_| Error::new("Invalid number of arguments specified for command"))?;
            let keys = Vec::from_iter(command.named_keys(request));
            if keys.is_empty() && !command.is_script_without_keys(request) {
                return Err(Error::new("The command has no key arguments"));
            }
            push_array(out, keys.len());
            keys.iter().for_each(|key| push_bulk(out, key));
        }
        b"COUNT" => push_integer(out, commands.len() as i64),
        b"LIST" if args.len() > 2 => return Err(Error::new("COMMAND LIST takes no filter here")),
        b"LIST" => {
            push_array(out, commands.len());
            for command in commands {
                push_bulk(out, command.name.as_bytes());
            }
        }
        b"DOCS" => {
            let is_asked = |command: &&Command| {
                let mut names = args.from(2);
                args.len() == 2
                    || names.any(|name| name.eq_ignore_ascii_case(command.name.as_bytes()))
            };
            let told = commands.iter().filter(is_asked);
            push_map(out, told.clone().count(), resp);
            told.for_each(|command| push_docs(out, command, resp));
        }
        _ => {
            return Err(Error::new(
                "COMMAND supports only INFO, DOCS, LIST, COUNT and GETKEYS",
            ));
        }
    }
    Ok(None)
}

/// Cluster clients expect the four lists that Redis 7 has added: categories, tips, key specifications
/// and subcommands. They may be empty.
fn push_command(out: &mut Vec<u8>, command: &Command, is_cluster: bool) {
    let lists = if is_cluster { 4 } else { 0 };
    let (arity, keys) = command.described();
    // Clients route sharded channels like keys.
    let keys = match command.name {
        "spublish" => [1, 1, 1],
        "ssubscribe" | "sunsubscribe" => [1, -1, 1],
        _ => keys,
    };
    push_array(out, 6 + lists);
    push_bulk(out, command.name.as_bytes());
    push_integer(out, arity);
    let flags = [
        Some(if command.writes() {
            "write"
        } else {
            "readonly"
        }),
        (command.group == Group::PubSub).then_some("pubsub"),
        command.has_movable_keys().then_some("movablekeys"),
    ];
    push_array(out, flags.iter().flatten().count());
    flags.iter().flatten().for_each(|flag| push_word(out, flag));
    for place in keys {
        push_integer(out, place);
    }
    (0..lists).for_each(|_| push_array(out, 0));
}

/// Writes a COMMAND DOCS entry for redis-cli's help and hints. It requires all these fields.
fn push_docs(out: &mut Vec<u8>, command: &Command, resp: Resp) {
    push_bulk(out, command.name.as_bytes());
    push_map(out, 4, resp);
    push_pair(out, "summary", command.summary);
    push_pair(out, "since", "-");
    push_pair(out, "group", command.group.name());
    push_bulk(out, b"arguments");
    push_array(out, command.arguments().count());
    for argument in command.arguments() {
        push_map(out, 2, resp);
        push_pair(out, "name", argument);
        push_pair(out, "type", "string");
    }
}
