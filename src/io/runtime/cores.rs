//! How many cores to run, on which CPUs, and whether to pin them.
//!
//! [`read_facts`] inspects the machine, and the pure function [`plan`] decides. Cores are pinned
//! only if the CPUs in the affinity mask are exclusive. Pinning to a shared CPU hurts much more
//! than not pinning, so exclusivity needs evidence.
//!
//! With the static CPU manager policy, the kubelet gives a Guaranteed container exactly as many
//! CPUs as its limit, and always reserves some others. From inside a container, a shared pool of
//! the same size looks identical. The quota distinguishes them: since 1.33 the kubelet enforces it
//! only in the shared pool.
//!
//! Without a limit the mask is assumed to be exclusive, as on bare metal. A shared pool of the
//! right size also passes if the kubelet enforces no quotas. Sharing shows up later, when the pool
//! changes size or other processes use it ([`super::Neighbours`]). The main thread checks
//! periodically and then unpins the cores ([`CorePlan::unpinned`]).
//!
//! Busy polling takes more evidence than pinning, because it takes the CPU from others. Unless the
//! settings ask for it, cores poll only on CPUs that match a limit, and under no quota that polling
//! could use up.
//!
//! A plan has 1 to [`CORES_MAX`] cores. The affinity mask must be readable; any other unreadable
//! input is treated as absent.

use std::fmt;
use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::thread::JoinHandle;
use std::time::Duration;

use core_affinity::CoreId;

use super::cgroup;

pub const CORES_MAX: usize = 1024;

/// How close a limit must be to the number of CPUs to be equal to it.
const LIMIT_TOLERANCE_CORES: f64 = 0.01;

/// How long cores poll by default. When 5,000 requests a second reach eight cores at random, a core
/// waits 1.6 ms on average, and longer than this for one request in 500.
const BUSY_POLL_AUTO: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct CoreFacts {
    /// The CPUs this process may run on (`sched_getaffinity`).
    pub mask: Vec<usize>,
    /// The CPUs its cgroup may run on (`cpuset.cpus.effective`), if readable.
    pub cpuset_effective: Option<Vec<usize>>,
    /// How many CPUs the machine has, if readable.
    pub machine_cpus: Option<usize>,
    /// The lowest CPU quota of its cgroup and the ancestors, in CPUs.
    pub quota_cores: Option<f64>,
    /// How many CPUs an orchestrator says this process may use. Where no quota is enforced, nothing
    /// else tells a share of a pool from CPUs of its own.
    pub cpu_limit: Option<f64>,
    pub override_cores: Option<usize>,
    /// Whether the settings say that the CPUs are shared.
    pub never_pin: bool,
    /// Whether to refuse to run on shared CPUs.
    pub exclusive_required: bool,
    /// How long pinned cores are to poll, if the settings say so.
    pub busy_poll: Option<Duration>,
}

/// Reads what the machine tells. What the settings say is left empty.
pub fn read_facts() -> io::Result<CoreFacts> {
    Ok(CoreFacts {
        mask: affinity_mask()?,
        cpuset_effective: cgroup::cpuset_effective(&cgroup::real_files),
        machine_cpus: cgroup::machine_cpus(&cgroup::real_files),
        quota_cores: quota_cores(),
        ..CoreFacts::default()
    })
}

/// See [`CoreFacts::quota_cores`].
pub fn quota_cores() -> Option<f64> {
    cgroup::quota_cores(&cgroup::real_files)
}

impl CoreFacts {
    /// How many CPUs may be used at once.
    fn limit_cores(&self) -> Option<f64> {
        let limits = self.quota_cores.into_iter().chain(self.cpu_limit);
        limits.reduce(f64::min)
    }

    /// Whose the counted CPUs are.
    fn ownership(&self, cpus: usize) -> Ownership {
        if self.never_pin {
            return Ownership::SharedAsTold;
        }
        let Some(limit_cores) = self.limit_cores() else {
            return Ownership::NoLimit;
        };
        let beyond = limit_cores - cpus as f64;
        if beyond < -LIMIT_TOLERANCE_CORES {
            Ownership::LimitBelow { limit_cores }
        } else if beyond > LIMIT_TOLERANCE_CORES {
            Ownership::LimitAbove { limit_cores }
        } else if self.machine_cpus == Some(cpus) {
            Ownership::WholeMachine
        } else if self.quota_cores.is_none() {
            Ownership::Exclusive
        } else if self.exclusive_required {
            Ownership::ExclusiveAsTold
        } else {
            Ownership::Quota
        }
    }

