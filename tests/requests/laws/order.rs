//! A pipeline writes data, and then a flag. Whoever sees the flag also sees the data, in every protocol.

use super::moments::{WRITES, numbers, value};
use super::{Law, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::wire::{Request, has_error};
use crate::world::{Checked, World};

const READS: usize = 30;
const STORE: &str = "return redis.call('set',KEYS[1],ARGV[1])";
const STORE_TWO: &str = "redis.call('incr',KEYS[2]) return redis.call('set',KEYS[1],ARGV[1])";
const READ_TWO: &str = "return {redis.call('get',KEYS[1]),redis.call('get',KEYS[2])}";

/// For each reader, how many replies show a flag and then its data.
struct FlagsFollowData(Vec<usize>);

/// Reads are not ordered while buffers are scarce.
pub fn scene(dice: &mut Dice, name: &str, pods: &[usize], has_scarce_buffers: bool) -> Scene {
    let keys = ["data", "flag", "other", "count"].map(|it| format!("{name}{it}"));
    let [data, flag, other, count] = keys.each_ref().map(String::as_str);
    let write = |(protocol, kind): (usize, usize), key: &str, value: &str| match (protocol, kind) {
        (0, _) => Request::memcached(&format!("set {key} 0 0 {}\r\n{value}", value.len())),
        (1, _) => Request::http("PUT /v1/cache/{key}", key, "", "", value),
        (_, 0) => Request::redis(&["SET", key, value]),
        (_, 1) => Request::redis(&["GETSET", key, value]),
        (_, 2) => Request::redis(&["EVAL", STORE, "1", key, value]),
        (_, 3) => Request::redis(&["MSET", other, "1", key, value]),
        (_, 4) => Request::redis(&["EVAL", STORE_TWO, "2", key, count, value]),
        _ => Request::transaction([
            Request::redis(&["INCR", count]),
            Request::redis(&["SET", key, value]),
        ]),
    };
    let (protocol, kinds) = (dice.below(6), [dice.below(6), dice.below(6)]);
    let round = |number| {
        [(data, kinds[0]), (flag, kinds[1])]
            .map(|(key, kind)| write((protocol, kind), key, &value(number)))
    };
    let pace = |dice: &mut Dice| Pace {
        dawdles: false,
        ..Pace::any(dice)
    };
    let writes = (1..=WRITES).flat_map(round).collect();
    let mut clients = vec![Client::new(dice.pick(pods), writes, pace(dice))];
    let mut lengths = Vec::new();
    for _ in 0..2 {
        let get = |key: &str| Request::redis(&["GET", key]);
        let reads = dice.pick(&[
            vec![get(flag), get(data)],
            vec![get(flag), get(data)],
            vec![get(flag), Request::redis(&["MGET", data, data])],
            Vec::from([flag, data].map(|key| Request::memcached(&format!("get {key}")))),
            Vec::from(
                [flag, data].map(|key| Request::http("GET /v1/cache/{key}", key, "", "", "")),
            ),
            vec![Request::redis(&["MGET", flag, data])],
            vec![Request::redis(&["EVAL", READ_TWO, "2", flag, data])],
            vec![Request::transaction([get(flag), get(data)])],
        ]);
        let pace = match has_scarce_buffers || dice.one_in(2) {
            true => Pace::ONE_BY_ONE,
            false => pace(dice),
        };
        lengths.push(reads.len());
        let requests = reads.iter().cycle().take(READS * reads.len()).cloned();
        clients.push(Client::new(dice.pick(pods), requests.collect(), pace));
    }
    (clients, Box::new(FlagsFollowData(lengths)))
}

impl Law for FlagsFollowData {
    fn check(&self, clients: &[Client], weather: Weather, _: &mut World) -> Checked {
        for client in clients {
            if let Some(at) = client.replies.iter().position(has_error) {
                let history = client.history(at);
                return Err(format!("a request failed without a fault{history}"));
            }
        }
        for (reader, &length) in clients[1..].iter().zip(&self.0) {
            for (round, replies) in reader.replies.chunks(length).enumerate() {
                let is_ordered = match replies {
                    [flag, data] => numbers(flag).first() <= numbers(data).first(),
                    both => numbers(&both[0]).is_sorted(),
                };
                if !is_ordered && weather == Weather::Calm {
                    let history = reader.history((round + 1) * length - 1);
                    let writes = clients[0].history(clients[0].requests.len());
                    return Err(format!("a flag was seen before its data{history}{writes}"));
                }
            }
        }
        Ok(())
    }
}
