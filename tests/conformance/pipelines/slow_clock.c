// Preloaded into the nodes, to slow their steady clocks. Otherwise they would take held packets for a slow peer, and avoid it
// at the cost of further round trips, depending on how busy the machine is.
//
// The file SLOW_CLOCK_FILE holds the monotonic time in nanoseconds from which the clocks are slow, or 0.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>

enum { SLOWDOWN = 100, NANOSECONDS = 1000000000 };

static const volatile long *slow_since;
static int (*real_clock)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);
// The descriptor with which this core sets its timer (src/io/runtime/sleep.rs).
static __thread int timer = -1;

__attribute__((constructor)) static void start(void) {
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    slow_since = mmap(NULL, sizeof(long), PROT_READ, MAP_SHARED, open(getenv("SLOW_CLOCK_FILE"), O_RDONLY | O_CLOEXEC), 0);
    if (slow_since == MAP_FAILED) abort();
}

static long to_ns(const struct timespec *time) { return time->tv_sec * NANOSECONDS + time->tv_nsec; }
static struct timespec from_ns(long ns) { return (struct timespec){ns / NANOSECONDS, ns % NANOSECONDS}; }

// Takes the place of fcntl(2), to find the timer: a core duplicates it, and polls the duplicate.
int control_file(int, int, long) __asm__("fcntl");
int control_file(int file, int command, long argument) {
    struct itimerspec left;
    if (command == F_DUPFD_CLOEXEC && timerfd_gettime(file, &left) == 0) timer = file;
    return real_syscall(SYS_fcntl, file, command, argument);
}

// Has the timer fire once in each slow millisecond, and gives the core another to set. Its own settings would fire
// too early again and again, so that it would never be idle.
static void pace_timer(long now) {
    static __thread long due;
    if (now < due) return;
    if (!due) {
        int of_core = timer;
        timer = real_syscall(SYS_dup, of_core);
        real_syscall(SYS_dup3, timerfd_create(CLOCK_MONOTONIC, 0), of_core, 0);
    }
    long period = NANOSECONDS / 1000 * SLOWDOWN;
    due = (now / period + 1) * period;
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &(struct itimerspec){.it_value = from_ns(due)}, NULL);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME) return real_clock(clock, time);
    int result = real_clock(CLOCK_MONOTONIC, time);
    long since = *slow_since;
    if (!since || to_ns(time) <= since) return result;
    if (timer >= 0) pace_timer(to_ns(time));
    *time = from_ns(since + (to_ns(time) - since) / SLOWDOWN);
    return result;
}

// Takes the place of syscall(2). For the kernel a deadline by the slow clock has passed, and its thread would spin.
long syscall(long number, long a, long b, long c, const struct timespec *deadline, long e, long f) {
    struct timespec real;
    long since = *slow_since;
    if (since && number == SYS_futex && (b & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && deadline && to_ns(deadline) > since) {
        real = from_ns(since + (to_ns(deadline) - since) * SLOWDOWN);
        deadline = &real;
    }
    return real_syscall(number, a, b, c, deadline, e, f);
}