    fn busy_poll(&self, reason: PlanReason) -> Duration {
        let is_exclusive = matches!(
            reason.ownership,
            Ownership::Exclusive | Ownership::ExclusiveAsTold
        );
        // The other threads need some of a quota, too.
        let needed = (reason.cores + 1) as f64 - LIMIT_TOLERANCE_CORES;
        let is_safe = is_exclusive && self.quota_cores.is_none_or(|quota| quota >= needed);
        let wanted = self.busy_poll.or(is_safe.then_some(BUSY_POLL_AUTO));
        wanted.filter(|_| reason.pinned).unwrap_or_default()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct CorePlan {
    /// For each core the CPU it is pinned to, if any.
    pub cpus: Vec<Option<usize>>,
    /// Why there are so many cores, and why they are pinned or not.
    pub reason: PlanReason,
    /// What is wrong with it, and what to change.
    pub warning: Option<String>,
    /// The CPUs that were counted: those of the mask that are in the cpuset.
    pub mask: Vec<usize>,
    pub quota_cores: Option<f64>,
    /// How long a core polls after its last operation; zero if it sleeps at once.
    pub busy_poll: Duration,
}

impl CorePlan {
    /// The same cores without pinning, because the CPUs turned out to be shared.
    #[must_use]
    pub fn unpinned(&self, mask: Vec<usize>, ownership: Ownership) -> Self {
        let reason = PlanReason {
            cpus: mask.len(),
            pinned: false,
            ownership,
            ..self.reason
        };
        Self {
            cpus: vec![None; self.cpus.len()],
            reason,
            warning: None,
            mask,
            busy_poll: Duration::ZERO,
            ..*self
        }
    }

    pub fn busy_poll_us(&self) -> u64 {
        self.busy_poll.as_micros() as u64
    }

    pub fn quota_text(&self) -> String {
        self.quota_cores
            .map_or_else(|| "none".to_owned(), |quota| quota.to_string())
    }

    /// The CPU of each core, in order; `any` for cores that are not pinned.
    pub fn core_cpus_text(&self) -> String {
        let text =
            |cpu: &Option<usize>| cpu.map_or_else(|| "any".to_owned(), |cpu| cpu.to_string());
        self.cpus.iter().map(text).collect::<Vec<_>>().join(",")
    }

    /// The counted CPUs as the kernel writes them: `0-3,8`.
    pub fn cpu_list(&self) -> String {
        let ranges = self.mask.chunk_by(|cpu, next| cpu + 1 == *next);
        let text = |range: &[usize]| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range.iter().map(usize::to_string).collect(),
        };
        ranges.map(text).collect::<Vec<_>>().join(",")
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PlanReason {
    pub cores: usize,
    pub cpus: usize,
    /// Whether each core has a CPU of its own.
    pub pinned: bool,
    pub ownership: Ownership,
}

/// Whose the CPUs are that this process may run on, and how that is known.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Ownership {
    /// Ours: there is no limit.
    NoLimit,
    /// Ours: as many as the limit, out of more, and without a quota.
    Exclusive,
    /// Ours: as many as the limit, and the settings say so.
    ExclusiveAsTold,
    /// A pool, or exclusive CPUs of a kubelet before 1.33: as many as the limit, with a quota.
    Quota,
    /// A pool: there are more CPUs than the limit.
    LimitBelow {
        /// The quota or the limit.
        limit_cores: f64,
    },
    /// A pool: there are fewer CPUs than the limit, which no CPU manager gives.
    LimitAbove { limit_cores: f64 },
    /// Shared: others need some of the machine, too.
    WholeMachine,
    /// A pool: the CPUs have changed since the start.
    Changing,
    /// A pool: others have used so much of the CPUs' time.
    Used { percent: u64 },
    /// Shared: the settings say so.
    SharedAsTold,
}

impl Ownership {
    fn is_ours(self) -> bool {
        matches!(
            self,
            Self::NoLimit | Self::Exclusive | Self::ExclusiveAsTold
        )
    }
}

impl fmt::Display for Ownership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLimit => f.write_str("there is no CPU limit, so they are assumed exclusive"),
            Self::Exclusive => f.write_str(
                "as many as the CPU limit, and no quota applies, so they are assumed exclusive",
            ),
            Self::ExclusiveAsTold => f.write_str(
                "as many as the CPU limit, and the settings say that they are exclusive",
            ),
            Self::Quota => f.write_str(
                "assumed shared, as a CPU quota applies, and kubelets set none on exclusive CPUs",
            ),
            Self::LimitBelow { limit_cores } => {
                write!(f, "shared, as the CPU limit of {limit_cores} is lower")
            }
            Self::LimitAbove { limit_cores } => {
                write!(f, "shared, as the CPU limit of {limit_cores} is higher")
            }
            Self::WholeMachine => f.write_str("shared, as the machine has no others"),
            Self::Changing => f.write_str("shared, as they have changed since the start"),
            Self::Used { percent } => {
                write!(f, "shared, as others had {percent} % of their time")
            }
            Self::SharedAsTold => f.write_str("shared, as the settings say"),
        }
    }
}

