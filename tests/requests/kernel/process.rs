//! A real process whose system calls wait for our answer (`seccomp_unotify(2)`).

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// These never wait, and tell nothing of the machine. The first two come before we listen.
const UNSEEN: [libc::c_long; 9] = [
    libc::SYS_dup3,
    libc::SYS_execve,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_mprotect,
    libc::SYS_rt_sigreturn,
];

/// Where the child leaves its listener for us.
const LISTENER_FD: i32 = 200;

/// A thread that makes no system call in this real time is in an endless loop.
const SPIN_MAX: Timespec = Timespec {
    tv_sec: 120,
    tv_nsec: 0,
};

#[derive(Clone, Copy, Debug)]
pub struct Call {
    id: u64,
    pub thread_id: u32,
    pub number: libc::c_long,
    pub args: [u64; 6],
}

pub struct Process {
    child: Child,
    pidfd: OwnedFd,
    listener: OwnedFd,
    memory: File,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        let program = Path::new(command.get_program());
        assert!(program.is_file(), "{} is no program", program.display());
        let mut filter = filter();
        // SAFETY: only system calls on plain values and on `filter`, which the closure owns.
        unsafe {
            command.pre_exec(move || {
                let program = libc::sock_fprog {
                    len: filter.len() as u16,
                    filter: filter.as_mut_ptr(),
                };
                // Lua hashes addresses, which so decide when it collects garbage and reads the clock.
                libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong);
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64);
                let (mode, flags) = (
                    libc::SECCOMP_SET_MODE_FILTER,
                    libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
                );
                let listener = libc::syscall(libc::SYS_seccomp, mode, flags, &program);
                match listener >= 0 && libc::dup3(listener as i32, LISTENER_FD, 0) >= 0 {
                    true => Ok(()),
                    false => Err(io::Error::last_os_error()),
                }
            });
        }
        let child = command
            .spawn()
            .expect("the kernel has seccomp's notifications");
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).unwrap();
        let listener = pidfd_getfd(&pidfd, LISTENER_FD, PidfdGetfdFlags::empty());
        let listener = listener.expect("a process may inspect its children");
        // For speed only: since Linux 6.6, both sides then take turns on one CPU.
        // SAFETY: the argument is a plain number.
        unsafe {
            libc::ioctl(
                listener.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS,
                1_u64,
            )
        };
        let memory = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/{}/mem", child.id()));
        Self {
            child,
            pidfd,
            listener,
            memory: memory.unwrap(),
        }
    }

    /// Waits for the next call of the thread that runs. `None` if the process has ended.
    pub fn next_call(&self) -> Option<Call> {
        let mut events = [&self.listener, &self.pidfd].map(|it| PollFd::new(it, PollFlags::IN));
        assert_ne!(poll(&mut events, Some(&SPIN_MAX)), Ok(0), "a thread spins");
        events[0].revents().contains(PollFlags::IN).then_some(())?;
        // SAFETY: the struct is plain numbers, and is what this request fills in.
        let (result, call) = unsafe {
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            (
                libc::ioctl(
                    self.listener.as_raw_fd(),
                    libc::SECCOMP_IOCTL_NOTIF_RECV,
                    &mut call,
                ),
                call,
            )
        };
        (result == 0).then_some(Call {
            id: call.id,
            thread_id: call.pid,
            number: call.data.nr.into(),
            args: call.data.args,
        })
    }

    /// Ends a call with a result or a negated error number. With `None` the real kernel makes it.
    pub fn answer(&self, call: &Call, result: Option<i64>) {
        let answer = libc::seccomp_notif_resp {
            id: call.id,
            val: result.unwrap_or(0).max(0),
            error: result.unwrap_or(0).min(0) as i32,
            flags: result.map_or(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32, |_| 0),
        };
        // SAFETY: this request reads that struct.
        unsafe {
            libc::ioctl(
                self.listener.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND,
                &answer,
            )
        };
    }

    /// Interrupts a call with SIGTERM. Its thread runs the handler, and then makes the call again.
    pub fn terminate(&self, call: &Call) {
        // SAFETY: plain numbers, which name a thread of our child.
        unsafe {
            libc::syscall(
                libc::SYS_tgkill,
                self.child.id(),
                call.thread_id,
                libc::SIGTERM,
            )
        };
    }

    pub fn wait_for_thread(&self, call: &Call) {
        while Path::new(&format!(
            "/proc/{}/task/{}",
            self.child.id(),
            call.thread_id
        ))
        .exists()
        {
            std::thread::yield_now();
        }
    }

    /// Ends the process, unless it has ended.
    pub fn kill(&mut self) -> ExitStatus {
        self.child.kill().and_then(|()| self.child.wait()).unwrap()
    }

    pub fn read(&self, address: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.memory.read_exact_at(&mut bytes, address).unwrap();
        bytes
    }

    pub fn read_words<const N: usize>(&self, address: u64) -> [u64; N] {
        let bytes = self.read(address, 8 * N);
        std::array::from_fn(|at| u64::from_ne_bytes(bytes.as_chunks().0[at]))
    }

    pub fn read_u32(&self, address: u64) -> u32 {
        u32::from_ne_bytes(self.read(address, 4).as_chunks().0[0])
    }

    pub fn write(&self, address: u64, bytes: &[u8]) {
        self.memory.write_all_at(bytes, address).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn filter() -> Vec<libc::sock_filter> {
    let op = |code: u32, k, jt: usize| libc::sock_filter {
        code: code as u16,
        jt: jt as u8,
        jf: 0,
        k,
    };
    let mut filter = vec![op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for (at, number) in UNSEEN.into_iter().enumerate() {
        filter.push(op(
            libc::BPF_JMP | libc::BPF_JEQ,
            number as u32,
            UNSEEN.len() - at,
        ));
    }
    filter.extend(
        [libc::SECCOMP_RET_USER_NOTIF, libc::SECCOMP_RET_ALLOW].map(|it| op(libc::BPF_RET, it, 0)),
    );
    filter
}
