//! `stats`: node-wide counters under memcached's names.

use super::render::push_line;
use crate::clients::service::KeyService;
use crate::server::Context;
use crate::telemetry::counters::{CoreCounters, LocalCounter};

/// The memcached release whose protocol is implemented. Clients use it to detect features.
pub const VERSION: &str = concat!("1.6.38-hypercache-", env!("CARGO_PKG_VERSION"));

/// Writes the response to `stats` with the argument `of`.
pub fn write(of: &[u8], service: &impl KeyService, context: &Context<'_>, out: &mut Vec<u8>) {
    let cores = service.counters();
    let sum = |cell: fn(&CoreCounters) -> &LocalCounter| -> u64 {
        cores.iter().map(|core| cell(core).get()).sum()
    };
    let mut stat = |name: &str, value: &dyn std::fmt::Display| {
        push_line(out, &format!("STAT {name} {value}"));
    };
    let settings = context.settings;
    match of {
        b"" => {
            let gets = sum(|core| &core.gets);
            let hits = sum(|core| &core.hits);
            stat("pid", &std::process::id());
            stat("uptime", &service.uptime().as_secs());
            stat("time", &(context.now.0 / 1000));
            stat("version", &VERSION);
            stat("pointer_size", &usize::BITS);
            stat("curr_connections", &sum(|core| &core.connections_open));
            stat("total_connections", &sum(|core| &core.connections_accepted));
            stat(
                "rejected_connections",
                &sum(|core| &core.connections_refused),
            );
            stat("cmd_get", &gets);
            stat("cmd_set", &sum(|core| &core.sets));
            stat("get_hits", &hits);
            stat("get_misses", &gets.saturating_sub(hits));
            stat("threads", &cores.len());
            stat("curr_items", &sum(|core| &core.items));
            stat("bytes", &sum(|core| &core.bytes));
            stat("evictions", &sum(|core| &core.evicted));
            stat("store_too_large", &sum(|core| &core.too_large));
        }
        b"settings" => {
            stat("num_threads", &cores.len());
            stat("item_size_max", &settings.value_limit.0);
            stat("cas_enabled", &"yes");
            stat("evictions", &"on");
        }
        // There are no memcached slab classes or per-class item lists to report.
        b"items" | b"slabs" => {}
        _ => return push_line(out, "CLIENT_ERROR unsupported stats argument"),
    }
    push_line(out, "END");
}
