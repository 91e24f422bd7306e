// A preloaded library that adds a shared offset to the clocks of a process, and makes its timed waits follow them.
//
// The file $TESTS_CLOCK_FILE has two numbers: the offset in nanoseconds, and how many times faster than real time it grows
// at the moment. A wait is cut into slices, after each of which it looks at the clock. Plain sleeps keep their real length.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000L
#define MILLISECOND 1000000L
#define SLICE_MIN (4 * MILLISECOND)
#define SLICE_MAX (50 * MILLISECOND)
// Later deadlines would overflow.
#define SECONDS_MAX 4000000000L
#define NEXT(name) ({ static typeof(name) *next; next ? next : (next = dlsym(RTLD_NEXT, #name)); })

static const struct setting { int64_t offset, speed; } unset = { 0, 1 };
static const volatile struct setting *shared = &unset;

__attribute__((constructor)) static void map_file(void) {
    int file = open(getenv("TESTS_CLOCK_FILE"), O_RDONLY | O_CLOEXEC);
    shared = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
}

// The test writes the file with an ordinary write, so two equal readings rule out a torn one.
static int64_t offset(void) {
    int64_t value;
    do value = shared->offset; while (value != shared->offset);
    return value;
}

static int64_t nanoseconds(const struct timespec *time) {
    return (time->tv_sec < SECONDS_MAX ? time->tv_sec : SECONDS_MAX) * SECOND + time->tv_nsec;
}

static struct timespec to_timespec(int64_t time) {
    return time < 0 ? (struct timespec) { 0, 0 } : (struct timespec) { time / SECOND, time % SECOND };
}

static int64_t real_now(clockid_t clock) {
    struct timespec time;
    NEXT(clock_gettime)(clock, &time);
    return nanoseconds(&time);
}

// The real time to wait if `left` remains on the stepped clock.
static int64_t slice(int64_t left) {
    int64_t real = left / shared->speed;
    return left < SLICE_MIN ? left : real < SLICE_MIN ? SLICE_MIN : real > SLICE_MAX ? SLICE_MAX : real;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = NEXT(clock_gettime)(clock, time);
    int is_cpu_time = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
    if (result == 0 && !is_cpu_time) *time = to_timespec(nanoseconds(time) + offset());
    return result;
}

int gettimeofday(struct timeval *time, __attribute__((unused)) void *zone) {
    struct timespec now = to_timespec(real_now(CLOCK_REALTIME) + offset());
    TIMESPEC_TO_TIMEVAL(time, &now);
    return 0;
}

time_t time(time_t *into) {
    time_t now = (real_now(CLOCK_REALTIME) + offset()) / SECOND;
    return into ? (*into = now) : now;
}

// Rust's standard library waits on a futex until a deadline, and parking_lot for a duration.
long syscall(long number, ...) {
    long word[6];
    va_list rest;
    va_start(rest, number);
    for (int at = 0; at < 6; at++) word[at] = va_arg(rest, long);
    va_end(rest);
    int command = word[1] & FUTEX_CMD_MASK, is_absolute = command == FUTEX_WAIT_BITSET;
    if (number != SYS_futex || !word[3] || (command != FUTEX_WAIT && !is_absolute))
        return NEXT(syscall)(number, word[0], word[1], word[2], word[3], word[4], word[5]);
    clockid_t clock = word[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    int64_t deadline = nanoseconds((struct timespec *) word[3]) + (is_absolute ? 0 : real_now(clock) + offset());
    for (;;) {
        int64_t now = real_now(clock), left = deadline - now - offset();
        struct timespec until = to_timespec(slice(left) + (is_absolute ? now : 0));
        long result = NEXT(syscall)(number, word[0], word[1], word[2], &until, word[4], word[5]);
        if (result != -1 || errno != ETIMEDOUT || real_now(clock) + offset() >= deadline) return result;
    }
}

// tokio looks at the clock after each return.
int epoll_wait(int file, struct epoll_event *events, int count, int ms) {
    return NEXT(epoll_wait)(file, events, count, ms > 0 ? slice(ms * MILLISECOND) / MILLISECOND : ms);
}

// RocksDB's timers. They fire late, because they do not notice a step while they wait.
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec until = to_timespec(nanoseconds(deadline) - offset());
    return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &until);
}