impl fmt::Display for PlanReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cores, cpus, ownership) = (self.cores, self.cpus, self.ownership);
        let plural = |count| if count == 1 { "" } else { "s" };
        let (s, t) = (plural(cores), plural(cpus));
        let pinned = if self.pinned { "pinned" } else { "not pinned" };
        write!(f, "{cores} core{s} on {cpus} CPU{t}, {pinned}: {ownership}")
    }
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CorePlanError {
    #[error("the affinity mask has no CPU")]
    NoCpus,
    #[error("{cores} cores were asked for; it must be 1 to {CORES_MAX}")]
    OverrideOutOfRange { cores: usize },
    /// `reason` says what would run instead.
    #[error("exclusive CPUs are required, but {reason}; {EXCLUSIVE_ADVICE}")]
    NotExclusive { reason: PlanReason },
}

const EXCLUSIVE_ADVICE: &str = "give it whole CPUs of its own (a Guaranteed pod with integer CPU \
                                requests on a node with the static CPU manager policy) or remove \
                                the CPU limit";

/// Decides how many cores run, and where. Pure.
pub fn plan(facts: &CoreFacts) -> Result<CorePlan, CorePlanError> {
    let (mask, mask_warning) = counted_cpus(facts);
    let cpus = mask.len();
    if cpus == 0 {
        return Err(CorePlanError::NoCpus);
    }
    let whole = |limit_cores: f64| (limit_cores + LIMIT_TOLERANCE_CORES).max(1.0) as usize;
    let allowed = facts.limit_cores().map_or(CORES_MAX, whole);
    let cores = match facts.override_cores {
        Some(cores) if !(1..=CORES_MAX).contains(&cores) => {
            return Err(CorePlanError::OverrideOutOfRange { cores });
        }
        Some(cores) => cores,
        None => cpus.min(allowed).min(CORES_MAX),
    };
    let ownership = facts.ownership(cpus);
    let reason = PlanReason {
        cores,
        cpus,
        pinned: ownership.is_ours() && cores <= cpus,
        ownership,
    };
    if facts.exclusive_required && !reason.pinned {
        return Err(CorePlanError::NotExclusive { reason });
    }
    let busy_poll = facts.busy_poll(reason);
    let mut warnings = Vec::from_iter(warning(reason).or(mask_warning));
    if facts.busy_poll.is_some_and(|asked| asked != busy_poll) {
        warnings.push("HYPERCACHE_BUSY_POLL has no effect: only pinned cores poll".to_owned());
    }
    Ok(CorePlan {
        cpus: match reason.pinned {
            true => mask.iter().copied().take(cores).map(Some).collect(),
            false => vec![None; cores],
        },
        reason,
        warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
        mask,
        quota_cores: facts.quota_cores,
        busy_poll,
    })
}

