//! The simulated time, in a file that the nodes map with `clock.c`. Each of their readings advances it.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hypercache_perf::files::Folder;

/// Nanoseconds.
pub type Time = u64;
pub const MICROSECOND: Time = 1_000;
pub const MILLISECOND: Time = 1_000_000;
pub const SECOND: Time = 1_000_000_000;

#[repr(C)]
struct Shared {
    now: AtomicU64,
    readings_until_stall: AtomicU64,
}

pub struct Clock {
    folder: Folder,
    shared: &'static Shared,
}

impl Clock {
    pub fn new() -> Self {
        let folder = Folder::new();
        let source = folder.file("clock.c", include_str!("clock.c"));
        let compiled = Command::new("cc")
            .args([
                "-std=gnu23",
                "-O2",
                "-shared",
                "-fPIC",
                "-o",
                &folder.path("clock.so"),
                &source,
            ])
            .status();
        assert!(compiled.expect("there is a C compiler").success());
        let (file, bytes) = (
            File::create_new(folder.path("time")).unwrap(),
            size_of::<Shared>(),
        );
        file.set_len(bytes as u64).unwrap();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the mapping is checked, aligned and never removed, and any bytes are valid atomics.
        let shared = unsafe {
            let page = libc::mmap(
                std::ptr::null_mut(),
                bytes,
                access,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            );
            assert_ne!(page, libc::MAP_FAILED);
            &*page.cast::<Shared>()
        };
        Self { folder, shared }
    }

    /// What a node needs to follow this clock.
    pub fn variables(&self) -> [(&str, String); 2] {
        [
            ("LD_PRELOAD", self.folder.path("clock.so")),
            ("SIMULATED_CLOCK", self.folder.path("time")),
        ]
    }

    pub fn now(&self) -> Time {
        self.shared.now.load(Relaxed)
    }

    pub fn set(&self, now: Time) {
        self.shared.now.store(now, Relaxed);
    }

    /// Has one later reading take so long that a script which makes it counts as slow. 0 is none.
    pub fn stall_after(&self, readings: u64) {
        self.shared.readings_until_stall.store(readings, Relaxed);
    }
}
