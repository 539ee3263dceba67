//! What happens each time a value expires that all clients ask for: how often it is computed, and how long they wait.
//!
//! Each client asks for it a few times a second, through all of three nodes. Whoever misses it computes it, which takes a while, and
//! stores it. With a lease one client does so.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::http::request;
use hypercache_perf::servers::{Cluster, pin};
use hypercache_perf::{fail, in_parallel};

use crate::report::{Rounds, Table, Targets};

const CLIENTS: u32 = 1000;

/// For how long each way is measured.
const MEASURED: Duration = Duration::from_secs(10);

/// How long it takes to compute the value.
const COMPUTING: Duration = Duration::from_millis(200);

/// From one request of a client to the next.
const PAUSE: Duration = Duration::from_millis(200);

/// How long a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// How often the value may be computed in a second with leases: it expires once.
const COMPUTED_MAX: f64 = 1.1;
const COMPUTED: &str = "computed/s";

/// Names, and the queries with which clients read and write.
const WAYS: [(&str, [&str; 2]); 3] = [
    ("each client computes what it misses", ["", "?ttl=1s"]),
    ("a lease, the others wait", [LEASE, "?ttl=1s"]),
    ("a lease, the others get the stale value", [LEASE, STALE]),
];
const LEASE: &str = "?lease=10s&wait=10s";
const STALE: &str = "?ttl=1s&stale=10s";

pub fn run(targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let (cluster, mut table) = (Cluster::start(3, &[0], &[])?, Table::default());
    for (name, queries) in WAYS {
        let (computed, over) = (AtomicU32::new(0), Instant::now() + MEASURED);
        let clients = (0..CLIENTS).zip(cluster.addresses.iter().cycle());
        let took = in_parallel(clients, |(number, node)| {
            let begins = Instant::now() + PAUSE * number / CLIENTS;
            ask(queries, &node.api, begins, over, &computed)
        })?;
        let (took, computed) = (Rounds(took.concat()), f64::from(computed.into_inner()));
        table.push(name, COMPUTED, computed / MEASURED.as_secs_f64());
        table.push(name, "p50 ms", 1e3 * took.median());
        table.push(name, "p99 ms", 1e3 * took.quantile(0.99));
        if queries[0] == LEASE {
            targets.figure_at_most(&table, name, COMPUTED, COMPUTED_MAX);
        }
    }
    print!("{table}");
    Ok(())
}

/// Has one client ask again and again; how many seconds it took each time until it had the value.
fn ask(
    [read, write]: [&str; 2],
    node: &str,
    mut due: Instant,
    over: Instant,
    computed: &AtomicU32,
) -> io::Result<Vec<f64>> {
    let (mut client, mut took) = (Connection::connect(node, PATIENCE)?, Vec::new());
    let mut exchange = |method, query, headers: &str, body: &[u8]| {
        let target = format!("/v1/cache/stampede{query}");
        let answer = client.exchange(&request(method, &target, headers, body))?;
        match answer.status {
            200 | 404 | 412 => Ok(answer),
            status => fail(format!("{method}: {status} {}", answer.text())),
        }
    };
    while due < over {
        sleep(due.saturating_duration_since(Instant::now()));
        let answer = exchange("GET", read, "", b"")?;
        if answer.status == 404 && answer.header("Retry-After").is_some() {
            continue;
        }
        let token = answer.header("X-Cache-Lease");
        if answer.status == 200 {
            took.push(due.elapsed().as_secs_f64());
        }
        if answer.status == 404 || token.is_some() {
            computed.fetch_add(1, Ordering::Relaxed);
            sleep(COMPUTING);
            let shown = token.map_or(String::new(), |token| format!("X-Cache-Lease: {token}\r\n"));
            exchange("PUT", write, &shown, &[b'v'; 100])?;
            if answer.status == 404 {
                took.push(due.elapsed().as_secs_f64());
            }
        }
        due = (due + PAUSE).max(Instant::now());
    }
    Ok(took)
}
