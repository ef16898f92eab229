/* Loaded into every process of a night's box. It replaces the clocks, the times of files and the list of mounts, and
 * fails TCP calls while the box is cut off.
 *
 * A thread that waits with a timeout notes its deadline, and waits without one. clock.py moves the time on when no
 * thread can run, and interrupts those that are due.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <unistd.h>

#define SECOND 1000000000LL
#define READING 5000 /* nanoseconds that pass with each reading, so that no two are equal */
#define REAL(name) ({ static __typeof__(name) *found; found ? found : (found = dlsym(RTLD_NEXT, #name)); })

enum { BOXES = 3, THREADS = 1 << 16, STEPS = 1 << 18 };

static volatile struct { /* Shared in clock.py; times are in nanoseconds */
    int64_t now, step_count, server_device;
    struct { int64_t wall, boot, monotonic, is_cut; } boxes[BOXES]; /* offsets from now */
    struct { int64_t deadline, length, box; } waits[THREADS];
    struct { int64_t real, wall[BOXES], server; } steps[STEPS];
} *shared;
static int box;

static void interrupted(int number) {}

__attribute__((constructor)) static void attach(void) {
    char number;
    if (shared) return;
    int fd = openat(AT_FDCWD, "/run/night/clock", O_RDWR);
    shared = mmap(0, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED || readlink("/etc/box-number", &number, 1) != 1) _exit(99);
    close(fd);
    box = number - '0';
    sigaction(SIGRTMAX, &(struct sigaction){.sa_handler = interrupted, .sa_flags = SA_RESTART}, 0);
}

