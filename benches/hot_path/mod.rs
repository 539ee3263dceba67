//! Drives the hot path of a node of one or two cores without sockets: from the bytes of
//! the requests that one read has brought to the bytes of the answers that one write takes.
//!
//! Each turn does what `server` and `node::core` have done for it: parse each head,
//! find its route, handle it, have the other core carry out what is its own, with a
//! mailbox each way, close the gaps, and record latencies. Left out are reading and writing,
//! polling of futures, waking a core up, finding out who the caller is, the accounts of memory,
//! and reading the clock. What one read brings is drawn beforehand, from 10,000 keys of
//! 100-byte values.

#[path = "../../fuzz/src/fake_core.rs"]
mod fake_core;
mod redis;

use std::borrow::Cow;
use std::error::Error;
use std::sync::Arc;

use hypercache::api::{HttpFormat, Request, handle, router};
use hypercache::budget::{Budget, CoreBudget};
use hypercache::clock::Origin;
use hypercache::cluster::coordinator::Config;
use hypercache::cluster::{Coordinator, LocalStore, View};
use hypercache::commands::{Batch, Fanout, ReplyTo};
use hypercache::hash::{CoreCount, CoreId, KeyHash};
use hypercache::http::{BodyFraming, Connection, HeaderCache, Limits};
use hypercache::runtime::{Receiver, Sender, mailbox};
use hypercache::server::http::Form;
use hypercache::server::{Calendar, Context, Pipeline};
use hypercache::settings::{Invocation, Settings};
use hypercache::store::{Attributes, EvictionPolicy, Shard, ShardConfig, ValueIn};
use hypercache::telemetry::counters::ExportCounters;
use hypercache::telemetry::latency::{Latencies, Via};
use hypercache::telemetry::trace::{Sampler, Tracer, Tracing};

use fake_core::NOW;

const KEYS: usize = 10_000;
const VALUE: [u8; 100] = [b'v'; 100];

/// Reads that are drawn, before they repeat.
const READS: usize = 4096;

const LIMITS: Limits = Limits {
    head_bytes_max: 16 << 10,
    target_bytes_max: 8 << 10,
    headers_max: 64,
    body_bytes_max: 1 << 20,
};

/// What is asked, and for how many keys by what one read brings.
#[derive(Clone, Copy)]
pub struct Case {
    /// By which it is chosen.
    pub name: &'static str,
    ask: Ask,
    /// Keys that are asked for together.
    pub pipeline: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ask {
    Get,
    Put,
    /// A GET of a key that is the other core's, on a node of two.
    GetElsewhere,
    /// By the protocol of Redis.
    RedisGet,
    /// All keys in one request.
    RedisMget,
}

/// All of them.
pub const CASES: [Case; 9] = [
    Case::of("get", Ask::Get, 1),
    Case::of("get-p16", Ask::Get, 16),
    Case::of("put", Ask::Put, 1),
    Case::of("put-p16", Ask::Put, 16),
    Case::of("get-elsewhere", Ask::GetElsewhere, 1),
    Case::of("get-elsewhere-p16", Ask::GetElsewhere, 16),
    Case::of("redis-get", Ask::RedisGet, 1),
    Case::of("redis-get-p16", Ask::RedisGet, 16),
    Case::of("redis-mget-100", Ask::RedisMget, 100),
];

impl Case {
    const fn of(name: &'static str, ask: Ask, pipeline: usize) -> Self {
        Self {
            name,
            ask,
            pipeline,
        }
    }

    /// What stands before the keys.
    fn begin(&self, out: &mut Vec<u8>) {
        if self.ask == Ask::RedisMget {
            let head = format!("*{}\r\n$4\r\nMGET\r\n", self.pipeline + 1);
            out.extend_from_slice(head.as_bytes());
        }
    }

