//! A GET hit allocates nothing, from the request's bytes to the answer's.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test may fail")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::borrow::Cow;
use std::cell::Cell;
use std::io;
use std::sync::Arc;

use hypercache::clients::http::{Request, handle, router};
use hypercache::clients::memcached::{self, parse::Parser};
use hypercache::clients::redis::Connection as RedisConnection;
use hypercache::clock::{Origin, UnixMs};
use hypercache::cluster::coordinator::Config;
use hypercache::cluster::hints::HintLimits;
use hypercache::cluster::{Coordinator, LocalStore, View};
use hypercache::commands::Fanout;
use hypercache::hash::{CoreCount, CoreId};
use hypercache::http::{Connection, Limits, parse_head};
use hypercache::runtime::{Segment, Transport};
use hypercache::server::http::Form;
use hypercache::server::{Calendar, Context, Pipeline};
use hypercache::settings::{Invocation, Settings};
use hypercache::store::{EvictionPolicy, Shard, ShardConfig};
use hypercache::telemetry::counters::ExportCounters;
use hypercache::telemetry::trace::{Sampler, Tracing};

#[path = "../fuzz/src/cuts.rs"]
#[allow(dead_code, reason = "the law of the fuzz target needs it")]
mod cuts;
#[path = "../fuzz/src/key_service.rs"]
#[allow(dead_code, reason = "other laws need more of it")]
mod key_service;
#[path = "../fuzz/src/redis.rs"]
#[allow(dead_code, reason = "its node is what is used")]
mod redis;
#[path = "../fuzz/src/wire.rs"]
#[allow(dead_code, reason = "the law of the fuzz target needs it")]
mod wire;

struct Counting;

