//! Binds the listeners and raises the open file limit.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use super::StartError;
use crate::admin;
use crate::cluster::coordinator::Lane;
use crate::cluster::membership::MEMBERS_MAX;
use crate::hash::{CoreCount, Placement};
use crate::node::core::{ClientPort, OVER_LIMIT_MAX, SCANS_MAX, peer_service};
use crate::redis::cluster::Port;
use crate::runtime::{self, Steered};
use crate::settings::{ListenAddr, Settings};

/// Descriptors of a thread besides connections: its ring, listeners, wake-ups.
const DESCRIPTORS_PER_THREAD: usize = 18;

/// Descriptors of the process besides those of threads: the log, signals, files that are re-read, a
/// connection to the issuer.
const DESCRIPTORS_OF_PROCESS: usize = 64;

/// How long a node that was just killed may still hold its address.
const PREDECESSOR_GRACE: Duration = Duration::from_secs(1);
const PREDECESSOR_PAUSE: Duration = Duration::from_millis(10);

const LISTEN_BACKLOG: u16 = 4096;

const CLUSTER_ADDR: &str = "HYPERCACHE_REDIS_CLUSTER_ADDR";
const SPARE_PORTS: &str = "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS";

/// How often the system may choose a seed port, until the ports after it are free too.
const SEED_CHOICES_MAX: usize = 64;

pub(super) struct Sockets {
    pub(super) addresses: Addresses,
    /// For each core, one for each port in use.
    pub(super) clients: Vec<Vec<(ClientPort, TcpListener)>>,
    /// One for each core.
    pub(super) peers: Vec<TcpListener>,
    pub(super) management: TcpListener,
}

/// With the ports that the system chose.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) clients: SocketAddr,
    pub(super) redis: Option<SocketAddr>,
    pub(super) redis_cluster: Option<SocketAddr>,
    pub(super) memcached: Option<SocketAddr>,
    pub(super) peers: SocketAddr,
    pub(super) management: SocketAddr,
}

impl Sockets {
    pub(super) fn bind(settings: &Settings, cores: CoreCount) -> Result<Self, StartError> {
        let count = cores.get();
        let mut clients: Vec<_> = (0..count).map(|_| Vec::new()).collect();
        // First, so that no port that the system chooses for another listener is in their way.
        let cluster_addr = settings.redis_cluster_addr.as_ref();
        let cluster_addr = match cluster_addr {
            Some(seed) if settings.placement == Placement::Slots => {
                let spares = settings.redis_cluster_spare_ports.into();
                let (seed, listeners) = bind_after_seed(seed, count, spares)?;
                for (index, listener) in listeners.into_iter().enumerate() {
                    let port = if index < count {
                        Port::OfCore
                    } else {
                        Port::Spare
                    };
                    clients[index % count].push((ClientPort::Cluster(port), listener));
                }
                Some(seed)
            }
            seed => seed.cloned(),
        };
        let mut listen = |protocol, setting, address| {
            let (at, listeners) = bind(setting, address, count)?;
            if let Err(error) = runtime::steer(&listeners[0], count as u16, Steered::Chosen) {
                tracing::warn!(%error, "clients cannot choose their core by source port");
            }
            for (core, listener) in clients.iter_mut().zip(listeners) {
                core.push((protocol, listener));
            }
            Ok::<_, StartError>(at)
        };
        let redis_cluster = cluster_addr.as_ref();
        let redis_cluster =
            redis_cluster.map(|at| listen(ClientPort::Cluster(Port::Seed), CLUSTER_ADDR, at));
        let api_addr = settings.api_listener();
        let http = listen(ClientPort::Http, "HYPERCACHE_API_ADDR", &api_addr)?;
        let redis = settings.redis_addr.as_ref();
        let redis = redis.map(|at| listen(ClientPort::Redis, "HYPERCACHE_REDIS_ADDR", at));
        let memcached = settings.memcached_addr.as_ref();
        let memcached =
            memcached.map(|at| listen(ClientPort::Memcached, "HYPERCACHE_MEMCACHED_ADDR", at));
        let (management_at, mut management) =
            bind("HYPERCACHE_MGMT_ADDR", &settings.mgmt_listener(), 1)?;
        let (peers_at, peers) = bind("HYPERCACHE_DIST_ADDR", &settings.peer_listener(), count)?;
        if let Err(error) = runtime::steer(&peers[0], count as u16, Steered::All) {
            tracing::warn!(%error, "peers cannot be steered to their cores: some requests take an extra hop");
        }
        Ok(Self {
            addresses: Addresses {
                clients: http,
                redis: redis.transpose()?,
                redis_cluster: redis_cluster.transpose()?,
                memcached: memcached.transpose()?,
                peers: peers_at,
                management: management_at,
            },
            clients,
            peers,
            management: management.remove(0),
        })
    }
}

