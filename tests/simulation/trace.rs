//! Prints what nodes send each other under `HC_SIM_TRACE=1`, and what pods think of each other under `HC_SIM_MEMBERS=1`.

use std::sync::LazyLock;

use hypercache_data::cluster::message::{self, Answer, Frames, PeerOp};

use crate::world::World;

static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os("HC_SIM_TRACE").is_some());

/// Prints each operation of a frame that has been served, with its answer.
pub fn frame(now: u64, (from, to): (usize, usize), frame: &[u8], answers: &[u8]) {
    if !*IS_ON {
        return;
    }
    let (_, answers) = message::answers(answers).unwrap();
    for (op, answer) in Frames::new(frame).unwrap().zip(answers) {
        let (op, answer) = (PeerOp::decode(op.unwrap()), Answer::decode(answer.unwrap()));
        println!("{now} {from}>{to} {op:?} => {answer:?}");
    }
}

/// Prints a line with each running pod: the first letters of its members' states, its stage, and the size of the roster that it reads from.
pub fn members(world: &World) {
    if crate::setting("HC_SIM_MEMBERS").is_none() {
        return;
    }
    let pods = world.up().map(|pod| {
        let membership = &world.nodes[pod].membership;
        let states = membership
            .members()
            .map(|it| format!("{:?}", it.state).remove(0));
        let situation = membership.situation();
        let (stage, size) = (situation.stage(), situation.reading().members().len());
        format!(" | {pod} {} {stage:?} {size}", String::from_iter(states))
    });
    println!("{}{}", world.now, String::from_iter(pods));
}
