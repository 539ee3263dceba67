// Preloaded into a simulated node: its clocks are a file that it shares with the simulation (clock.rs).
// The C library would answer these calls without a system call, so the simulation would not see them.
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { READING_NS = 200, STALL_NS = 250000, SECOND_NS = 1000000000, WALL_AHEAD_S = 1800000000 };

static struct {
    uint64_t now_ns, readings_until_stall;
} *shared;

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!shared) {
        int file = open(getenv("SIMULATED_CLOCK"), O_RDWR | O_CLOEXEC);
        shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    }
    shared->now_ns += --shared->readings_until_stall ? READING_NS : STALL_NS;
    time->tv_sec = shared->now_ns / SECOND_NS + (clock == CLOCK_REALTIME ? WALL_AHEAD_S : 0);
    time->tv_nsec = shared->now_ns % SECOND_NS;
    return 0;
}

ssize_t getrandom(void *bytes, size_t length, unsigned flags) { return syscall(SYS_getrandom, bytes, length, flags); }
