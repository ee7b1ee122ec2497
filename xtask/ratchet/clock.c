/* Preloaded into the node by `cargo xtask ratchet`. The clocks stand still, so periodic work never runs, and no count depends on the speed
 * of the machine. Only a short wait that times out moves them, by its length. A longer wait has no timeout. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

enum { MS = 1000000, SECOND = 1000 * MS, SHORT_MS = 10 };

static long (*real_syscall)(long, ...);
static _Atomic int64_t elapsed_ns;
static int64_t epoch_ns;

__attribute__((constructor(101))) static void start(void) {
    real_syscall = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    epoch_ns = (int64_t)time(NULL) * SECOND;
}

static struct timespec from_ns(int64_t ns) { return (struct timespec){ns / SECOND, ns % SECOND}; }

static int64_t now_ns(int is_wall_clock) { return (is_wall_clock ? epoch_ns : 1000LL * SECOND) + elapsed_ns; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    *now = from_ns(now_ns(clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE));
    return 0;
}

int epoll_wait(int poller, struct epoll_event *events, int most, int timeout_ms) {
    int ready = epoll_pwait(poller, events, most, timeout_ms > SHORT_MS ? -1 : timeout_ms, NULL);
    if (ready == 0) elapsed_ns += (int64_t)timeout_ms * MS;
    return ready;
}

/* Rust's standard library and parking_lot wait through this function, the former until a time and the latter for a duration. */
long syscall(long number, ...) {
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);
    int operation = args[1] & FUTEX_CMD_MASK;
    if (number != SYS_futex || (operation != FUTEX_WAIT && operation != FUTEX_WAIT_BITSET) || !args[3])
        return real_syscall(number, args[0], args[1], args[2], args[3], args[4], args[5]);

    const struct timespec *timeout = (const struct timespec *)args[3];
    int64_t from_now = operation == FUTEX_WAIT ? 0 : now_ns(args[1] & FUTEX_CLOCK_REALTIME);
    __int128 left_ns = (__int128)timeout->tv_sec * SECOND + timeout->tv_nsec - from_now;
    if (left_ns < 0) left_ns = 0;
    struct timespec left = from_ns(left_ns);
    long wait = FUTEX_WAIT | (args[1] & FUTEX_PRIVATE_FLAG);
    long result = real_syscall(SYS_futex, args[0], wait, args[2], left_ns > SHORT_MS * MS ? NULL : &left);
    if (result < 0 && errno == ETIMEDOUT) elapsed_ns += left_ns;
    return result;
}
