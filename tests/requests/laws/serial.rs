//! Without rivals, replies and final values equal those of the same requests, sent one by one to a single node.

use super::{Law, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::generate::Generator;
use crate::wire::{Match, Protocol, Reply, Request, abridged};
use crate::world::{Checked, World};

/// Which releases answer.
#[derive(Clone, Copy, PartialEq)]
pub enum Releases {
    One,
    /// Only the codes of their errors have to agree, and only what both can do is asked.
    Two,
}

struct Serial {
    keys: Vec<String>,
    reference: usize,
    releases: Releases,
}

pub fn scene(
    dice: &mut Dice,
    name: &str,
    pod: usize,
    reference: usize,
    releases: Releases,
) -> Scene {
    let (mut client, keys) = client(dice, name, pod);
    client.pace.leaves = dice.one_in(12);
    (
        vec![client],
        Box::new(Serial {
            keys,
            reference,
            releases,
        }),
    )
}

/// A connection with generated requests, and its keys.
pub fn client(dice: &mut Dice, name: &str, pod: usize) -> (Client, Vec<String>) {
    use Protocol::{Binary, Http, Memcached, Redis};
    let mut generator = Generator::new(dice.fork(), name);
    let protocol = dice.pick(&[
        Redis, Redis, Redis, Redis, Redis, Redis, Memcached, Memcached, Binary, Http, Http,
    ]);
    let requests = generator.requests(protocol, dice.pick(&[10, 30, 30, 90]));
    (Client::new(pod, requests, Pace::any(dice)), generator.keys)
}

pub fn final_reads(keys: &[String]) -> Vec<Request> {
    let reads = |key: &String| {
        [
            Request::redis(&["DUMP", key]),
            Request::redis(&["PTTL", key]).matching(Match::ButForTime),
        ]
    };
    keys.iter().flat_map(reads).collect()
}

impl Law for Serial {
    fn check(&self, clients: &[Client], weather: Weather, world: &mut World) -> Checked {
        let client = &clients[0];
        // Only the rivals' model can follow a write whose outcome is unknown. And a pod that restarts fails requests at ALL.
        let needs_all = |it: &Request| String::from_utf8_lossy(&it.bytes).contains(": ALL");
        if weather.is_fault()
            || weather == Weather::Rollout && client.requests.iter().any(needs_all)
        {
            return Ok(());
        }
        compare(
            client,
            &world.one_by_one(self.reference, client.requests.clone())?,
            self.releases,
        )?;
        if client.pace.leaves {
            return Ok(());
        }
        let [found, expected] =
            [client.pod, self.reference].map(|pod| world.one_by_one(pod, final_reads(&self.keys)));
        compare(&found?, &expected?, self.releases)
            .map_err(|it| it + &client.history(client.requests.len()))
    }
}

pub fn compare(client: &Client, reference: &Client, releases: Releases) -> Checked {
    match (0..client.replies.len()).find(|&at| {
        !agree(
            &client.replies[at],
            &reference.replies[at],
            client.requests[at].matches,
            releases,
        )
    }) {
        Some(at) => Err(format!(
            "the reference replies {}{}",
            abridged(&reference.replies[at].to_string()),
            client.history(at)
        )),
        None => Ok(()),
    }
}

fn agree(one: &Reply, other: &Reply, matches: Match, releases: Releases) -> bool {
    match (one, other, matches) {
        (Reply::Error(one), Reply::Error(other), _) if releases == Releases::Two => {
            one.split(' ').next() == other.split(' ').next()
        }
        (Reply::Error(_), ..) | (_, Reply::Error(_), _) => one == other,
        (.., Match::InSuccess) => true,
        (Reply::Array(one), Reply::Array(other), _) => {
            one.len() == other.len()
                && one
                    .iter()
                    .zip(other)
                    .all(|it| agree(it.0, it.1, matches, releases))
        }
        // Seconds or milliseconds. Different TTLs are a thousand seconds apart.
        (Reply::Integer(one @ 1_000_000..), Reply::Integer(other), Match::ButForTime) => {
            one.abs_diff(*other) < if *one < 1_900_000_000 { 100 } else { 100_000 }
        }
        _ => one == other,
    }
}
