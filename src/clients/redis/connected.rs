//! Connection and server commands: handshakes, database selection and introspection.

use super::commands::{self, COMMANDS, Call, Called};
use super::connection::Session;
use super::login::{Hello, client_name};
use super::one_key::integer;
use super::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_map, push_null, push_word,
};
use crate::clients::keyspace::glob::KeyFilter;
use crate::clients::keyspace::scan;
use crate::namespace::Namespace;
use crate::telemetry::counters::{CoreCounters, LocalCounter};

/// The Redis version reported to clients, which use it to choose their commands.
const REDIS_VERSION: &str = "7.2.4";

/// All connections report the same id, since no supported command takes one.
const CONNECTION_ID: i64 = 1;

/// The number of databases. It matches Redis's default and is not a technical limit.
const DATABASES: u32 = 16;

/// Writes one entry of a map.
fn push_pair(out: &mut Vec<u8>, name: &str, value: &str) {
    push_bulk(out, name.as_bytes());
    push_bulk(out, value.as_bytes());
}

/// HELLO. Any credentials have already been verified.
pub fn hello(call: Call<'_, '_>) -> Called {
    let session = call.session;
    let hello = Hello::parse(call.args)?;
    if let Some(name) = hello.name {
        session.name = name.into();
    }
    let resp = hello.resp.unwrap_or(session.resp);
    session.resp = resp;
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, 7, resp);
    push_pair(out, "server", "hypercache");
    push_pair(out, "version", REDIS_VERSION);
    push_pair(out, "mode", "standalone");
    push_pair(out, "role", "master");
    push_bulk(out, b"proto");
    push_integer(out, resp.number());
    push_bulk(out, b"id");
    push_integer(out, CONNECTION_ID);
    push_bulk(out, b"modules");
    push_array(out, 0);
    Ok(None)
}

/// CLIENT
pub fn client(call: Call<'_, '_>) -> Called {
    let (session, args) = (call.session, call.args);
    let out = &mut call.pipeline.responses.bytes;
    match (args.get(1).to_ascii_uppercase().as_slice(), args.len()) {
        (b"ID", 2) => push_integer(out, CONNECTION_ID),
        (b"GETNAME", 2) if session.name.is_empty() => push_null(out, session.resp),
        (b"GETNAME", 2) => push_bulk(out, &session.name),
        (b"SETNAME", 3) => {
            session.name = client_name(args.get(2))?.into();
            out.extend_from_slice(OK);
        }
        // The client library's name and version are ignored.
        (b"SETINFO", 4) => out.extend_from_slice(OK),
        (b"INFO", 2) => {
            let caller = call.context.caller.map_or("default", |caller| &caller.id);
            let (name, database) = (session.name.escape_ascii(), session.database.name());
            let resp = session.resp.number();
            let told =
                format!("id={CONNECTION_ID} name={name} db={database} user={caller} resp={resp}\n");
            push_bulk(out, told.as_bytes());
        }
        _ => {
            return Err(Error::new(
                "unknown subcommand: CLIENT supports ID, INFO, GETNAME, SETNAME and SETINFO; use INFO clients for the connection count",
            ));
        }
    }
    Ok(None)
}

/// SELECT
pub fn select(call: Call<'_, '_>) -> Called {
    let number = u32::try_from(integer(call.args.get(1))?).ok();
    let number = number.filter(|&number| number < DATABASES);
    let number = number.ok_or_else(|| Error::new("DB index is out of range"))?;
    call.session.database = Namespace::of_database(number);
    call.ok()
}

/// PING
pub fn ping(call: Call<'_, '_>) -> Called {
    let out = &mut call.pipeline.responses.bytes;
    match call.args.len() {
        1 => push_word(out, "PONG"),
        2 => push_bulk(out, call.args.get(1)),
        _ => return Err(Error::new("wrong number of arguments for 'ping' command")),
    }
    Ok(None)
}

/// ECHO
pub fn echo(call: Call<'_, '_>) -> Called {
    push_bulk(&mut call.pipeline.responses.bytes, call.args.get(1));
    Ok(None)
}

/// QUIT
pub fn quit(call: Call<'_, '_>) -> Called {
    call.pipeline.closes = true;
    call.ok()
}

/// RESET
pub fn reset(call: Call<'_, '_>) -> Called {
    *call.session = Session::default();
    push_word(&mut call.pipeline.responses.bytes, "RESET");
    Ok(None)
}

/// TIME
pub fn time(call: Call<'_, '_>) -> Called {
    let ms = call.context.calendar.shown(call.context.now).0.0;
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
    let parameters = [
        ("appendonly", "no".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", settings.connections.to_string()),
        ("maxmemory-policy", settings.eviction.to_string()),
        ("save", String::new()),
        ("timeout", settings.idle_timeout.as_secs().to_string()),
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
    let (args, resp) = (call.args, call.session.resp);
    let out = &mut call.pipeline.responses.bytes;
    match args.get(1).to_ascii_uppercase().as_slice() {
        b"" | b"INFO" if args.len() <= 2 => {
            push_array(out, COMMANDS.len());
            for command in COMMANDS {
                push_command(out, command);
            }
        }
        b"INFO" => {
            push_array(out, args.len() - 2);
            for name in args.from(2) {
                match commands::find(name) {
                    Ok(command) => push_command(out, command),
                    Err(_) => push_null(out, resp),
                }
            }
        }
        b"COUNT" => push_integer(out, COMMANDS.len() as i64),
        b"LIST" if args.len() > 2 => return Err(Error::new("COMMAND LIST takes no filter here")),
        b"LIST" => {
            push_array(out, COMMANDS.len());
            for command in COMMANDS {
                push_bulk(out, command.name.as_bytes());
            }
        }
        b"DOCS" => {
            let is_asked = |command: &&commands::Command| {
                let mut names = args.from(2);
                args.len() == 2
                    || names.any(|name| name.eq_ignore_ascii_case(command.name.as_bytes()))
            };
            let told = COMMANDS.iter().filter(is_asked);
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

fn push_command(out: &mut Vec<u8>, command: &commands::Command) {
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
fn push_docs(out: &mut Vec<u8>, command: &commands::Command, resp: Resp) {
    push_bulk(out, command.name.as_bytes());
    push_map(out, 4, resp);
    let summary = "As in Redis; docs/clients.md says what differs";
    push_pair(out, "summary", summary);
    push_pair(out, "since", "-");
    push_pair(out, "group", "hypercache");
    push_bulk(out, b"arguments");
    push_array(out, command.arguments().count());
    for argument in command.arguments() {
        push_map(out, 2, resp);
        push_pair(out, "name", argument);
        push_pair(out, "type", "string");
    }
}
