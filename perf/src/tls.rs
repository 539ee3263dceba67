//! What TLS costs a node: per request, per connection, and beyond its cipher.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use hypercache_perf::http::request;
use hypercache_perf::load::{Load, Pipeline};
use hypercache_perf::protocol::Protocol;
use hypercache_perf::report::{CPU_US, Rounds, Table, Targets};
use hypercache_perf::servers::{Server, beside, pin, usage};
use rustls::client::Resumption;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};

use crate::cases::{Case, Scenario, Timing};
use crate::certificates::{Authority, client_config};
use crate::files::Folder;

/// Connections made in a round.
const CONNECTIONS: u32 = 300;

/// The scenario that is compared with the cipher alone.
const LARGE: &str = "get-64k";

const RECORD_BYTES: usize = 16 << 10;

/// What TLS may add to that GET beyond the cipher, as a share of the cipher.
const BEYOND_CIPHER_MAX: f64 = 0.15;

/// Measures requests and handshakes under TLS, beside those in the clear
#[derive(clap::Args)]
pub struct Tls {
    #[arg(long, value_delimiter = ',', default_value = "get,get-p16,put,get-64k")]
    scenarios: Vec<Scenario>,
    #[command(flatten)]
    timing: Timing,
}

/// A node under TLS, and what its clients trust.
pub struct Secured {
    pub server: Server,
    authority: Authority,
    _files: Folder,
}

impl Secured {
    pub fn start(env: &[(&str, &str)]) -> io::Result<Self> {
        let (authority, files) = (Authority::new("perf"), Folder::new());
        let identity = authority.server(&["localhost"]);
        let (cert, key) = (
            files.file("tls.crt", &identity.cert),
            files.file("tls.key", &identity.key),
        );
        let tls = [
            ("HYPERCACHE_API_TLS_CERT", &*cert),
            ("HYPERCACHE_API_TLS_KEY", &*key),
        ];
        let env: Vec<_> = env.iter().copied().chain(tls).collect();
        Ok(Self {
            server: Server::node(&beside("hypercache")?, &[0], &env)?,
            authority,
            _files: files,
        })
    }

    /// A client that speaks this version, and resumes sessions or does not.
    pub fn client(
        &self,
        version: &'static SupportedProtocolVersion,
        resumes: bool,
    ) -> Arc<ClientConfig> {
        let mut config = client_config(&self.authority, None, version);
        if !resumes {
            Arc::make_mut(&mut config).resumption = Resumption::disabled();
        }
        config
    }
}

impl Tls {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let clear = Server::node(&beside("hypercache")?, &[0], &[])?;
        let secured = Secured::start(&[])?;
        let clients = [
            ("in the clear", &clear, None),
            (
                "TLS 1.3",
                &secured.server,
                Some(secured.client(&TLS13, false)),
            ),
            (
                "TLS 1.3, resumed",
                &secured.server,
                Some(secured.client(&TLS13, true)),
            ),
            (
                "TLS 1.2",
                &secured.server,
                Some(secured.client(&TLS12, false)),
            ),
            (
                "TLS 1.2, resumed",
                &secured.server,
                Some(secured.client(&TLS12, true)),
            ),
        ];
        let mut beyond = Vec::new();
        for Scenario { name, load } in &self.scenarios {
            let mut cases = Vec::new();
            for (client, server, tls) in &clients {
                if client.contains("resumed") {
                    continue;
                }
                let load = Load {
                    targets: vec![server.address.clone()],
                    tls: tls.clone(),
                    ..load.clone()
                };
                load.store(None)?;
                cases.push(Case {
                    name: format!("{name}, {client}"),
                    load,
                    pids: vec![server.pid()],
                });
            }
            match name == LARGE {
                true => beyond = self.beside_cipher(&cases)?,
                false => print!("{}", self.timing.measure(&cases)?),
            }
        }
        let mut table = Table::default();
        for _ in 0..self.timing.rounds {
            for (client, server, tls) in &clients {
                // The first one has no session to resume.
                connect(server, tls.as_ref())?;
                let before = usage(&[server.pid()])?;
                for _ in 0..CONNECTIONS {
                    let resumed = connect(server, tls.as_ref())?;
                    if resumed != client.contains("resumed") {
                        return Err(io::Error::other("a session was not resumed, or was"));
                    }
                }
                let used = usage(&[server.pid()])? - before;
                let us = used.ran_ns as f64 / 1e3 / f64::from(CONNECTIONS);
                table.push(client, "CPU us/connection with one GET", us);
            }
        }
        print!("{table}");
        let mut targets = Targets::default();
        for (what, share) in beyond {
            targets.at_most(&what, share, BEYOND_CIPHER_MAX);
        }
        targets.finish()
    }

    /// Measures the cases and the cipher in each round. Returns what each case adds to the first, which
    /// is in the clear, beyond the cipher.
    fn beside_cipher(&self, cases: &[Case]) -> io::Result<Vec<(String, f64)>> {
        const BEYOND: &str = "beyond the cipher, as a share of it";
        let once = Timing {
            rounds: 1,
            ..self.timing
        };
        let mut table = Table::default();
        for _ in 0..self.timing.rounds {
            let round = once.measure(cases)?;
            let us = |case: &Case| round.get(&case.name, CPU_US).median();
            let (clear, cipher) = (us(&cases[0]), cipher_us(cases[0].load.value_bytes)?);
            table.push("AES-256-GCM alone", CPU_US, cipher);
            table.push(&cases[0].name, CPU_US, clear);
            for case in &cases[1..] {
                table.push(&case.name, CPU_US, us(case));
                table.push(&case.name, BEYOND, (us(case) - clear - cipher) / cipher);
            }
        }
        print!("{table}");
        let beyond = |Case { name, .. }: &Case| {
            (
                format!("{name}: {BEYOND}"),
                table.get(name, BEYOND).median(),
            )
        };
        Ok(cases[1..].iter().map(beyond).collect())
    }
}

/// How long the cipher that our clients choose takes for `bytes` that are in the processor's cache:
/// the median of many times, on the node's CPU.
fn cipher_us(bytes: usize) -> io::Result<f64> {
    let key = UnboundKey::new(&AES_256_GCM, &[7; 32]).map_err(io::Error::other)?;
    let (key, mut value) = (LessSafeKey::new(key), vec![0; bytes]);
    let (mut times, started) = (Rounds::default(), Instant::now());
    pin(0)?;
    while started.elapsed() < Duration::from_millis(100) {
        let began = Instant::now();
        for record in value.chunks_mut(RECORD_BYTES) {
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            let tag = key.seal_in_place_separate_tag(nonce, Aad::from([0; 5]), record);
            let _ = tag.map_err(io::Error::other)?;
        }
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    pin(1)?;
    Ok(times.median())
}

/// Makes a connection and one request on it; whether it resumed a session.
fn connect(server: &Server, tls: Option<&Arc<ClientConfig>>) -> io::Result<bool> {
    let mut connection = Pipeline::connect(&server.address, Protocol::Http, tls)?;
    connection.ask(&request("GET", "/healthz", "", b""), 1)?;
    Ok(connection.stream.is_resumed())
}
