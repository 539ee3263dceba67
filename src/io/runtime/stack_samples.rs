//! Samples the stacks of running threads, by CPU time.
//!
//! The handler of SIGPROF only copies registers and stack into a spare buffer. It allocates nothing,
//! waits for no lock and follows no pointer, so it may interrupt any code.

use std::cell::Cell;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// A deeper stack loses its outermost frames.
const STACK_BYTES_MAX: usize = 512 << 10;
/// No thread has a larger stack.
const THREAD_STACK_BYTES: usize = 2 << 20;
/// How many samples can wait to be taken.
const BUFFER_COUNT: usize = 64;

static BUFFERS: [Mutex<Sample>; BUFFER_COUNT] = [const { Mutex::new(Sample::UNUSED) }; _];
static IS_RUNNING: AtomicBool = AtomicBool::new(false);
static LOST: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The address above the frames that samples copy, or 0.
    static STACK_TOP: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug)]
pub struct Registers {
    pub instruction: u64,
    pub stack: u64,
    pub frame: u64,
    /// Only on arm64.
    pub link: u64,
}

#[derive(Debug)]
struct Sample {
    /// `None` while the buffer is spare.
    taken: Option<(libc::pid_t, Registers)>,
    stack: Vec<u8>,
}

impl Sample {
    const UNUSED: Self = Self {
        taken: None,
        stack: Vec::new(),
    };
}

/// Runs a thread's work. Samples of any other code have no stack, only their innermost function.
pub fn with_stacks(work: impl FnOnce()) {
    #[inline(never)]
    fn in_own_frame(work: impl FnOnce()) {
        work();
    }
    let marker = 0_u8;
    STACK_TOP.set(std::hint::black_box(&raw const marker).expose_provenance());
    in_own_frame(work);
    STACK_TOP.set(0);
}

/// The threads that ran at its start are sampled while this exists.
#[derive(Debug)]
pub struct Sampler(Vec<ThreadTimer>);

impl Sampler {
    /// Takes a sample after each `period` of a thread's CPU time, which is below a second.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::ResourceBusy`] if there is another sampler, or the kernel's refusal.
    pub fn start(period: Duration) -> io::Result<Self> {
        if IS_RUNNING.swap(true, Ordering::Acquire) {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let mut sampler = Self(Vec::new());
        LOST.store(0, Ordering::Relaxed);
        for_each_buffer(|sample| sample.stack.reserve_exact(STACK_BYTES_MAX));
        // The handler stays afterwards: by default a late signal would end the process.
        // SAFETY: zeroes are a valid `sigaction`, and the handler has the signature for SA_SIGINFO.
        let result = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = take_sample as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
            libc::sigaction(libc::SIGPROF, &action, std::ptr::null_mut())
        };
        check(result)?;
        for thread in thread_ids()? {
            match ThreadTimer::start(thread, period) {
                Ok(timer) => sampler.0.push(timer),
                // The thread has ended meanwhile.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ESRCH)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(sampler)
    }

    /// Takes the waiting samples: each thread's id, its registers, and its stack from the stack pointer up.
    pub fn drain(&self, mut visit: impl FnMut(libc::pid_t, Registers, &[u8])) {
        for_each_buffer(|sample| {
            if let Some((thread, registers)) = sample.taken.take() {
                visit(thread, registers, &sample.stack);
            }
        });
    }

    /// How many samples have found no spare buffer.
    pub fn lost(&self) -> u64 {
        LOST.load(Ordering::Relaxed)
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.0.clear();
        for_each_buffer(|sample| *sample = Sample::UNUSED);
        IS_RUNNING.store(false, Ordering::Release);
    }
}

fn for_each_buffer(mut visit: impl FnMut(&mut Sample)) {
    BUFFERS
        .iter()
        .flat_map(Mutex::lock)
        .for_each(|mut sample| visit(&mut sample));
}

/// Signals one thread after each period of its own CPU time. With a single timer for the process, the signals of
/// threads that run at once would merge, and go to whichever thread the kernel chooses.
#[derive(Debug)]
struct ThreadTimer(libc::timer_t);

impl ThreadTimer {
    fn start(thread: libc::pid_t, period: Duration) -> io::Result<Self> {
        // The kernel's number for a thread's CPU clock, which `pthread_getcpuclockid` returns too.
        let clock = (!thread << 3) | 6;
        let mut id = std::ptr::null_mut();
        // SAFETY: zeroes are a valid `sigevent`, and the call writes only to `id`.
        check(unsafe {
            let mut event: libc::sigevent = std::mem::zeroed();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = libc::SIGPROF;
            event.sigev_notify_thread_id = thread;
            libc::timer_create(clock, &mut event, &mut id)
        })?;
        let timer = Self(id);
        let nanos = u64::from(period.subsec_nanos()).max(1);
        let after = |nanos: u64| libc::timespec {
            tv_sec: 0,
            tv_nsec: nanos as libc::c_long,
        };
        let times = libc::itimerspec {
            it_interval: after(nanos),
            // So that a thread which runs for less than a period has its chance of a sample.
            it_value: after(1 + super::random() % nanos),
        };
        // SAFETY: the timer exists, and its old value is not asked for.
        check(unsafe { libc::timer_settime(timer.0, 0, &times, std::ptr::null_mut()) })?;
        Ok(timer)
    }
}

impl Drop for ThreadTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and nothing uses it afterwards.
        unsafe { libc::timer_delete(self.0) };
    }
}