/// Binds one listener for each core and then the spares, on the ports after `seed`. Returns them, and
/// the seed with its port chosen.
fn bind_after_seed(
    seed: &ListenAddr,
    cores: usize,
    spares: usize,
) -> Result<(ListenAddr, Vec<TcpListener>), StartError> {
    let at = |port| ListenAddr {
        host: seed.host.clone(),
        port,
    };
    // If the system chooses the seed, no predecessor had these ports, and another choice is quicker than a wait.
    let (retries, grace) = match seed.port {
        0 => (SEED_CHOICES_MAX, Duration::ZERO),
        _ => (0, PREDECESSOR_GRACE),
    };
    let bind_one = |setting: &str, port| Ok(bind_within(grace, setting, &at(port), 1)?.1.remove(0));
    let listen = || {
        let (free, _) = bind(CLUSTER_ADDR, seed, 0)?;
        let of_core = |core: usize| {
            let port = u16::try_from(usize::from(free.port()) + 1 + core).map_err(|_| {
                format!(
                    "{CLUSTER_ADDR}={seed}: expected {cores} more ports after it, one for each core"
                )
            })?;
            bind_one(&format!("core {core}'s port after {CLUSTER_ADDR}"), port)
        };
        let spare = |index: usize| {
            let port =
                u16::try_from(usize::from(free.port()) + 1 + cores + index).map_err(|_| {
                    format!("{SPARE_PORTS}={spares}: only {index} ports follow those of the cores")
                })?;
            bind_one(&format!("one of {SPARE_PORTS}"), port)
        };
        let listeners = (0..cores).map(of_core).chain((0..spares).map(spare));
        let listeners = listeners.collect::<Result<_, StartError>>()?;
        Ok((at(free.port()), listeners))
    };
    (0..retries).fold(listen(), |bound, _| bound.or_else(|_| listen()))
}

/// Binds `count` listeners that share one address, which no other process may be
/// using: without that check a second node would silently take half of the first
/// one's connections.
fn bind(
    setting: &str,
    address: &ListenAddr,
    count: usize,
) -> Result<(SocketAddr, Vec<TcpListener>), StartError> {
    bind_within(PREDECESSOR_GRACE, setting, address, count)
}

/// Like [`bind`], but waits for `grace` if the address is in use.
fn bind_within(
    grace: Duration,
    setting: &str,
    address: &ListenAddr,
    count: usize,
) -> Result<(SocketAddr, Vec<TcpListener>), StartError> {
    let listen = || {
        let free = free_address(resolve(address)?, grace)?;
        let listeners = (0..count).map(|_| runtime::bind_reuseport(free, LISTEN_BACKLOG));
        Ok((free, listeners.collect::<io::Result<_>>()?))
    };
    listen().map_err(|error: io::Error| {
        StartError(format!("{setting}={address}: cannot listen there: {error}"))
    })
}

/// The address itself, with its port chosen, once nobody listens on it.
///
/// The kernel ends a killed process before it has let go of the sockets its rings
/// were using; its successor waits that long.
fn free_address(wanted: SocketAddr, grace: Duration) -> io::Result<SocketAddr> {
    let deadline = Instant::now() + grace;
    loop {
        match runtime::bind_alone(wanted) {
            Ok(alone) => return alone.local_addr(),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                thread::sleep(PREDECESSOR_PAUSE);
            }
            Err(error) => return Err(error),
        }
    }
}

fn resolve(address: &ListenAddr) -> io::Result<SocketAddr> {
    let Some(host) = &address.host else {
        return Ok((Ipv6Addr::UNSPECIFIED, address.port).into());
    };
    let mut addresses = (host.as_str(), address.port).to_socket_addrs()?;
    addresses
        .next()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
}

/// How many descriptors may be open in the largest cluster.
fn descriptors_max(client_connections: usize, cores: CoreCount) -> u64 {
    let clients = client_connections + (OVER_LIMIT_MAX + 1) * cores.get();
    let peers = peer_service::CONNECTIONS_MAX + runtime::CUT_MAX;
    let management = admin::CONNECTIONS_MAX + runtime::CUT_MAX;
    // A lane has one descriptor to read from, and one to write to.
    let outgoing = (2 * Lane::ALL.len() + SCANS_MAX) * MEMBERS_MAX;
    let per_core = peers + outgoing + DESCRIPTORS_PER_THREAD;
    let control = management + MEMBERS_MAX + DESCRIPTORS_PER_THREAD;
    (clients + per_core * cores.get() + control + DESCRIPTORS_OF_PROCESS) as u64
}

/// Raises the limit on open descriptors, if allowed.
pub(super) fn raise_descriptor_limit(client_connections: usize, cores: CoreCount) {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let wanted = descriptors_max(client_connections, cores);
    let mut limit = getrlimit(Resource::Nofile);
    // A connection that gets pushes has a second descriptor.
    let ample = wanted + client_connections as u64;
    if limit.current.is_none_or(|current| current >= ample) {
        return;
    }
    limit.current = Some(limit.maximum.map_or(ample, |maximum| maximum.min(ample)));
    if setrlimit(Resource::Nofile, limit).is_err() || limit.current < Some(wanted) {
        tracing::warn!(
            limit = limit.current,
            wanted,
            "the limit on open files is too low for HYPERCACHE_CONNECTIONS and a large cluster"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ephemeral_seed_port_waits_for_no_predecessor() {
        let (host, cores) = ("127.255.0.1", 200);
        let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap();
        let range = Vec::from_iter(range.split_whitespace().map(|it| it.parse().unwrap()));
        // No gap between these is wide enough, so every choice meets one.
        let ports = (range[0]..range[1]).step_by(cores).chain([range[1]]);
        let _taken = Vec::from_iter(ports.map(|port: u16| TcpListener::bind((host, port))));
        let seed = ListenAddr {
            host: Some(host.to_owned()),
            port: 0,
        };
        let started = Instant::now();
        assert!(bind_after_seed(&seed, 2 * cores, 0).is_err());
        assert!(started.elapsed() < PREDECESSOR_GRACE * SEED_CHOICES_MAX as u32);
    }

    #[test]
    fn more_cores_may_have_more_descriptors_open_than_clients_have_connections() {
        let of = |cores| descriptors_max(20_000, CoreCount::new(cores).unwrap());
        let accepted = |cores: u64| 20_000 + 1024 * cores + 256;
        assert!(of(1) > accepted(1));
        assert!(of(8) - of(1) > accepted(8) - accepted(1));
    }
}