    fn write(&self, key: usize, out: &mut Vec<u8>) {
        let (key, length) = (format!("key{key}"), VALUE.len());
        let argument = format!("${}\r\n{key}\r\n", key.len());
        let head = match self.ask {
            Ask::Get | Ask::GetElsewhere => {
                format!("GET /v1/cache/{key} HTTP/1.1\r\nHost: perf\r\n\r\n")
            }
            Ask::Put => format!(
                "PUT /v1/cache/{key} HTTP/1.1\r\nHost: perf\r\nContent-Length: {length}\r\n\r\n"
            ),
            Ask::RedisGet => format!("*2\r\n$3\r\nGET\r\n{argument}"),
            Ask::RedisMget => argument,
        };
        out.extend_from_slice(head.as_bytes());
        if self.ask == Ask::Put {
            out.extend_from_slice(&VALUE);
        }
    }
}

/// A node that is asked again and again.
pub trait Turns {
    /// Answers what the next read brings; the bytes of the answers.
    fn turn(&mut self) -> usize;
}

/// The node for a case.
pub fn path(case: Case) -> Result<Box<dyn Turns>, Box<dyn Error>> {
    Ok(match case.ask {
        Ask::RedisGet | Ask::RedisMget => Box::new(redis::RedisPath::new(case)?),
        _ => Box::new(HttpPath::new(case)?),
    })
}

/// Whether each request of some turns gets the answer it should.
pub fn is_right(path: &mut dyn Turns, case: Case) -> bool {
    // A PUT has a JSON body instead; an error is shorter than either of them twice.
    let found = VALUE.len()
        + match case.ask {
            Ask::RedisGet | Ask::RedisMget => "$100\r\n\r\n".len(),
            _ => "HTTP/1.1 200 OK".len(),
        };
    (0..100).all(|_| path.turn() >= case.pipeline * found)
}

/// The core that reads the requests, the other if there is one, and what is asked.
struct HttpPath {
    here: CoreId,
    settings: Box<Settings>,
    cluster: Coordinator,
    /// The other core's part, with the mailbox to it and the one back.
    other: Option<(Coordinator, Mailbox, Mailbox)>,
    view: Arc<View>,
    calendar: Calendar,
    tracer: Tracer,
    latencies: Latencies,
    pipeline: Pipeline<HttpFormat>,
    budget: CoreBudget,
    headers: HeaderCache,
    #[allow(clippy::vec_box, reason = "the boxes travel between cores as they are")]
    arrived: Vec<Box<Batch>>,
    reads: Vec<Vec<u8>>,
    next: usize,
}

type Mailbox = (Sender<Box<Batch>>, Receiver<Box<Batch>>);

impl HttpPath {
    /// A node that has all keys.
    fn new(case: Case) -> Result<Self, Box<dyn Error>> {
        let cores = CoreCount::new(1 + usize::from(case.ask == Ask::GetElsewhere));
        let cores = cores.ok_or("no cores")?;
        let view = view();
        let clusters = cores.cores().map(|core| filled(core, cores, &view));
        let mut clusters = clusters.collect::<Result<Vec<_>, _>>()?.into_iter();
        let here = CoreId::new(0);
        // Spans are off in a node as it is delivered, and nothing asks for them here.
        let counters = Arc::new(ExportCounters::default());
        let (tracing, _) = Tracing::new(Sampler::ratio(true, 0.0), 8, 8, counters);
        Ok(Self {
            here,
            settings: settings()?,
            cluster: clusters.next().ok_or("no core")?,
            other: clusters
                .next()
                .map(|other| (other, mailbox(64), mailbox(64))),
            view,
            calendar: Calendar::new(NOW, NOW),
            tracer: tracing.tracer(),
            latencies: Latencies::default(),
            pipeline: Pipeline::new(Fanout::new(cores)),
            budget: CoreBudget::new(Budget::unlimited()),
            headers: HeaderCache::default(),
            arrived: Vec::new(),
            reads: draw(case, cores, here),
            next: 0,
        })
    }

    /// Handles the first request; what comes after it.
    #[inline]
    fn request<'a>(&mut self, input: &'a [u8]) -> &'a [u8] {
        let Ok(Some(head)) = self.headers.parse_head(input, &LIMITS) else {
            return &[];
        };
        let route = router::route(head.method, head.path);
        std::hint::black_box(route.scope());
        std::hint::black_box(self.tracer.begin_request(head.traceparent).is_some());
        let length = match head.body {
            BodyFraming::Length(length) => length as usize,
            _ => 0,
        };
        let (body, rest) = input[head.len..].split_at(length);
        let request = Request {
            head: &head,
            raw_head: &input[..head.len],
            route,
            body: Cow::Borrowed(body),
            form: Form {
                connection: Connection::after(&head, head.keep_alive, 60),
                head_only: false,
            },
        };
        let context = context(&self.settings, &self.view, &self.calendar);
        handle(request, &mut self.cluster, &mut self.pipeline, &context);
        rest
    }

    /// Has the other core carry out what is its own, and puts its answers into their places.
    fn complete(&mut self) {
        let Some((cluster, to, from)) = &mut self.other else {
            return;
        };
        let reply_to = ReplyTo {
            core: self.here,
            reply: 0,
            served_by: CoreId::new(1),
        };
        self.pipeline.end_pass(Default::default());
        while let Some(batch) = self.pipeline.next_batch() {
            let _ = to.0.try_send(batch);
        }
        to.1.try_drain(&mut self.arrived);
        for batch in self.arrived.drain(..) {
            if let Some(batch) = cluster.run(batch, reply_to, NOW) {
                let _ = from.0.try_send(batch);
            }
        }
        from.1.try_drain(&mut self.arrived);
        for batch in self.arrived.drain(..) {
            self.pipeline.schedule().put_back(batch);
        }
        let context = context(&self.settings, &self.view, &self.calendar);
        if self.pipeline.can_complete(&self.budget) {
            self.pipeline.begin_completing();
            self.pipeline.complete(self.here, &context, None);
        }
    }
}

