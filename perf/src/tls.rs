//! What TLS costs a node: per request, per connection, and beyond its cipher.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use hypercache_perf::http::request;
use hypercache_perf::servers::{ALL_THREADS, Cluster, Settings, pin, usage};
use rustls::SupportedProtocolVersion;
use rustls::client::Resumption;
use rustls::version::{TLS12, TLS13};

use crate::cases::Timing;
use crate::certificates::{Authority, client_config};
use crate::files::Folder;
use crate::load::Load;
use crate::report::{CPU_US, Rounds, Table, Targets};

/// The scenario that is compared with the cipher alone.
const LARGE: &str = "get-64k";

const RECORD_BYTES: usize = 16 << 10;

/// What TLS may add to that GET beyond the cipher, as a share of the cipher.
const BEYOND_CIPHER_MAX: f64 = 0.15;
const BEYOND: &str = "beyond the cipher, as a share of it";

/// Measures requests and handshakes under TLS, beside those in the clear
#[derive(clap::Args)]
pub struct Options {
    #[arg(long, value_delimiter = ',', default_value = "get,get-p16,put,get-64k")]
    scenarios: Vec<Load>,
    /// Speak TLS 1.2 instead of 1.3
    #[arg(long)]
    tls12: bool,
    #[command(flatten)]
    timing: Timing,
}

/// Starts a node in the clear and one under TLS, and has `work` done with a load on each.
pub fn with_and_without<T>(
    load: &Load,
    settings: Settings,
    version: &'static SupportedProtocolVersion,
    work: impl FnOnce([Load; 2]) -> io::Result<T>,
) -> io::Result<T> {
    let (authority, files) = (Authority::new("perf"), Folder::new());
    let identity = authority.server(&["localhost"]);
    let cert = files.file("tls.crt", &identity.cert);
    let key = files.file("tls.key", &identity.key);
    let tls = [("API_TLS_CERT", &*cert), ("API_TLS_KEY", &*key)];
    let clear = Cluster::start(1, &[0], settings)?;
    let secured = Cluster::start(1, &[0], &[settings, &tls].concat())?;
    let mut client = client_config(&authority, None, version);
    Arc::make_mut(&mut client).resumption = Resumption::disabled();
    let plain = load.variant("in the clear", |load| load.tls = None);
    let encrypted = load.variant("under TLS", |load| load.tls = Some(client));
    work([plain.on(&clear), encrypted.on(&secured)])
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let version = if options.tls12 { &TLS12 } else { &TLS13 };
    for scenario in &options.scenarios {
        let table = with_and_without(scenario, &[], version, |[clear, secured]| {
            let (cases, mut table) = ([clear.stored()?, secured.stored()?], Table::default());
            for round in 0..options.timing.rounds {
                options.timing.round(round, &cases, &mut table)?;
                let us = |case: &Load| table.get(&case.name, CPU_US).0[round];
                let [clear, secured] = cases.each_ref().map(us);
                table.push(&cases[1].name, "to the clear", secured / clear);
                if scenario.name == LARGE {
                    let cipher = cipher_us(scenario.value_bytes)?;
                    table.push("AES-256-GCM alone", CPU_US, cipher);
                    table.push(&cases[1].name, BEYOND, (secured - clear - cipher) / cipher);
                }
            }
            if scenario.name == LARGE {
                targets.figure_at_most(&table, &cases[1].name, BEYOND, BEYOND_CIPHER_MAX);
            }
            Ok(table)
        })?;
        print!("\n**{}**\n{table}", scenario.name);
    }
    with_and_without(&Load::default(), &[], version, |cases| {
        let mut table = Table::default();
        for case in cases.iter().cycle().take(2 * options.timing.rounds) {
            table.push(&case.name, "CPU us/connection", connection_us(case)?);
        }
        print!("{table}");
        Ok(())
    })
}

/// What a new connection with one request costs the node.
fn connection_us(load: &Load) -> io::Result<f64> {
    const CONNECTIONS: u32 = 100;
    let before = usage(&load.pids)?[ALL_THREADS];
    for _ in 0..CONNECTIONS {
        load.open()?.ask(&request("GET", "/healthz", "", b""), 1)?;
    }
    let used = usage(&load.pids)?[ALL_THREADS].since(before);
    Ok(used.ran_s * 1e6 / f64::from(CONNECTIONS))
}

/// How long the cipher that our clients choose takes for `bytes` that are in the processor's cache:
/// the median of many times, on the node's CPU.
fn cipher_us(bytes: usize) -> io::Result<f64> {
    let key = UnboundKey::new(&AES_256_GCM, &[7; 32]).map_err(io::Error::other)?;
    let (key, mut value) = (LessSafeKey::new(key), vec![0; bytes]);
    let (mut times, started) = (Rounds::default(), Instant::now());
    pin(&[0])?;
    while started.elapsed() < Duration::from_millis(100) {
        let began = Instant::now();
        for record in value.chunks_mut(RECORD_BYTES) {
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            let tag = key.seal_in_place_separate_tag(nonce, Aad::from([0; 5]), record);
            let _ = tag.map_err(io::Error::other)?;
        }
        times.0.push(began.elapsed().as_secs_f64() * 1e6);
    }
    pin(&[1])?;
    Ok(times.median())
}
