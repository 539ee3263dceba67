//! The servers that can be measured, and how each is started.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::Command;

use clap::ValueEnum;
use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{Cluster, Settings, await_that, this_build};

use crate::cases::name_of;
use crate::files::Folder;
use crate::load::Load;
use crate::protocol::Protocol;
use crate::resp::Value;

/// More connections than any scenario opens.
const CONNECTIONS_MAX: &str = "4096";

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
    /// The same on monoio's epoll driver, which the node does not use
    FloorEpoll,
    Redis,
    Valkey,
    Memcached,
    /// A static answer
    Nginx,
    /// Three nodes with default settings, by redis' protocol
    #[value(name = "hypercache-3")]
    HypercacheThree,
    /// Valkey with two asynchronous replicas
    #[value(name = "valkey-3")]
    ValkeyThree,
    /// One of three pods of four cores, as through the Service, by redis' protocol
    PodsRedis,
    /// The same by memcached's protocol
    PodsMemcached,
    /// The same by HTTP
    PodsHttp,
}

/// How servers are run.
pub struct Launcher {
    /// The build of the node.
    pub node: PathBuf,
    /// A program that runs each server, and its arguments; empty for none.
    pub wrapper: Vec<String>,
}

impl Launcher {
    /// Runs servers as they are, with this build of the node.
    pub fn of(node: PathBuf) -> Self {
        let wrapper = Vec::new();
        Self { node, wrapper }
    }

    fn spawn(&self, servers: &mut Cluster, index: usize, server: &mut Command) -> io::Result<()> {
        let Some((wrapper, options)) = self.wrapper.split_first() else {
            return servers.spawn(index, server);
        };
        if !is_installed(server.get_program()) {
            return Err(ErrorKind::NotFound.into());
        }
        let mut wrapped = Command::new(wrapper);
        wrapped.args(options).arg(server.get_program());
        // Not `NotFound`: it is the wrapper that is missing, and not the server.
        let spawned = servers.spawn(index, wrapped.args(server.get_args()));
        spawned.map_err(|error| io::Error::other(format!("{wrapper}: {error}")))
    }

    fn nodes(&self, mut servers: Cluster) -> io::Result<Cluster> {
        for index in 0..servers.nodes.len() {
            self.spawn(&mut servers, index, &mut Command::new(&self.node))?;
        }
        servers.await_ready().map(|()| servers)
    }

    /// Starts nodes as in pods of so many cores, which serve all protocols.
    pub fn pods(&self, mut servers: Cluster, cores: usize) -> io::Result<Cluster> {
        let shape = [
            ("CORES", &*cores.to_string()),
            ("PIN_CORES", "false"),
            ("MEMORY_LIMIT", "2GiB"),
            ("IO_DRIVER", "epoll"),
        ];
        servers
            .env
            .extend(shape.map(|(name, value)| (format!("HYPERCACHE_{name}"), value.into())));
        servers.all_protocols = true;
        let servers = self.nodes(servers)?;
        servers.await_rebalance(0.0).map(|()| servers)
    }

    /// Starts a server at the first address. If there are others, it is like Redis, and they get its replicas.
    pub fn with_replicas(
        &self,
        mut servers: Cluster,
        primary: &mut Command,
    ) -> io::Result<Cluster> {
        let at = servers.targets();
        let (host, port) = at[0].split_once(':').unwrap_or_default();
        self.spawn(&mut servers, 0, primary)?;
        for (index, address) in at.iter().enumerate().skip(1) {
            let mut replica = like_redis(primary.get_program(), address);
            replica.args(["--replicaof", host, port]);
            self.spawn(&mut servers, index, &mut replica)?;
        }
        if at.len() > 1 {
            await_replicas(&at[0], at.len() - 1)?;
        }
        Ok(servers)
    }
}

/// Whether a program exists, on the `PATH` if it is only a name.
pub fn is_installed(program: impl AsRef<OsStr>) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&path).chain([PathBuf::new()]);
    folders.any(|folder| folder.join(program.as_ref()).is_file())
}

impl Peer {
    /// Whether it stores nothing.
    pub fn is_static(self) -> bool {
        matches!(self, Self::Floor | Self::FloorEpoll | Self::Nginx)
    }

    /// Whether it is measured under this load.
    pub fn takes(self, load: &Load) -> bool {
        match self {
            Self::Hypercache | Self::HypercacheEpoll if load.is_mget => load.put_percent == 0,
            _ if load.is_mget || load.is_incr => self.protocol() == Protocol::Resp,
            Self::Nginx => true,
            _ => !self.is_static() || load.put_percent == 0,
        }
    }

