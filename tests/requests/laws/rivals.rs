//! Connections through several pods use one key. Their writes are linearizable in each connection's order. A read at ONE
//! sees no later write of its connection, and is answered through any fault that leaves it an owner, unless that owner
//! has an undecided write or record and finds no quorum to decide it.

use super::linearizable::{Operation, Seen, Write, search};
use super::{Law, SLOW_LUA, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::wire::{Protocol, Reply, Request, has_error, sha1};
use crate::world::{Checked, World};

const READ: &str = "return redis.call('get',KEYS[1])";
const TAKE: &str =
    "local v=redis.call('get',KEYS[1]) if v then redis.call('del',KEYS[1]) end return v";
const APPEND: &str = "redis.call('append',KEYS[1],ARGV[1]) return redis.call('get',KEYS[1])";
const SWAP: &str = "return redis.call('getset',KEYS[1],ARGV[1])";

const PADDING: &str = "x";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// At ONE.
    Get,
    GetInTransaction,
    /// A plain write.
    Set,
    Create,
    Append,
    Swap,
    Take,
    Delete,
    DeleteIf,
    AppendInTransaction,
    /// With the text of its beginning, and of the rest.
    Script(&'static str, &'static str),
    /// [`SWAP`] by its SHA-1, which the connection has to look up.
    StoredScript,
    /// A script that also names another key of its hash tag.
    OnTag(&'static str),
    /// A linearizable read.
    Look,
    /// A write of another key, which later requests may have to wait for.
    Beside,
}

/// Few kinds on a value of some size, which meet a rare branch often: a slow script, a read or a reply without room, a
/// stub, a script that is still being looked up, and a read between failed writes.
const THEMES: [(&[Kind], usize); 7] = [
    (&[Kind::Script("", READ), Kind::Script(SLOW_LUA, APPEND)], 0),
    (&[Kind::Get, Kind::Append], 5_000),
    (&[Kind::Get, Kind::Append, Kind::AppendInTransaction], 5_000),
    (
        &[Kind::Beside, Kind::Append, Kind::Script("", APPEND)],
        17_000,
    ),
    (&[Kind::Get, Kind::Append, Kind::StoredScript], 5_000),
    (&[Kind::Get, Kind::Append], 0),
    (&[Kind::Get, Kind::Set], 0),
];

#[derive(Clone)]
struct Step {
    kind: Kind,
    write: Write,
    /// The name of its value.
    token: String,
    tells: fn(&Reply) -> Seen,
}

struct Rivals(Vec<Vec<Step>>);

pub fn load_scripts(world: &mut World) -> Checked {
    world
        .one_by_one(0, vec![Request::redis(&["SCRIPT", "LOAD", SWAP])])
        .map(drop)
}

pub fn scene(dice: &mut Dice, name: &str, pods: &[usize]) -> Scene {
    let theme = dice.one_in(2).then(|| dice.pick(&THEMES));
    let bytes = theme.map_or_else(|| dice.pick(&[0, 0, 0, 300, 5_000, 17_000]), |it| it.1);
    let (key, padding) = (format!("{{{name}}}"), PADDING.repeat(bytes));
    let (mut clients, mut steps) = (Vec::new(), Vec::new());
    // Some rivals meet in one pod's queue.
    let pods = if dice.one_in(2) { &pods[..1] } else { pods };

    for connection in ['a', 'b', 'c'].into_iter().take(1 + dice.below(3)) {
        let protocol = if theme.is_none() && dice.one_in(4) {
            dice.pick(&[Protocol::Memcached, Protocol::Http])
        } else {
            Protocol::Redis
        };
        let kinds = theme.map_or_else(
            || [dice.some(7, &kinds(protocol)), vec![Kind::Get]].concat(),
            |it| it.0.to_vec(),
        );
        let made = (1..dice.pick(&[12, 30, 50])).map(|at| {
            let [token, last] = [at, at - 1].map(|it| format!("{connection}{it:02}"));
            let kind = if theme.is_some() && at == 1 {
                Kind::Swap
            } else {
                dice.pick(&kinds)
            };
            step(protocol, kind, &key, (token, last), &padding)
        });
        let (requests, made): (Vec<_>, Vec<_>) = made.unzip();
        clients.push(Client::new(dice.pick(pods), requests, Pace::any(dice)));
        steps.push(made);
    }
    (clients, Box::new(Rivals(steps)))
}

fn kinds(protocol: Protocol) -> Vec<Kind> {
    use Kind::*;
    match protocol {
        Protocol::Memcached => vec![Set, Create, Delete, Look],
        Protocol::Http => vec![Set, Create, Append, Look],
        _ => {
            let mut kinds = vec![
                Set, Set, Set, Create, Append, Swap, Take, Delete, DeleteIf, Beside, Beside, Beside,
            ];
            kinds.extend([
                StoredScript,
                GetInTransaction,
                AppendInTransaction,
                AppendInTransaction,
                OnTag(READ),
                OnTag(SWAP),
            ]);
            kinds.extend([READ, TAKE, TAKE, TAKE, APPEND, SWAP].map(|it| Script("", it)));
            kinds.extend([
                Script(SLOW_LUA, READ),
                Script(SLOW_LUA, APPEND),
                Script("redis.call('publish','news','') ", SWAP),
            ]);
            kinds
        }
    }
}

fn step(
    protocol: Protocol,
    kind: Kind,
    key: &str,
    (token, last): (String, String),
    padding: &str,
) -> (Request, Step) {
    let (write, value) = match kind {
        Kind::Set | Kind::Swap | Kind::StoredScript | Kind::Script(_, SWAP) | Kind::OnTag(SWAP) => {
            (Write::Set(token.clone()), token.clone() + padding)
        }
        Kind::Create => (Write::Create(token.clone()), token.clone() + padding),
        Kind::Append | Kind::AppendInTransaction | Kind::Script(_, APPEND) => {
            (Write::Append(format!("+{token}")), format!("+{token}"))
        }
        Kind::Take | Kind::Delete | Kind::Script(_, TAKE) => (Write::Delete, String::new()),
        Kind::DeleteIf => (Write::DeleteIf(last.clone()), last + padding),
        _ => (Write::Nothing, String::new()),
    };
    let (request, tells) = match protocol {
        Protocol::Memcached => in_memcached(kind, key, &value),
        Protocol::Http => in_http(kind, key, &value),
        _ => in_redis(kind, key, &value),
    };
    (
        request,
        Step {
            kind,
            write,
            token,
            tells,
        },
    )
}

type Encoded = (Request, fn(&Reply) -> Seen);

fn in_redis(kind: Kind, key: &str, value: &str) -> Encoded {
    let (before, changed) = (
        |it: &Reply| Seen::Before(value_of(Some(it))),
        |it: &Reply| Seen::Changed(*it == Reply::Integer(1)),
    );
    let then_get = |first: &[&str]| {
        Request::transaction([Request::redis(first), Request::redis(&["GET", key])])
    };
    match kind {
        Kind::Get => (Request::redis(&["GET", key]), before),
        Kind::GetInTransaction => (then_get(&["EXISTS", key]), second),
        Kind::Set => (Request::redis(&["SET", key, value]), |_| Seen::Nothing),
        Kind::Create => (Request::redis(&["SETNX", key, value]), changed),
        Kind::Append => (Request::redis(&["APPEND", key, value]), |_| Seen::Nothing),
        Kind::Swap => (Request::redis(&["GETSET", key, value]), before),
        Kind::Take => (Request::redis(&["GETDEL", key]), before),
        Kind::Delete => (Request::redis(&["DEL", key]), changed),
        Kind::DeleteIf => (Request::redis(&["DELIFEQ", key, value]), changed),
        Kind::AppendInTransaction => (then_get(&["APPEND", key, value]), second),
        Kind::Script(first, rest) => {
            let request = Request::redis(&["EVAL", &format!("{first}{rest}"), "1", key, value]);
            (
                request,
                if rest == APPEND {
                    |it| Seen::After(value_of(Some(it)))
                } else {
                    before
                },
            )
        }
        Kind::StoredScript => (
            Request::redis(&["EVALSHA", &sha1(SWAP), "1", key, value]),
            before,
        ),
        Kind::OnTag(text) => (
            Request::redis(&["EVAL", text, "2", key, &format!("{key}2"), value]),
            before,
        ),
        Kind::Beside | Kind::Look => (Request::redis(&["INCR", &key[1..]]), |_| Seen::Nothing),
    }
}

fn in_memcached(kind: Kind, key: &str, value: &str) -> Encoded {
    let changed = |it: &Reply| Seen::Changed(!it.to_string().contains("NOT_"));
    let store =
        |verb: &str| Request::memcached(&format!("{verb} {key} 0 0 {}\r\n{value}", value.len()));
    match kind {
        Kind::Set => (store("set"), |_| Seen::Nothing),
        Kind::Create => (store("add"), changed),
        Kind::Delete => (Request::memcached(&format!("delete {key}")), changed),
        Kind::Look => (Request::memcached(&format!("gat 0 {key}")), second),
        _ => (Request::memcached(&format!("get {key}")), second),
    }
}

fn in_http(kind: Kind, key: &str, value: &str) -> Encoded {
    fn is_ok(reply: &Reply) -> bool {
        reply.elements()[0] == Reply::Integer(200)
    }
    let read = |it: &Reply| {
        if is_ok(it) {
            second(it)
        } else {
            Seen::After(None)
        }
    };
    let request = |route, headers| Request::http(route, key, "", headers, value);
    match kind {
        Kind::Set => (request("PUT /v1/cache/{key}", ""), |_| Seen::Nothing),
        Kind::Create => (
            request("PUT /v1/cache/{key}", "If-None-Match: *\r\n"),
            |it| Seen::Changed(is_ok(it)),
        ),
        Kind::Append => (request("POST /v1/cache/{key}/append", ""), |_| {
            Seen::Nothing
        }),
        Kind::Look => (
            request(
                "GET /v1/cache/{key}",
                "X-Cache-Consistency: LINEARIZABLE\r\n",
            ),
            read,
        ),
        _ => (request("GET /v1/cache/{key}", ""), read),
    }
}

fn second(reply: &Reply) -> Seen {
    Seen::After(value_of(reply.elements().get(1)))
}

fn value_of(reply: Option<&Reply>) -> Option<String> {
    let Reply::Text(text) = reply? else {
        return None;
    };
    // Only the first token is padded.
    let (first, appended) = text.split_at(text.find('+').unwrap_or(text.len()));
    Some(first.split(PADDING).next()?.to_owned() + appended)
}

impl Step {
    fn is_at_one(&self) -> bool {
        matches!(self.kind, Kind::Get | Kind::GetInTransaction)
    }

    /// A script that reads several keys commits a record too. Its error does not tell of that, since nothing has changed.
    fn may_be_undecided(&self, reply: &Reply) -> bool {
        match self.kind {
            Kind::Beside | Kind::Get | Kind::GetInTransaction => false,
            Kind::OnTag(READ) => has_error(reply),
            _ => is_unknown(reply),
        }
    }
}

impl Law for Rivals {
    fn check(&self, clients: &[Client], weather: Weather, world: &mut World) -> Checked {
        let undecided = clients.iter().zip(&self.0).flat_map(|(client, steps)| {
            let is_undecided = |&at: &usize| steps[at].may_be_undecided(&client.replies[at]);
            ((0..steps.len()).filter(is_undecided)).map(|at| client.sent_at[at])
        });
        let undecidable_from = undecided.min().filter(|_| !world.keeps_quorums);
        for (client, steps) in clients.iter().zip(&self.0) {
            for at in 0..steps.len() {
                let is_undecidable =
                    undecidable_from.is_some_and(|it| it <= client.answered_at[at]);
                check_reply(&client.replies[at], steps, at, weather, is_undecidable)
                    .map_err(|it| it + &client.history(at))?;
            }
        }
        // A read at ONE may see a rival's write that is still in flight, or after a fault an old value.
        let trusts_reads = clients.len() == 1 && weather == Weather::Calm;
        let operations = clients.iter().zip(&self.0).map(|(client, steps)| {
            Vec::from_iter(steps.iter().enumerate().map(|(at, step)| Operation {
                write: step.write.clone(),
                seen: match &client.replies[at] {
                    reply
                        if has_error(reply)
                            || step.kind == Kind::Beside
                            || step.is_at_one() && !trusts_reads =>
                    {
                        Seen::Unknown
                    }
                    // Reads do not wait for the reads before them.
                    _ if step.kind == Kind::Look
                        && at > 0
                        && steps[at - 1].write == Write::Nothing =>
                    {
                        Seen::Unknown
                    }
                    reply => (step.tells)(reply),
                },
                began: client.sent_at[at],
                ended: client.answered_at[at],
            }))
        });
        search(&Vec::from_iter(operations)).map_err(|places| {
            let histories = clients
                .iter()
                .zip(places)
                .map(|(client, at)| client.history(at));
            format!(
                "no order explains these replies{}",
                String::from_iter(histories)
            )
        })
    }
}

/// Whether it says that a conditional write may have been made.
fn is_unknown(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.contains("may yet be") || text.starts_with("500 "))
        || reply.elements().iter().any(is_unknown)
}

fn check_reply(
    reply: &Reply,
    steps: &[Step],
    at: usize,
    weather: Weather,
    is_undecidable: bool,
) -> Checked {
    if has_error(reply) {
        return match weather.is_fault() {
            true if is_undecidable || !steps[at].is_at_one() => Ok(()),
            true => Err("a read at ONE failed, although an owner runs".into()),
            false => Err("a request failed without a fault".into()),
        };
    }
    let (Seen::Before(Some(value)) | Seen::After(Some(value))) = (steps[at].tells)(reply) else {
        return Ok(());
    };
    let is_seen = |step: &Step| value.contains(&step.token);
    if steps[at + 1..].iter().any(is_seen) {
        return Err("a request saw a later write of its connection".into());
    }
    let replaced = steps[..at]
        .iter()
        .rposition(|it| matches!(it.write, Write::Set(_) | Write::Delete));
    if weather == Weather::Calm && steps[..replaced.unwrap_or(0)].iter().any(is_seen) {
        return Err("a request saw a value that its connection had replaced".into());
    }
    Ok(())
}
