//! Commands that monitors send: INFO and SLOWLOG.

use std::collections::BTreeMap;

use super::server::REDIS_VERSION;
use crate::counted::command_of;
use crate::namespace::{self, Namespace};
use crate::redis::execution::script::hash_of;
use crate::redis::execution::{Call, Called};
use crate::redis::parser::integer;
use crate::redis::reply::{Error, push_array, push_bulk, push_integer};
use crate::store::NamespaceUsage;
use crate::telemetry::counters::{CoreCounters, note_used_bytes};
use crate::telemetry::local_counter::LocalCounter;
use crate::telemetry::protocols::{Event, REDIS_ERROR_CODES};
use crate::telemetry::slow_log::{SlowLog, SlowRequest};
use crate::telemetry::usage::StoreUsage;

/// How many entries SLOWLOG GET returns without a count.
const SLOW_ENTRIES_DEFAULT: i64 = 10;

/// INFO, with the field names that Redis monitors expect.
pub fn info(call: Call<'_, '_>) -> Called {
    let settings = call.context.settings;
    let sum = |cell: fn(&CoreCounters) -> &LocalCounter| -> u64 {
        call.counters.iter().map(|core| cell(core).get()).sum()
    };
    let usage = (call.usage)();
    let polling_s = sum(|core| &core.polling_us) as f64 / 1e6;
    let uptime_s = (call.uptime)().as_secs();
    let misses = sum(|core| &core.gets).saturating_sub(sum(|core| &core.hits));
    let accepted = sum(|core| &core.connections_accepted);
    let refused = sum(|core| &core.connections_refused);
    let used_bytes = sum(|core| &core.bytes);
    let peak_bytes = note_used_bytes(used_bytes);
    let fragmentation = usage.resident_bytes as f64 / used_bytes.max(1) as f64;
    let rate = sum(|core| &core.protocols.rate.per_second);
    let view = call.context.view;
    // Forty hexadecimal digits that differ after a restart.
    let run_id = hash_of(format!("{} {}", settings.node_id, view.process()).as_bytes());
    let addresses = (call.endpoint)().socket.addresses();
    let is_loading = call.session.is_loading || !view.joined();
    let errors = errors(&call);
    let error_replies: u64 = errors.iter().map(|(_, count)| count).sum();
    let namespaces = StoreUsage::of(call.counters).namespaces;
    let is_of_scripts = |it: &&NamespaceUsage| it.namespace == Some(Namespace::SCRIPTS);
    let scripts = namespaces
        .iter()
        .find(is_of_scripts)
        .copied()
        .unwrap_or_default();
    let quota = call
        .cluster
        .local()
        .shard()
        .inventory()
        .scripts_quota()
        .unwrap_or(0);
    let scripts_limit = quota * call.counters.len() as u64;
    // Every policy spares the sets without a TTL. Symfony's tags need that, and ask for it by this prefix.
    let policy = match settings.eviction.name() {
        name if name.starts_with("volatile-") => name.to_owned(),
        name => format!("volatile-sets-{name}"),
    };
    let lines: &[&str] = &[
        "# Server",
        &format!("redis_version:{REDIS_VERSION}"),
        &format!("redis_mode:{}", call.session.mode()),
        &format!("arch_bits:{}", usize::BITS),
        &format!("process_id:{}", std::process::id()),
        &format!("run_id:{}", run_id.escape_ascii()),
        &format!("tcp_port:{}", addresses.map_or(0, |(_, own)| own.port())),
        &format!("uptime_in_seconds:{uptime_s}"),
        &format!("uptime_in_days:{}", uptime_s / (24 * 60 * 60)),
        concat!("hypercache_version:", env!("CARGO_PKG_VERSION")),
        &format!("hypercache_node:{}", settings.node_id),
        "hypercache_keyspace:replicas_on_this_node",
        "# Clients",
        &format!("connected_clients:{}", sum(|core| &core.connections_open)),
        &format!("maxclients:{}", settings.connections),
        // There is no BLPOP or the like. `redis-cli --stat` needs the field.
        "blocked_clients:0",
        "clients_in_timeout_table:0",
        &format!("tracking_clients:{}", sum(|core| &core.tracking_clients)),
        "# Memory",
        &format!("used_memory:{used_bytes}"),
        &format!("used_memory_human:{}", human(used_bytes)),
        &format!("used_memory_rss:{}", usage.resident_bytes),
        &format!("used_memory_rss_human:{}", human(usage.resident_bytes)),
        &format!("used_memory_peak:{peak_bytes}"),
        &format!("used_memory_peak_human:{}", human(peak_bytes)),
        &format!("mem_fragmentation_ratio:{fragmentation:.2}"),
        // No `used_memory_lua`: SpamAssassin would take it as leave to send scripts on many keys.
        &format!("maxmemory:{}", usage.memory_limit_bytes),
        &format!("maxmemory_human:{}", human(usage.memory_limit_bytes)),
        &format!("maxmemory_policy:{policy}"),
        &format!("number_of_cached_scripts:{}", scripts.items),
        &format!("used_memory_scripts:{}", scripts.bytes),
        &format!("used_memory_scripts_human:{}", human(scripts.bytes)),
        &format!("maxmemory_eval_scripts:{scripts_limit}"),
        "# Persistence",
        &format!("loading:{}", u8::from(is_loading)),
        "# Stats",
        &format!("total_connections_received:{accepted}"),
        &format!("rejected_connections:{refused}"),
        &format!("total_commands_processed:{}", sum(|core| &core.requests)),
        &format!("instantaneous_ops_per_sec:{rate}"),
        &format!("total_net_input_bytes:{}", sum(|core| &core.received_bytes)),
        &format!("total_net_output_bytes:{}", sum(|core| &core.sent_bytes)),
        &format!("total_error_replies:{error_replies}"),
        &format!("expired_keys:{}", sum(|core| &core.expired_keys)),
        &format!("evicted_keys:{}", sum(|core| &core.evicted_keys)),
        &format!("evicted_scripts:{}", scripts.evictions),
        &format!("keyspace_hits:{}", sum(|core| &core.hits)),
        &format!("keyspace_misses:{misses}"),
        "# Replication",
        "role:master",
        "connected_slaves:0",
        "# CPU",
        &format!("used_cpu_polling:{polling_s:.6}"),
        &format!("used_cpu_sys:{:.6}", usage.system_cpu.as_secs_f64()),
        &format!("used_cpu_user:{:.6}", usage.user_cpu.as_secs_f64()),
        // A node starts no processes.
        "used_cpu_sys_children:0.000000",
        "used_cpu_user_children:0.000000",
        "# Cluster",
        &format!(
            "cluster_enabled:{}",
            u8::from(call.session.routing.is_some())
        ),
        "# Keyspace",
        &keyspace_lines(&call, &namespaces),
    ];
    let is_named = |group: &str| {
        let mut names = call.args.from(1);
        names.any(|name| name.eq_ignore_ascii_case(group.as_bytes()))
    };
    let is_all = is_named("all") || is_named("everything");
    let is_default = is_all || call.args.len() == 1 || is_named("default");
    let mut text: String = lines
        .chunk_by(|_, next| !next.starts_with('#'))
        .filter(|section| is_default || is_named(section[0].trim_start_matches("# ")))
        .map(|section| section.join("\r\n") + "\r\n\r\n")
        .collect();
    if is_all || is_named("commandstats") {
        text += &format!("# Commandstats\r\n{}\r\n", command_lines(&call));
    }
    if is_default || is_named("errorstats") {
        let line = |(code, count): &(&str, u64)| format!("errorstat_{code}:count={count}\r\n");
        text += &format!(
            "# Errorstats\r\n{}\r\n",
            String::from_iter(errors.iter().map(line))
        );
    }
    push_bulk(&mut call.pipeline.responses.bytes, text.as_bytes());
    Ok(None)
}