    fn protocol(self) -> Protocol {
        match self {
            Self::Redis | Self::Valkey | Self::HypercacheRedis => Protocol::Resp,
            Self::HypercacheThree | Self::ValkeyThree => Protocol::Resp,
            Self::PodsRedis => Protocol::Resp,
            Self::PodsMemcached => Protocol::Memcached,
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
        self.start_with(&Launcher::of(this_build()?), load, settings, files)
    }

    pub fn start_with(
        self,
        launcher: &Launcher,
        load: &Load,
        settings: Settings,
        files: &Folder,
    ) -> io::Result<Option<(Cluster, Load)>> {
        let servers = match self.launch(launcher, load.value_bytes, settings, files) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                println!("\n{} is not installed", name_of(&self));
                return Ok(None);
            }
            started => started?,
        };
        let mut load = load.on(&servers);
        (load.name, load.protocol) = (name_of(&self), self.protocol());
        if servers.all_protocols && load.protocol != Protocol::Http {
            let addresses = servers.addresses.iter();
            load.targets = match load.protocol {
                Protocol::Memcached => addresses.map(|at| at.memcached.clone()).collect(),
                _ => addresses.map(|at| at.redis.clone()).collect(),
            };
        }
        Ok(Some((servers, load)))
    }

    fn launch(
        self,
        launcher: &Launcher,
        bytes: usize,
        settings: Settings,
        files: &Folder,
    ) -> io::Result<Cluster> {
        let count = match self {
            Self::HypercacheThree | Self::ValkeyThree => 3,
            Self::PodsRedis | Self::PodsMemcached | Self::PodsHttp => 3,
            _ => 1,
        };
        let mut servers = Cluster::new(count, &[0], settings)?;
        let at = servers.targets();
        let (host, port) = at[0].split_once(':').unwrap_or_default();
        let mut command = match self {
            Self::Hypercache => return launcher.nodes(servers),
            Self::HypercacheEpoll => {
                servers
                    .env
                    .push(("HYPERCACHE_IO_DRIVER".into(), "epoll".into()));
                return launcher.nodes(servers);
            }
            Self::HypercacheRedis | Self::HypercacheMemcached | Self::HypercacheThree => {
                servers.all_protocols = true;
                return launcher.nodes(servers);
            }
            Self::PodsRedis | Self::PodsMemcached | Self::PodsHttp => {
                (servers.cluster_mode, servers.zones) = (true, 3);
                let mut servers = launcher.pods(servers, 4)?;
                // The first gets all load.
                servers.addresses.truncate(1);
                return Ok(servers);
            }
            Self::Floor => floor(&at[0], "io_uring", bytes)?,
            Self::FloorEpoll => floor(&at[0], "epoll", bytes)?,
            Self::Redis => like_redis("redis-server", &at[0]),
            Self::Valkey | Self::ValkeyThree => like_redis("valkey-server", &at[0]),
            Self::Memcached => memcached(host, port),
            Self::Nginx => nginx(&at[0], bytes, files),
        };
        let mut servers = launcher.with_replicas(servers, &mut command)?;
        // Replicas serve no clients.
        servers.addresses.truncate(1);
        Ok(servers)
    }
}

fn await_replicas(primary: &str, count: usize) -> io::Result<()> {
    let mut primary = Connection::open(primary)?;
    await_that("the replicas are in sync", || {
        let info = primary.ask(&["INFO", "replication"])?;
        Ok(matches!(info, Value::Text(info) if info.matches("state=online").count() == count))
    })
}

fn floor(address: &str, driver: &str, value_bytes: usize) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["floor", address, driver, &value_bytes.to_string()]);
    Ok(command)
}

/// redis or Valkey without persistence.
pub fn like_redis(program: impl AsRef<OsStr>, address: &str) -> Command {
    let (host, port) = address.split_once(':').unwrap_or_default();
    let mut command = Command::new(program);
    command.args(["--bind", host, "--port", port]);
    command.args(["--save", "", "--appendonly", "no", "--logfile", "/dev/null"]);
    command.args(["--repl-diskless-sync-delay", "0"]);
    // Otherwise a replica's first copy goes through a file, which the next start would load.
    command.args(["--repl-diskless-load", "swapdb"]);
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

/// nginx with one process that gives the same answer to every request.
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
