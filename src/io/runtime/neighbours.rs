//! Detects other processes on CPUs that the node assumed were exclusive.
//!
//! A container cannot see other cgroups, but `/proc/stat` shows each CPU's busy time. Any time
//! beyond this process's own belongs to other processes. Nothing is detected if the file is
//! unreadable or virtualized (lxcfs).

use std::path::Path;

use super::cgroup::{self, Files};
use super::process::{self, TICKS_PER_SECOND};

/// How long others are watched before they are judged: longer than system services, which may run
/// anywhere, take to unpack an image.
const WATCHED_S: u64 = 60;

/// The share of the CPUs' time that others may use. System services take a few per cent.
const OTHERS_PERCENT_MAX: u64 = 20;

/// Who else runs on our CPUs. Must be asked now and then, always about the same CPUs.
#[derive(Debug, Default)]
pub struct Neighbours {
    since: Option<CpuTimes>,
}

impl Neighbours {
    /// The share of these CPUs' time, in per cent, that others used in the last minute or more, if
    /// that is too much for pinned cores.
    pub fn in_the_way(&mut self, cpus: &[usize]) -> Option<u64> {
        self.look(&cgroup::real_files, cpus)
    }

    fn look(&mut self, files: Files<'_>, cpus: &[usize]) -> Option<u64> {
        let now = CpuTimes::read(files, cpus)?;
        let since = *self.since.get_or_insert(now);
        let all = now.all.saturating_sub(since.all);
        if all < WATCHED_S * TICKS_PER_SECOND * cpus.len() as u64 {
            return None;
        }
        self.since = Some(now);
        let others = now.busy.saturating_sub(since.busy);
        let others = others.saturating_sub(now.own.saturating_sub(since.own));
        Some(others * 100 / all).filter(|&percent| percent > OTHERS_PERCENT_MAX)
    }
}

/// How some CPUs spent their time since the machine started, in ticks.
#[derive(Clone, Copy, Debug)]
struct CpuTimes {
    all: u64,
    /// With any thread. Interrupts are left out: most are for our own packets.
    busy: u64,
    /// With this process, which runs nowhere else.
    own: u64,
}

impl CpuTimes {
    fn read(files: Files<'_>, cpus: &[usize]) -> Option<Self> {
        let stat = files(Path::new("/proc/stat"))?;
        let own = process::read(files).cpu_ms * TICKS_PER_SECOND / 1000;
        let (mut all, mut busy) = (0, 0);
        for cpu in cpus {
            let name = format!("cpu{cpu} ");
            let times = stat.lines().find_map(|line| line.strip_prefix(&name))?;
            // proc_stat(5): user, nice, system, idle, iowait, irq, softirq, steal. What follows, the
            // time of guests, is in the first two already.
            let times = times
                .split_whitespace()
                .take(8)
                .map(|ticks| ticks.parse().ok());
            let times: Vec<u64> = times.collect::<Option<_>>()?;
            all += times.iter().sum::<u64>();
            busy += times.iter().take(3).sum::<u64>();
        }
        Some(Self { all, busy, own })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As a machine of four CPUs tells it, of which the second and third are ours: `others` and `own`
    /// are the ticks that threads ran there, `idle` the rest.
    fn look(neighbours: &mut Neighbours, own: u64, others: u64, idle: u64) -> Option<u64> {
        let (user, system) = (own + others - others / 4, others / 4);
        let stat = format!(
            "cpu  9051398 1207 3304021 82719530 12043 0 90415 3100 0 0\n\
             cpu0 8051398 1207 2304021 719530 5043 0 61415 1100 0 0\n\
             cpu1 {user} 0 500 {idle} 230 0 9000 500 0 0\n\
             cpu2 400 7 {system} {idle} 230 0 9000 500 0 0\n\
             cpu3 31398 1207 23021 41719530 5043 0 1415 100 0 0\n\
             intr 143178 0 0 0\nctxt 9051\n"
        );
        let own = format!(
            "7 (hypercache) S 1 7 7 0 -1 4194560 8211 0 0 0 {own} 0 0 0 20 0 6 0 44195 1 380"
        );
        let files = |path: &Path| match path.to_str()? {
            "/proc/stat" => Some(stat.clone()),
            "/proc/self/stat" => Some(own.clone()),
            _ => None,
        };
        neighbours.look(&files, &[1, 2])
    }

    #[test]
    fn others_are_seen_by_what_we_did_not_do_ourselves() {
        let mut neighbours = Neighbours::default();
        assert_eq!(look(&mut neighbours, 1_000, 90_000, 500_000), None);
        // Ten seconds later: too soon to tell.
        assert_eq!(look(&mut neighbours, 1_000, 92_000, 500_000), None);
        // After a minute we were busy, and they hardly.
        assert_eq!(look(&mut neighbours, 11_000, 92_000, 500_000), None);
        // After the next one it is the other way round.
        assert_eq!(look(&mut neighbours, 12_000, 97_000, 503_000), Some(41));
        // What was before does not count for ever.
        assert_eq!(look(&mut neighbours, 12_000, 97_000, 509_000), None);
    }

    #[test]
    fn what_cannot_be_read_shows_nobody() {
        let mut neighbours = Neighbours::default();
        for stat in ["", "cpu1 5 5", "cpu1 x 0 0 0\ncpu2 1 1 1 1\n"] {
            let files = |path: &Path| (path == Path::new("/proc/stat")).then(|| stat.to_owned());
            assert_eq!(neighbours.look(&files, &[1, 2]), None);
        }
    }
}
