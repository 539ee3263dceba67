//! Offers five full nodes twice the writes that they can serve, and looks at what lasts of it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::Shutdown;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use hypercache_perf::chance::Random;
use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{ALL_THREADS, Cluster, EVERY_CPU, this_build, usage};
use hypercache_perf::{in_parallel, joined};

use crate::cases::seconds;
use crate::faults::check_full;
use crate::report::{Rounds, Targets};
use crate::resp::{self, Value, request};

const NODES: usize = 5;
/// How long each candidate for the peak is measured, before the overload and after it.
const PEAK_LASTS: Duration = Duration::from_secs(3);
/// By then, nothing may be left of the overload.
const RECOVERY: Duration = Duration::from_secs(2);
/// About how much a client writes at once.
const BURST_BYTES: usize = 16 << 10;
/// Where the digits of its key are in a request.
const KEY_DIGITS: std::ops::Range<usize> = 17..26;

/// Offers a cluster twice the writes that it can serve, with small values and with large ones
#[derive(clap::Args)]
pub struct Options {
    #[arg(default_value = "60", value_parser = seconds)]
    seconds: Duration,
    /// The sizes of values
    #[arg(long, value_delimiter = ',', default_value = "100,500000")]
    bytes: Vec<usize>,
    #[arg(long, default_value_t = 100)]
    connections: usize,
}

/// Clients that write new keys through all nodes, and do not wait for replies.
struct Flood<'a> {
    cluster: &'a Cluster,
    value_bytes: usize,
    connections: usize,
    /// `None` for as many as the sockets take.
    per_second: Option<f64>,
    lasts: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let mut sizes = options.bytes.iter();
    sizes.try_for_each(|&bytes| overload(options, bytes, targets))
}

fn overload(options: &Options, value_bytes: usize, targets: &mut Targets) -> io::Result<()> {
    let settings = [
        ("PIN_CORES", "false"),
        ("IO_DRIVER", "epoll"),
        ("MEMORY_LIMIT", "64MiB"),
    ];
    let start = || {
        let mut cluster = Cluster::new(NODES, EVERY_CPU, &settings)?;
        cluster.all_protocols = true;
        cluster.cluster_mode = true;
        cluster.launch_all(&this_build()?)
    };
    let cluster = &start()?;
    let control = &start()?;
    let saturate = |connections| Flood {
        cluster,
        value_bytes,
        connections,
        per_second: None,
        lasts: PEAK_LASTS,
    };
    let peak = || io::Result::Ok(saturate(NODES).run()?.0.max(saturate(4 * NODES).run()?.0));
    while check_full(cluster).is_err() {
        saturate(NODES).run()?;
    }
    let peak_before = peak()?;
    // An owner that is left behind stays so for about eight seconds.
    sleep(5 * RECOVERY);
    let cost_before = relative_cost(cluster, control)?;
    let flood = Flood {
        per_second: Some(2.0 * peak_before),
        lasts: options.seconds,
        ..saturate(options.connections)
    };
    let ((served, errors), (light_ms, fewest_nodes)) = thread::scope(|scope| {
        let light = scope.spawn(|| light_client(cluster, options.seconds));
        io::Result::Ok((flood.run()?, joined(light.join())?))
    })?;
    sleep(RECOVERY);
    let nodes_after = nodes_in_map(cluster)?;
    let cost_after = relative_cost(cluster, control)?;
    let peak = peak_before.midpoint(peak()?);
    println!(
        "{value_bytes} bytes: {served:.0} writes/s at a peak of {peak:.0}; the light client's median \
         {:.0} ms, p99 {:.0} ms; owners were left behind {} times",
        light_ms.median(),
        light_ms.quantile(0.99),
        cluster.total("dist_owners_left_behind_total")?
    );
    let name = |what: &str| format!("{value_bytes} bytes: {what}");
    targets.at_most(&name("error replies"), errors as f64, 0.0);
    targets.at_least(&name("throughput to its peak"), served / peak, 0.9);
    targets.at_least(&name("fewest nodes in the map"), fewest_nodes as f64, 3.0);
    targets.at_least(
        &name("nodes in the map after 2 s"),
        nodes_after as f64,
        NODES as f64,
    );
    targets.at_most(
        &name("CPU per request after 2 s, to before"),
        cost_after / cost_before,
        1.2,
    );
    Ok(())
}

