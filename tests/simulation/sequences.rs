//! An operator runs sequences of operations on full pods in three zones, as the chart's examples install them.
//!
//! | law | what holds |
//! |---|---|
//! | keys | At most 5 % go, unless the wait ran out, the operator gave a pod up, or keys needed a new owner to take writes |
//! | writes | They return wherever they would without the wait, and whenever most installed pods run |
//! | truth | No lock is granted twice, and quorum reads see acknowledged writes |
//! | one cluster | No pod founds a second one, unless most pods start and no member answers them |
//! | old reads | A pod that reaches a majority serves no superseded value for longer than six heartbeats |
//! | verdict | It counts every failed request, is the same through all pods that reach a majority, and warns if no longer any zone could be lost |
//! | outcomes | Until a pod fails, a drain times out or only one pod runs, every write gets a definite answer and takes effect once |

mod clients;
mod excused;
mod install;
mod links;
mod operator;
mod verdict;

use hypercache_data::cluster::rng::Rng;
use hypercache_data::hash::Placement;

use crate::history::Broken;
use crate::world::HEARTBEAT_MS;
use crate::{GRACE_MS, seeds, setting};
use excused::Excused;
use install::{Install, RECOMMENDED, THREE_PODS};
use operator::Operation::{self, *};
use operator::{FULL_GRACE_MS, Operator};

/// Nine pods take longest, so they come up least.
const SIZES: [usize; 6] = [3, 3, 6, 6, 6, 9];
/// Below every timer; beyond a death and the window of a full stop; beyond hints and the fence.
const SHORT_PAUSES: [u64; 3] = [HEARTBEAT_MS / 2, 8 * HEARTBEAT_MS, 18 * HEARTBEAT_MS];
/// Beyond the grace period; beyond tombstones and marks.
const LONG_PAUSES: [u64; 2] = [2 * GRACE_MS, 3 * GRACE_MS];
const LONG: u64 = LONG_PAUSES[0];

/// An operation, and the pause after it.
type Step = (Operation, u64);

/// Plays the steps, and then has the absent pods return in turn. Says when writes have worked meanwhile.
fn play(operator: &mut Operator, steps: &[Step]) -> Result<Vec<Option<bool>>, Broken> {
    for &(operation, pause_ms) in steps {
        operator.apply(operation, pause_ms)?;
    }
    let mut writable = vec![operator.writes_return()?];
    while operator.has_outage() {
        operator.apply(Return, 0)?;
        writable.push(operator.writes_return()?);
    }
    Ok(writable)
}

fn check(seed: u64, install: Install, steps: &[Step], excused: &mut Excused) -> Result<(), Broken> {
    let mut operator = Operator::install(seed, install, FULL_GRACE_MS)?;
    let checked = play(&mut operator, steps).and_then(|writable| {
        operator.check_keys()?;
        if writable.contains(&Some(false)) {
            let without = play(&mut Operator::install(seed, install, 0)?, steps)?;
            if writable
                .iter()
                .zip(&without)
                .any(|(with, without)| (*with, *without) == (Some(false), Some(true)))
            {
                return Err("writes: they return only without the wait".into());
            }
        }
        Ok(())
    });
    excused.sequences += 1;
    excused.keys += usize::from(operator.may_lose_keys);
    excused.writes += usize::from(operator.may_lose_writes);
    if checked.is_err() && setting("HC_SIM_SEED").is_some() {
        eprintln!("{}", operator.world.describe());
    }
    checked.map_err(|broken| format!("{broken}; seed {seed}, {install:?}, {steps:?}"))
}

/// `recorded` says how many of the first sequences the laws may excuse.
fn check_all(recorded: Excused, sequences: impl Iterator<Item = (u64, Install, Vec<Step>)>) {
    let has_fixed_seeds = seeds(1).start == 0;
    let mut excused = Excused::default();
    let checked = sequences.map(|(seed, install, steps)| {
        let checked = check(seed, install, &steps, &mut excused);
        // Other seeds are other sequences.
        if has_fixed_seeds && checked.is_ok() {
            excused.assert_within(recorded);
        }
        checked
    });
    let broken = checked
        .filter_map(Result::err)
        .inspect(|it| println!("{it}"));
    let placement = Placement::chosen().name();
    assert_eq!(
        broken.count(),
        0,
        "replay one with HC_SIM_SEED and HC_SIM_PLACEMENT={placement}"
    );
    excused.print();
}

fn on_pod(pod: usize) -> [Operation; 7] {
    [Restart, Evict, Move, Crash, Reboot, Freeze, StartLate].map(|operation| operation(pod))
}

