//! Names that are not settings: variables of other programs, and mistakes.

use super::table::{Setting, TABLE};

fn short(variable: &str) -> &str {
    variable.trim_start_matches("HYPERCACHE_")
}

/// The setting that a variable was probably meant to be; `None` if none is close.
pub(super) fn nearest(variable: &str) -> Option<&'static Setting> {
    let name = short(variable);
    let name = &match name.strip_suffix("PORT") {
        Some(listener) => format!("{listener}ADDR"),
        None => name.to_owned(),
    };
    let distance = |setting: &&Setting| strsim::osa_distance(short(setting.variable), name);
    let within = |edits| {
        let closest = TABLE.iter().min_by_key(distance);
        closest.filter(|setting| distance(setting) <= edits)
    };
    let has_every_word = |setting: &&Setting| {
        let words = short(setting.variable).split('_');
        let has = |part| words.clone().any(|word| word.starts_with(part));
        name.split('_').all(has)
    };
    // The table lists the most common settings first, so `REDIS` finds `REDIS_ADDR`.
    within(1)
        .or_else(|| TABLE.iter().find(has_every_word))
        .or_else(|| within(name.len() / 3))
}

/// Whether a kubelet injects this variable for a Service called `hypercache` or `hypercache-…`:
/// `HYPERCACHE_SERVICE_HOST`, `HYPERCACHE_MGMT_PORT_8081_TCP_ADDR` and the like.
pub(super) fn is_service_link(variable: &str, value: &str) -> bool {
    let words: Vec<&str> = short(variable).split('_').collect();
    // The Service's own name may have any of these words, so try every place where it could end.
    (0..words.len()).any(|at| match words[at..] {
        ["SERVICE", "HOST"] | ["SERVICE", "PORT", ..] => true,
        ["PORT", _, "TCP" | "UDP" | "SCTP", ..] => true,
        ["PORT"] => value.contains("://"),
        _ => false,
    })
}

/// Whether the variable names a port, as in `HYPERCACHE_REDIS_PORT`. Settings take addresses.
pub(super) fn is_port(variable: &str) -> bool {
    variable.ends_with("_PORT")
}

/// Variables of clients, of the monitor and of test scripts, which may share an environment file
/// with a node.
pub(super) fn is_of_clients(name: &str) -> bool {
    const OF_CLIENTS: [&str; 9] = [
        "HYPERCACHE_TOKEN",
        "HYPERCACHE_SOURCE_TOKEN",
        "HYPERCACHE_DESTINATION_TOKEN",
        "HYPERCACHE_ENDPOINT",
        "HYPERCACHE_ENDPOINTS",
        "HYPERCACHE_API_URL",
        "HYPERCACHE_MGMT_URL",
        "HYPERCACHE_REQ_TIMEOUT",
        "HYPERCACHE_SETTLE_MS",
    ];
    OF_CLIENTS.contains(&name) || name.starts_with("HYPERCACHE_MONITOR_")
}