fn warning(reason: PlanReason) -> Option<String> {
    let PlanReason { cores, cpus, .. } = reason;
    if cores > cpus {
        return Some(format!(
            "{cores} cores share {cpus} CPUs and are not pinned: ask for at most {cpus}"
        ));
    }
    let is_intended = reason.pinned || reason.ownership == Ownership::SharedAsTold;
    (!is_intended).then(|| format!("{reason}; under load clients wait: {EXCLUSIVE_ADVICE}"))
}

/// The CPUs of the mask that are in the cpuset. If there are none, which happens while an
/// orchestrator moves the process, those of the mask.
fn counted_cpus(facts: &CoreFacts) -> (Vec<usize>, Option<String>) {
    let Some(cpuset) = &facts.cpuset_effective else {
        return (facts.mask.clone(), None);
    };
    let mut both = facts.mask.clone();
    both.retain(|cpu| cpuset.contains(cpu));
    if both.is_empty() {
        let warning = "the affinity mask and the cgroup's cpuset have no CPU in common";
        return (facts.mask.clone(), Some(warning.to_owned()));
    }
    (both, None)
}

/// The kernel's CPU sets have one bit per CPU.
type CpuWord = libc::c_ulong;
const WORD_BITS: usize = CpuWord::BITS as usize;
/// The room in a mask. Kernels are built for at most 8192 CPUs.
const MASK_BITS: usize = 1 << 15;

