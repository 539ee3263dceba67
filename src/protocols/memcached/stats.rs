//! `stats`: node-wide counters under memcached's names.

use super::binary::Status;
use super::request::Verb;
use super::style::{Style, push_line};
use crate::commands::Outcome;
use crate::server::{Context, Responses};
use crate::service::KeyService;
use crate::store::ValueView;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::local_counter::LocalCounter;
use crate::telemetry::protocols::{Event, MemcachedResult};

/// The memcached release whose protocol is implemented. Clients use it to detect features.
pub const VERSION: &str = concat!("1.6.38-hypercache-", env!("CARGO_PKG_VERSION"));

/// Counts the outcome of a conditional write, unless it failed or `stats` has no name for it.
pub fn count(verb: Verb, outcome: &Outcome<ValueView<'_>>, responses: &mut Responses) {
    use MemcachedResult::*;
    let [hit, miss] = match verb {
        Verb::Set => [CasHit, CasMiss],
        Verb::Delete => [DeleteHit, DeleteMiss],
        Verb::Increment => [IncrementHit, IncrementMiss],
        Verb::Decrement => [DecrementHit, DecrementMiss],
        Verb::Touch => [TouchHit, TouchMiss],
        _ => return,
    };
    let result = match outcome {
        Outcome::Stored(_) | Outcome::Deleted(_) | Outcome::Counted { .. } => hit,
        Outcome::Missing | Outcome::Unmet { present: None } => miss,
        Outcome::Unmet { .. } if verb == Verb::Set => CasBadValue,
        _ => return,
    };
    responses.events.add(Event::memcached(result));
}

/// Writes the response to `stats` with the argument `of`.
pub fn write(
    of: &[u8],
    style: Style,
    service: &impl KeyService,
    context: &Context<'_>,
    out: &mut Vec<u8>,
) {
    let cores = service.counters();
    let sum = |cell: fn(&CoreCounters) -> &LocalCounter| -> u64 {
        cores.iter().map(|core| cell(core).get()).sum()
    };
    let results = |result| -> u64 {
        let of_core = |core: &CoreCounters| core.protocols.event(Event::memcached(result)).get();
        cores.iter().map(|core| of_core(core)).sum()
    };
    let mut stat = |name: &str, value: &dyn std::fmt::Display| match style {
        Style::Binary(binary) => {
            let value = value.to_string();
            binary.head(Status::Success, 0, &[], name.as_bytes(), value.len(), out);
            out.extend_from_slice(value.as_bytes());
        }
        _ => push_line(out, &format!("STAT {name} {value}")),
    };
    let settings = context.settings;
    match of {
        b"" => {
            let gets = sum(|core| &core.gets);
            let hits = sum(|core| &core.hits);
            let usage = service.usage();
            stat("pid", &std::process::id());
            stat("uptime", &service.uptime().as_secs());
            stat("time", &(context.now.0 / 1000));
            stat("version", &VERSION);
            stat("pointer_size", &usize::BITS);
            stat(
                "rusage_user",
                &format_args!("{:.6}", usage.user_cpu.as_secs_f64()),
            );
            stat(
                "rusage_system",
                &format_args!("{:.6}", usage.system_cpu.as_secs_f64()),
            );
            stat("max_connections", &settings.connections);
            stat("curr_connections", &sum(|core| &core.connections_open));
            stat("total_connections", &sum(|core| &core.connections_accepted));
            stat(
                "rejected_connections",
                &sum(|core| &core.connections_refused),
            );
            stat("cmd_get", &gets);
            // Monitors subtract every `cas` from it, also those that stored nothing.
            let unstored =
                results(MemcachedResult::CasMiss) + results(MemcachedResult::CasBadValue);
            stat("cmd_set", &(sum(|core| &core.sets) + unstored));
            let touches = results(MemcachedResult::TouchHit) + results(MemcachedResult::TouchMiss);
            stat("cmd_touch", &touches);
            for result in MemcachedResult::ALL {
                stat(result.name(), &results(result));
            }
            stat("get_hits", &hits);
            stat("get_misses", &gets.saturating_sub(hits));
            stat("bytes_read", &sum(|core| &core.received_bytes));
            stat("bytes_written", &sum(|core| &core.sent_bytes));
            stat("limit_maxbytes", &usage.memory_limit_bytes);
            stat("threads", &cores.len());
            stat("curr_items", &sum(|core| &core.items));
            stat("bytes", &sum(|core| &core.bytes));
            stat("evictions", &sum(|core| &core.evicted_keys));
            stat("store_too_large", &sum(|core| &core.too_large));
        }
        b"settings" => {
            stat("maxbytes", &service.usage().memory_limit_bytes);
            stat("maxconns", &settings.connections);
            stat("num_threads", &cores.len());
            stat("item_size_max", &settings.value_limit.0);
            stat("cas_enabled", &"yes");
            stat("evictions", &"on");
        }
        // There are no memcached slab classes or per-class item lists to report.
        b"items" | b"slabs" => {}
        b"sizes" => stat("sizes_status", &"disabled"),
        _ => {
            return match style {
                Style::Binary(binary) => binary.fail(Status::NotFound, out),
                _ => push_line(out, "CLIENT_ERROR unsupported stats argument"),
            };
        }
    }
    style.push_success("END", b"", out);
}
