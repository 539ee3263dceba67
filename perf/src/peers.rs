//! The node beside its peers: the same load on each of them, on one core each.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::Command;

use clap::ValueEnum;
use hypercache_perf::load::Load;
use hypercache_perf::protocol::Protocol;
use hypercache_perf::report::{CPU_US, Targets};
use hypercache_perf::servers::{Cluster, Server, beside, pin};

use crate::cases::{Case, SCENARIOS, Scenario, Timing};
use crate::chart::Chart;
use crate::files::Folder;

/// More connections than any scenario opens.
const CONNECTIONS_MAX: &str = "4096";

/// Measures hypercache beside redis, Valkey, memcached, nginx and the floor
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Peers {
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Peer::value_variants().to_vec())]
    servers: Vec<Peer>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "get,mix-zipf,put,get-p16,mix-zipf-p16,put-p16,get-m100,get-16k,get-c1000"
    )]
    scenarios: Vec<Scenario>,
    /// Also draw the results into this SVG file
    #[arg(long)]
    picture: Option<PathBuf>,
    #[command(flatten)]
    timing: Timing,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Hypercache,
    /// The node, by redis' protocol
    HypercacheRedis,
    /// The node, by memcached's protocol
    HypercacheMemcached,
    HypercacheEpoll,
    /// A bare server on the node's runtime, which answers the same to every GET
    Floor,
    FloorEpoll,
    Redis,
    Valkey,
    Memcached,
    /// A static answer
    Nginx,
    /// Three nodes that write at QUORUM, by HTTP
    HypercacheQuorum,
    /// redis with one replica, and WAIT 1 behind each pipeline
    RedisWait,
}

/// The processes of a peer, all on one CPU.
enum Running {
    /// The first one serves clients.
    Servers {
        servers: Vec<Server>,
        _files: Option<Folder>,
    },
    Cluster(Cluster),
}

impl Running {
    /// Where clients connect, and the ids of all processes.
    fn targets_and_pids(&self) -> (Vec<String>, Vec<u32>) {
        match self {
            Self::Servers { servers, .. } => (
                vec![servers[0].address.clone()],
                servers.iter().map(Server::pid).collect(),
            ),
            Self::Cluster(cluster) => (cluster.targets(), cluster.pids()),
        }
    }
}

/// What hypercache may cost to another server, by scenario.
const TARGETS: [(&str, Peer, Peer, f64); 12] = [
    ("get", Peer::Hypercache, Peer::Floor, 1.1),
    ("get-p16", Peer::Hypercache, Peer::Floor, 1.6),
    ("get-p16", Peer::Hypercache, Peer::Redis, 1.0),
    ("get", Peer::HypercacheRedis, Peer::Redis, 0.85),
    ("put", Peer::HypercacheRedis, Peer::Redis, 0.85),
    ("get-p16", Peer::HypercacheRedis, Peer::Redis, 0.75),
    ("put-p16", Peer::HypercacheRedis, Peer::Redis, 0.8),
    ("get-m100", Peer::HypercacheRedis, Peer::Redis, 0.7),
    ("get", Peer::HypercacheMemcached, Peer::Memcached, 0.9),
    ("put", Peer::HypercacheMemcached, Peer::Memcached, 0.9),
    ("get-p16", Peer::HypercacheMemcached, Peer::Memcached, 0.75),
    ("put-p16", Peer::HypercacheMemcached, Peer::Memcached, 0.75),
];

impl Peers {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let (mut targets, mut chart) = (Vec::new(), Chart::default());
        for Scenario { name, load } in &self.scenarios {
            println!("\n**{name}**");
            let (mut servers, mut cases) = (Vec::new(), Vec::new());
            for &peer in &self.servers {
                if !peer.takes(load) {
                    continue;
                }
                let running = match peer.start(load.value_bytes) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        println!("\n{} is not installed", peer.name());
                        continue;
                    }
                    started => started?,
                };
                let (targets, pids) = running.targets_and_pids();
                let load = Load {
                    targets,
                    protocol: peer.protocol(),
                    ..load.clone()
                };
                if !peer.is_static() {
                    load.store(None)?;
                }
                cases.push(Case {
                    name: peer.name(),
                    load,
                    pids,
                });
                servers.push(running);
            }
            let mut table = self.timing.measure(&cases)?;
            let first = cases.first().map(|case| case.name.clone());
            for Case { name: row, .. } in &cases {
                let ratio = table.ratio(row, first.as_deref().unwrap_or_default(), CPU_US);
                table.set(row, "to the first row", ratio);
                chart.add(row, name, table.get(row, CPU_US).median());
            }
            print!("{table}");
            for (_, one, other, bound) in TARGETS.iter().filter(|target| target.0 == name) {
                let (one, other) = (one.name(), other.name());
                let ratio = table.ratio(&one, &other, CPU_US).median();
                targets.push((format!("{name}, {one} to {other}"), ratio, *bound));
            }
        }
        print!("{}", chart.table());
        if let Some(path) = &self.picture {
            std::fs::write(path, chart.svg())?;
        }
        let mut judged = Targets::default();
        for (what, ratio, bound) in targets.iter().filter(|target| !target.1.is_nan()) {
            judged.at_most(what, *ratio, *bound);
        }
        judged.finish()
    }
}

impl Peer {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    fn is_static(self) -> bool {
        matches!(self, Self::Floor | Self::FloorEpoll | Self::Nginx)
    }