fn operations(pod: usize) -> Vec<Operation> {
    [
        &on_pod(pod)[..],
        &[LoseZone, RebootZone, CutZone, BreakLink, BreakOneWay].map(|operation| operation(pod)),
        &[
            RestartFirst(3),
            RebootFirst(2),
            ScaleOut,
            ScaleIn,
            AddPod,
            DrainAll,
        ],
    ]
    .concat()
}

/// Each pair after a short pause and after a long one, on a sample of the installs.
/// They are shuffled, so that any first few are a sample too.
fn pairs() -> Vec<(Install, Vec<Step>)> {
    let (mut pairs, mut rng) = (Vec::new(), Rng::new(0));
    for first in operations(2) {
        let on_any = operations(1)
            .into_iter()
            .chain([RebootZone(2)])
            .map(|it| (it, &SIZES[..]));
        for (second, sizes) in on_any.chain(on_pod(5).map(|it| (it, &SIZES[2..]))) {
            for pauses in [&SHORT_PAUSES[..], &LONG_PAUSES] {
                let steps = vec![
                    (first, pick(&mut rng, pauses)),
                    (second, any_pause(&mut rng)),
                ];
                pairs.push((Install::sample(&mut rng, sizes), steps));
            }
        }
    }
    rng.shuffle(&mut pairs);
    pairs
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len())]
}

fn any_pause(rng: &mut Rng) -> u64 {
    pick(rng, &[&SHORT_PAUSES[..], &LONG_PAUSES].concat())
}

/// `HC_SIM_FOREVER=1` runs all pairs. Higher seeds begin again with the first.
#[test]
#[ignore = "slow"]
fn pairs_keep_the_laws() {
    let pairs = pairs();
    let pair = |seed: u64| {
        let seed = seed % pairs.len() as u64;
        let (install, steps) = &pairs[seed as usize];
        (seed, *install, steps.clone())
    };
    let recorded = Excused {
        sequences: 150,
        keys: 48,
        writes: 31,
    };
    check_all(recorded, seeds(20).take(pairs.len()).map(pair));
}

#[test]
#[ignore = "slow"]
fn longer_sequences_keep_the_laws() {
    let recorded = Excused {
        sequences: 10,
        keys: 8,
        writes: 3,
    };
    check_all(
        recorded,
        seeds(10).map(|seed| {
            let mut rng = Rng::new(seed);
            let install = Install::sample(&mut rng, &SIZES);
            let steps = [(); 5].map(|()| {
                let choices = [
                    operations(rng.below(install.pods)),
                    vec![Return; 6],
                    vec![GiveUp],
                ]
                .concat();
                let pause_ms = match rng.below(30) {
                    0 => FULL_GRACE_MS + GRACE_MS,
                    _ => any_pause(&mut rng),
                };
                (pick(&mut rng, &choices), pause_ms)
            });
            (seed, install, steps.to_vec())
        }),
    );
}

#[test]
#[ignore = "slow"]
fn planned_sequences_keep_the_laws() {
    let recorded = Excused {
        sequences: 10,
        keys: 6,
        writes: 0,
    };
    check_all(
        recorded,
        seeds(10).map(|seed| {
            let mut rng = Rng::new(seed);
            let install = Install::sample(&mut rng, &[3, 6]);
            let steps = [(); 4].map(|()| {
                let pod = rng.below(install.pods);
                (
                    pick(
                        &mut rng,
                        &[Restart(pod), Evict(pod), Return, ScaleOut, ScaleIn, AddPod],
                    ),
                    any_pause(&mut rng),
                )
            });
            (seed, install, steps.to_vec())
        }),
    );
}

