//! Commands that describe the node, and that flush it.

use crate::auth::Scope;
use crate::clients::keyspace::glob::KeyFilter;
use crate::clients::keyspace::scan;
use crate::clients::redis::execution::flush::flush;
use crate::clients::redis::execution::{Call, Called, Command};
use crate::clients::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_map, push_null, push_pair, push_word,
};
use crate::namespace::Namespace;
use crate::telemetry::counters::{CoreCounters, LocalCounter};

/// The Redis version reported to clients, which use it to choose their commands.
pub const REDIS_VERSION: &str = "7.2.4";

/// The number of databases. It matches Redis's default and is not a technical limit.
pub const DATABASES: u32 = 16;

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
        return Err(Error::coded(
            "NOPERM",
            "flushing database 0 requires the admin scope",
        ));
    }
    flush(&call, 1, Some(database))
}

/// TIME
pub fn time(call: Call<'_, '_>) -> Called {
    let moment = call.moment();
    let ms = moment.calendar.shown(moment.now).0.0;
    let out = &mut call.pipeline.responses.bytes;
    push_array(out, 2);
    push_bulk(out, (ms / 1000).to_string().as_bytes());
    push_bulk(out, (ms % 1000 * 1000).to_string().as_bytes());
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

/// INFO, with the field names that Redis monitors expect.
pub fn info(call: Call<'_, '_>) -> Called {
    let settings = call.context.settings;
    let sum = |cell: fn(&CoreCounters) -> &LocalCounter| -> u64 {
        call.counters.iter().map(|core| cell(core).get()).sum()
    };
    let uptime_s = (call.uptime)().as_secs();
    let misses = sum(|core| &core.gets).saturating_sub(sum(|core| &core.hits));
    let accepted = sum(|core| &core.connections_accepted);
    let refused = sum(|core| &core.connections_refused);
    let lines: &[&str] = &[
        "# Server",
        &format!("redis_version:{REDIS_VERSION}"),
        "redis_mode:standalone",
        &format!("arch_bits:{}", usize::BITS),
        &format!("process_id:{}", std::process::id()),
        &format!("uptime_in_seconds:{uptime_s}"),
        &format!("uptime_in_days:{}", uptime_s / (24 * 60 * 60)),
        concat!("hypercache_version:", env!("CARGO_PKG_VERSION")),
        &format!("hypercache_node:{}", settings.node_id),
        "# Clients",
        &format!("connected_clients:{}", sum(|core| &core.connections_open)),
        &format!("maxclients:{}", settings.connections),
        // There is no BLPOP or the like. `redis-cli --stat` needs the field.
        "blocked_clients:0",
        "# Memory",
        &format!("used_memory:{}", sum(|core| &core.bytes)),
        &format!("maxmemory_policy:{}", settings.eviction),
        "# Persistence",
        "loading:0",
        "# Stats",
        &format!("total_connections_received:{accepted}"),
        &format!("rejected_connections:{refused}"),
        &format!("total_commands_processed:{}", sum(|core| &core.requests)),
        &format!("expired_keys:{}", sum(|core| &core.expired)),
        &format!("evicted_keys:{}", sum(|core| &core.evicted)),
        &format!("keyspace_hits:{}", sum(|core| &core.hits)),
        &format!("keyspace_misses:{misses}"),
        "# Replication",
        "role:master",
        "connected_slaves:0",
        "# Cluster",
        "cluster_enabled:0",
        "# Keyspace",
        // `db0` counts this node's items in all databases. An `avg_ttl` of 0 means unknown.
        &format!("db0:keys={},avg_ttl=0", sum(|core| &core.items)),
    ];
    let is_named = |group: &str| {
        let mut names = call.args.from(1);
        names.any(|name| name.eq_ignore_ascii_case(group.as_bytes()))
    };
    let is_all = call.args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_named);
    let text: String = lines
        .chunk_by(|_, next| !next.starts_with('#'))
        .filter(|section| is_all || is_named(section[0].trim_start_matches("# ")))
        .map(|section| section.join("\r\n") + "\r\n\r\n")
        .collect();
    push_bulk(&mut call.pipeline.responses.bytes, text.as_bytes());
    Ok(None)
}

/// CONFIG
pub fn config(call: Call<'_, '_>) -> Called {
    if !call.args.get(1).eq_ignore_ascii_case(b"GET") || call.args.len() < 3 {
        return Err(Error::new(
            "only CONFIG GET pattern is supported; configure nodes with flags or environment variables",
        ));
    }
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
    let parameters = [
        ("appendonly", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", settings.connections.to_string()),
        ("maxmemory-policy", settings.eviction.to_string()),
        ("save", String::new()),
        ("timeout", timeout_s.to_string()),
    ];
    let is_asked = |name: &str| filters.iter().any(|filter| filter.matches(name.as_bytes()));
    let told = parameters.iter().filter(|(name, _)| is_asked(name));
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, told.clone().count(), call.session.resp);
    told.for_each(|(name, value)| push_pair(out, name, value));
    Ok(None)
}

/// COMMAND
pub fn command(call: Call<'_, '_>) -> Called {
    let (args, resp, commands) = (call.args, call.session.resp, call.table.commands);
    let out = &mut call.pipeline.responses.bytes;
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"" | b"INFO" if args.len() <= 2 => {
            push_array(out, commands.len());
            for command in commands {
                push_command(out, command);
            }
        }
        b"INFO" => {
            push_array(out, args.len() - 2);
            for name in args.from(2) {
                match (call.table.find)(name) {
                    Ok(command) => push_command(out, command),
                    Err(_) => push_null(out, resp),
                }
            }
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
                "COMMAND supports only INFO, DOCS, LIST and COUNT",
            ));
        }
    }
    Ok(None)
}

fn push_command(out: &mut Vec<u8>, command: &Command) {
    let (arity, keys) = command.described();
    push_array(out, 6);
    push_bulk(out, command.name.as_bytes());
    push_integer(out, arity);
    push_array(out, 1);
    match command.writes() {
        true => push_word(out, "write"),
        false => push_word(out, "readonly"),
    }
    for place in keys {
        push_integer(out, place);
    }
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
