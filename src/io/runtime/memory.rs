//! How much memory this process uses, and may use: its cgroup's limit, else the machine's memory.

use std::path::{Path, PathBuf};

use super::cgroup::{self, Files};

/// How much memory this process may use: the lowest cgroup limit, or all of the machine's. `None`
/// when neither can be read.
pub fn memory_limit_bytes() -> Option<u64> {
    limit_bytes(&cgroup::real_files)
}

/// The resident memory of this process that no file backs, so that the kernel cannot drop it.
pub fn anonymous_bytes() -> Option<u64> {
    let statm = cgroup::real_files(Path::new("/proc/self/statm"))?;
    let mut pages = statm.split_whitespace().skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// What the kernel charges the container for the data in its sockets. Only cgroup v2 does that.
pub struct SocketMemory(PathBuf);

impl SocketMemory {
    /// `None` if no limit counts it.
    pub fn find() -> Option<Self> {
        cgroup::memory_stat_path(&cgroup::real_files).map(Self)
    }

    pub fn bytes(&self) -> Option<u64> {
        let stat = cgroup::real_files(&self.0)?;
        let bytes = stat.lines().find_map(|line| line.strip_prefix("sock "))?;
        bytes.parse().ok()
    }
}

/// Returns the free pages within malloc's heaps. Other C libraries than glibc do so by themselves.
pub fn trim_malloc() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes a plain number, and locks each heap that it changes.
    unsafe {
        libc::malloc_trim(0);
    }
}

fn limit_bytes(files: Files<'_>) -> Option<u64> {
    let machine = files(Path::new("/proc/meminfo")).and_then(|text| total_bytes(&text));
    let limit = cgroup::memory_limit_bytes(files);
    machine.into_iter().chain(limit).min()
}

/// `MemTotal:       16384000 kB`
fn total_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_cgroup_limit_the_machine_is_the_limit() {
        let files = |path: &Path| {
            (path == Path::new("/proc/meminfo")).then(|| "MemTotal:  2048 kB\n".to_owned())
        };
        assert_eq!(limit_bytes(&files), Some(2 << 20));
        assert_eq!(limit_bytes(&|_| None), None);
    }

    #[test]
    fn this_machine_has_memory() {
        assert!(memory_limit_bytes().unwrap() > 1 << 20);
    }
}
