//! Starts real nodes and speaks HTTP to them byte by byte.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hypercache_data::hash::{CoreCount, KeyHash};
use hypercache_perf::connection::Connection;
pub use hypercache_perf::http::{Answer, request};
use hypercache_perf::servers::{Process, confine, resident_bytes, samples_of};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use socket2::{Domain, Socket, Type};

pub use crate::GUARD;
use crate::{soon, until};

pub const ONE: &str = "X-Cache-Consistency: ONE\r\n";
pub const QUORUM: &str = "X-Cache-Consistency: QUORUM\r\n";
pub const ALL: &str = "X-Cache-Consistency: ALL\r\n";

/// The setting that opens memcached's listener.
pub const MEMCACHED: (&str, &str) = ("HYPERCACHE_MEMCACHED_ADDR", "127.0.0.1:0");

/// The values of `HYPERCACHE_IO_DRIVER` that give different drivers. glommio has no epoll.
pub const DRIVERS: &[&str] = match cfg!(feature = "glommio") {
    true => &["auto"],
    false => &["auto", "epoll"],
};

/// epoll, as containers get it, if the runtime has it.
pub const CONTAINER_DRIVER: &str = DRIVERS[DRIVERS.len() - 1];

/// The header that shows a token.
pub fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// Tells threads of a scope to stop, also when what it is held for fails: or the scope
/// would wait for them forever, and nobody would learn what has failed.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A running node; killed when dropped.
pub struct Node {
    process: Process,
    /// What it has logged so far, taken at once so that it never waits for a reader.
    logs: Arc<Mutex<String>>,
    log_reader: Option<std::thread::JoinHandle<()>>,
    pub api: String,
    pub mgmt: String,
    pub serving: serde_json::Value,
}

/// The command of a node on free ports with two cores.
pub fn command(env: &[(&str, &str)]) -> Command {
    command_of(binary().to_str().expect("a plain path"), env)
}

/// The node's binary.
fn binary() -> PathBuf {
    let path = std::env::var_os("CARGO_BIN_EXE_hypercache");
    path.expect("cargo runs the test").into()
}

/// The same for another binary, such as that of a release.
pub fn command_of(program: &str, env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HYPERCACHE_API_ADDR", "127.0.0.1:0")
        .env("HYPERCACHE_MGMT_ADDR", "127.0.0.1:0")
        .env("HYPERCACHE_DIST_ADDR", "127.0.0.1:0")
        .env("HYPERCACHE_NODE_ID", "test-node")
        .env("HYPERCACHE_CORES", "2")
        .env("HYPERCACHE_MEMORY_LIMIT", "256MiB")
        .envs(std::env::var("HC_IO_DRIVER").map(|it| ("HYPERCACHE_IO_DRIVER", it)))
        .envs(env.iter().copied())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    confine(&mut command, None);
    command
}

/// Whether `--check-config` accepts the settings, and what it prints on stderr.
pub fn check_config(env: &[(&str, &str)]) -> (bool, String) {
    let output = command(env).arg("--check-config").output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    (output.status.success(), printed)
}

/// The line with which these settings are refused, both at the start and by `--check-config`.
pub fn refusal(env: &[(&str, &str)]) -> String {
    let output = command(env).output().unwrap();
    let line = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{env:?} starts");
    assert_eq!(line.lines().count(), 1, "{line}");
    assert_eq!(check_config(env), (false, line.clone()));
    line
}

/// The sum of a metric's samples, by its name without prefix.
pub fn metric_in(metrics: &str, name: &str) -> u64 {
    let samples = samples_of(metrics, name);
    assert!(!samples.is_empty(), "there is no metric {name}");
    samples.iter().map(|(_, value)| value).sum::<f64>() as u64
}

/// A key that this core owns on a node of two.
pub fn key_on(core: usize, prefix: &str) -> String {
    let cores = CoreCount::new(2).expect("two cores");
    let owner = |key: &str| KeyHash::of(key.as_bytes()).partition().core(cores);
    (0..)
        .map(|n| format!("{prefix}{n}"))
        .find(|key| owner(key).index() == core)
        .expect("numbers do not end")
}

impl Node {
    pub fn start(env: &[(&str, &str)]) -> Self {
        Self::spawn(command(env))
    }

    /// Starts a node and waits until it says that it serves.
    pub fn spawn(command: Command) -> Self {
        Self::try_spawn(command)
            .unwrap_or_else(|seen| panic!("the node ended before it served:\n{seen}"))
    }

