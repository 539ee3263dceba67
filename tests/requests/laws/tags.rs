//! Scripts and transactions add to two counters of a hash tag together, while others only read them. Every reply has
//! both counts, which must be equal, and in the order of real time and of each connection. Under hash placement,
//! the two have different owners.

use super::{Law, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::kernel::MILLISECOND;
use crate::wire::{Reply, Request, has_error};
use crate::world::{Checked, World};

const ADD: &str = "return {redis.call('incr',KEYS[1]),redis.call('hincrby',KEYS[2],'n',1)}";
const READ: &str = "return {redis.call('get',KEYS[1]),redis.call('hget',KEYS[2],'n')}";
/// A hash of this size stays with its owners, which then run the scripts.
const LARGE_BYTES: usize = 20 << 10;

/// By client and request: whether it adds.
struct Tags(Vec<Vec<bool>>);

pub fn scene(dice: &mut Dice, name: &str, pods: &[usize]) -> Scene {
    let (string, hash) = (&*format!("{{{name}}}a"), &*format!("{{{name}}}b"));
    let script =
        |text: &str, argument: &str| Request::redis(&["EVAL", text, "2", string, hash, argument]);
    let transaction = |commands: [&[&str]; 2]| Request::transaction(commands.map(Request::redis));
    let either = format!("if ARGV[1]=='add' then {ADD} end {READ}");
    let padding = "x".repeat(dice.pick(&[1, LARGE_BYTES]));
    let writes = [
        script(
            &format!("redis.call('hset',KEYS[2],'p',ARGV[1]) {ADD}"),
            &padding,
        ),
        script(&either, "add"),
        transaction([&["INCR", string], &["HINCRBY", hash, "n", "1"]]),
    ];
    let reads = [
        script(READ, ""),
        script(&either, "read"),
        transaction([&["GET", string], &["HGET", hash, "n"]]),
    ];
    let reads = dice.some(2, &reads);
    // A writer, a client that seldom writes, and two readers.
    let adds = [(4, 1000), (20, 150), (20, 0), (20, 0)]
        .map(|(count, share)| Vec::from_iter((0..count).map(|_| dice.permille(share))));
    let clients = adds.iter().zip(pods.iter().cycle()).map(|(adds, &pod)| {
        let requests = adds
            .iter()
            .map(|&adds| dice.pick(if adds { &writes[..] } else { &reads }));
        let requests = requests.collect();
        let pace = match adds.contains(&false) {
            true => Pace {
                depth: dice.pick(&[1, 1, 4]),
                ..Pace::any(dice)
            },
            false => Pace {
                gap: 30 * MILLISECOND,
                ..Pace::ONE_BY_ONE
            },
        };
        Client::new(pod, requests, pace)
    });
    (clients.collect(), Box::new(Tags(adds.into())))
}

/// `None` unless both counts are equal.
fn count_of(reply: &Reply) -> Option<i64> {
    let count = |it: &Reply| {
        if *it == Reply::Null {
            Some(0)
        } else {
            it.number()
        }
    };
    match reply.elements() {
        [one, other] => count(one).filter(|&it| Some(it) == count(other)),
        _ => None,
    }
}

impl Law for Tags {
    fn check(&self, clients: &[Client], weather: Weather, _: &mut World) -> Checked {
        let all = || {
            let clients = clients.iter().zip(&self.0);
            clients.flat_map(|(client, adds)| {
                adds.iter()
                    .enumerate()
                    .map(move |(at, &adds)| (client, at, adds))
            })
        };
        for (client, at, adds) in all() {
            let broken = |what: &str| format!("{what}{}", client.history(at));
            match has_error(&client.replies[at]) {
                true if weather.is_fault() => continue,
                true => return Err(broken("a request failed without a fault")),
                false => {}
            }
            let count = count_of(&client.replies[at])
                .ok_or_else(|| broken("a request saw a part of a write"))?;
            let begun = all().filter(|it| it.2 && it.0.sent_at[it.1] <= client.answered_at[at]);
            if count > begun.count() as i64 {
                return Err(broken("a write has counted twice"));
            }
            for (other, place, also_adds) in all() {
                let is_own = std::ptr::eq(client, other);
                let is_earlier = other.answered_at[place] < client.sent_at[at]
                    || is_own && place < at && (adds || also_adds);
                let is_rival = adds && also_adds && !is_own;
                let is_missed = |seen| {
                    is_earlier && count < seen + i64::from(adds) || is_rival && count == seen
                };
                if count_of(&other.replies[place]).is_some_and(is_missed) {
                    return Err(broken("a request on a hash tag has missed a write")
                        + &other.history(place));
                }
            }
        }
        Ok(())
    }
}
