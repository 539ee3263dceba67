//! The node beside its peers: the same load on each of them, on one core each.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::Command;

use clap::ValueEnum;
use hypercache_perf::servers::{Cluster, Settings, pin, this_build};

use crate::cases::{SCENARIOS, Timing};
use crate::chart;
use crate::files::Folder;
use crate::load::Load;
use crate::protocol::Protocol;
use crate::report::{CPU_US, Table, Targets};

/// More connections than any scenario opens.
const CONNECTIONS_MAX: &str = "4096";

/// Measures hypercache beside redis, Valkey, memcached, nginx and the floor
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Options {
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Peer::value_variants().to_vec())]
    servers: Vec<Peer>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "get,mix-zipf,put,get-p16,mix-zipf-p16,put-p16,get-m100,get-16k,get-c1000"
    )]
    scenarios: Vec<Load>,
    /// Also draw the results into this SVG file
    #[arg(long)]
    picture: Option<PathBuf>,
    #[command(flatten)]
    timing: Timing,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Peer {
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

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let mut summary = Table::default();
    for scenario @ Load { name, .. } in &options.scenarios {
        println!("\n**{name}**");
        let (files, mut running, mut cases) = (Folder::new(), Vec::new(), Vec::new());
        for peer in options.servers.iter().filter(|peer| peer.takes(scenario)) {
            if let Some((servers, load)) = peer.start(scenario, &[], &files)? {
                if !peer.is_static() {
                    load.store(load.keys.clone(), None)?;
                }
                cases.push(load);
                running.push(servers);
            }
        }
        let mut table = options.timing.measure(&cases)?;
        for Load { name: row, .. } in &cases {
            *table.figure(row, "to the first row") = table.ratio(row, &cases[0].name, CPU_US);
            summary.push(row, name, table.get(row, CPU_US).median());
        }
        print!("{table}");
        for (_, one, other, bound) in TARGETS.iter().filter(|target| target.0 == name) {
            let (one, other) = (one.name(), other.name());
            let ratio = table.ratio(&one, &other, CPU_US).median();
            if !ratio.is_nan() {
                targets.at_most(&format!("{name}, {one} to {other}"), ratio, *bound);
            }
        }
    }
    print!("\n**{CPU_US}**\n{summary}");
    if let Some(path) = &options.picture {
        std::fs::write(path, chart::svg(&summary))?;
    }
    Ok(())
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

    /// Starts its processes, all on one CPU, and aims a load at them; `None` if it is not installed.
    pub fn start(
        self,
        load: &Load,
        settings: Settings,
        files: &Folder,
    ) -> io::Result<Option<(Cluster, Load)>> {
        let servers = match self.launch(load.value_bytes, settings, files) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                println!("\n{} is not installed", self.name());
                return Ok(None);
            }
            started => started?,
        };
        let mut load = load.on(&servers);
        (load.name, load.protocol) = (self.name(), self.protocol());
        Ok(Some((servers, load)))
    }

    fn launch(self, bytes: usize, settings: Settings, files: &Folder) -> io::Result<Cluster> {
        let count = match self {
            Self::HypercacheQuorum => 3,
            Self::RedisWait => 2,
            _ => 1,
        };
        let mut servers = Cluster::new(count, &[0], settings)?;
        let at = servers.targets();
        let (host, port) = at[0].split_once(':').unwrap_or_default();
        let mut set = |name: &str, value: &str| servers.env.push((name.into(), value.into()));
        let mut command = match self {
            Self::Hypercache | Self::HypercacheQuorum => return servers.launch_all(&this_build()?),
            Self::HypercacheEpoll => {
                set("HYPERCACHE_IO_DRIVER", "epoll");
                return servers.launch_all(&this_build()?);
            }
            Self::HypercacheRedis | Self::HypercacheMemcached => {
                // The other protocol takes the place of HTTP.
                set("HYPERCACHE_API_ADDR", &format!("{host}:0"));
                match self.protocol() {
                    Protocol::Resp => set("HYPERCACHE_REDIS_ADDR", &at[0]),
                    _ => set("HYPERCACHE_MEMCACHED_ADDR", &at[0]),
                }
                return servers.launch_all(&this_build()?);
            }
            Self::Floor => floor(&at[0], "io_uring", bytes)?,
            Self::FloorEpoll => floor(&at[0], "epoll", bytes)?,
            Self::Redis | Self::RedisWait => like_redis("redis-server", &at[0]),
            Self::Valkey => like_redis("valkey-server", &at[0]),
            Self::Memcached => memcached(host, port),
            Self::Nginx => nginx(&at[0], bytes, files),
        };
        servers.spawn(0, &mut command)?;
        if self == Self::RedisWait {
            let replica = ["--replicaof", host, port, "--dir", &files.path("")];
            servers.spawn(1, like_redis("redis-server", &at[1]).args(replica))?;
            // It serves no clients.
            servers.addresses.pop();
        }
        Ok(servers)
    }
}

fn floor(address: &str, driver: &str, value_bytes: usize) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["floor", address, driver, &value_bytes.to_string()]);
    Ok(command)
}

/// redis or Valkey without persistence.
fn like_redis(program: &str, address: &str) -> Command {
    let (host, port) = address.split_once(':').unwrap_or_default();
    let mut command = Command::new(program);
    command.args(["--bind", host, "--port", port]);
    command.args(["--save", "", "--appendonly", "no", "--logfile", "/dev/null"]);
    command.args(["--repl-diskless-sync-delay", "0"]);
    command
}

/// memcached with one worker and more memory than is stored.
fn memcached(host: &str, port: &str) -> Command {
    let mut command = Command::new("memcached");
    command.args(["-l", host, "-p", port, "-U", "0", "-t", "1"]);
    // It refuses to run as root unless told so, and ignores the name otherwise.
    command.args(["-m", "65536", "-c", CONNECTIONS_MAX, "-u", "root"]);
    command
}

/// nginx with one process that gives the same answer to every GET.
fn nginx(address: &str, value_bytes: usize, files: &Folder) -> Command {
    let folder = files.path("");
    // A string of the settings may have 4096 bytes.
    let piece = value_bytes.min(1024);
    let answer = "${v}".repeat(value_bytes / piece) + &"v".repeat(value_bytes % piece);
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary
        .map(|name| format!("{name}_temp_path {folder};"))
        .concat();
    // `master_process off`: the process that was started is the one that serves, and ends
    // with its parent; it is the same loop as that of a worker.
    let settings = format!(
        "daemon off; master_process off; pid {folder}/pid; error_log stderr crit;
        events {{ worker_connections {CONNECTIONS_MAX}; }}
        http {{
            access_log off; tcp_nodelay on; {temporary}
            keepalive_requests 1000000000; keepalive_timeout 1h;
            server {{
                listen {address};
                set $v \"{:v<piece$}\";
                location / {{ return 200 \"{answer}\"; }}
            }}
        }}",
        ""
    );
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c", &files.file("nginx.conf", &settings)]);
    command
}
