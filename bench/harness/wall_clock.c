/* Moves the wall clock of the processes that it is preloaded into, by the nanoseconds that the file $WALL_CLOCK holds as
 * one 64-bit number. Deadlines that they give to the kernel are moved back. All other clocks stay as they are.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define NS 1000000000LL
#define SINCE_1970 1000000000LL /* seconds: no machine has been up for so long, and no wall clock shows less */

static int ask_kernel(clockid_t clock, struct timespec *now) { return syscall(SYS_clock_gettime, clock, now); }

static const int64_t none;
static const volatile int64_t *offset_ns = &none;
static int (*true_clock)(clockid_t, struct timespec *) = ask_kernel; /* until libc's own, much quicker one is found */

__attribute__((constructor)) static void begin(void) {
    void *found = dlsym(RTLD_NEXT, "clock_gettime");
    if (found)
        true_clock = (int (*)(clockid_t, struct timespec *))found;
    const char *path = getenv("WALL_CLOCK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *page = file < 0 ? MAP_FAILED : mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, file, 0);
    if (page != MAP_FAILED)
        offset_ns = page;
    if (file >= 0)
        close(file);
}

static struct timespec moved(const struct timespec *time, int64_t by_ns) {
    int64_t ns = time->tv_nsec + by_ns % NS;
    int64_t carry = ns < 0 ? -1 : ns >= NS;
    return (struct timespec){time->tv_sec + by_ns / NS + carry, ns - carry * NS};
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = true_clock(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        *now = moved(now, *offset_ns);
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec precise;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &precise);
    *now = (struct timeval){precise.tv_sec, precise.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result)
        *result = now.tv_sec;
    return now.tv_sec;
}

/* A condition variable does not reveal its clock, so infer the clock from the deadline. */
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict deadline) {
    if (deadline->tv_sec < SINCE_1970)
        return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, deadline);
    struct timespec true_deadline = moved(deadline, -*offset_ns);
    return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &true_deadline);
}

int sem_timedwait(sem_t *restrict semaphore, const struct timespec *restrict deadline) {
    struct timespec true_deadline = moved(deadline, -*offset_ns);
    return sem_clockwait(semaphore, CLOCK_REALTIME, &true_deadline);
}
