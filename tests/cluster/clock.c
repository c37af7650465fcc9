/* Replaces the clocks of the C library in a process that preloads this, so that a test can shift them. The file that
 * QUIVER_TEST_CLOCK names has two sets of shifts; its writer fills the one that is not current, then makes it current. (Time
 * namespaces cannot shift the wall clock, nor any clock of a running process.)
 *
 * The kernel's own clock is not shifted. The deadlines of waits are therefore converted back to it, or each
 * wait would take longer by the shift. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct shift {
    int64_t wall_ns, monotonic_ns, since_ns, rate_ppm;
};
struct clocks {
    _Atomic int64_t current;
    struct shift shifts[2];
};

static const struct clocks *clocks;
static int (*timedwait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);

__attribute__((constructor)) static void prepare(void) {
    const char *path = getenv("QUIVER_TEST_CLOCK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *found = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *clocks, PROT_READ, MAP_SHARED, file, 0);
    if (found != MAP_FAILED) clocks = found;
    if (file >= 0) close(file);
    timedwait = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
    if (!timedwait) timedwait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
}

static int64_t in_ns(struct timespec t) { return t.tv_sec * 1000000000 + t.tv_nsec; }

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){.tv_sec = ns / 1000000000, .tv_nsec = ns % 1000000000};
}

static int64_t ahead_ns(clockid_t id) {
    struct timespec monotonic;
    if (!clocks) return 0;
    const struct shift *shift = &clocks->shifts[atomic_load(&clocks->current)];
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &monotonic);
    int64_t drift = (in_ns(monotonic) - shift->since_ns) / 1000 * shift->rate_ppm / 1000;
    switch (id) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        return shift->wall_ns + drift;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_BOOTTIME:
        return shift->monotonic_ns + drift;
    default:
        return 0;
    }
}

int clock_gettime(clockid_t id, struct timespec *t) {
    long failed = syscall(SYS_clock_gettime, id, t);
    int64_t ahead = failed ? 0 : ahead_ns(id);
    if (ahead) *t = from_ns(in_ns(*t) + ahead);
    return (int)failed;
}

int gettimeofday(struct timeval *restrict t, void *restrict zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    *t = (struct timeval){.tv_sec = now.tv_sec, .tv_usec = now.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *t) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (t) *t = now.tv_sec;
    return now.tv_sec;
}

int pthread_cond_timedwait(pthread_cond_t *restrict cond, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until) {
    struct timespec kernels = from_ns(in_ns(*until) - ahead_ns(CLOCK_REALTIME));
    return timedwait(cond, mutex, &kernels);
}

/* Rust's standard library makes its timed waits through this function, with a deadline on the monotonic clock. */
long syscall(long number, ...) {
    static long (*_Atomic next)(long, ...);
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);
    struct timespec deadline;
    if (number == SYS_futex && ((int)args[1] & ~FUTEX_PRIVATE_FLAG) == FUTEX_WAIT_BITSET && args[3]) {
        deadline = from_ns(in_ns(*(const struct timespec *)args[3]) - ahead_ns(CLOCK_MONOTONIC));
        args[3] = (long)&deadline;
    }
    return next(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
