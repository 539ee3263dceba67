//! Two releases get the same generated requests. Their replies, key events and counters of requests must be equal.
//!
//! Timing decides which requests of a pipeline share a round, and it differs between any two binaries. So the other
//! release gets its requests [apart](Pace::APART), and this one has to match it at every pace.

use std::collections::BTreeMap;
use std::path::Path;

use hypercache_perf::resp;

use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::kernel::{Clock, FileId, MILLISECOND};
use crate::laws::serial::{self, Releases};
use crate::shape::Shape;
use crate::wire::{Protocol, Reply, Request};
use crate::world::{Checked, World, address};

const ROUNDS: usize = 24;

/// Cores publish their counters within this time.
const SETTLING: u64 = 300 * MILLISECOND;

/// Hits and misses are left out, because 0.12.0 counts them by another rule.
const COUNTERS: [&str; 6] = [
    "requests_total",
    "command_requests_total",
    "command_errors_total",
    "command_refused_total",
    "sets_total",
    "removes_total",
];

/// Parts of the errors for what the changelog says works now.
const LIFTED: [&str; 2] = [
    "a script may neither list keys",
    "a script cannot copy to another database",
];

struct Round {
    /// The generated requests, and the reads of their final values.
    clients: [Client; 2],
    /// Whether the cluster has answered as a single node of its release does. If not, the next release has to differ.
    is_serial: bool,
    events: BTreeMap<String, usize>,
    counted: [usize; COUNTERS.len()],
}

/// Returns how many requests were compared.
pub fn compare(seed: u64, program: &Path, release: &Path, clock: &Clock) -> Checked<usize> {
    let mut requests = 0;
    for (new, old) in
        play(seed, program, None, clock)?
            .iter()
            .zip(play(seed, release, Some(Pace::APART), clock)?)
    {
        if !old.is_serial && new.is_serial {
            println!("seed {seed}: a wrong answer of the release is corrected");
            continue;
        }
        let refuses = |it: &Reply| LIFTED.iter().any(|text| it.to_string().contains(text));
        if old.clients[0].replies.iter().any(refuses) {
            println!("seed {seed}: a refusal of the release is lifted");
            continue;
        }
        for (client, reference) in new.clients.iter().zip(&old.clients) {
            serial::compare(client, reference, Releases::Two)?;
            requests += client.replies.len();
        }
        let differs = |event: &&String| new.events.get(*event) != old.events.get(*event);
        if let Some(event) = new.events.keys().chain(old.events.keys()).find(differs) {
            return Err(format!(
                "{event} came {:?} times, and from the release {:?}",
                new.events.get(event),
                old.events.get(event)
            ));
        }
        for (name, (counted, expected)) in COUNTERS
            .into_iter()
            .zip(new.counted.into_iter().zip(old.counted))
        {
            // A transaction writes each of its keys once, and takes in more requests than in 0.12.0.
            let may_be_less = matches!(name, "sets_total" | "removes_total");
            if counted > expected || counted < expected && !may_be_less {
                return Err(format!(
                    "{name} has grown by {counted}, and in the release by {expected}{}",
                    new.clients[0].history(10)
                ));
            }
        }
    }
    Ok(requests)
}

/// Without a `pace`, the seed chooses one for each round.
fn play(seed: u64, program: &Path, pace: Option<Pace>, clock: &Clock) -> Checked<Vec<Round>> {
    let mut dice = Dice::new(seed);
    let (shape, world) = (
        Shape::of(seed, &mut dice),
        &mut World::new(clock, dice.fork()),
    );
    let settings = [
        shape.settings(),
        vec![("REDIS_KEY_EVENTS", "Kg$lshz".into())],
    ]
    .concat();
    world.add_cluster(&vec![program; shape.pods], &settings);
    world.add_cluster(&[program], &settings);
    world.wait_until_ready(0..shape.pods + 1)?;
    world.kernel.noise.delay = shape.noise.delay;
    let subscriber = world
        .kernel
        .dial(usize::MAX, address(0, Protocol::Redis.port()), usize::MAX)
        .unwrap();
    world
        .kernel
        .send(subscriber, &Request::redis(&["PSUBSCRIBE", "__key*"]).bytes)
        .unwrap();
    let mut before = counters(world, shape.pods)?;
    let round = |number: usize| {
        let (mut client, keys) =
            serial::client(&mut dice, &format!("k{number}."), number % shape.pods);
        if dice.one_in(3) {
            client.pace = Pace::ONE_BY_ONE;
        }
        client.pace = pace.unwrap_or(client.pace);
        let clients = [
            world.serve(client)?,
            world.one_by_one(0, serial::final_reads(&keys))?,
        ];
        let mut is_serial = true;
        for client in &clients {
            is_serial &= serial::compare(
                client,
                &world.one_by_one(shape.pods, client.requests.clone())?,
                Releases::One,
            )
            .is_ok();
        }
        let after = counters(world, shape.pods)?;
        let counted = std::array::from_fn(|at| after[at] - before[at]);
        before = after;
        Ok(Round {
            clients,
            is_serial,
            events: events(world, subscriber),
            counted,
        })
    };
    let rounds: Vec<_> = (0..ROUNDS).map(round).collect::<Checked<_>>()?;
    assert!(
        rounds[1..].iter().any(|it| !it.events.is_empty()),
        "no key event came"
    );
    Ok(rounds)
}

fn counters(world: &mut World, pods: usize) -> Checked<[usize; COUNTERS.len()]> {
    world.pause(SETTLING);
    let metrics: Vec<_> = (0..pods)
        .map(|pod| world.metrics(pod))
        .collect::<Checked<_>>()?;
    Ok(COUNTERS.map(|name| metrics.iter().filter_map(|it| it.get(name)).sum()))
}

/// How often each message has come.
fn events(world: &mut World, subscriber: FileId) -> BTreeMap<String, usize> {
    let (bytes, mut at, mut events) = (
        world
            .kernel
            .receive(subscriber, usize::MAX)
            .unwrap_or_default(),
        0,
        BTreeMap::new(),
    );
    while let Some((message, length)) = resp::parse(&bytes[at..]).unwrap() {
        *events.entry(message.to_string()).or_default() += 1;
        at += length;
    }
    events
}
