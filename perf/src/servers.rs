//! Servers that are measured: each on addresses and CPUs of its own, killed when dropped.
//!
//! What servers complain of goes to standard error. `HYPERCACHE_` settings in the environment go to
//! all nodes; `HYPERCACHE_LOG_LEVEL=info` shows what they do.

use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, set_parent_process_death_signal, waitid,
};
use rustix::thread::{CpuSet, sched_setaffinity};

use crate::distance::Hosts;
use crate::fail;
use crate::http::ask;

/// How long a server may take to start or to end when it is told to, and a node to find its
/// cluster and get its data.
pub const READY_MAX: Duration = Duration::from_secs(300);

/// Where servers serve clients, management and peers. Below the ports that the system gives to
/// connections: a node that starts again finds its own free.
pub const PORTS: [u16; 3] = [18080, 18081, 17946];

/// Where nodes serve Redis and memcached, if [`Cluster::all_protocols`] is set.
const REDIS_PORT: u16 = 16379;
const MEMCACHED_PORT: u16 = 11311;

/// The seed port for clients of Redis Cluster. The cores take the next ones.
const REDIS_CLUSTER_PORT: u16 = 17000;

/// Every CPU there is.
pub const EVERY_CPU: &[usize] = &[];

/// Settings of nodes, by their names without `HYPERCACHE_`.
pub type Settings<'a> = &'a [(&'a str, &'a str)];

/// What nodes get unless the environment says otherwise.
const DEFAULTS: Settings = &[("CORES", "1"), ("CAPACITY", "0"), ("LOG_LEVEL", "error")];

/// A running server.
pub struct Process(pub Child);

