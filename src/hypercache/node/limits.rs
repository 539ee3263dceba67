//! Limits and timeouts of connections, derived from the settings.

use std::sync::Arc;

use crate::budget::Budget;
use crate::hash::{CoreCount, CoreId};
use crate::http;
use crate::keyspace::batch::COPIES_BYTES_MAX;
use crate::peers::BODY_BYTES_MAX;
use crate::runtime::Timeouts;
use crate::server::connection::Limits;
use crate::server::hosts::Hosts;
use crate::settings::Settings;

/// What requests of peers need, however low the limits for clients are.
const PEER_HEADERS_MIN: usize = 64;
const PEER_TARGET_BYTES_MIN: usize = 8 << 10;

/// The peer connections of a core may always hold so many of the largest frames: one, and what it
/// takes to carry it to other cores.
const PEER_FRAMES_BUFFERED: usize = 5;

/// Peers may be idle this many times as long as clients. By default that outlasts the longest pause between two
/// comparisons of replicas, so an idle cluster does not keep reconnecting.
const PEER_IDLE_FACTOR: u32 = 3;

pub fn clients(settings: &Settings) -> Limits {
    Limits {
        request: http::Limits {
            head_bytes_max: settings.head_limit.0 as usize,
            target_bytes_max: settings.target_limit.0 as usize,
            headers_max: settings.headers_limit,
            body_bytes_max: settings.body_limit.0,
        },
        pipeline_depth: settings.pipeline_depth,
        copied_bytes_max: COPIES_BYTES_MAX,
        idle_seconds: u16::try_from(settings.idle_timeout.as_secs()).unwrap_or(u16::MAX),
        hosts: any_host_if(settings.is_api_open(), Hosts::Local),
    }
}

pub fn management(settings: &Settings) -> Limits {
    Limits {
        hosts: any_host_if(settings.is_mgmt_open(), Hosts::Local),
        ..clients(settings)
    }
}

fn any_host_if(is_open: bool, local: Hosts) -> Hosts {
    if is_open { Hosts::Any } else { local }
}

pub fn peers(settings: &Settings) -> Limits {
    let mut limits = clients(settings);
    let local = Hosts::LocalOr(settings.node_id.clone());
    limits.hosts = any_host_if(settings.is_peer_port_open(), local);
    let request = &mut limits.request;
    request.body_bytes_max = BODY_BYTES_MAX + settings.item_limit();
    request.headers_max = request.headers_max.max(PEER_HEADERS_MIN);
    request.target_bytes_max = request.target_bytes_max.max(PEER_TARGET_BYTES_MIN);
    limits
}

/// For the requests of peers, and the responses to them: as much as clients have. The largest frames
/// may exceed that.
pub fn peer_buffers(settings: &Settings, cores: CoreCount) -> Arc<Budget> {
    let frame = peers(settings).request.body_bytes_max as usize;
    let limit = settings.buffer_limit.0 as usize;
    Budget::soft(limit, limit + cores.get() * PEER_FRAMES_BUFFERED * frame)
}

/// For the answers of peers while they arrive.
pub fn peer_answers(settings: &Settings) -> Arc<Budget> {
    Budget::soft(settings.buffer_limit.0 as usize / 2, usize::MAX / 2)
}

/// The most that the limit for the requests and responses of clients can be.
pub fn buffers_max(settings: &Settings) -> usize {
    settings.buffer_limit_max.unwrap_or(settings.buffer_limit).0 as usize
}

pub fn timeouts(settings: &Settings) -> Timeouts {
    Timeouts {
        read: settings.read_timeout,
        write: settings.write_timeout,
        idle: settings.idle_timeout,
        exchange: settings.peer_timeout,
    }
}

pub fn peer_timeouts(settings: &Settings) -> Timeouts {
    Timeouts {
        idle: settings.idle_timeout * PEER_IDLE_FACTOR,
        ..timeouts(settings)
    }
}

/// How many bytes of freed large blocks a core keeps for reuse.
pub fn allocator_cache(settings: &Settings, cores: CoreCount, shard_bytes: usize) -> usize {
    // Many cores in a small container cannot each keep 4 MiB.
    let least = (settings.buffer_limit.0 as usize / 4 / cores.get()).min(4 << 20);
    (shard_bytes / 32).clamp(least, 32 << 20)
}

/// A core's part of a limit of the node, rounded up or down so that the parts add up.
pub fn core_share(total: usize, core: CoreId, cores: CoreCount) -> usize {
    total / cores.get() + usize::from(core.index() < total % cores.get())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Invocation;

    /// Whether the client, management and peer listeners serve any host name.
    fn serve_any_host(flag: &str) -> [bool; 3] {
        let Ok(Invocation::Run(settings)) = Settings::from([flag.into()], [], "n") else {
            panic!("{flag} is refused");
        };
        [clients, management, peers].map(|limits| limits(&settings).hosts == Hosts::Any)
    }

    #[test]
    fn only_an_address_or_credentials_admit_other_host_names() {
        for (flag, expected) in [
            ("--cores=1", [false; 3]),
            ("--api-addr=127.0.0.1:8080", [true, false, false]),
            ("--mgmt-addr=:8081", [false, true, false]),
            ("--seeds=node-2:7946", [false, false, true]),
            ("--auth-token=sesame", [true; 3]),
        ] {
            assert_eq!(serve_any_host(flag), expected, "{flag}");
        }
    }
}