type Incident = (Install, &'static [Step]);

const SAVING: Install = RECOMMENDED.with_snapshots();
const GROWN: Install = Install {
    pods: 6,
    ..THREE_PODS
};

const WAKE: Incident = (SAVING, &[(Freeze(5), LONG)]);
const DEATH_BESIDE_ZONE: Incident = (SAVING, &[(LoseZone(2), LONG), (Crash(4), LONG)]);
const SLOW_STOP: Incident = (SAVING, &[(DrainAll, LONG_PAUSES[1])]);
const LATE_POD: Incident = (SAVING, &[(StartLate(5), LONG)]);
const OTHER_ZONE: Incident = (SAVING, &[(Move(5), LONG)]);
const SEEDS_RESTART: Incident = (GROWN, &[(RestartFirst(3), GRACE_MS)]);
/// The seeds return together, and so may meet before another pod calls one of them.
const SEEDS_RETURN: Incident = (
    Install {
        has_list: false,
        ..GROWN
    },
    &[
        (Evict(0), 0),
        (Evict(1), 0),
        (Evict(2), LONG),
        (Return, 0),
        (Return, 0),
        (Return, GRACE_MS),
    ],
);
const MOST_REBOOT: Incident = (GROWN, &[(RebootFirst(4), GRACE_MS)]);
const SEEDS_CUT_OFF: Incident = (
    Install {
        seeds_share_zone: true,
        ..GROWN
    },
    &[(CutZone(2), SHORT_PAUSES[0]), (RebootZone(2), GRACE_MS)],
);
const BROKEN_LINK: Incident = (THREE_PODS, &[(BreakLink(2), GRACE_MS)]);
const RESTART_BESIDE_LINK: Incident = (
    GROWN,
    &[(BreakLink(2), SHORT_PAUSES[1]), (Reboot(5), GRACE_MS)],
);
const TWO_ZONES: Incident = (THREE_PODS, &[(Move(2), GRACE_MS)]);

fn check_incidents(incidents: &[Incident]) {
    for seed in seeds(1) {
        check_all(
            Excused {
                sequences: 11,
                keys: 3,
                writes: 1,
            },
            incidents
                .iter()
                .map(|(install, steps)| (seed, *install, steps.to_vec())),
        );
    }
}

#[test]
#[ignore = "slow"]
fn common_incidents_keep_the_laws() {
    check_incidents(&[
        WAKE,
        DEATH_BESIDE_ZONE,
        SLOW_STOP,
        LATE_POD,
        OTHER_ZONE,
        SEEDS_RESTART,
        SEEDS_CUT_OFF,
        BROKEN_LINK,
        RESTART_BESIDE_LINK,
        TWO_ZONES,
        (
            THREE_PODS.with_snapshots(),
            &[(Crash(2), LONG), (Crash(1), LONG)],
        ),
    ]);
}

#[test]
#[ignore = "slow"]
fn seeds_without_a_list_return_to_their_cluster() {
    let (install, steps) = SEEDS_RETURN;
    for seed in seeds(5) {
        if let Err(broken) = check(seed, install, steps, &mut Excused::default()) {
            panic!("{broken}");
        }
    }
}

/// The pods of one zone still hear those of the other, and so find only some of them dead.
#[test]
#[ignore = "slow"]
fn a_mended_link_beside_a_lost_zone_costs_no_keys() {
    let install = Install { pods: 9, ..SAVING };
    let steps = [BreakOneWay(2), LoseZone(1)].map(|it| (it, SHORT_PAUSES[2]));
    for seed in seeds(10) {
        if let Err(broken) = check(710 + seed, install, &steps, &mut Excused::default()) {
            panic!("{broken}");
        }
    }
}

/// Each seed is one incident, so that a short run takes a sample.
#[test]
#[ignore = "slow"]
fn rarer_incidents_keep_the_laws() {
    let incidents: [Incident; 8] = [
        MOST_REBOOT,
        // Three pods are left with five seeds.
        (
            RECOMMENDED,
            &[
                (ScaleIn, LONG),
                (ScaleIn, LONG),
                (ScaleIn, LONG),
                (StartLate(1), LONG),
            ],
        ),
        (
            SAVING,
            &[(Evict(2), SHORT_PAUSES[1]), (ScaleOut, LONG_PAUSES[1])],
        ),
        (SAVING, &[(Crash(5), LONG), (AddPod, LONG)]),
        (SAVING, &[(ScaleOut, HEARTBEAT_MS / 2), (Crash(5), LONG)]),
        (SAVING, &[(Crash(5), FULL_GRACE_MS + GRACE_MS)]),
        (
            SAVING,
            &[(StartLate(2), SHORT_PAUSES[1]), (Restart(5), LONG)],
        ),
        (
            THREE_PODS.with_snapshots(),
            &[(Freeze(2), SHORT_PAUSES[1]), (StartLate(1), LONG_PAUSES[1])],
        ),
    ];
    let recorded = Excused {
        sequences: 8,
        keys: 4,
        writes: 2,
    };
    check_all(
        recorded,
        seeds(incidents.len() as u64).map(|seed| {
            let (install, steps) = incidents[seed as usize % incidents.len()];
            (seed, install, steps.to_vec())
        }),
    );
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_sequences_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![
        (Mutation::AwaitedVote, DEATH_BESIDE_ZONE),
        (Mutation::GiveUpInFullStop, SLOW_STOP),
        (Mutation::ForgetInFullStop, SLOW_STOP),
        (Mutation::GiveUpAtFounding, LATE_POD),
        (Mutation::ChangeZoneAtOnce, OTHER_ZONE),
        (Mutation::FoundBySeedsAlone, SEEDS_CUT_OFF),
        (Mutation::NoticeOnlyDirectly, BROKEN_LINK),
        (Mutation::OverlookBrokenLink, BROKEN_LINK),
        (Mutation::OverlookCriticalZone, TWO_ZONES),
    ];
    missed.retain(|&(fault, (install, steps))| {
        !crate::planted::is_found(fault, 5, |seed| {
            check(seed, install, steps, &mut Excused::default())
        })
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}