    /// Whether it is measured under this load.
    fn takes(self, load: &Load) -> bool {
        match self {
            _ if load.is_mget => self.protocol() == Protocol::Resp,
            Self::HypercacheQuorum | Self::RedisWait => load.put_percent == 100,
            _ => !self.is_static() || load.put_percent == 0,
        }
    }

    fn protocol(self) -> Protocol {
        match self {
            Self::Redis | Self::Valkey | Self::HypercacheRedis => Protocol::Resp,
            Self::RedisWait => Protocol::RespWait,
            Self::Memcached | Self::HypercacheMemcached => Protocol::Memcached,
            _ => Protocol::Http,
        }
    }

    /// Starts it, with the files it needs.
    fn start(self, value_bytes: usize) -> io::Result<Running> {
        let node = |driver| {
            let env = [("HYPERCACHE_IO_DRIVER", driver)];
            Server::node(&beside("hypercache")?, &[0], &env)
        };
        let server = match self {
            Self::Hypercache => node("auto"),
            Self::HypercacheRedis => node_over("HYPERCACHE_REDIS_ADDR"),
            Self::HypercacheMemcached => node_over("HYPERCACHE_MEMCACHED_ADDR"),
            Self::HypercacheEpoll => node("epoll"),
            Self::Floor => floor("io_uring", value_bytes),
            Self::FloorEpoll => floor("epoll", value_bytes),
            Self::Redis => redis(),
            Self::Memcached => memcached(),
            Self::Valkey => like_redis("valkey-server", &[]),
            Self::Nginx => return nginx(value_bytes),
            Self::HypercacheQuorum => return Cluster::start(3, &[0], &[]).map(Running::Cluster),
            Self::RedisWait => return redis_with_replica(),
        };
        Ok(Running::Servers {
            servers: vec![server?],
            _files: None,
        })
    }
}

/// The node where it speaks another protocol than its own, by the setting that says where.
fn node_over(setting: &str) -> io::Result<Server> {
    let program = beside("hypercache")?;
    Server::start(&[0], |host, port| {
        let mut command = Command::new(program);
        for own in ["API", "MGMT", "DIST"] {
            command.env(format!("HYPERCACHE_{own}_ADDR"), format!("{host}:0"));
        }
        command.env(setting, format!("{host}:{port}"));
        command.envs([("HYPERCACHE_CORES", "1"), ("HYPERCACHE_LOG_LEVEL", "error")]);
        command
    })
}

fn floor(driver: &str, value_bytes: usize) -> io::Result<Server> {
    let program = std::env::current_exe()?;
    Server::start(&[0], |host, port| {
        let mut command = Command::new(program);
        command.args(["floor", &format!("{host}:{port}"), driver]);
        command.arg(value_bytes.to_string());
        command
    })
}

/// redis-server without persistence.
pub fn redis() -> io::Result<Server> {
    like_redis("redis-server", &[])
}

fn redis_with_replica() -> io::Result<Running> {
    let files = Folder::new();
    let primary = like_redis("redis-server", &["--repl-diskless-sync-delay", "0"])?;
    let (host, port) = primary.address.split_once(':').unwrap_or_default();
    let replica = like_redis(
        "redis-server",
        &["--replicaof", host, port, "--dir", &files.path("")],
    )?;
    Ok(Running::Servers {
        servers: vec![primary, replica],
        _files: Some(files),
    })
}

fn like_redis(program: &str, options: &[&str]) -> io::Result<Server> {
    Server::start(&[0], |host, port| {
        let mut command = Command::new(program);
        command.args(options);
        command.args(["--bind", host, "--port", &port.to_string()]);
        command.args(["--save", "", "--appendonly", "no", "--logfile", "/dev/null"]);
        command
    })
}

/// memcached with one worker and more memory than is stored.
pub fn memcached() -> io::Result<Server> {
    Server::start(&[0], |host, port| {
        let mut command = Command::new("memcached");
        command.args(["-l", host, "-p", &port.to_string(), "-U", "0", "-t", "1"]);
        // It refuses to run as root unless told so, and ignores the name otherwise.
        command.args(["-m", "65536", "-c", CONNECTIONS_MAX, "-u", "root"]);
        command
    })
}

/// nginx with one process that gives the same answer to every GET.
fn nginx(value_bytes: usize) -> io::Result<Running> {
    let files = Folder::new();
    let folder = files.path("");
    // A string of the settings may have 4096 bytes.
    let piece = value_bytes.min(1024);
    let answer = "${v}".repeat(value_bytes / piece) + &"v".repeat(value_bytes % piece);
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary
        .map(|name| format!("{name}_temp_path {folder};"))
        .concat();
    let server = Server::start(&[0], |host, port| {
        // `master_process off`: the process that was started is the one that serves, and ends
        // with its parent; it is the same loop as that of a worker.
        let settings = format!(
            "daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
            events {{ worker_connections {CONNECTIONS_MAX}; }}
            http {{
                access_log off; tcp_nodelay on; {temporary}
                keepalive_requests 1000000000; keepalive_timeout 1h;
                server {{
                    listen {host}:{port};
                    set $v \"{:v<piece$}\";
                    location / {{ return 200 \"{answer}\"; }}
                }}
            }}",
            ""
        );
        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", &files.file("nginx.conf", &settings)]);
        command
    })?;
    Ok(Running::Servers {
        servers: vec![server],
        _files: Some(files),
    })
}
