//! Once its clients have gone, a pod has returned every budget, and has counted each request and each error once.

use std::ops::Range;

use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::generate::Generator;
use crate::wire::{Protocol, Reply, Request};
use crate::world::{Checked, World};

const EMPTY_AT_REST: [&str; 4] = [
    "connections_open",
    "buffered_bytes",
    "dist_operations_in_flight",
    "mailbox_depth",
];

pub fn check(world: &mut World, pod: usize) -> Checked {
    let metrics = world.metrics(pod)?;
    if let Some(name) = EMPTY_AT_REST.into_iter().find(|&it| metrics[it] != 0) {
        return Err(format!(
            "pod {pod} is left with {name} at {}",
            metrics[name]
        ));
    }
    // Each of two cores keeps up to two chunks of the budget.
    let (taken, chunk) = (
        metrics["buffer_taken_bytes"],
        (metrics["buffer_limit_bytes"] / 256).min(256 << 10),
    );
    if taken > 4 * chunk || taken % chunk != 0 {
        return Err(format!(
            "pod {pod} has not returned {taken} bytes of its buffers"
        ));
    }
    let sent = world.pods[pod].answered..=world.pods[pod].answered + world.pods[pod].abandoned;
    match metrics.get("command_requests_total").unwrap_or(&0) {
        counted if sent.contains(counted) => Ok(()),
        counted => Err(format!(
            "pod {pod} has counted {counted} requests, but was sent {sent:?}"
        )),
    }
}

/// On a new cluster: each of a key's three owners counts all writes of a pipeline, also those that shared a round.
/// One whose value has expired already counts as a delete.
pub fn check_writes(world: &mut World, pods: Range<usize>, dice: &mut Dice) -> Checked {
    let kinds = [
        &["SET", "k", "1"][..],
        &["INCR", "k"],
        &["SET", "k", "1", "PXAT", "1"],
        &["INCR", "k"],
        &["GET", "k"],
        &["DEL", "k"],
    ]
    .map(Request::redis);
    let requests = kinds.into_iter().cycle().take(60).collect();
    world.serve(Client::new(dice.below(pods.end), requests, Pace::any(dice)))?;
    world.wait_until(|world| {
        let counts = pods.clone().map(|pod| {
            world
                .metrics(pod)
                .map(|it| (it["sets_total"], it["removes_total"]))
        });
        let mut counts: Vec<_> = counts.collect::<Checked<_>>()?;
        counts.retain(|&it| it != (0, 0));
        (counts == [(30, 20); 3]).then_some(()).ok_or(format!(
            "of 30 writes and 20 deletes, the owners count {counts:?}"
        ))
    })
}

/// On a quiet cluster: a pod counts each error that a Redis client reads, also among the replies of a transaction.
pub fn check_errors(world: &mut World, pod: usize, dice: &mut Dice) -> Checked {
    let counted = |world: &mut World| -> Checked<usize> {
        Ok(*world
            .metrics(pod)?
            .get("command_errors_total")
            .unwrap_or(&0))
    };
    let errors = |(request, reply): (&Request, &Reply)| match reply {
        Reply::Array(replies) if request.rows == ["EXEC"] => replies
            .iter()
            .filter(|it| matches!(it, Reply::Error(_)))
            .count(),
        _ => usize::from(matches!(reply, Reply::Error(_))),
    };
    let before = counted(world)?;
    let mut generator = Generator::new(dice.fork(), "errors.");
    let requests = generator.requests(Protocol::Redis, 90);
    let commands = requests.iter().flat_map(Request::commands).collect();
    let client = world.serve(Client::new(pod, commands, Pace::any(dice)))?;
    let read: usize = client
        .requests
        .iter()
        .zip(&client.replies)
        .map(errors)
        .sum();
    world.wait_until(|world| match counted(world)? - before {
        counted if counted == read => Ok(()),
        counted => Err(format!(
            "pod {pod} has counted {counted} of {read} errors{}",
            client.history(client.requests.len())
        )),
    })
}
