//! The workloads. A round of each takes some tens of milliseconds.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use hypercache_perf::http;

use super::workload::{Commands, Draw, Pace, Translation, Workload};
use crate::protocol::Protocol;
use crate::resp::request;

/// A fixed-window rate limiter, which all servers have loaded.
pub const LIMITER: &str = "local n = redis.call('incr', KEYS[1]) \
    if n == 1 then redis.call('expire', KEYS[1], 60) end return n";

/// The keys of an `MGET`, and of most `MSET`s.
const BATCH_KEYS: usize = 20;

/// The keys in one pipeline of a shared connection.
const PIPED_KEYS: usize = 100;

pub fn all() -> Vec<Workload> {
    [
        strings(),
        changes(),
        collections(),
        others(),
        piped(),
        clients(),
    ]
    .concat()
}

fn strings() -> Vec<Workload> {
    let set = |name, exchanges, bytes| Workload::writing(name, exchanges, set(bytes));
    let mset = |name, exchanges, keys, bytes| {
        let pairs = move |draw: &Draw| parts(draw, keys).flat_map(move |it| [it, value(bytes)]);
        let commands = command("MSET", move |draw| pairs(draw).collect());
        let workload = Workload::writing(name, exchanges, commands);
        workload.keys(60).connections(20)
    };
    let pipeline = |name, exchanges, keys, bytes| {
        let workload = Workload::writing(name, exchanges, set_parts(keys, bytes));
        workload.keys(exchanges).connections(1)
    };
    vec![
        get("get", 6000, 100),
        mget("mget20-100", 1500, 100),
        set("set-100", 4000, 100),
        set("set-1k", 4000, 1000),
        set("set-4k", 3000, 4000),
        set("set-16k", 1500, 16_000),
        set("set-100k", 400, 100_000).keys(200).connections(20),
        pipeline("bulk-100", 30, 1000, 100),
        pipeline("bulk-4k", 50, 100, 4000),
        pipeline("bulk-16k", 15, 100, 16_000),
        mset("mset20-100", 600, BATCH_KEYS, 100),
        mset("mset20-1k", 400, BATCH_KEYS, 1000),
        mset("mset20-16k", 80, BATCH_KEYS, 16_000),
        mset("mset100-2k", 100, 100, 2500),
    ]
}

fn changes() -> Vec<Workload> {
    let removing = |it: &mut Workload| (it.keys, it.removes_keys) = (it.exchanges, true);
    vec![
        Workload::writing("del", 2000, plain("DEL"))
            .after(set(100))
            .with(removing),
        Workload::writing("del100", 60, on_parts("DEL", 100))
            .after(set_parts(100, 100))
            .connections(20)
            .with(removing),
        Workload::writing("unlink100-absent", 100, on_parts("UNLINK", 100))
            .keys(100)
            .connections(20),
        Workload::writing("expire-1k", 3000, expire()).after(set(1000)),
        Workload::writing("incr", 3000, plain("INCR")),
        Workload::writing("append-10k", 1500, on_key("APPEND", |_| vec![value(50)]))
            .after(set(10_000))
            .keys(500),
        Workload::writing("evalsha", 2500, limit()),
        Workload::writing("multi", 2000, transaction()),
    ]
}