static int64_t nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }
static struct timespec to_timespec(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

static int64_t real_time(clockid_t clock) {
    struct timespec time;
    REAL(clock_gettime)(clock, &time);
    return nanoseconds(&time);
}

static int64_t box_time(clockid_t clock) {
    attach();
    int64_t now = __atomic_add_fetch(&shared->now, READING, __ATOMIC_SEQ_CST);
    if (clock == CLOCK_REALTIME) return now + shared->boxes[box].wall;
    if (clock == CLOCK_BOOTTIME) return now + shared->boxes[box].boot;
    return clock == CLOCK_MONOTONIC ? now + shared->boxes[box].monotonic : real_time(clock);
}

int clock_gettime(clockid_t clock, struct timespec *time) { return *time = to_timespec(box_time(clock)), 0; }

int gettimeofday(struct timeval *time, void *zone) {
    int64_t now = box_time(CLOCK_REALTIME);
    return *time = (struct timeval){now / SECOND, now % SECOND / 1000}, 0;
}

time_t time(time_t *copy) {
    time_t now = box_time(CLOCK_REALTIME) / SECOND;
    return copy ? *copy = now : now;
}

/* Waiting */

static int begin_wait(int64_t length) {
    sigset_t own;
    int thread = gettid() % THREADS;
    sigemptyset(&own), sigaddset(&own, SIGRTMAX), pthread_sigmask(SIG_UNBLOCK, &own, 0);
    shared->waits[thread].box = box;
    shared->waits[thread].length = length;
    shared->waits[thread].deadline = box_time(CLOCK_MONOTONIC) + length;
    return thread;
}

static int end_wait(int thread, int result) { /* returns whether the time ran out */
    int64_t deadline = shared->waits[thread].deadline;
    shared->waits[thread].deadline = 0;
    return box_time(CLOCK_MONOTONIC) >= deadline && result < 0 && errno == EINTR;
}

#define WAIT(length, endless, timed_out) \
    ({ int thread = begin_wait(length), result = (endless); end_wait(thread, result) ? (timed_out) : result; })

int epoll_wait(int fd, struct epoll_event *events, int count, int ms) {
    if (ms <= 0) return REAL(epoll_wait)(fd, events, count, ms);
    return WAIT(ms * 1000000LL, REAL(epoll_wait)(fd, events, count, -1), 0);
}

int poll(struct pollfd *fds, nfds_t count, int ms) {
    return ms <= 0 ? REAL(poll)(fds, count, ms) : WAIT(ms * 1000000LL, REAL(poll)(fds, count, -1), 0);
}

int select(int count, fd_set *in, fd_set *out, fd_set *other, struct timeval *limit) {
    int64_t length = limit ? limit->tv_sec * SECOND + limit->tv_usec * 1000 : 0;
    if (!length) return REAL(select)(count, in, out, other, limit);
    return WAIT(length, REAL(select)(count, in, out, other, 0), select(count, in, out, other, &(struct timeval){0}));
}

int nanosleep(const struct timespec *length, struct timespec *left) {
    int64_t end = box_time(CLOCK_MONOTONIC) + nanoseconds(length);
    int failed = WAIT(nanoseconds(length), pause(), 0);
    if (failed && left) *left = to_timespec(end - box_time(CLOCK_MONOTONIC));
    return failed;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    struct timespec length = to_timespec(nanoseconds(time) - (flags & TIMER_ABSTIME ? box_time(clock) : 0));
    return nanosleep(&length, left) ? errno : 0;
}

int sem_clockwait(sem_t *lock, clockid_t clock, const struct timespec *end) {
    struct timespec never = {INT32_MAX}; /* with no limit at all, the signal would restart the call */
    int64_t length = nanoseconds(end) - box_time(clock);
    return WAIT(length, REAL(sem_clockwait)(lock, CLOCK_MONOTONIC, &never), (errno = ETIMEDOUT, -1));
}

int sem_timedwait(sem_t *lock, const struct timespec *end) { return sem_clockwait(lock, CLOCK_REALTIME, end); }

/* Only Python's GIL uses this. Its holder is running, so the wait must take real time. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *end) {
    struct timespec soon = to_timespec(real_time(CLOCK_MONOTONIC) + SECOND / 200);
    return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &soon);
}

/* Files. The kernel dates them by the real clock, which is more than a day behind any box's. */

static void convert(struct timespec *time, dev_t device) {
    attach();
    int64_t real = nanoseconds(time), low = 0, high = shared->step_count;
    if (real < shared->steps[0].real || real > real_time(CLOCK_REALTIME)) return;
    while (high - low > 1) *(shared->steps[(low + high) / 2].real <= real ? &low : &high) = (low + high) / 2;
    int64_t date = device == shared->server_device ? shared->steps[low].server : shared->steps[low].wall[box];
    *time = to_timespec(date + (real - shared->steps[low].real) / 1000);
}

#define DATED(call) (call ? -1 : (convert(&found->st_mtim, found->st_dev), convert(&found->st_ctim, found->st_dev), 0))

int stat64(const char *path, struct stat64 *found) { return DATED(REAL(stat64)(path, found)); }
int lstat64(const char *path, struct stat64 *found) { return DATED(REAL(lstat64)(path, found)); }
int fstat64(int fd, struct stat64 *found) { return DATED(REAL(fstat64)(fd, found)); }

int fstatat64(int fd, const char *path, struct stat64 *found, int flags) {
    return DATED(REAL(fstatat64)(fd, path, found, flags));
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return openat(AT_FDCWD, strcmp(path, "/proc/self/mountinfo") ? path : "/etc/mountinfo", flags, mode);
}

/* The network */

static int is_cut(int fd, int error) {
    int domain = 0;
    if (shared->boxes[box].is_cut) getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &(socklen_t){sizeof domain});
    if (domain != AF_INET && domain != AF_INET6) return 0;
    shutdown(fd, SHUT_RDWR);
    return errno = error;
}

int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t size) {
    return is_cut(fd, EHOSTUNREACH) ? -1 : REAL(connect)(fd, address, size);
}

ssize_t send(int fd, const void *data, size_t size, int flags) {
    return is_cut(fd, ECONNRESET) ? -1 : REAL(send)(fd, data, size, flags);
}

ssize_t recv(int fd, void *data, size_t size, int flags) {
    return is_cut(fd, ECONNRESET) ? -1 : REAL(recv)(fd, data, size, flags);
}