    /// The same for a node that may end before: then what it has logged.
    pub fn try_spawn(mut command: Command) -> Result<Self, String> {
        let mut child = command.spawn().expect("the node starts");
        let mut stderr = BufReader::new(child.stderr.take().expect("stderr is piped"));
        let mut seen = String::new();
        loop {
            let mut line = String::new();
            let read = stderr.read_line(&mut line).expect("logs are readable");
            if read == 0 {
                child.wait().expect("the node ends");
                return Err(seen);
            }
            seen.push_str(&line);
            let Ok(event) = serde_json::from_str::<serde_json::Value>(&line) else {
                continue;
            };
            if event["message"] == "serving" {
                let text = |field: &str| event[field].as_str().expect(field).to_owned();
                let (api, mgmt) = (text("api"), text("mgmt"));
                let logs = Arc::new(Mutex::new(seen));
                let log = Arc::clone(&logs);
                let log_reader = std::thread::spawn(move || {
                    for line in stderr.lines().map_while(Result::ok) {
                        let mut log = log.lock().expect("no reader panics");
                        log.push_str(&line);
                        log.push('\n');
                    }
                });
                return Ok(Self {
                    process: Process(child),
                    logs,
                    log_reader: Some(log_reader),
                    api,
                    mgmt,
                    serving: event,
                });
            }
        }
    }

    pub fn connect(&self) -> Client {
        Client::connect(&self.api)
    }

    pub fn connect_management(&self) -> Client {
        Client::connect(&self.mgmt)
    }

    /// Where a listener is: `api`, `mgmt`, `peer`, `redis`, `redis_cluster` or `memcached`.
    pub fn address(&self, listener: &str) -> &str {
        self.serving[listener].as_str().expect("it listens")
    }

    pub fn connect_to(&self, listener: &str) -> Client {
        Client::connect(self.address(listener))
    }

    pub fn await_ready(&self) {
        let mut management = self.connect_management();
        until("it is ready", || management.get("/health").status == 200);
    }

    pub fn metrics(&self) -> String {
        self.connect_management().get("/metrics").text()
    }

    /// A metric of all cores together, by its name without prefix.
    pub fn metric(&self, name: &str) -> u64 {
        metric_in(&self.metrics(), name)
    }

    /// One of the fields of `/dist/metrics`.
    pub fn field(&self, name: &str) -> u64 {
        let metrics = self.connect_management().get("/dist/metrics").json();
        metrics[name].as_u64().expect(name)
    }

    pub fn resident_bytes(&self) -> usize {
        resident_bytes(self.pid()).expect("it runs") as usize
    }

    /// A connection served by the core with this number, chosen by its source port.
    pub fn connect_to_core(&self, core: usize) -> Client {
        let cores = self.connect().get("/healthz");
        let cores: usize = cores.header("X-Cache-Cores").unwrap().parse().unwrap();
        let mut client = Client::over(connect_from(&self.api, |port| port / 2 % cores == core));
        let answer = client.get("/healthz");
        assert_eq!(answer.header("X-Cache-Core").unwrap(), core.to_string());
        client
    }

    /// Sends a signal. A node that is told to stop has stopped when this returns: it takes
    /// a moment until all its threads have.
    pub fn signal(&self, signal: i32) {
        let signal = Signal::from_named_raw(signal).expect("a signal");
        self.process.signal(signal).expect("the node is there");
        if signal == Signal::STOP {
            let pid = WaitId::Pid(Pid::from_child(&self.process.0));
            waitid(pid, WaitIdOptions::STOPPED).expect("the node stops");
        }
    }

    /// Tells the node to end, and waits until it has, without an error.
    #[track_caller]
    pub fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        let status = self.wait();
        assert!(status.success(), "{status}");
    }

    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub fn wait(&mut self) -> ExitStatus {
        self.process.0.wait().expect("the node ends")
    }

    /// Ends the node as a crash would, if it still runs.
    pub fn kill(&mut self) {
        self.process.kill();
        if let Some(reader) = self.log_reader.take() {
            let _ = reader.join();
        }
    }

    /// Whether it has logged this text.
    pub fn has_logged(&self, text: &str) -> bool {
        self.logs.lock().expect("no writer panics").contains(text)
    }

    /// In how many lines it has logged this text.
    pub fn times_logged(&self, text: &str) -> usize {
        let logs = self.logs.lock().expect("no writer panics");
        logs.lines().filter(|line| line.contains(text)).count()
    }

    /// Waits until it has logged this text; its logs arrive a moment after what they tell.
    pub fn has_logged_soon(&self, text: &str) -> bool {
        soon(|| self.has_logged(text))
    }

    /// Whether the process is still there.
    pub fn is_running(&mut self) -> bool {
        self.process.0.try_wait().expect("it is known").is_none()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking()
            && let Ok(logs) = self.logs.lock()
        {
            eprintln!("the node at {} logged:\n{logs}", self.api);
        }
    }
}

