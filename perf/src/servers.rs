//! Servers that are measured: each on addresses and CPUs of its own, killed when dropped.
//!
//! What servers complain of goes to standard error. `HYPERCACHE_` settings in the environment go to
//! all nodes; `HYPERCACHE_LOG_LEVEL=info` shows what they do.

use std::collections::BTreeMap;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::ops::{AddAssign, Sub};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use rustix::thread::{CpuSet, sched_setaffinity};

use crate::http::ask;

/// How long a server may take to start or to end when it is told to, and a node to find its
/// cluster and get its data.
pub(crate) const READY_MAX: Duration = Duration::from_secs(300);

/// Where servers serve clients, management and peers. Below the ports that the system gives to
/// connections: a node that starts again finds its own free.
const PORTS: [u16; 3] = [18080, 18081, 17946];

/// Every CPU there is.
pub const EVERY_CPU: &[usize] = &[];

/// A running server.
pub struct Server {
    child: Child,
    pub address: String,
    /// Keeps others off its address.
    _claim: Option<TcpListener>,
}

impl Server {
    /// Starts a server that is told to listen at an address of its own, on these CPUs.
    pub fn start(
        cpus: &'static [usize],
        command: impl FnOnce(&str, u16) -> Command,
    ) -> io::Result<Self> {
        let (network, claim) = claim_network()?;
        let (host, port) = (format!("{network}.1"), PORTS[0]);
        let command = command(&host, port);
        Self::start_at(command, cpus, format!("{host}:{port}"), Some(claim))
    }

    /// Starts a node of this build by itself.
    pub fn node(binary: &Path, cpus: &'static [usize], env: &[(&str, &str)]) -> io::Result<Self> {
        let mut cluster = Cluster::start_build(binary, 1, cpus, env)?;
        let node = cluster.nodes.pop().flatten();
        let mut node = node.ok_or_else(|| io::Error::other("no node runs"))?;
        node._claim = cluster._claim;
        Ok(node)
    }