impl Flood<'_> {
    /// Returns the writes per second that succeeded, and how many failed.
    fn run(&self) -> io::Result<(f64, usize)> {
        let began = Instant::now();
        let counts = in_parallel(0..self.connections, |client| {
            let mut connection = Connection::open(&self.cluster.addresses[client % NODES].redis)?;
            let mut stream = connection.stream.try_clone()?;
            // The kernel would otherwise take seconds of load, which are served after the end.
            socket2::SockRef::from(&stream).set_send_buffer_size(128 << 10)?;
            thread::scope(|scope| {
                let sender = scope.spawn(move || {
                    self.send(&mut stream, client, began)?;
                    stream.shutdown(Shutdown::Write)
                });
                let mut counts = [0_usize; 2];
                while let Some(reply) = connection.read(resp::parse)? {
                    counts[usize::from(matches!(reply, Value::Error(_)))] += 1;
                }
                joined(sender.join()).map(|()| counts)
            })
        })?;
        let [served, errors]: [usize; 2] = [0, 1].map(|at| counts.iter().map(|it| it[at]).sum());
        Ok((served as f64 / began.elapsed().as_secs_f64(), errors))
    }

    fn send(&self, stream: &mut impl Write, client: usize, began: Instant) -> io::Result<()> {
        let key = "0".repeat(KEY_DIGITS.len());
        let one = request(["SET", &key, &"v".repeat(self.value_bytes)]);
        let depth = BURST_BYTES.div_ceil(one.len());
        let mut burst = one.repeat(depth);
        let mut random = Random::new(client as u64 ^ began.elapsed().as_nanos() as u64);
        let every = self
            .per_second
            .map(|rate| (depth * self.connections) as f64 / rate);
        let mut due = began;
        while began.elapsed() < self.lasts {
            for request in burst.chunks_mut(one.len()) {
                write!(
                    &mut request[KEY_DIGITS],
                    "{:09}",
                    random.below(1_000_000_000)
                )?;
            }
            stream.write_all(&burst)?;
            due += Duration::from_secs_f64(every.unwrap_or(0.0));
            sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }
}

/// Sends a request now and then, and fails at an error reply. Returns their milliseconds, and the fewest
/// nodes that the slot map has named.
fn light_client(cluster: &Cluster, lasts: Duration) -> io::Result<(Rounds, usize)> {
    let mut connection = Connection::open(&cluster.addresses[0].redis)?;
    let mut took = Rounds::default();
    let mut fewest = NODES;
    let began = Instant::now();
    while began.elapsed() < lasts {
        let key = format!("light{}", took.0.len());
        for words in [&["SET", &key, "1"][..], &["INCR", &key], &["GET", &key]] {
            let sent = Instant::now();
            connection.ask(words)?;
            took.0.push(sent.elapsed().as_secs_f64() * 1e3);
        }
        fewest = fewest.min(nodes_in_map(cluster)?);
        sleep(Duration::from_millis(50));
    }
    Ok((took, fewest))
}

fn nodes_in_map(cluster: &Cluster) -> io::Result<usize> {
    let map = Connection::open(&cluster.addresses[0].redis_cluster)?.ask(&["CLUSTER", "SLOTS"])?;
    let host = |range: &Value| Some(range.elements().get(2)?.elements().first()?.to_string());
    Ok(BTreeSet::from_iter(map.elements().iter().filter_map(host)).len())
}

/// The median ratio of [`cost_us`] in interleaved rounds. The machine's speed changes within seconds.
fn relative_cost(cluster: &Cluster, control: &Cluster) -> io::Result<f64> {
    let mut ratios = [0.0; 7];
    for ratio in &mut ratios {
        *ratio = cost_us(cluster)? / cost_us(control)?;
    }
    ratios.sort_by(f64::total_cmp);
    Ok(ratios[ratios.len() / 2])
}

/// The nodes' CPU time for a request of a mix of small reads and writes.
fn cost_us(cluster: &Cluster) -> io::Result<f64> {
    const STEPS: usize = 150;
    let ran_s = || io::Result::Ok(usage(&cluster.pids())?[ALL_THREADS].ran_s);
    let before = ran_s()?;
    in_parallel(cluster.addresses.iter(), |node| {
        let mut connection = Connection::open(&node.redis)?;
        (0..STEPS).try_for_each(|step| {
            let key = format!("{}-{step}", node.redis);
            connection.ask(&["SET", &key, "1"])?;
            (0..4).try_for_each(|_| connection.ask(&["GET", &key]).map(drop))
        })
    })?;
    Ok((ran_s()? - before) * 1e6 / (NODES * STEPS * 5) as f64)
}