/// A size as Redis shows it to people, such as `1.50M`.
fn human(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) {
        0 => format!("{bytes}B"),
        power => {
            let unit = ['K', 'M', 'G', 'T'][power as usize - 1];
            format!("{:.2}{unit}", bytes as f64 / (1_u64 << (10 * power)) as f64)
        }
    }
}

/// A line for database 0 and for each other one with items on this node. Monitors ask each node, so the lines
/// cost no request to another, and in a cluster a comment says what they count.
fn keyspace_lines(call: &Call<'_, '_>, namespaces: &[NamespaceUsage]) -> String {
    let line = |usage: &NamespaceUsage| {
        let (number, keys) = (usage.namespace?.database()?, usage.items);
        let ttl_ms = usage.average_ttl_ms(call.context.now).unwrap_or(0);
        let fields = format!("keys={keys},expires={},avg_ttl={ttl_ms}", usage.expiring);
        (number == 0 || keys > 0).then(|| (number, format!("db{number}:{fields}")))
    };
    let lines = BTreeMap::from_iter(namespaces.iter().filter_map(line));
    // Programs take every field of this section for a database, and Predis accepts only comments of one word.
    let subject = "# Replicas_on_this_node_only__DBSIZE_counts_the_cluster".to_owned();
    let subject = (!call.context.view.solo()).then_some(subject);
    Vec::from_iter(lines.into_values().chain(subject)).join("\r\n")
}