fn thread_ids() -> io::Result<impl Iterator<Item = libc::pid_t>> {
    let entries = std::fs::read_dir("/proc/self/task")?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

fn check(result: libc::c_int) -> io::Result<()> {
    (result == 0)
        .then_some(())
        .ok_or_else(io::Error::last_os_error)
}

extern "C" fn take_sample(_: libc::c_int, _: *mut libc::siginfo_t, context: *mut libc::c_void) {
    let mut buffers = BUFFERS.iter().flat_map(Mutex::try_lock);
    let Some(mut sample) = buffers.find(|it| it.taken.is_none() && it.stack.capacity() > 0) else {
        LOST.fetch_add(1, Ordering::Relaxed);
        return;
    };
    // SAFETY: with SA_SIGINFO, the kernel passes the context of the interrupted code.
    let registers = registers_of(unsafe { &(*context.cast::<libc::ucontext_t>()).uc_mcontext });
    let depth = STACK_TOP.get().checked_sub(registers.stack as usize);
    let bytes = depth
        .filter(|&it| it < THREAD_STACK_BYTES)
        .unwrap_or(0)
        .min(sample.stack.capacity());
    // SAFETY: the source is the part of this thread's stack that is in use, and the buffer has room for it.
    // The kernel has mapped all of it, so the C function gives each byte a value.
    unsafe {
        let stack = std::ptr::with_exposed_provenance(registers.stack as usize);
        libc::memcpy(sample.stack.as_mut_ptr().cast(), stack, bytes);
        sample.stack.set_len(bytes);
        sample.taken = Some((libc::gettid(), registers));
    }
}

#[cfg(target_arch = "x86_64")]
fn registers_of(context: &libc::mcontext_t) -> Registers {
    let [instruction, stack, frame] =
        [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP].map(|it| context.gregs[it as usize] as u64);
    Registers {
        instruction,
        stack,
        frame,
        link: 0,
    }
}

#[cfg(target_arch = "aarch64")]
fn registers_of(context: &libc::mcontext_t) -> Registers {
    Registers {
        instruction: context.pc,
        stack: context.sp,
        frame: context.regs[29],
        link: context.regs[30],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::thread_cpu;

    #[test]
    fn a_thread_is_sampled_by_its_own_cpu_time() {
        const PERIOD: Duration = Duration::from_millis(10);
        const SAMPLES: u32 = 5;
        let own = std::fs::read_link("/proc/thread-self").unwrap();
        let own: libc::pid_t = (own.file_name().unwrap().to_str().unwrap().parse()).unwrap();
        let (began, mut samples) = (thread_cpu(), 0);
        let sampler = Sampler::start(PERIOD).unwrap();
        assert!(sampler.0.len() > 1, "the main thread has a timer too");
        while samples < SAMPLES {
            assert!(thread_cpu() - began < 1_000 * PERIOD, "{samples} samples");
            sampler.drain(|thread, _, _| samples += u32::from(thread == own));
        }
        // The first sample comes at any time within a period.
        assert!(thread_cpu() - began >= (SAMPLES - 1) * PERIOD);
    }
}