impl Turns for HttpPath {
    fn turn(&mut self) -> usize {
        self.next = (self.next + 1) % READS;
        let input = std::mem::take(&mut self.reads[self.next]);
        self.pipeline.begin();
        let mut rest = &input[..];
        while !rest.is_empty() {
            rest = self.request(rest);
        }
        self.pipeline
            .measured
            .tally
            .record(&self.latencies, Via::Local, 1000);
        if self.pipeline.is_waiting() {
            self.complete();
            self.pipeline
                .measured
                .tally
                .record(&self.latencies, Via::Remote, 9000);
        }
        let bytes = self.pipeline.responses.len();
        self.pipeline.responses.clear(64 << 10);
        self.reads[self.next] = input;
        bytes
    }
}

fn settings() -> Result<Box<Settings>, Box<dyn Error>> {
    match Settings::from([], [], "n")? {
        Invocation::Run(settings) => Ok(settings),
        _ => Err("no settings".into()),
    }
}

fn view() -> Arc<View> {
    Arc::new(View::alone("n", 3, 64))
}

fn context<'a>(settings: &'a Settings, view: &'a View, calendar: &'a Calendar) -> Context<'a> {
    Context {
        settings,
        view,
        now: NOW,
        calendar,
        draining: false,
        caller: None,
    }
}

/// What so many reads bring: requests for keys at random, of the core that they are to be.
fn draw(case: Case, cores: CoreCount, here: CoreId) -> Vec<Vec<u8>> {
    let is_meant = |key: &usize| {
        let hash = KeyHash::of(format!("key{key}").as_bytes());
        (hash.partition().core(cores) != here) == (case.ask == Ask::GetElsewhere)
    };
    let keys: Vec<usize> = (0..KEYS).filter(is_meant).collect();
    let mut random = 1_u64;
    let mut read = || {
        let mut input = Vec::new();
        case.begin(&mut input);
        for _ in 0..case.pipeline {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            case.write(keys[(random % keys.len() as u64) as usize], &mut input);
        }
        input
    };
    (0..READS).map(|_| read()).collect()
}

/// The part of a node by itself that is this core's, with the keys that are.
fn filled(core: CoreId, cores: CoreCount, view: &Arc<View>) -> Result<Coordinator, Box<dyn Error>> {
    let mut cluster = coordinator(core, cores, view)?;
    for key in (0..KEYS).map(|key| format!("key{key}").into_bytes()) {
        let hash = KeyHash::of(&key);
        if hash.partition().core(cores) == core {
            let (value, none) = (ValueIn::Bytes(&VALUE), Attributes::NONE);
            let stored = cluster.local_mut().put(hash, &key, value, none, None, NOW);
            stored.map_err(|_| "a value does not fit")?;
        }
    }
    Ok(cluster)
}

fn coordinator(
    core: CoreId,
    cores: CoreCount,
    view: &Arc<View>,
) -> Result<Coordinator, Box<dyn Error>> {
    let shard = Shard::new(ShardConfig {
        cores,
        core,
        items_max: 0,
        bytes_max: 64 << 20,
        value_bytes_max: 1 << 20,
        tombstones_max: 10,
        tombstone_ttl_ms: 1_000,
        eviction: EvictionPolicy::default(),
    });
    let config = Config {
        core,
        cores,
        ..hypercache_test_support::configs::COORDINATOR
    };
    let shard = shard.map_err(|_| "the shard has no room")?;
    let local = LocalStore::new(shard, Origin::of("n", 0));
    Ok(Coordinator::new(config, local, Arc::clone(view), 1, NOW))
}