/// The affinity mask of this thread.
fn affinity_mask() -> io::Result<Vec<usize>> {
    let mut words: [CpuWord; _] = [0; MASK_BITS / WORD_BITS];
    // SAFETY: the kernel writes at most the given number of bytes into `words`, which
    // is exactly as large, aligned as a word, and not read meanwhile.
    if unsafe { libc::sched_getaffinity(0, size_of_val(&words), words.as_mut_ptr().cast()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((0..MASK_BITS)
        .filter(|cpu| words[cpu / WORD_BITS] >> (cpu % WORD_BITS) & 1 == 1)
        .collect())
}

pub(super) fn pin_this_thread(cpu: usize) -> io::Result<()> {
    // The crate panics beyond the end of its sets.
    let is_known = cpu < libc::CPU_SETSIZE as usize;
    if is_known && core_affinity::set_for_current(CoreId { id: cpu }) {
        return Ok(());
    }
    let error = match is_known {
        true => io::Error::last_os_error(),
        false => io::Error::from(io::ErrorKind::Unsupported),
    };
    let why =
        format!("cannot pin a core to CPU {cpu}: {error}; HYPERCACHE_PIN_CORES=false does without");
    Err(io::Error::new(error.kind(), why))
}

/// Moves another thread to these CPUs, which it does not notice.
pub fn set_affinity<T>(thread: &JoinHandle<T>, cpus: &[usize]) -> io::Result<()> {
    let words = cpus.iter().max().map_or(0, |last| last / WORD_BITS + 1);
    let mut mask: Vec<CpuWord> = vec![0; words];
    for cpu in cpus {
        mask[cpu / WORD_BITS] |= 1 << (cpu % WORD_BITS);
    }
    let thread = thread.as_pthread_t();
    // SAFETY: the thread has not been joined, so its handle is valid; the kernel reads the
    // given number of bytes from `mask`, which has them.
    let error = unsafe {
        libc::pthread_setaffinity_np(thread, size_of_val(&mask[..]), mask.as_ptr().cast())
    };
    match error {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This many CPUs of a machine that has more.
    fn facts(cpus: usize, quota_cores: Option<f64>) -> CoreFacts {
        CoreFacts {
            mask: (0..cpus).collect(),
            machine_cpus: Some(cpus + 2),
            quota_cores,
            ..CoreFacts::default()
        }
    }

    #[test]
    fn cpus_are_listed_as_the_kernel_lists_them() {
        for list in ["0", "0-3", "1,3", "0-3,8,10-11"] {
            let mask = cgroup::cpu_list(list).unwrap();
            let facts = CoreFacts {
                mask,
                ..CoreFacts::default()
            };
            assert_eq!(plan(&facts).unwrap().cpu_list(), list);
        }
    }

    #[test]
    fn the_limit_decides_between_our_cpus_and_a_shared_pool() {
        // CPUs in the mask, quota, cores, pinned.
        let table = [
            (4, None, 4, true),
            (4, Some(4.0), 4, false),
            (4, Some(3.995), 4, false),
            (4, Some(8.0), 4, false),
            (4, Some(3.9), 3, false),
            (4, Some(3.0), 3, false),
            (4, Some(2.995), 3, false),
            (4, Some(1.5), 1, false),
            (4, Some(0.25), 1, false),
            (1, Some(0.5), 1, false),
            (1, Some(1.0), 1, false),
            (2000, None, CORES_MAX, true),
        ];
        for (cpus, quota, cores, pinned) in table {
            let plan = plan(&facts(cpus, quota)).unwrap();
            let case = format!("{cpus} CPUs, quota {quota:?}: {plan:?}");
            assert_eq!(plan.cpus.len(), cores, "{case}");
            assert_eq!(plan.reason.pinned, pinned, "{case}");
            assert_eq!(plan.warning.is_none(), pinned, "{case}");
            assert_eq!(plan.quota_cores, quota);
            for (core, cpu) in plan.cpus.iter().enumerate() {
                assert_eq!(*cpu, pinned.then_some(core), "{case}");
            }
        }
    }

    #[test]
    fn a_limit_without_a_quota_tells_exclusive_cpus_from_a_pool() {
        // CPUs in the mask, quota, limit, cores, exclusive.
        let table = [
            (64, None, 6.0, 6, false),
            (6, None, 6.0, 6, true),
            (64, Some(6.0), 6.0, 6, false),
            (6, Some(3.0), 6.0, 3, false),
            (4, None, 6.0, 4, false),
        ];
        for (cpus, quota, limit, cores, exclusive) in table {
            let mut facts = facts(cpus, quota);
            facts.cpu_limit = Some(limit);
            let free = plan(&facts).unwrap();
            assert_eq!(free.cpus.len(), cores, "{free:?}");
            assert_eq!(free.quota_cores, quota);
            assert_eq!(free.reason.pinned, exclusive, "{free:?}");
            facts.exclusive_required = true;
            assert_eq!(plan(&facts).is_ok(), exclusive, "{free:?}");
        }
    }

    #[test]
    fn a_quota_gives_a_pool_of_the_same_size_away_unless_an_operator_knows_better() {
        let mut facts = facts(6, Some(6.0));
        facts.cpu_limit = Some(6.0);
        let shared = plan(&facts).unwrap();
        assert_eq!(shared.reason.ownership, Ownership::Quota);
        assert_eq!(shared.cpus, [None; 6]);
        facts.exclusive_required = true;
        let told = plan(&facts).unwrap();
        assert_eq!(told.reason.ownership, Ownership::ExclusiveAsTold);
        assert!(told.reason.pinned);
    }

    #[test]
    fn nobody_is_given_a_whole_machine_or_what_an_operator_calls_shared() {
        let whole = CoreFacts {
            machine_cpus: Some(4),
            ..facts(4, Some(4.0))
        };
        let told = CoreFacts {
            never_pin: true,
            ..facts(5, Some(4.0))
        };
        for (facts, ownership) in [
            (whole, Ownership::WholeMachine),
            (told, Ownership::SharedAsTold),
        ] {
            let shared = plan(&facts).unwrap();
            assert_eq!(shared.reason.ownership, ownership);
            assert_eq!(shared.cpus, [None; 4]);
            let required = CoreFacts {
                exclusive_required: true,
                ..facts
            };
            assert!(plan(&required).is_err());
        }
        let bare_metal = CoreFacts {
            machine_cpus: Some(4),
            ..facts(4, None)
        };
        assert!(plan(&bare_metal).unwrap().reason.pinned);
    }

    #[test]
    fn auto_polls_only_on_exclusive_cpus() {
        // Of four CPUs: quota, limit, whether exclusive ones are required, cores, polls.
        let table = [
            (None, None, false, None, false),
            (None, None, true, None, false),
            (None, Some(4.0), false, None, true),
            (None, Some(4.0), false, Some(5), false),
            (None, Some(2.0), false, None, false),
            (Some(4.0), Some(4.0), false, None, false),
            (Some(4.0), Some(4.0), true, None, false),
            (Some(4.0), Some(4.0), true, Some(3), true),
        ];
        for (quota, cpu_limit, exclusive_required, override_cores, polls) in table {
            let facts = CoreFacts {
                cpu_limit,
                exclusive_required,
                override_cores,
                ..facts(4, quota)
            };
            let busy_poll = plan(&facts).unwrap().busy_poll;
            assert_eq!(busy_poll, BUSY_POLL_AUTO * u32::from(polls), "{facts:?}");
        }
    }

    #[test]
    fn cpus_that_change_are_shared() {
        let before = plan(&facts(2, None)).unwrap();
        assert!(before.reason.pinned);
        let after = before.unpinned(vec![0, 1, 5], Ownership::Changing);
        assert_eq!(after.cpus, [None; 2], "as many cores as before");
        assert_eq!(after.cpu_list(), "0-1,5");
        assert_eq!(
            after.reason.to_string(),
            "2 cores on 3 CPUs, not pinned: shared, as they have changed since the start"
        );
    }

    #[test]
    fn an_operator_may_say_how_many() {
        // CPUs in the mask, quota, cores asked for, pinned.
        let table = [
            (4, None, 2, true),
            (4, None, 4, true),
            (4, None, 5, false),
            (4, Some(4.0), 3, false),
            (4, Some(2.0), 2, false),
            (4, Some(2.0), 4, false),
        ];
        for (cpus, quota, asked, pinned) in table {
            let facts = CoreFacts {
                override_cores: Some(asked),
                ..facts(cpus, quota)
            };
            let plan = plan(&facts).unwrap();
            assert_eq!(plan.cpus.len(), asked, "{plan:?}");
            assert_eq!(plan.reason.pinned, pinned, "{plan:?}");
            assert_eq!(plan.warning.is_none(), pinned, "{plan:?}");
        }
        for asked in [0, CORES_MAX + 1] {
            let facts = CoreFacts {
                override_cores: Some(asked),
                ..facts(4, None)
            };
            assert_eq!(
                plan(&facts),
                Err(CorePlanError::OverrideOutOfRange { cores: asked })
            );
        }
    }

    #[test]
    fn shared_cpus_are_refused_when_exclusive_ones_are_required() {
        // CPUs in the mask, quota, cores asked for, granted.
        let table = [
            (4, None, None, true),
            (4, Some(4.0), None, true),
            (4, Some(4.0), Some(2), true),
            (4, Some(2.0), None, false),
            (4, Some(8.0), None, false),
            (4, Some(8.0), Some(2), false),
            (4, Some(2.0), Some(2), false),
            (4, None, Some(5), false),
        ];
        for (cpus, quota, override_cores, granted) in table {
            let facts = CoreFacts {
                override_cores,
                exclusive_required: true,
                ..facts(cpus, quota)
            };
            match plan(&facts) {
                Ok(plan) => assert!(granted && plan.reason.pinned, "{plan:?}"),
                Err(CorePlanError::NotExclusive { reason }) => assert!(!granted, "{reason}"),
                Err(error) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn only_cpus_in_mask_and_cpuset_count() {
        let mut facts = CoreFacts {
            mask: vec![1, 3, 5],
            ..CoreFacts::default()
        };
        facts.cpuset_effective = Some(vec![3, 4, 5]);
        let within = plan(&facts).unwrap();
        assert_eq!(within.mask, [3, 5]);
        assert_eq!(within.cpus, [Some(3), Some(5)]);
        facts.cpuset_effective = Some(vec![7]);
        let apart = plan(&facts).unwrap();
        assert_eq!(apart.mask, [1, 3, 5]);
        assert!(apart.warning.unwrap().contains("in common"));
        assert_eq!(plan(&CoreFacts::default()), Err(CorePlanError::NoCpus));
    }

    #[test]
    fn a_reason_is_one_sentence_with_its_figures() {
        let reason = plan(&facts(8, Some(2.5))).unwrap().reason;
        assert_eq!(
            reason.to_string(),
            "2 cores on 8 CPUs, not pinned: shared, as the CPU limit of 2.5 is lower"
        );
    }

    #[test]
    fn this_machine_can_be_read() {
        let facts = read_facts().unwrap();
        assert!(!facts.mask.is_empty());
        let machine_cpus = facts.machine_cpus;
        assert!(machine_cpus.is_none_or(|cpus| cpus >= facts.mask.len()));
        plan(&facts).unwrap();
    }
}