impl Process {
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Ends it as a crash would, if it still runs.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Has a command end with this thread, and run on these CPUs only.
pub fn confine(command: &mut Command, cpus: Option<&'static [usize]>) {
    // SAFETY: between fork and exec only system calls on plain values.
    unsafe {
        command.pre_exec(move || {
            cpus.map_or(Ok(()), pin)?;
            Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
}

/// Binds the calling thread to these CPUs.
pub fn pin(cpus: &[usize]) -> io::Result<()> {
    Ok(sched_setaffinity(None, &cpu_set(cpus))?)
}

fn cpu_set(cpus: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    match cpus {
        EVERY_CPU => (0..CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu)),
        cpus => cpus.iter().for_each(|&cpu| set.set(cpu)),
    }
    set
}

/// The node that the command line names, if any.
pub static CHOSEN_BUILD: OnceLock<PathBuf> = OnceLock::new();

/// The node that was chosen, or else built beside this program.
pub fn this_build() -> io::Result<PathBuf> {
    match CHOSEN_BUILD.get() {
        Some(chosen) => Ok(chosen.clone()),
        None => Ok(std::env::current_exe()?.with_file_name("hypercache")),
    }
}

/// Where one server listens.
#[derive(Clone)]
pub struct Addresses {
    pub api: String,
    pub management: String,
    pub peers: String,
    pub redis: String,
    pub redis_cluster: String,
    pub memcached: String,
}

impl Addresses {
    pub fn new(host: &str, ports: [u16; 3]) -> Self {
        let [api, management, peers] = ports.map(|port| format!("{host}:{port}"));
        Self {
            api,
            management,
            peers,
            redis: format!("{host}:{REDIS_PORT}"),
            redis_cluster: format!("{host}:{REDIS_CLUSTER_PORT}"),
            memcached: format!("{host}:{MEMCACHED_PORT}"),
        }
    }

    /// The address for each of [`Protocol::ALL`](crate::cache_client::Protocol::ALL).
    pub fn client_ports(&self) -> [String; 3] {
        [&self.api, &self.redis, &self.memcached].map(String::clone)
    }
}

/// Servers that work together, or one by itself.
pub struct Cluster {
    pub addresses: Vec<Addresses>,
    /// `None` for one that does not run.
    pub nodes: Vec<Option<Process>>,
    /// The environment of servers that start from now on.
    pub env: Vec<(String, String)>,
    /// Whether nodes that start from now on serve Redis and memcached too.
    pub all_protocols: bool,
    /// Whether they serve clients of Redis Cluster, under slot placement unless the environment has another.
    pub cluster_mode: bool,
    /// Over how many zones they are spread, in turn; 0 for none.
    pub zones: usize,
    cpus: &'static [usize],
    /// Set if the servers are a [distance](crate::distance) apart.
    pub hosts: Option<Hosts>,
    /// Keeps others off the addresses.
    _claim: TcpListener,
}

impl Cluster {
    /// Starts nodes of this build, and waits until all are ready. They have one core each if the
    /// settings do not say otherwise.
    pub fn start(count: usize, cpus: &'static [usize], settings: Settings) -> io::Result<Self> {
        Self::new(count, cpus, settings)?.launch_all(&this_build()?)
    }

    /// Finds an address for each server, and starts none.
    pub fn new(count: usize, cpus: &'static [usize], settings: Settings) -> io::Result<Self> {
        let (network, _claim) = claim_network()?;
        let hosts = Hosts::claim(count)?;
        let addresses = (0..count).map(|node| match &hosts {
            Some(hosts) => Addresses::new(&hosts.address(node), PORTS),
            None => Addresses::new(&format!("{network}.{}", node + 1), PORTS),
        });
        let variable = |&(name, value): &(&str, &str)| (format!("HYPERCACHE_{name}"), value.into());
        let defaults = DEFAULTS.iter().map(variable);
        let defaults = defaults.filter(|(name, _)| std::env::var_os(name).is_none());
        Ok(Self {
            addresses: addresses.collect(),
            nodes: (0..count).map(|_| None).collect(),
            env: defaults.chain(settings.iter().map(variable)).collect(),
            all_protocols: false,
            cluster_mode: false,
            zones: 0,
            cpus,
            hosts,
            _claim,
        })
    }

    /// Starts all nodes with a build, and waits until they are ready.
    pub fn launch_all(mut self, build: &Path) -> io::Result<Self> {
        (0..self.nodes.len()).try_for_each(|node| self.spawn(node, &mut Command::new(build)))?;
        self.await_ready()?;
        Ok(self)
    }

    /// Starts a node that does not run with this build, and waits until it has its data.
    pub fn launch(&mut self, node: usize) -> io::Result<()> {
        self.spawn(node, &mut Command::new(this_build()?))?;
        self.await_data(node)
    }

    /// Starts any server with a node's environment, and waits until it takes clients' connections.
    pub fn spawn(&mut self, node: usize, command: &mut Command) -> io::Result<()> {
        let own = &self.addresses[node];
        command
            .env("HYPERCACHE_API_ADDR", &own.api)
            .env("HYPERCACHE_MGMT_ADDR", &own.management)
            .env("HYPERCACHE_DIST_ADDR", &own.peers);
        if self.all_protocols {
            command
                .env("HYPERCACHE_REDIS_ADDR", &own.redis)
                .env("HYPERCACHE_MEMCACHED_ADDR", &own.memcached);
        }
        if self.cluster_mode {
            if std::env::var_os("HYPERCACHE_PLACEMENT").is_none() {
                command.env("HYPERCACHE_PLACEMENT", "slots");
            }
            command.env("HYPERCACHE_REDIS_CLUSTER_ADDR", &own.redis_cluster);
        }
        if self.addresses.len() > 1 {
            let all = self.addresses.iter().enumerate();
            let seeds = all.map(|(node, at)| format!("{}@{}", id(node), at.peers));
            command
                .env("HYPERCACHE_NODE_ID", id(node))
                .env("HYPERCACHE_SEEDS", seeds.collect::<Vec<_>>().join(","));
        }
        if let Some(zone) = node.checked_rem(self.zones) {
            command.env("HYPERCACHE_ZONE", format!("zone-{}", zone + 1));
        }
        if let Some(hosts) = &self.hosts {
            hosts.enter(node, command);
        }
        confine(command.envs(self.env.clone()), Some(self.cpus));
        let child = command.stdin(Stdio::null()).stdout(io::stderr()).spawn()?;
        let Process(child) = self.nodes[node].insert(Process(child));
        let program = command.get_program().display();
        await_that(&format!("{program} serves"), || match child.try_wait()? {
            Some(status) => fail(format!("{program} ended, {status}")),
            None => Ok(TcpStream::connect(&own.api).is_ok()),
        })
    }

    /// Tells a node to stop, and waits until it has.
    pub fn stop(&mut self, node: usize) -> io::Result<()> {
        self.signal(node, Signal::TERM)?;
        let Some(Process(child)) = &mut self.nodes[node].take() else {
            return Ok(());
        };
        await_that("the server ends at SIGTERM", || match child.try_wait()? {
            Some(status) if !status.success() => fail(status.to_string()),
            status => Ok(status.is_some()),
        })
    }

    pub fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        let process = self.nodes[node].as_ref();
        process.map_or(Ok(()), |process| process.signal(signal))
    }

    /// Waits until every node sees all of them alive and has its data.
    pub fn await_ready(&self) -> io::Result<()> {
        for (node, addresses) in self.addresses.iter().enumerate() {
            let what = format!("{} sees all nodes alive", id(node));
            await_that(&what, || {
                if self.pids().into_iter().any(has_ended) {
                    return fail(format!("a node ended before {what}"));
                }
                let members = ask(&addresses.management, "GET", "/cluster/members");
                let alive = |members: String| members.matches("\"alive\"").count();
                Ok(members.is_ok_and(|members| alive(members) == self.nodes.len()))
            })?;
            self.await_data(node)?;
        }
        Ok(())
    }

    /// Waits until a node has its data.
    pub fn await_data(&self, node: usize) -> io::Result<()> {
        await_that(&format!("{} has its data", id(node)), || {
            Ok(ask(&self.addresses[node].management, "GET", "/health").is_ok())
        })
    }

    /// Waits until all nodes have reached this epoch, and no rebalance is running.
    pub fn await_rebalance(&self, epoch: f64) -> io::Result<()> {
        await_that("the owners are settled", || {
            let has_begun = self.total("dist_roster_epoch")? >= epoch * self.nodes.len() as f64;
            Ok(has_begun && self.total("dist_roster_changing")? == 0.0)
        })
    }

    /// Binds all threads of the running servers to these CPUs.
    pub fn move_to(&self, cpus: &[usize]) -> io::Result<()> {
        self.pids()
            .into_iter()
            .try_for_each(|pid| move_process(pid, cpus))
    }

    /// The process ids of the nodes that run.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().flatten().map(|one| one.0.id()).collect()
    }

    /// Where clients are served.
    pub fn targets(&self) -> Vec<String> {
        self.addresses.iter().map(|node| node.api.clone()).collect()
    }

    /// All metrics of a node.
    pub fn metrics(&self, node: usize) -> io::Result<String> {
        ask(&self.addresses[node].management, "GET", "/metrics")
    }

    /// The samples of a node's metric, by its name without prefix: their labels and values.
    pub fn samples(&self, node: usize, name: &str) -> io::Result<Vec<(String, f64)>> {
        Ok(samples_of(&self.metrics(node)?, name))
    }

    /// A node's metric, summed over cores.
    pub fn metric(&self, node: usize, name: &str) -> io::Result<f64> {
        Ok(self.samples(node, name)?.iter().map(|one| one.1).sum())
    }

    /// The same summed over all nodes.
    pub fn total(&self, name: &str) -> io::Result<f64> {
        (0..self.nodes.len())
            .map(|node| self.metric(node, name))
            .sum()
    }
}

/// The samples of one of these metrics, by its name without prefix: their labels and values.
pub fn samples_of(metrics: &str, name: &str) -> Vec<(String, f64)> {
    let samples = metrics.lines().filter_map(|line| {
        let sample = line.strip_prefix("hypercache_")?.strip_prefix(name)?;
        let (labels, value) = sample.rsplit_once(' ')?;
        let is_its_own = labels.is_empty() || labels.starts_with('{');
        is_its_own.then_some((labels.to_owned(), value.parse().ok()?))
    });
    samples.collect()
}

/// The id of a cluster's node numbered from 0.
pub fn id(node: usize) -> String {
    format!("node-{}", node + 1)
}

/// Loopback addresses that nobody else has: their first three bytes, and a listener on the
/// last of them, which is the claim.
pub fn claim_network() -> io::Result<(String, TcpListener)> {
    // Not those of a moment ago: the kernel closes a killed server's ring, and so its listener, late.
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(7);
    (0..60_000)
        .map(|_| first.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed)))
        .find_map(|number| {
            let network = format!("127.{}.{}", 1 + (number >> 8) % 250, number % 256);
            let claim = TcpListener::bind(format!("{network}.254:7000")).ok()?;
            Some((network, claim))
        })
        .ok_or_else(|| io::Error::other("no loopback addresses are free"))
}

