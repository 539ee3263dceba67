//! The resource usage of this process, from `/proc`. Values that a sandbox hides are reported as 0.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::cgroup::{self, Files, Throttling};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// In RAM.
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// Of all threads.
    pub cpu_ms: u64,
    /// The part of it in the kernel.
    pub system_ms: u64,
    pub threads: u64,
    pub open_descriptors: u64,
    pub descriptors_max: u64,
    /// In seconds since 1970.
    pub started_s: u64,
}

pub fn process_usage() -> ProcessUsage {
    let descriptors = open_descriptors();
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let mut usage = read(&cgroup::real_files);
    usage.open_descriptors = descriptors;
    // Computed once: later changes of the wall clock would shift it.
    usage.started_s = *STARTED_S.get_or_init(|| usage.started_s);
    usage.descriptors_max = limit.current.unwrap_or(u64::MAX);
    usage
}

/// Like [`process_usage`], without the descriptors, which can take long to count.
pub fn cpu_and_memory_usage() -> ProcessUsage {
    read(&cgroup::real_files)
}

/// Since version 6.2 the kernel tells without listing them.
fn open_descriptors() -> u64 {
    const DIRECTORY: &str = "/proc/self/fd";
    let told = std::fs::metadata(DIRECTORY).map_or(0, |directory| directory.len());
    if told > 0 {
        return told;
    }
    let listed = std::fs::read_dir(DIRECTORY).map_or(0, Iterator::count);
    // The directory itself is open while it is read.
    (listed as u64).saturating_sub(1)
}

pub fn throttling() -> Throttling {
    cgroup::throttling(&cgroup::real_files)
}

/// Not for secrets.
pub fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}

/// How long the calling thread has run. Unlike the other clocks, this one takes a system call.
pub fn thread_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// How long the calling thread was ready to run and waited for a CPU.
pub fn thread_waited() -> Duration {
    thread_local! {
        /// Kept open, because finding it costs more than reading it.
        static SCHEDSTAT: Option<File> = File::open("/proc/thread-self/schedstat").ok();
    }
    // Three numbers, on the stack: a core reads them at every tick, and allocates nothing for a GET.
    let mut bytes = [0; 64];
    let length = SCHEDSTAT.with(|file| file.as_ref()?.read_at(&mut bytes, 0).ok());
    let length = length.unwrap_or(0);
    let schedstat = std::str::from_utf8(&bytes[..length]).unwrap_or_default();
    Duration::from_nanos(waited_ns(schedstat).unwrap_or(0))
}

fn waited_ns(schedstat: &str) -> Option<u64> {
    schedstat.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// The unit of times in `/proc/self/stat`, which Linux has fixed for user space.
pub(super) const TICKS_PER_SECOND: u64 = 100;

pub(super) fn read(files: Files<'_>) -> ProcessUsage {
    let page = rustix::param::page_size() as u64;
    let statm = files(Path::new("/proc/self/statm")).unwrap_or_default();
    let mut sizes = statm.split_whitespace().map(|word| word.parse().ok());
    let mut pages = || sizes.next().flatten().unwrap_or(0_u64) * page;
    let (virtual_bytes, resident_bytes) = (pages(), pages());
    let stat = files(Path::new("/proc/self/stat")).unwrap_or_default();
    // The second field is the name, which may contain anything. What follows begins with the third.
    let behind = stat.rsplit_once(')').map_or("", |(_, behind)| behind);
    let fields: Vec<&str> = behind.split_whitespace().collect();
    let field = |number: usize| -> u64 {
        let text = fields.get(number - 3);
        text.and_then(|text| text.parse().ok()).unwrap_or(0)
    };
    let (user, system, threads, started) = (field(14), field(15), field(20), field(22));
    ProcessUsage {
        resident_bytes,
        virtual_bytes,
        cpu_ms: (user + system) * 1000 / TICKS_PER_SECOND,
        system_ms: system * 1000 / TICKS_PER_SECOND,
        threads,
        started_s: booted_s(files).map_or(0, |booted| booted + started / TICKS_PER_SECOND),
        ..ProcessUsage::default()
    }
}

static STARTED_S: OnceLock<u64> = OnceLock::new();

/// In seconds since 1970.
fn booted_s(files: Files<'_>) -> Option<u64> {
    let uptime = files(Path::new("/proc/uptime"))?;
    let seconds: f64 = uptime.split_whitespace().next()?.parse().ok()?;
    let since = Duration::try_from_secs_f64(seconds).ok()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    Some(now.checked_sub(since)?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_accounted_for() {
        let usage = process_usage();
        assert!(usage.resident_bytes > 1 << 20, "{usage:?}");
        assert!(usage.virtual_bytes >= usage.resident_bytes, "{usage:?}");
        assert!(usage.threads > 0 && usage.open_descriptors > 2, "{usage:?}");
        assert!(usage.started_s > 1_500_000_000, "{usage:?}");
    }

    #[test]
    fn what_a_thread_waited_is_the_second_number() {
        assert_eq!(waited_ns("5000 321 7\n"), Some(321));
        assert_eq!(waited_ns(""), None);
    }

    #[test]
    fn a_name_with_parentheses_shifts_nothing() {
        let fields: Vec<String> = (3..=52).map(|number| number.to_string()).collect();
        let stat = format!("1 (a) b) {}", fields.join(" "));
        let files = |path: &Path| (path == Path::new("/proc/self/stat")).then(|| stat.clone());
        let usage = read(&files);
        assert_eq!((usage.cpu_ms, usage.threads), ((14 + 15) * 10, 20));
    }

    #[test]
    fn nothing_is_assumed_where_nothing_can_be_read() {
        assert_eq!(read(&|_| None), ProcessUsage::default());
    }
}
