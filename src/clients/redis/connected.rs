//! Connection and server commands: handshakes, database selection and introspection.

use super::commands::{self, COMMANDS, Call, Called};
use super::connection::Session;
use super::login::{Hello, client_name};
use super::one_key::integer;
use super::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_length, push_map, push_null,
    push_word,
};
use crate::clients::http::glob::KeyFilter;
use crate::clients::http::list;
use crate::namespace::Namespace;
use crate::telemetry::counters::{CoreCounters, LocalCounter};

/// The Redis version reported to clients, which use it to choose their commands.
const REDIS_VERSION: &str = "7.2.4";

/// All connections report the same id, since no supported command takes one.
const CONNECTION_ID: i64 = 1;

/// The number of databases. It matches Redis's default and is not a technical limit.
const DATABASES: u32 = 16;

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
    for (name, value) in [
        ("server", "hypercache"),
        ("version", REDIS_VERSION),
        ("mode", "standalone"),
        ("role", "master"),
    ] {
        push_bulk(out, name.as_bytes());
        push_bulk(out, value.as_bytes());
    }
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

/// INFO
pub fn info(call: Call<'_, '_>) -> Called {
    let asked = call.args.from(1);
    let is_asked = |section: &str| {
        let groups = ["all", "default", "everything", section];
        let is_one = |name: &[u8]| {
            groups
                .iter()
                .any(|group| name.eq_ignore_ascii_case(group.as_bytes()))
        };
        call.args.len() == 1 || asked.clone().any(is_one)
    };
    let mut text = String::new();
    for (section, fields) in sections(&call) {
        if is_asked(section) {
            text.push_str(&format!("# {section}\r\n"));
            for (name, value) in fields {
                text.push_str(&format!("{name}:{value}\r\n"));
            }
            text.push_str("\r\n");
        }
    }
    push_bulk(&mut call.pipeline.responses.bytes, text.as_bytes());
    Ok(None)
}

/// This node's INFO sections, with the field names that Redis monitors expect.
fn sections(call: &Call<'_, '_>) -> Vec<(&'static str, Vec<(&'static str, String)>)> {
    let settings = call.context.settings;
    let sum = |cell: fn(&CoreCounters) -> &LocalCounter| -> u64 {
        call.counters.iter().map(|core| cell(core).get()).sum()
    };
    let count = |cell| sum(cell).to_string();
    let uptime_s = (call.uptime)().as_secs();
    let misses = sum(|core| &core.gets).saturating_sub(sum(|core| &core.hits));
    let told = str::to_owned;
    vec![
        (
            "Server",
            vec![
                ("redis_version", told(REDIS_VERSION)),
                ("redis_mode", told("standalone")),
                ("arch_bits", usize::BITS.to_string()),
                ("process_id", std::process::id().to_string()),
                ("uptime_in_seconds", uptime_s.to_string()),
                ("uptime_in_days", (uptime_s / (24 * 60 * 60)).to_string()),
                ("hypercache_version", told(env!("CARGO_PKG_VERSION"))),
                ("hypercache_node", settings.node_id.clone()),
            ],
        ),
        (
            "Clients",
            vec![
                ("connected_clients", count(|core| &core.connections_open)),
                ("maxclients", settings.connections.to_string()),
                // There is no BLPOP or the like. `redis-cli --stat` needs the field.
                ("blocked_clients", "0".to_owned()),
            ],
        ),
        (
            "Memory",
            vec![
                ("used_memory", count(|core| &core.bytes)),
                ("maxmemory_policy", settings.eviction.to_string()),
            ],
        ),
        ("Persistence", vec![("loading", told("0"))]),
        (
            "Stats",
            vec![
                (
                    "total_connections_received",
                    count(|core| &core.connections_accepted),
                ),
                (
                    "rejected_connections",
                    count(|core| &core.connections_refused),
                ),
                ("total_commands_processed", count(|core| &core.requests)),
                ("expired_keys", count(|core| &core.expired)),
                ("evicted_keys", count(|core| &core.evicted)),
                ("keyspace_hits", count(|core| &core.hits)),
                ("keyspace_misses", misses.to_string()),
            ],
        ),
        (
            "Replication",
            vec![("role", told("master")), ("connected_slaves", told("0"))],
        ),
        ("Cluster", vec![("cluster_enabled", told("0"))]),
        // `db0` counts this node's items in all databases. An `avg_ttl` of 0 means unknown.
        (
            "Keyspace",
            vec![("db0", format!("keys={},avg_ttl=0", sum(|core| &core.items)))],
        ),
    ]
}

/// CONFIG
pub fn config(call: Call<'_, '_>) -> Called {
    if !call.args.get(1).eq_ignore_ascii_case(b"GET") || call.args.len() < 3 {
        return Err(Error::new(
            "only CONFIG GET pattern is supported; configure nodes with flags or environment variables",
        ));
    }
    let filters = call.args.from(2).map(|text| {
        list::check_pattern(text).map(|text| KeyFilter::Redis(text.to_ascii_lowercase()))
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
    for (name, value) in told {
        push_bulk(out, name.as_bytes());
        push_bulk(out, value.as_bytes());
    }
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
    push_length(out, b'*', 1);
    push_word(
        out,
        if command.writes() {
            "write"
        } else {
            "readonly"
        },
    );
    for place in keys {
        push_integer(out, place);
    }
}

/// Writes a COMMAND DOCS entry for redis-cli's help and hints. It requires all these fields.
fn push_docs(out: &mut Vec<u8>, command: &commands::Command, resp: Resp) {
    push_bulk(out, command.name.as_bytes());
    push_map(out, 4, resp);
    for (name, text) in [
        ("summary", "As in Redis; docs/clients.md says what differs"),
        ("since", "-"),
        ("group", "hypercache"),
    ] {
        push_bulk(out, name.as_bytes());
        push_bulk(out, text.as_bytes());
    }
    push_bulk(out, b"arguments");
    push_array(out, command.arguments().count());
    for argument in command.arguments() {
        push_map(out, 2, resp);
        for text in ["name", argument, "type", "string"] {
            push_bulk(out, text.as_bytes());
        }
    }
}
