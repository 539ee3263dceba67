//! A read of many values of kilobytes copies each once, and steady reads take no fresh pages.
//!
//! A whole node runs in this process, whose `memcpy` counts. All reads arrive on one connection, so one core frees
//! what the others allocate.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test may fail")]

mod in_process;

use std::cell::Cell;
use std::ffi::c_void;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use hypercache::store::{Allocator, SHARED_VALUE_BYTES};
use hypercache_perf::resp::request;
use hypercache_perf::servers::claim_network;

use crate::in_process::{HTTP, MEMCACHED, REDIS, connect, start_node};

/// What values consist of.
const FILL: u8 = b'~';

/// About so many bytes are read at once, and so often for one count.
const READ_BYTES: usize = 2 << 20;
const ROUNDS: usize = 4;
const WARM_UPS: usize = 5;

/// Of the bytes that are read, so many may be in pages that the node touches for the first time.
const FRESH_SHARE_MAX: f64 = 0.02;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

static COPIED_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Replaces the C library's, and counts the node's copies of values.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    // SAFETY: the caller promises `len` bytes at both addresses.
    unsafe {
        let is_fill = |at: usize| from.byte_add(at).cast::<[u8; 4]>().read_volatile() == [FILL; 4];
        if len >= 900 && !IS_CLIENT.get() && (is_fill(0) || is_fill(400) || is_fill(800)) {
            COPIED_BYTES.fetch_add(len, Ordering::Relaxed);
        }
        libc::memmove(to, from, len)
    }
}

/// The page faults of the node's cores so far.
fn page_faults() -> usize {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let stats = tasks.flat_map(|task| fs::read_to_string(task.unwrap().path().join("stat")));
    let of_core = |stat: String| {
        stat.split_once("(core-")?
            .1
            .split(' ')
            .nth(8)?
            .parse::<usize>()
            .ok()
    };
    stats.filter_map(of_core).sum()
}

/// A value that differs from those of other keys.
fn value(key: &str, len: usize) -> String {
    char::from(FILL).to_string().repeat(len - key.len()) + key
}

fn skip_line(stream: &mut impl BufRead, start: &str) {
    let mut line = String::new();
    while !line.starts_with(start) {
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0);
        assert!(
            !line.starts_with(['-', 'S', 'E']) || line.contains(": ") || line == "END\r\n",
            "{line}"
        );
    }
}

/// Reads all keys at once, and checks their values.
fn read_all(stream: &mut BufReader<TcpStream>, port: u16, keys: &[String], len: usize) {
    let http = |key| format!("GET /v1/cache/{key} HTTP/1.1\r\nHost: x\r\n\r\n");
    let (requests, before_value) = match port {
        HTTP => (
            String::from_iter(keys.iter().map(http)).into_bytes(),
            "\r\n",
        ),
        REDIS => (request([&["MGET".to_owned()], keys].concat()), "$"),
        _ => (format!("get {}\r\n", keys.join(" ")).into_bytes(), "VALUE "),
    };
    stream.get_mut().write_all(&requests).unwrap();
    let mut found = vec![0; len];
    for key in keys {
        skip_line(stream, before_value);
        stream.read_exact(&mut found).unwrap();
        assert!(found == value(key, len).as_bytes(), "{key} on port {port}");
    }
}

/// The first 16 KiB of a batch and of a write are copied again. An `MGET` has one batch for each core, but a
/// pipeline has one for every 16 values or so.
fn copies_max(port: u16, len: usize) -> f64 {
    match port {
        _ if len >= SHARED_VALUE_BYTES => 0.01,
        REDIS => 1.2,
        _ => 1.4 + 2_000.0 / len as f64,
    }
}

#[test]
fn reads_copy_values_once_and_take_no_fresh_pages() {
    IS_CLIENT.set(true);
    let (network, _claim) = claim_network().unwrap();
    let host = format!("{network}.1");
    let settings = [
        ("CORES", "4"),
        ("MEMORY_LIMIT", "256MiB"),
        // Reading the same keys again would make them hot, and copy them to the reader's core for good.
        ("HOT_COPIES", "0"),
    ];
    start_node(&host, &settings);
    let mut writer = BufReader::new(connect(&host, REDIS));
    let mut failures = Vec::new();
    for len in [
        1_000,
        2_048,
        4_000,
        9_000,
        SHARED_VALUE_BYTES - 1,
        SHARED_VALUE_BYTES,
        64_000,
        500_000,
    ] {
        let keys =
            Vec::from_iter((0..(READ_BYTES / len).min(500)).map(|key| format!("{len}:{key}")));
        for key in &keys {
            let set = request(["SET", key, &value(key, len)]);
            writer.get_mut().write_all(&set).unwrap();
            skip_line(&mut writer, "+OK");
        }
        for port in [HTTP, REDIS, MEMCACHED] {
            let mut stream = BufReader::new(connect(&host, port));
            let mut count = || {
                let before = (COPIED_BYTES.load(Ordering::Relaxed), page_faults());
                (0..ROUNDS).for_each(|_| read_all(&mut stream, port, &keys, len));
                let bytes = (ROUNDS * keys.len() * len) as f64;
                let copied = COPIED_BYTES.load(Ordering::Relaxed) - before.0;
                (
                    copied as f64 / bytes,
                    (4096 * (page_faults() - before.1)) as f64 / bytes,
                )
            };
            // The load is steady once the buffers have grown and the allocator's caches have filled.
            let mut counts = (0..WARM_UPS).map(|_| count());
            let steady = counts.find(|&(_, fresh)| fresh < FRESH_SHARE_MAX);
            let (copies, fresh) = steady.unwrap_or_else(count);
            let seen = format!(
                "{len} bytes on port {port}: {copies:.2} copies, {fresh:.3} in fresh pages"
            );
            println!("{seen}");
            if copies > copies_max(port, len) || fresh >= FRESH_SHARE_MAX {
                failures.push(seen);
            }
        }
    }
    assert_eq!(failures, [""; 0]);
}
