//! A read of several keys sees them at one moment, in every protocol, and never a later write of its connection.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::{Law, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::wire::{Reply, Request, has_error};
use crate::world::{Checked, World};

pub const WRITES: usize = 12;
const READS: usize = 40;

#[derive(Clone, Copy, Debug)]
enum Seen {
    /// The three keys of an MSET have the same number.
    Together,
    /// The second key is written after the first, with the same number.
    InTurn,
    /// One item moves between two keys, so they never have two. Once they have one, that stays.
    Moved,
    /// The last key has what the connection has written before, beside two keys of an MSET.
    Own(usize),
    Nothing,
}

/// By client and request.
struct Moments(Vec<Vec<Seen>>);

pub fn value(number: usize) -> String {
    format!("@{number}@")
}

pub fn scene(dice: &mut Dice, name: &str, pods: &[usize]) -> Scene {
    let keys = ["a", "b", "c", "own"].map(|it| format!("{name}{it}"));
    let [a, b, c, own] = keys.each_ref().map(String::as_str);
    let mset = |it| Request::redis(&["MSET", a, &value(it), b, &value(it), c, &value(it)]);
    let in_each_protocol = |keys: &[&str]| {
        let body = json!({ "keys": keys }).to_string();
        // A node counts each key as a request.
        let get = Request {
            rows: vec!["get".to_owned(); keys.len()],
            ..Request::memcached(&format!("get {}", keys.join(" ")))
        };
        vec![
            Request::redis(&[&["MGET"], keys].concat()),
            get,
            Request::http("POST /v1/cache/batch/get", "", "", "", &body),
        ]
    };
    let there_and_back = |first: &[&str], command: &str, rest: &[&str]| {
        let step = |keys: [&str; 2]| Request::redis(&[&[command], &keys[..], rest].concat());
        let steps = [[a, b], [b, a]].into_iter().cycle().take(WRITES).map(step);
        Vec::from_iter([Request::redis(first)].into_iter().chain(steps))
    };
    let (seen, writes, reads): (_, Vec<_>, _) = match dice.below(5) {
        0 | 1 => (
            Seen::Together,
            (1..=WRITES).map(mset).collect(),
            in_each_protocol(&[a, b, c]),
        ),
        2 => {
            let both = |it| [a, b].map(|key| Request::redis(&["SET", key, &value(it)]));
            let writes = (1..=WRITES).flat_map(both).collect();
            (Seen::InTurn, writes, in_each_protocol(&[a, b]))
        }
        3 => (
            Seen::Moved,
            there_and_back(&["SET", a, "x"], "RENAME", &[]),
            vec![Request::redis(&["EXISTS", a, b])],
        ),
        _ => (
            Seen::Moved,
            there_and_back(&["SADD", a, "x"], "SMOVE", &["x"]),
            vec![Request::redis(&["SUNION", a, b])],
        ),
    };
    let mut laws = vec![vec![Seen::Nothing; writes.len()]];
    let mut clients = vec![Client::new(dice.pick(pods), writes, Pace::ONE_BY_ONE)];
    for _ in 0..2 {
        let (requests, pod) = (vec![dice.pick(&reads); READS], dice.pick(pods));
        let depth = dice.pick(&[1, 1, 4]);
        let pace = Pace::any(dice);
        clients.push(Client::new(pod, requests, Pace { depth, ..pace }));
        laws.push(vec![seen; READS]);
    }
    if matches!(seen, Seen::Together) {
        let round = |it| {
            let set = Request::redis(&["SET", own, &value(it + 1)]);
            let mget = Request::redis(&["MGET", a, b, own]);
            [(mget, Seen::Own(it)), (set, Seen::Nothing)]
        };
        let (requests, seen) = (0..WRITES).flat_map(round).unzip();
        clients.push(Client::new(dice.pick(pods), requests, Pace::any(dice)));
        laws.push(seen);
    }
    (clients, Box::new(Moments(laws)))
}

/// Those of the keys that exist.
pub fn numbers(reply: &Reply) -> Vec<usize> {
    // An HTTP batch encodes its values.
    let decode = |text: String, it: String| text.replace(&BASE64_STANDARD.encode(&it), &it);
    let text = (1..=WRITES).map(value).fold(format!("{reply:?}"), decode);
    let between = text.split('@').skip(1).step_by(2);
    between.map(|it| it.parse().unwrap()).collect()
}

impl Law for Moments {
    fn check(&self, clients: &[Client], _: Weather, _: &mut World) -> Checked {
        let created_at = clients[0].answered_at[0];
        for (client, laws) in clients.iter().zip(&self.0) {
            for (at, (reply, seen)) in client.replies.iter().zip(laws).enumerate() {
                let is_created = client.sent_at[at] > created_at;
                let holds = match (*seen, &numbers(reply)[..]) {
                    _ if has_error(reply) => false,
                    (Seen::Nothing, _) => true,
                    (Seen::Moved, _) => {
                        let count = reply.number().unwrap_or(reply.elements().len() as i64);
                        count == 1 || count == 0 && !is_created
                    }
                    (Seen::Together | Seen::InTurn | Seen::Own(0), []) => !is_created,
                    (Seen::Together, [a, b, c]) => a == b && b == c,
                    (Seen::InTurn, [1]) => true,
                    (Seen::InTurn, [a, b]) => a == b || *a == b + 1,
                    (Seen::Own(0), [a, b]) => a == b,
                    (Seen::Own(written), [own]) => written == *own && !is_created,
                    (Seen::Own(written), [a, b, own]) => a == b && written == *own,
                    _ => false,
                };
                if !holds {
                    let history = client.history(at);
                    return Err(format!("a read has not seen one moment: {seen:?}{history}"));
                }
            }
        }
        Ok(())
    }
}