    /// Starts a server and waits until it takes connections at this address.
    fn start_at(
        mut command: Command,
        cpus: &'static [usize],
        address: String,
        _claim: Option<TcpListener>,
    ) -> io::Result<Self> {
        confine(&mut command, cpus);
        command.stdin(Stdio::null()).stdout(io::stderr());
        let mut server = Self {
            child: command.spawn()?,
            address,
            _claim,
        };
        let program = command.get_program().to_string_lossy().into_owned();
        await_that(&format!("{program} serves"), || {
            if let Some(status) = server.child.try_wait()? {
                return Err(io::Error::other(format!("{program} ended, {status}")));
            }
            Ok(TcpStream::connect(&server.address).is_ok())
        })?;
        Ok(server)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Tells it to stop, and waits until it has.
    pub fn stop(mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        await_that("the server ends at SIGTERM", || {
            match self.child.try_wait()? {
                Some(status) if !status.success() => Err(io::Error::other(status.to_string())),
                status => Ok(status.is_some()),
            }
        })
    }

    /// Whether it runs.
    pub fn runs(&mut self) -> io::Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Has a command run on these CPUs only and end with this thread.
fn confine(command: &mut Command, cpus: &'static [usize]) {
    // SAFETY: between fork and exec only system calls on plain values.
    unsafe {
        command.pre_exec(move || {
            let mut set = CpuSet::new();
            match cpus {
                [] => (0..CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu)),
                cpus => cpus.iter().for_each(|&cpu| set.set(cpu)),
            }
            sched_setaffinity(None, &set)?;
            Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
}

/// Binds the calling thread to one CPU.
pub fn pin(cpu: usize) -> io::Result<()> {
    let mut set = CpuSet::new();
    set.set(cpu);
    Ok(sched_setaffinity(None, &set)?)
}

/// A program built beside this one.
pub fn beside(name: &str) -> io::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}

/// Where one node listens.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub api: String,
    pub management: String,
    pub peers: String,
}

/// Nodes that know each other, or one by itself.
pub struct Cluster {
    pub addresses: Vec<Addresses>,
    /// `None` for one that does not run.
    pub nodes: Vec<Option<Server>>,
    /// What [`Cluster::launch`] starts.
    pub binary: PathBuf,
    cpus: &'static [usize],
    env: Vec<(String, String)>,
    _claim: Option<TcpListener>,
}

impl Cluster {
    /// Starts nodes of the build beside this program, each on a loopback address of its own, and
    /// waits until all are ready. They have one core each if `env` does not say otherwise.
    pub fn start(count: usize, cpus: &'static [usize], env: &[(&str, &str)]) -> io::Result<Self> {
        Self::start_build(&beside("hypercache")?, count, cpus, env)
    }

    /// The same of another build.
    pub fn start_build(
        binary: &Path,
        count: usize,
        cpus: &'static [usize],
        env: &[(&str, &str)],
    ) -> io::Result<Self> {
        let (network, claim) = claim_network()?;
        let address = |node: usize, port: usize| format!("{network}.{}:{}", node + 1, PORTS[port]);
        let addresses = (0..count).map(|node| Addresses {
            api: address(node, 0),
            management: address(node, 1),
            peers: address(node, 2),
        });
        let mut cluster = Self::start_at(binary, addresses.collect(), cpus, env)?;
        cluster._claim = Some(claim);
        Ok(cluster)
    }

    /// The same at these addresses.
    pub fn start_at(
        binary: &Path,
        addresses: Vec<Addresses>,
        cpus: &'static [usize],
        env: &[(&str, &str)],
    ) -> io::Result<Self> {
        let own = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        let mut cluster = Self {
            nodes: addresses.iter().map(|_| None).collect(),
            addresses,
            binary: binary.to_owned(),
            cpus,
            env: env.iter().map(own).collect(),
            _claim: None,
        };
        (0..cluster.nodes.len()).try_for_each(|node| cluster.launch(node))?;
        cluster.await_ready()?;
        Ok(cluster)
    }

    /// Starts a node that does not run, empty.
    pub fn launch(&mut self, node: usize) -> io::Result<()> {
        let mut command = Command::new(&self.binary);
        for (name, value) in [("CORES", "1"), ("CAPACITY", "0"), ("LOG_LEVEL", "error")] {
            let name = format!("HYPERCACHE_{name}");
            if std::env::var_os(&name).is_none() {
                command.env(name, value);
            }
        }
        let own = &self.addresses[node];
        command
            .env("HYPERCACHE_API_ADDR", &own.api)
            .env("HYPERCACHE_MGMT_ADDR", &own.management)
            .env("HYPERCACHE_DIST_ADDR", &own.peers);
        if self.addresses.len() > 1 {
            let all = self.addresses.iter().enumerate();
            let seeds = all.map(|(node, at)| format!("{}@{}", id(node), at.peers));
            command
                .env("HYPERCACHE_NODE_ID", id(node))
                .env("HYPERCACHE_SEEDS", seeds.collect::<Vec<_>>().join(","));
        }
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        let server = Server::start_at(command, self.cpus, own.api.clone(), None)?;
        self.nodes[node] = Some(server);
        Ok(())
    }

    /// Tells a node to stop, and waits until it has.
    pub fn stop(&mut self, node: usize) -> io::Result<()> {
        self.nodes[node].take().map_or(Ok(()), Server::stop)
    }

    pub fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        let server = self.nodes[node].as_ref();
        server.map_or(Ok(()), |server| server.signal(signal))
    }

    /// Waits until every node sees all of them alive and has its data.
    pub fn await_ready(&self) -> io::Result<()> {
        for (node, addresses) in self.addresses.iter().enumerate() {
            let what = format!("{} sees all nodes alive", id(node));
            await_that(&what, || {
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

    /// The process ids of the nodes that run.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().flatten().map(Server::pid).collect()
    }

    /// Where clients are served.
    pub fn targets(&self) -> Vec<String> {
        self.addresses.iter().map(|node| node.api.clone()).collect()
    }

    /// A metric of a node by its name without prefix, summed over cores.
    pub fn metric(&self, node: usize, name: &str) -> io::Result<f64> {
        let metrics = ask(&self.addresses[node].management, "GET", "/metrics")?;
        Ok(samples(&metrics, name).map(|(_, value)| value).sum())
    }
}

/// The samples of a metric, by its name without prefix: their labels and values.
pub fn samples<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    metrics.lines().filter_map(move |line| {
        let sample = line.strip_prefix("hypercache_")?.strip_prefix(name)?;
        let (labels, value) = sample.rsplit_once(' ')?;
        let is_its_own = labels.is_empty() || labels.starts_with('{');
        Some((labels, value.parse().ok()?)).filter(|_| is_its_own)
    })
}

/// The id of a cluster's node numbered from 0.
pub fn id(node: usize) -> String {
    format!("node-{}", node + 1)
}

/// Loopback addresses that nobody else has: their first three bytes, and a listener on the
/// last of them, which is the claim.
pub fn claim_network() -> io::Result<(String, TcpListener)> {
    let first = std::process::id().wrapping_mul(7);
    (0..60_000)
        .map(|step| first.wrapping_add(step))
        .find_map(|number| {
            let network = format!("127.{}.{}", 1 + (number >> 8) % 250, number % 256);
            let claim = TcpListener::bind(format!("{network}.254:7000")).ok()?;
            Some((network, claim))
        })
        .ok_or_else(|| io::Error::other("no loopback addresses are free"))
}

/// Waits until something holds.
pub fn await_that(what: &str, mut holds: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let deadline = Instant::now() + READY_MAX;
    while !holds()? {
        if Instant::now() >= deadline {
            return Err(io::Error::other(format!("in vain: {what}")));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// What threads have had of the processors.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub ran_ns: u64,
    /// For how long they were ready to run and did not.
    pub waited_ns: u64,
    /// How often they went to sleep by themselves, and so woke.
    pub wakes: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.ran_ns += more.ran_ns;
        self.waited_ns += more.waited_ns;
        self.wakes += more.wakes;
    }
}

impl Sub for Usage {
    type Output = Self;

    /// What was added since then. A thread that has ended meanwhile is not counted any more.
    fn sub(self, before: Self) -> Self {
        Self {
            ran_ns: self.ran_ns.saturating_sub(before.ran_ns),
            waited_ns: self.waited_ns.saturating_sub(before.waited_ns),
            wakes: self.wakes.saturating_sub(before.wakes),
        }
    }
}

/// What all threads of these processes have had so far.
pub fn usage(pids: &[u32]) -> io::Result<Usage> {
    let mut all = Usage::default();
    usage_by_thread(pids)?.values().for_each(|&one| all += one);
    Ok(all)
}

/// The same by the names of threads.
pub fn usage_by_thread(pids: &[u32]) -> io::Result<BTreeMap<String, Usage>> {
    let mut threads: BTreeMap<String, Usage> = BTreeMap::new();
    for pid in pids {
        for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = task?.path();
            let read = |file: &str| std::fs::read_to_string(path.join(file));
            let (name, times, status) = (read("comm")?, read("schedstat")?, read("status")?);
            let mut times = times.split(' ').flat_map(str::parse);
            *threads.entry(name.trim().to_owned()).or_default() += Usage {
                ran_ns: times.next().unwrap_or_default(),
                waited_ns: times.next().unwrap_or_default(),
                wakes: field(&status, "voluntary_ctxt_switches:")?,
            };
        }
    }
    Ok(threads)
}

/// How much of a process is in memory.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    Ok(field(&status, "VmRSS:")? << 10)
}

/// How often a process has called `write` or `writev`.
pub fn write_calls(pid: u32) -> io::Result<u64> {
    field(
        &std::fs::read_to_string(format!("/proc/{pid}/io"))?,
        "syscw:",
    )
}

/// A number in `/proc/…/status` or a file like it.
fn field(status: &str, name: &str) -> io::Result<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("/proc has no {name}")))
}
