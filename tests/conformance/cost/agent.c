// Preloaded into a node under callgrind. It takes orders from count.py: callgrind's own, and one that stops the
// node's clocks. Then no tick, timeout or nudge depends on how busy the machine is.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/un.h>
#include <unistd.h>
#include <valgrind/valgrind.h>

enum { CLOCKS = 8, DESCRIPTORS = 1024, NANOSECONDS = 1000000000 };

// Where each clock stands; 0 while it runs.
static long stopped_at[CLOCKS];

// Takes the place of syscall(2). For the kernel a deadline by a stopped clock has passed, and its thread would spin.
long call_kernel(long, long, long, long, long, long, long) __asm__("syscall");
long call_kernel(long number, long a, long b, long c, long d, long e, long f) {
    static long (*of_libc)(long, ...);
    if (!of_libc) of_libc = dlsym(RTLD_NEXT, "syscall");
    if (stopped_at[CLOCK_MONOTONIC] && number == SYS_futex && (b & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET) d = 0;
    return of_libc(number, a, b, c, d, e, f);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    long at = clock >= 0 && clock < CLOCKS ? stopped_at[clock] : 0;
    if (!at) return call_kernel(SYS_clock_gettime, clock, (long)time, 0, 0, 0, 0);
    *time = (struct timespec){at / NANOSECONDS, at % NANOSECONDS};
    return 0;
}

// Replaces the timers of the cores by one that nobody polls.
static void stop_timers(void) {
    int unpolled = timerfd_create(CLOCK_MONOTONIC, 0);
    struct itimerspec left;
    for (int fd = 0; fd < DESCRIPTORS; fd++)
        if (timerfd_gettime(fd, &left) == 0) dup2(unpolled, fd);
}

static void *take_orders(void *unused) {
    struct sockaddr_un address = {AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s", getenv("AGENT_SOCKET"));
    int orders = socket(AF_UNIX, SOCK_SEQPACKET, 0);
    if (connect(orders, (struct sockaddr *)&address, sizeof address) != 0) _exit(1);
    char order[200];
    while (read(orders, order, sizeof order) > 0) {
        long *at = stopped_at;
        if (sscanf(order, "stop %ld %ld %ld", at + CLOCK_REALTIME, at + CLOCK_MONOTONIC, at + CLOCK_BOOTTIME) == 3)
            stop_timers();
        else
            VALGRIND_MONITOR_COMMAND(order);
        if (write(orders, "", 1) != 1) break;
    }
    _exit(0);
}

__attribute__((constructor)) static void start(void) {
    pthread_t thread;
    if (RUNNING_ON_VALGRIND) pthread_create(&thread, NULL, take_orders, NULL);
}
