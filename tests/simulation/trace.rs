//! Prints what nodes send each other, under `HC_SIM_TRACE=1`.

use std::sync::LazyLock;

use hypercache_data::cluster::message::{self, Answer, Frames, PeerOp};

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
