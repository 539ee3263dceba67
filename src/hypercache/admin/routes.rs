//! The management listener's route table, [`ENDPOINTS`].

use crate::auth::Scope;
use crate::http::Method;
use crate::server::parameters::Meaning;
use crate::server::routes::{self, Endpoint};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Dashboard,
    DashboardFile,
    Runbooks,
    Health,
    Liveness,
    Metrics,
    Members,
    Status,
    ClusterStats,
    ClusterDebug,
    ClusterHistory,
    Inspect,
    Ring,
    Heartbeat,
    Events,
    Rebalance,
    DistMetrics,
    Owners,
    Stats,
    Cores,
    Usage,
    Config,
    Partitions,
    Keys,
    Digests,
    HotKeys,
    Top,
    Profile,
    Flamegraph,
    Logging,
    Evict,
    Expire,
    Clear,
    Recover,
}

/// Where a request leads.
pub type Route<'r> = routes::Route<'r, Operation>;

const READ: Option<Scope> = Some(Scope::Read);
const ADMIN: Option<Scope> = Some(Scope::Admin);
const PROFILE: Option<Scope> = Some(Scope::Profile);
const OPEN: Option<Scope> = None;

const FILE_PATH: &str = "/dashboard/{file}";

const SELECTS: &[Meaning] = &[Meaning::Filter, Meaning::Namespace, Meaning::Tags];

pub static ENDPOINTS: [Endpoint<Operation>; 34] = {
    use Method::{Get, Post};
    use Operation::*;
    [
        Endpoint::new(Get, "/", Dashboard, OPEN),
        Endpoint::new(Get, FILE_PATH, DashboardFile, OPEN),
        Endpoint::new(Get, "/runbooks", Runbooks, OPEN),
        Endpoint::new(Get, "/health", Health, OPEN),
        Endpoint::new(Get, "/healthz", Liveness, OPEN),
        Endpoint::new(Get, "/metrics", Metrics, READ),
        Endpoint::new(Get, "/cluster/members", Members, READ),
        Endpoint::new(Get, "/cluster/status", Status, READ),
        Endpoint::new(Get, "/cluster/stats", ClusterStats, READ),
        Endpoint::new(Get, "/cluster/debug", ClusterDebug, ADMIN),
        Endpoint::new(Get, "/cluster/history", ClusterHistory, READ),
        Endpoint::new(Get, "/debug/key", Inspect, READ).taking(&["key", "namespace"]),
        Endpoint::new(Get, "/cluster/ring", Ring, READ),
        Endpoint::new(Get, "/cluster/heartbeat", Heartbeat, READ),
        Endpoint::new(Get, "/cluster/events", Events, READ),
        Endpoint::new(Get, "/cluster/rebalance", Rebalance, READ),
        Endpoint::new(Get, "/dist/metrics", DistMetrics, READ),
        Endpoint::new(Get, "/dist/owners", Owners, READ)
            .taking(&["key"])
            .guarding(&[Meaning::Namespace]),
        Endpoint::new(Get, "/stats", Stats, READ),
        Endpoint::new(Get, "/stats/cores", Cores, READ),
        Endpoint::new(Get, "/stats/usage", Usage, READ),
        Endpoint::new(Get, "/config", Config, READ),
        Endpoint::new(Get, "/cluster/partitions", Partitions, READ),
        Endpoint::new(Get, "/internal/keys", Keys, READ)
            .taking(&["cursor"])
            .guarding(SELECTS),
        Endpoint::new(Get, "/internal/merkle", Digests, READ).taking(&["cursor"]),
        Endpoint::new(Get, "/debug/hotkeys", HotKeys, ADMIN),
        Endpoint::new(Get, "/debug/usage", Top, ADMIN),
        Endpoint::new(Get, "/debug/pprof/profile", Profile, PROFILE).taking(&["seconds"]),
        Endpoint::new(Get, "/debug/pprof/flamegraph", Flamegraph, PROFILE)
            .taking(&["seconds", "merge_cores"]),
        Endpoint::new(Post, "/debug/logging", Logging, ADMIN)
            .taking(&["log_level", "slow_request"]),
        Endpoint::new(Post, "/evict", Evict, ADMIN),
        Endpoint::new(Post, "/trigger-expiration", Expire, ADMIN),
        Endpoint::new(Post, "/clear", Clear, ADMIN)
            .taking(&["namespace"])
            .guarding(SELECTS),
        Endpoint::new(Post, "/cluster/recover", Recover, ADMIN).taking(&["lost"]),
    ]
};

pub fn route(method: Method, path: &[u8]) -> Route<'_> {
    match path.strip_prefix(b"/dashboard/") {
        Some(file) => routes::find(&ENDPOINTS, method, FILE_PATH.as_bytes(), file),
        None => routes::find(&ENDPOINTS, method, path, b""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_is_reached_by_its_own_method_and_by_head() {
        for endpoint in &ENDPOINTS {
            let found = Route::Found(endpoint, b"");
            let path = endpoint.path.trim_end_matches("{file}").as_bytes();
            assert_eq!(route(endpoint.method, path), found);
            if endpoint.method == Method::Get {
                assert_eq!(route(Method::Head, path), found);
            }
        }
    }

    #[test]
    fn what_is_not_offered_is_told_from_what_does_not_exist() {
        let wrong_method = route(Method::Post, b"/health");
        assert_eq!(wrong_method, Route::WrongMethod("/health"));
        assert_eq!(routes::allowed_methods(&ENDPOINTS, "/health"), "GET, HEAD");
        assert_eq!(route(Method::Get, b"/healthy"), Route::Unknown);
    }
}