/// Whether a child process has ended. It can still be waited for afterwards.
fn has_ended(pid: u32) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let status = Pid::from_raw(pid as i32).map(|pid| waitid(WaitId::Pid(pid), options));
    matches!(status, Some(Ok(Some(_))))
}

/// Waits until something holds.
pub fn await_that(what: &str, mut holds: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let deadline = Instant::now() + READY_MAX;
    while !holds()? {
        if Instant::now() >= deadline {
            return fail(format!("in vain: {what}"));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// What threads have had of the processors.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub ran_s: f64,
    /// For how long they were ready to run and did not.
    pub waited_s: f64,
    /// How often they went to sleep by themselves, and so woke.
    pub wakes: f64,
}

impl Usage {
    /// What was added since then. A thread that has ended meanwhile is not counted any more.
    pub fn since(self, before: Self) -> Self {
        Self {
            ran_s: (self.ran_s - before.ran_s).max(0.0),
            waited_s: (self.waited_s - before.waited_s).max(0.0),
            wakes: (self.wakes - before.wakes).max(0.0),
        }
    }
}

pub const ALL_THREADS: &str = "all threads";

/// What these processes have had so far: by the names of threads, and as [`ALL_THREADS`].
pub fn usage(pids: &[u32]) -> io::Result<BTreeMap<String, Usage>> {
    let mut threads = BTreeMap::from([(ALL_THREADS.to_owned(), Usage::default())]);
    for pid in pids {
        for task in read_dir(format!("/proc/{pid}/task"))? {
            let path = task?.path();
            let read = |file: &str| read_to_string(path.join(file));
            let (name, times, status) = match ["comm", "schedstat", "status"].map(read) {
                [Ok(name), Ok(times), Ok(status)] => (name, times, status),
                // The thread ended after it was listed.
                _ if !path.exists() => continue,
                [Err(error), ..] | [_, Err(error), _] | [.., Err(error)] => return Err(error),
            };
            for name in [name.trim(), ALL_THREADS] {
                let usage = threads.entry(name.to_owned()).or_default();
                usage.ran_s += number_after(&times, "", 0)? / 1e9;
                usage.waited_s += number_after(&times, "", 1)? / 1e9;
                usage.wakes += number_after(&status, "\nvoluntary_ctxt_switches:", 0)?;
            }
        }
    }
    Ok(threads)
}

/// How much of a process is in memory.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    let status = read_to_string(format!("/proc/{pid}/status"))?;
    Ok(number_after(&status, "VmRSS:", 0)? as u64 * 1024)
}

/// Binds all threads of a process to these CPUs.
pub fn move_process(pid: u32, cpus: &[usize]) -> io::Result<()> {
    for task in read_dir(format!("/proc/{pid}/task"))? {
        let name = task?.file_name();
        let thread = name.to_string_lossy().parse().map_err(io::Error::other)?;
        match sched_setaffinity(Pid::from_raw(thread), &cpu_set(cpus)) {
            // The thread may have ended after it was listed.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// One of the numbers behind a label, in what `/proc` or valgrind says.
pub fn number_after(text: &str, label: &str, place: usize) -> io::Result<f64> {
    let rest = text.split_once(label).unwrap_or_default().1;
    let word = rest.split_whitespace().nth(place).unwrap_or_default();
    let number = word.replace(',', "").parse();
    number.or_else(|_| fail(format!("no number after {label:?} in:\n{text}")))
}

/// What a program prints, which must succeed.
pub fn output(command: &mut Command) -> io::Result<String> {
    let why = match command.output() {
        Ok(said) if said.status.success() => {
            return Ok(String::from_utf8_lossy(&said.stdout).into());
        }
        Ok(said) => format!("{} {}", said.status, String::from_utf8_lossy(&said.stderr)),
        Err(error) => error.to_string(),
    };
    fail(format!("{}: {why}", command.get_program().display()))
}