thread_local! {
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is passed on to the system allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        CALLS.set(CALLS.get() + 1);
        // SAFETY: as the caller promises.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        CALLS.set(CALLS.get() + 1);
        // SAFETY: as the caller promises.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        CALLS.set(CALLS.get() + 1);
        // SAFETY: as the caller promises.
        unsafe { System.realloc(block, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const NOW: UnixMs = UnixMs(1_800_000_000_000);

fn settings() -> Settings {
    match Settings::from([], [], "n") {
        Ok(Invocation::Run(settings)) => *settings,
        _ => panic!("the defaults are refused"),
    }
}

/// The only core of a node that is alone.
fn core(view: &Arc<View>) -> Coordinator {
    let shard = Shard::new(ShardConfig {
        cores: CoreCount::ONE,
        core: CoreId::new(0),
        items_max: 0,
        bytes_max: 64 << 20,
        value_bytes_max: 1 << 20,
        tombstones_max: 10,
        tombstone_ttl_ms: 1_000,
        eviction: EvictionPolicy::default(),
    });
    let config = Config {
        core: CoreId::new(0),
        cores: CoreCount::ONE,
        hints: HintLimits {
            ttl_ms: 1,
            per_node: 1,
            per_node_bytes: 1,
            total: 1,
            total_bytes: 1,
        },
        hint_replay_ms: 1,
        sync_interval_ms: 1,
        rebalance_interval_ms: 200,
        sync_interval_ms_max: 1_000,
        patience_ms: 1,
        promises_kept: 0,
        transfer_rate: 0,
        drop_grace_ms: 1,
        bootstrap_timeout_ms: 1,
        copies_bytes_max: 0,
    };
    let local = LocalStore::new(shard.unwrap(), Origin::of("n", 0));
    Coordinator::new(config, local, Arc::clone(view), 1, NOW)
}

#[test]
fn a_get_hit_allocates_nothing() {
    let settings = settings();
    let view = Arc::new(View::alone("n", 3, 64));
    let mut cluster = core(&view);
    let mut pipeline = Pipeline::new(Fanout::new(CoreCount::ONE));
    let calendar = Calendar::new(NOW, NOW);
    let context = Context {
        settings: &settings,
        caller: None,
        now: NOW,
        calendar: &calendar,
        draining: false,
        view: &view,
    };
    let limits = Limits {
        head_bytes_max: 16 << 10,
        target_bytes_max: 8 << 10,
        headers_max: 64,
        body_bytes_max: 1 << 20,
    };
    let counters = Arc::new(ExportCounters::default());
    let (tracing, _spans) = Tracing::new(Sampler::ratio(true, 0.0), 8, 8, counters);
    let (on, off) = (tracing.tracer(), Tracing::off().tracer());
    let mut respond = |input: &[u8], body: &[u8], pipeline: &mut Pipeline<_>| {
        let head = parse_head(input, &limits).unwrap().unwrap();
        // Asked as a core asks: nothing of it is recorded.
        for tracer in [&on, &off] {
            assert!(tracer.begin_request(head.traceparent).is_none());
        }
        let request = Request {
            head: &head,
            raw_head: &input[..head.len],
            route: router::route(head.method, head.path),
            body: Cow::Borrowed(body),
            form: Form {
                connection: Connection::KeepAlive,
                head_only: false,
            },
        };
        let job = handle(request, &mut cluster, pipeline, &context);
        assert!(job.is_none());
    };

    let value = [b'v'; 100];
    for put in [
        &b"PUT /v1/cache/k HTTP/1.1\r\nHost: x\r\n\r\n"[..],
        b"PUT /v1/cache/page HTTP/1.1\r\nHost: x\r\nContent-Type: text/html\r\n\r\n",
    ] {
        respond(put, &value, &mut pipeline);
    }
    pipeline.responses.clear(0);
    pipeline.responses.bytes.reserve(64 << 10);

    let before = CALLS.get();
    for _ in 0..16 {
        for get in [
            &b"GET /v1/cache/k HTTP/1.1\r\nHost: x\r\nUser-Agent: y\r\n\
              traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00\r\n\r\n"[..],
            b"GET /v1/cache/page HTTP/1.1\r\nHost: x\r\n\r\n",
        ] {
            respond(get, b"", &mut pipeline);
        }
    }
    let calls = CALLS.get() - before;

    assert_eq!(calls, 0, "calls to the allocator");
    assert_eq!(
        pipeline
            .responses
            .bytes
            .windows(100)
            .filter(|part| *part == value)
            .count(),
        32
    );
    assert!(before > 0, "the counter counts");
}

/// Sends the same request again and again, and counts calls to the allocator between two replies.
struct Client<'a> {
    requests: &'a [&'a [u8]],
    next: usize,
    replies: &'a Cell<usize>,
    /// The calls until each reply.
    calls: &'a [Cell<usize>],
}

impl Transport for Client<'_> {
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let request = self.requests.get(self.next).copied().unwrap_or_default();
        self.next += 1;
        buf.extend_from_slice(request);
        (Ok(request.len()), buf)
    }

    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        self.calls[self.replies.get()].set(CALLS.get());
        self.replies.set(self.replies.get() + 1);
        (Ok(()), buf)
    }

    async fn write_vectored_all(&mut self, parts: Vec<Segment>) -> (io::Result<()>, Vec<Segment>) {
        (Ok(()), parts)
    }

    async fn shutdown_write(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn set_linger_zero(&self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_get_hit_of_a_redis_client_allocates_nothing_from_read_to_write() {
    let get = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".as_slice();
    let mget = b"*4\r\n$4\r\nMGET\r\n$1\r\nk\r\n$1\r\nk\r\n$4\r\nnone\r\n".as_slice();
    let set = b"SET k value\r\n".as_slice();
    let pipelined = [get, get, get].concat();
    let requests = [set, mget, &pipelined, get, get, &pipelined, mget];
    let calls: [Cell<usize>; 7] = Default::default();
    let replies = Cell::new(0);
    let client = Client {
        requests: &requests,
        next: 0,
        replies: &replies,
        calls: &calls,
    };
    key_service::serve_client(redis::core(), RedisConnection::new, redis::LIMITS, client);
    assert_eq!(replies.get(), requests.len());
    // By the second its buffers are as large as they have to be.
    for (earlier, later) in calls[2..].iter().zip(&calls[3..]) {
        assert_eq!(later.get() - earlier.get(), 0, "{calls:?}");
    }
    assert!(calls[0].get() > 0, "the counter counts");
}

#[test]
fn a_get_hit_over_memcached_s_protocol_allocates_nothing() {
    let settings = settings();
    let view = Arc::new(View::alone("n", 3, 64));
    let mut cluster = core(&view);
    let mut pipeline = Pipeline::new(Fanout::new(CoreCount::ONE));
    let calendar = Calendar::new(NOW, NOW);
    let context = Context {
        settings: &settings,
        caller: None,
        now: NOW,
        calendar: &calendar,
        draining: false,
        view: &view,
    };
    let parser = Parser::new(1 << 20);
    let mut respond = |line: &[u8], value: &[u8], pipeline: &mut Pipeline<_>| {
        let parsed = parser.parse(line).unwrap();
        let memcached::request::Request::Key(request) = parsed.request else {
            panic!("it is about a key");
        };
        let job = memcached::run(&request, Some(value), &mut cluster, pipeline, &context);
        assert!(job.is_none());
    };

    let value = [b'v'; 100];
    respond(b"ms k 100 F7\r\n", &value, &mut pipeline);
    pipeline.responses.clear(0);
    pipeline.responses.bytes.reserve(64 << 10);

    let before = CALLS.get();
    for _ in 0..16 {
        for get in [&b"mg k v f t c k O123\r\n"[..], b"get k\r\n"] {
            respond(get, b"", &mut pipeline);
        }
    }
    let calls = CALLS.get() - before;

    assert_eq!(calls, 0, "calls to the allocator");
    let sent = pipeline.responses.bytes.windows(100);
    assert_eq!(sent.filter(|part| *part == value).count(), 32);
}
