//! The servers that get the workloads. All of them share CPU 0, and the first of each cluster gets all load.

use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::Arc;

use hypercache_perf::connection::{Connection, PATIENCE};
use hypercache_perf::fail;
use hypercache_perf::servers::Cluster;
use rustls::ClientConfig;

use super::Options;
use super::table::LIMITER;
use super::workload::Workload;
use crate::exchanges::Exchanges;
use crate::load::Load;
use crate::peer::{Launcher, like_redis};
use crate::protocol::Protocol;
use crate::resp::Value;
use crate::socket::Socket;
use crate::tls::Tls;

const SUBSCRIBERS: usize = 4;

/// How many keys are prepared in one pipeline.
const KEYS_AT_ONCE: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Install {
    /// Three pods of four cores in three zones
    ThreePods,
    /// Five pods of two cores, as the chart has by default
    FivePods,
    /// Three pods of one core in three zones, which have as many threads as Valkey
    SmallPods,
    /// One node of one core, beside a Valkey without replicas
    OneNode,
}

impl Install {
    /// How many replicas give Valkey as many copies.
    pub fn replicas(self) -> usize {
        match self {
            Self::ThreePods | Self::FivePods | Self::SmallPods => 2,
            Self::OneNode => 0,
        }
    }
}

pub struct Servers {
    cluster: Cluster,
    /// Where each server speaks Redis' protocol.
    redis: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
    /// How many replicas get a write after its reply.
    late_replicas: usize,
}

/// Connections that read their messages until this is dropped.
pub struct Subscribers(Vec<TcpStream>);

impl Drop for Subscribers {
    fn drop(&mut self) {
        for stream in &self.0 {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Servers {
    pub fn nodes(build: &Path, options: &Options, tls: Option<&Tls>) -> io::Result<Self> {
        let (nodes, cores) = match options.install {
            Install::ThreePods => (3, 4),
            Install::FivePods => (5, 2),
            Install::SmallPods => (3, 1),
            Install::OneNode => (1, 1),
        };
        let settings = Vec::from_iter(tls.into_iter().flat_map(Tls::settings));
        let mut cluster = Cluster::new(nodes, &[0], &settings)?;
        cluster.cluster_mode = options.cluster_mode;
        if nodes == 3 {
            cluster.zones = 3;
        }
        let cluster = Launcher::of(build.into()).pods(cluster, cores)?;
        let redis = Vec::from_iter(cluster.addresses.iter().map(|at| at.redis.clone()));
        Self::new(cluster, redis, tls, 0)
    }

    pub fn valkey(replicas: usize, tls: Option<&Tls>) -> io::Result<Self> {
        let cluster = Cluster::new(1 + replicas, &[0], &[])?;
        let mut redis = cluster.targets();
        let mut primary = like_redis("valkey-server", &redis[0]);
        // A replica that falls behind would otherwise be cut off, and copy everything again.
        primary.args(["--client-output-buffer-limit", "replica 0 0 0"]);
        if let Some(tls) = tls {
            // The replicas stay on the port in the clear, as the nodes do among themselves.
            redis[0].clone_from(&cluster.addresses[0].redis);
            let port = redis[0].split_once(':').unwrap_or_default().1;
            primary.args(["--tls-port", port, "--tls-auth-clients", "no"]);
            primary.args(["--tls-cert-file", &tls.cert, "--tls-key-file", &tls.key]);
        }
        match Launcher::of(Default::default()).with_replicas(cluster, &mut primary) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                fail("valkey-server is not installed: run this through ./perf/with-peers")
            }
            started => Self::new(started?, redis, tls, replicas),
        }
    }

    fn new(
        cluster: Cluster,
        redis: Vec<String>,
        tls: Option<&Tls>,
        late_replicas: usize,
    ) -> io::Result<Self> {
        let servers = Self {
            cluster,
            redis,
            tls: tls.map(|it| Arc::clone(&it.client)),
            late_replicas,
        };
        servers.connect()?.ask(&["SCRIPT", "LOAD", LIMITER])?;
        Ok(servers)
    }

    pub fn connect(&self) -> io::Result<Connection<Socket>> {
        let socket = Socket::connect(&self.redis[0], self.tls.as_ref())?;
        socket.tcp.set_read_timeout(Some(PATIENCE))?;
        Ok(Connection::over(socket))
    }

    /// Gives the workload's keys their first values.
    pub fn prepare(&self, workload: &Workload) -> io::Result<()> {
        let (mut client, mut keys) = (self.connect()?, workload.preparation().peekable());
        while keys.peek().is_some() {
            let requests = Vec::from_iter(keys.by_ref().take(KEYS_AT_ONCE).flatten());
            let replies = client.ask_all(&requests)?;
            if let Some(error) = replies.iter().find(|it| matches!(it, Value::Error(_))) {
                return fail(format!("a key was not stored: {error}"));
            }
        }
        self.await_replicas(&mut client)
    }

    /// Waits until the replicas have done their part of all writes so far.
    pub fn await_replicas(&self, client: &mut Connection<Socket>) -> io::Result<()> {
        if self.late_replicas > 0 {
            // WAIT covers only what came before the last write of its own connection.
            client.ask(&["SET", "mark", ""])?;
            client.ask(&["WAIT", &self.late_replicas.to_string(), "0"])?;
        }
        Ok(())
    }

    /// Subscribes to a channel on the servers in turn.
    pub fn subscribe(&self, channel: &str) -> io::Result<Subscribers> {
        let mut subscribers = Subscribers(Vec::new());
        for address in self.redis.iter().cycle().take(SUBSCRIBERS) {
            let mut connection = Connection::open(address)?;
            connection.ask(&["SUBSCRIBE", channel])?;
            let mut stream = connection.stream;
            stream.set_read_timeout(None)?;
            subscribers.0.push(stream.try_clone()?);
            std::thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
        }
        Ok(subscribers)
    }

    /// A load of these exchanges on the first server.
    pub fn load(&self, name: &str, (protocol, exchanges): (Protocol, Exchanges)) -> Load {
        let first = &self.cluster.addresses[0];
        let target = match protocol {
            Protocol::Http => &first.api,
            Protocol::Memcached => &first.memcached,
            Protocol::Resp | Protocol::RespWait(_) => &self.redis[0],
        };
        Load {
            name: name.into(),
            pids: self.cluster.pids(),
            targets: vec![target.clone()],
            protocol,
            exchanges: Some(exchanges),
            tls: self.tls.clone(),
            ..Load::default()
        }
    }
}