/// The error codes that were sent, and how often.
fn errors(call: &Call<'_, '_>) -> Vec<(&'static str, u64)> {
    let count = |code| {
        let of_core = |core: &CoreCounters| core.protocols.event(Event::redis_error(code)).get();
        call.counters.iter().map(|core| of_core(core)).sum()
    };
    let counts = REDIS_ERROR_CODES
        .into_iter()
        .map(|code| (code, count(code)));
    counts.filter(|&(_, count)| count > 0).collect()
}

/// A line for each command that was called or refused.
fn command_lines(call: &Call<'_, '_>) -> String {
    let mut lines = String::new();
    for (position, command) in call.table.commands.iter().enumerate() {
        let cores = call
            .counters
            .iter()
            .map(|core| &core.protocols.commands[position]);
        let calls: u64 = cores.clone().map(|core| core.calls.get()).sum();
        let refused: u64 = cores.clone().map(|core| core.refused.get()).sum();
        let failed: u64 = cores.clone().map(|core| core.failed.get()).sum();
        let usec = cores.map(|core| core.nanos.get()).sum::<u64>() / 1000;
        if calls + refused > 0 {
            let (name, each) = (command.name, usec as f64 / calls.max(1) as f64);
            lines += &format!(
                "cmdstat_{name}:calls={calls},usec={usec},usec_per_call={each:.2},\
                 rejected_calls={refused},failed_calls={failed}\r\n"
            );
        }
    }
    lines
}

/// SLOWLOG
pub fn slowlog(call: Call<'_, '_>) -> Called {
    let logs = call.counters.iter().map(|core| &core.slow_log);
    let out = &mut call.pipeline.responses.bytes;
    match (
        call.args.get(1).to_ascii_uppercase().as_slice(),
        call.args.len(),
    ) {
        (b"LEN", 2) => push_integer(out, SlowLog::latest(logs).len() as i64),
        (b"RESET", 2) => {
            logs.for_each(SlowLog::reset);
            return call.ok();
        }
        (b"GET", 2 | 3) => {
            let count = call.args.from(2).next().map(integer).transpose()?;
            let mut entries = SlowLog::latest(logs);
            match count.unwrap_or(SLOW_ENTRIES_DEFAULT) {
                -1 => {}
                ..-1 => return Err(Error::new("count should be greater than or equal to -1")),
                count => entries.truncate(count as usize),
            }
            push_array(out, entries.len());
            for (id, request) in entries {
                push_slow_request(out, id, request);
            }
        }
        _ => return Err(Error::new("SLOWLOG supports GET [count], LEN and RESET")),
    }
    Ok(None)
}

fn push_slow_request(out: &mut Vec<u8>, id: u64, request: SlowRequest) {
    push_array(out, 6);
    for number in [id, request.ended.0 / 1000, request.duration_us] {
        push_integer(out, number as i64);
    }
    let (_, key) = namespace::split(request.key.get());
    let words: [Option<Vec<u8>>; 5] = [
        Some(command_of(&request).into()),
        (!key.is_empty()).then(|| key.into()),
        Some(format!("via={}", request.via.name()).into()),
        request
            .partition
            .map(|it| format!("partition={}", it.index()).into()),
        (request.requests > 1).then(|| format!("first-of={}", request.requests).into()),
    ];
    push_array(out, words.iter().flatten().count());
    words.iter().flatten().for_each(|word| push_bulk(out, word));
    push_bulk(
        out,
        request
            .client
            .map(|it| it.to_string())
            .unwrap_or_default()
            .as_bytes(),
    );
    push_bulk(out, request.client_name.get());
}

/// What to use in place of an administrative command of Redis that has no counterpart here.
pub fn equivalent(name: &[u8]) -> Option<&'static str> {
    if name.len() > "bgrewriteaof".len() {
        return None;
    }
    Some(match name.to_ascii_lowercase().as_slice() {
        b"save" | b"bgsave" | b"bgrewriteaof" | b"lastsave" => {
            "with HYPERCACHE_SNAPSHOT_DIR, a node saves its items when it shuts down"
        }
        b"replicaof" | b"slaveof" | b"failover" | b"sync" | b"psync" => {
            "nodes replicate on their own; set HYPERCACHE_SEEDS to join a cluster"
        }
        b"latency" => "use SLOWLOG, or GET /metrics on the management port",
        b"monitor" => "use INFO commandstats, or GET /debug/hotkeys on the management port",
        b"shutdown" => "send the process SIGTERM, and it hands its data over",
        _ => return None,
    })
}