/// A bare connection on which nothing waits for ever.
pub fn connect(address: &str) -> TcpStream {
    Client::connect(address).0.stream
}

pub type Tls = StreamOwned<ClientConnection, TcpStream>;

/// TLS to a server of this name. It shakes hands when it is first used.
pub fn tls(stream: TcpStream, name: &str, config: &Arc<ClientConfig>) -> Tls {
    let name = name.to_owned().try_into().expect("a name");
    let session = ClientConnection::new(Arc::clone(config), name);
    StreamOwned::new(session.expect("a session"), stream)
}

/// The same, with its handshake done on this side.
pub fn handshake(stream: TcpStream, config: &Arc<ClientConfig>) -> io::Result<Tls> {
    let mut tls = tls(stream, "localhost", config);
    while tls.conn.is_handshaking() {
        tls.conn.complete_io(&mut tls.sock)?;
    }
    Ok(tls)
}

/// A connection from a source port by which clients choose their core.
pub fn connect_from(address: &str, is_wanted: impl Fn(usize) -> bool) -> TcpStream {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let address: SocketAddr = address.parse().expect("an address");
    let (first, count) = (16_384, 16_384);
    for _ in 0..count {
        // Other tests look for free ports at the same time: each begins elsewhere.
        let step = NEXT.fetch_add(1, Ordering::Relaxed) * 97 + std::process::id() as usize * 31;
        let port = first + step % count;
        if !is_wanted(port) {
            continue;
        }
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
        let source = SocketAddr::new(address.ip(), port as u16);
        let connected = socket
            .bind(&source.into())
            .and_then(|()| socket.connect(&address.into()));
        match connected {
            Ok(()) => return socket.into(),
            // In use, or this very connection was there a moment ago.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable
                ) => {}
            Err(error) => panic!("cannot connect from port {port}: {error}"),
        }
    }
    panic!("no port is free");
}

/// One connection, in the clear if not otherwise said. What it cannot do fails the test.
pub struct Client<S = TcpStream>(Connection<S>);

impl<S> Deref for Client<S> {
    type Target = Connection<S>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<S> DerefMut for Client<S> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Client {
    pub fn connect(address: &str) -> Self {
        Self(Connection::connect(address, GUARD).expect("the node accepts"))
    }
}

impl<S: Read + Write> Client<S> {
    /// Speaks over what was connected otherwise.
    pub fn over(stream: S) -> Self {
        Self(Connection::over(stream))
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        let sent = self.stream.write_all(bytes.as_ref());
        sent.expect("the node reads");
    }

    pub fn request(&mut self, method: &str, target: &str, headers: &str, body: &[u8]) -> Answer {
        self.send(request(method, target, headers, body));
        self.answer_to(method)
    }

    pub fn get(&mut self, target: &str) -> Answer {
        self.request("GET", target, "", b"")
    }

    pub fn get_as(&mut self, target: &str, token: &str) -> Answer {
        self.request("GET", target, &bearer(token), b"")
    }

    /// A request about a key of the default namespace.
    pub fn at(&mut self, consistency: &str, method: &str, key: &str, body: &[u8]) -> Answer {
        self.request(method, &format!("/v1/cache/{key}"), consistency, body)
    }

    pub fn put(&mut self, target: &str, body: &[u8]) -> Answer {
        self.request("PUT", target, "", body)
    }

    pub fn post(&mut self, target: &str, body: &str) -> Answer {
        self.request("POST", target, "", body.as_bytes())
    }

    /// Reads a line, without its end.
    pub fn line(&mut self) -> String {
        let line = self.0.line().expect("a line arrives");
        line.expect("the stream goes on")
    }

    pub fn answer(&mut self) -> Answer {
        self.answer_to("GET")
    }

    /// Reads one response; `None` at the end of the stream.
    pub fn try_answer(&mut self, method: &str) -> Option<Answer> {
        self.0.answer_to(method).expect("a whole answer")
    }

    pub fn answer_to(&mut self, method: &str) -> Answer {
        self.try_answer(method)
            .expect("an answer before the end of the stream")
    }

    /// Checks that nothing comes any more and the connection is closed.
    pub fn expect_closed(&mut self) {
        let more = self.0.line().expect("the end arrives");
        assert_eq!(more, None, "more came");
    }
}