fn collections() -> Vec<Workload> {
    let member = |number: usize| format!("member:{number:030}");
    let mut all = Vec::new();
    for (size, members, keys) in [("small", 10, 1000), ("8k", 200, 300), ("100k", 2500, 40)] {
        let name = |command| format!("{command}-{size}");
        let hash = fill_hash(members);
        let hmget = on_key("HMGET", move |draw| {
            Vec::from_iter([0, 8, 16].map(|shift| field((draw.random >> shift) % members)))
        });
        let hashes = [
            Workload::writing(name("hset"), 2000, hset(members)),
            Workload::reading(name("hmget"), 4000, hmget),
            Workload::reading(
                name("hgetall"),
                4000.min(400_000 / members),
                plain("HGETALL"),
            )
            .connections(100.min(keys / 2)),
        ];
        all.extend(hashes.map(|it| it.after(Arc::clone(&hash)).keys(keys)));

        let sorted_set = on_key("ZADD", move |_| {
            Vec::from_iter((0..members).flat_map(|it| [it.to_string(), member(it)]))
        });
        let zadd = on_key("ZADD", move |draw| {
            vec![draw.number.to_string(), member(draw.random % members)]
        });
        let zrange = on_key("ZRANGE", |_| words("0 9 WITHSCORES"));
        let sorted_sets = [
            Some(Workload::writing(name("zadd"), 2000, zadd)),
            // At 8 KB a sorted set is stored like a small one.
            (size != "8k").then(|| Workload::reading(name("zrange"), 3000, zrange)),
        ];
        let sorted_sets = sorted_sets.into_iter().flatten();
        all.extend(sorted_sets.map(|it| it.after(Arc::clone(&sorted_set)).keys(keys)));
    }
    all
}

fn others() -> Vec<Workload> {
    const CHANNEL: &str = "news";
    let scan = command("SCAN", |_| words("0 MATCH *:1* COUNT 100"));
    let publish = command("PUBLISH", |_| vec![CHANNEL.into(), value(100)]);
    let by_memcached = Translation {
        protocol: Protocol::Memcached,
        request: |draw| {
            let keys = Vec::from_iter(parts(draw, BATCH_KEYS)).join(" ");
            format!("get {keys}\r\n").into_bytes()
        },
        replies: BATCH_KEYS + 1,
    };
    let by_http = Translation {
        protocol: Protocol::Http,
        request: |draw| http::request("GET", &format!("/v1/cache/{}", draw.key), "", b""),
        replies: 1,
    };
    vec![
        Workload::reading("scan", 300, scan)
            .after(set_parts(BATCH_KEYS, 100))
            .connections(2),
        Workload::writing("publish", 3000, publish).with(|it| it.channel = Some(CHANNEL)),
        mget("mc-get20-1k", 1000, 1000).with(|it| it.translation = Some(by_memcached)),
        get("http-get-1k", 5000, 1000).with(|it| it.translation = Some(by_http)),
    ]
}

/// A few shared connections, each with the commands of many keys in flight.
fn piped() -> Vec<Workload> {
    const FIELDS: usize = 10;
    let hget = on_key("HGET", |_| vec![field(3)]);
    let all = [
        Workload::reading("get", 400, plain("GET")).after(set(100)),
        Workload::writing("set", 120, set(100)),
        Workload::writing("incr", 120, plain("INCR")),
        Workload::writing("expire", 120, expire()).after(set(100)),
        Workload::reading("hget", 400, hget).after(fill_hash(FIELDS)),
        Workload::writing("hset", 120, hset(FIELDS)).after(fill_hash(FIELDS)),
        Workload::writing("evalsha", 40, limit()),
        Workload::writing("multi", 40, transaction()),
    ];
    Vec::from_iter(all.map(|it| Workload {
        name: format!("piped-{}", it.name),
        commands: on_each_part(it.commands),
        prepare: it.prepare.map(on_each_part),
        keys: 100,
        connections: 4,
        ..it
    }))
}

/// Few, slow, short-lived and encrypted connections.
fn clients() -> Vec<Workload> {
    let set = |name, exchanges| Workload::writing(name, exchanges, set(100));
    let paced = |it: &mut Workload| (it.connections, it.pace) = (1, Pace::Fixed(500));
    let reconnecting = |it: &mut Workload| (it.connections, it.pace) = (4, Pace::Reconnecting);
    let encrypted = |it: &mut Workload| it.is_tls = true;
    vec![
        get("lone-get", 1000, 100).connections(1),
        set("lone-set", 500).connections(1),
        Workload::writing("lone-incr", 500, plain("INCR")).connections(1),
        get("paced-get", 200, 100).with(paced),
        set("paced-set", 200).with(paced),
        get("connect-get", 1000, 100).with(reconnecting),
        get("tls-get-1k", 4000, 1000).with(encrypted),
        (get("tls-connect-get", 100, 100).with(reconnecting)).with(encrypted),
    ]
}

