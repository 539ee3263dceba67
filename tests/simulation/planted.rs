//! The search for a seed that shows a planted fault.

use hypercache_data::mutation::{Mutation, plant};

use crate::history::Broken;

/// Where the search starts: a seed that has shown the fault. An outdated one only costs time.
/// `./perf/simulate found --nocapture` prints the current ones.
fn first_seed(fault: Mutation) -> u64 {
    match fault {
        Mutation::AdoptWhileSealed => 18,
        Mutation::AnswerUnproven | Mutation::NewerIsStored => 36,
        Mutation::AbortIsConsent | Mutation::FollowWall => 10,
        Mutation::ForgetOldRoster => 43,
        Mutation::LearnersVote | Mutation::RestampInNewView => 4,
        Mutation::LeaveAtOnce => 12,
        Mutation::CloseAtOnce => 3,
        Mutation::ForgetFirstRound => 65,
        Mutation::ForgetUnsettled => 6,
        Mutation::GiveUpMoveEarly => 58,
        Mutation::GrantFromLaterEpoch => 75,
        Mutation::KeepCopyPermits => 9,
        Mutation::PatchUnproven => 2,
        Mutation::RepeatUnknown => 14,
        Mutation::RunOnAnyBase => 41,
        Mutation::ServeWhileSealed => 3,
        Mutation::SkipJointStage => 51,
        Mutation::TrustRepairs => 19,
        _ => 0,
    }
}

/// Whether `run` fails with this fault on any seed below `seeds`.
pub fn is_found<T>(fault: Mutation, seeds: u64, run: impl Fn(u64) -> Result<T, Broken>) -> bool {
    let first = first_seed(fault);
    let mut order = std::iter::once(first).chain((0..seeds).filter(|&seed| seed != first));
    plant(Some(fault));
    let found = order.find_map(|seed| Some((seed, run(seed).err()?)));
    plant(None);
    let Some((seed, broken)) = found else {
        return false;
    };
    println!("{fault:?}: seed {seed}: {broken}");
    // CI may run this seed nowhere else.
    if let Err(broken) = run(seed) {
        panic!("seed {seed} also fails without {fault:?}: {broken}");
    }
    true
}