fn get(name: &str, exchanges: usize, bytes: usize) -> Workload {
    Workload::reading(name, exchanges, plain("GET")).after(set(bytes))
}

fn mget(name: &str, exchanges: usize, bytes: usize) -> Workload {
    let workload = Workload::reading(name, exchanges, on_parts("MGET", BATCH_KEYS));
    workload.after(set_parts(BATCH_KEYS, bytes)).keys(200)
}

fn command(
    name: &'static str,
    arguments: impl Fn(&Draw) -> Vec<String> + Send + Sync + 'static,
) -> Commands {
    Arc::new(move |draw| vec![request([name.into()].into_iter().chain(arguments(draw)))])
}

/// A command with the drawn key, and these arguments behind it.
fn on_key(
    name: &'static str,
    arguments: impl Fn(&Draw) -> Vec<String> + Send + Sync + 'static,
) -> Commands {
    command(name, move |draw| {
        [vec![draw.key.clone()], arguments(draw)].concat()
    })
}

fn plain(name: &'static str) -> Commands {
    on_key(name, |_| Vec::new())
}

fn on_parts(name: &'static str, keys: usize) -> Commands {
    command(name, move |draw| parts(draw, keys).collect())
}

fn set(bytes: usize) -> Commands {
    Arc::new(move |draw| vec![set_request(&draw.key, bytes)])
}

/// A pipeline with a `SET` for each part.
fn set_parts(keys: usize, bytes: usize) -> Commands {
    Arc::new(move |draw| Vec::from_iter(parts(draw, keys).map(|key| set_request(&key, bytes))))
}

/// A pipeline with these commands for each part.
fn on_each_part(commands: Commands) -> Commands {
    Arc::new(move |draw| {
        let each = parts(draw, PIPED_KEYS).zip(draw.random..);
        Vec::from_iter(each.flat_map(|(key, random)| {
            commands(&Draw {
                key,
                random,
                ..*draw
            })
        }))
    })
}

fn expire() -> Commands {
    on_key("EXPIRE", |draw| vec![(3600 + draw.number).to_string()])
}

fn limit() -> Commands {
    let sha = digest(&SHA1_FOR_LEGACY_USE_ONLY, LIMITER.as_bytes());
    let sha = String::from_iter(sha.as_ref().iter().map(|byte| format!("{byte:02x}")));
    command("EVALSHA", move |draw| {
        vec![sha.clone(), "1".into(), draw.key.clone()]
    })
}

fn transaction() -> Commands {
    Arc::new(|Draw { key, .. }| {
        let (incr, expire) = (request(["INCR", key]), request(["EXPIRE", key, "60"]));
        vec![request(["MULTI"]), incr, expire, request(["EXEC"])]
    })
}

fn fill_hash(fields: usize) -> Commands {
    on_key("HSET", move |_| {
        Vec::from_iter((0..fields).flat_map(|it| [field(it), value(30)]))
    })
}

/// Changes one of so many fields.
fn hset(fields: usize) -> Commands {
    on_key("HSET", move |draw| {
        vec![field(draw.random % fields), format!("{:030}", draw.number)]
    })
}

fn field(number: usize) -> String {
    format!("field{number}")
}

fn set_request(key: &str, bytes: usize) -> Vec<u8> {
    request(["SET", key, &value(bytes), "EX", "3600"])
}

/// So many keys that begin with the drawn one. They have no hash tag, and so are spread over all cores.
fn parts(draw: &Draw, keys: usize) -> impl Iterator<Item = String> + use<> {
    let key = draw.key.clone();
    (0..keys).map(move |part| format!("{key}:{part}"))
}

fn value(bytes: usize) -> String {
    "v".repeat(bytes)
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(String::from).collect()
}
