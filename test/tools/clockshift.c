/*
 * clockshift.c
 *	  For LD_PRELOAD: the system's time as if an administrator had set it.
 *
 * The file named by CLOCKSHIFT_FILE holds a number of microseconds, 64 bits in
 * the machine's order, that is added to the time of day; it may change at any
 * moment. A second number may follow. It is time that has passed, and so is also
 * added to the clocks that nobody can set (CLOCK_MONOTONIC, CLOCK_BOOTTIME).
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *shift;
static int	(*real_clock_gettime) (clockid_t, struct timespec *);

__attribute__((constructor)) static void
start(void)
{
	const char *path = getenv("CLOCKSHIFT_FILE");
	int			fd = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
	void	   *map = fd < 0 ? MAP_FAILED : mmap(NULL, 2 * sizeof(*shift), PROT_READ, MAP_SHARED, fd, 0);

	if (fd >= 0)
		close(fd);
	if (map != MAP_FAILED)
		shift = map;
	real_clock_gettime = (int (*) (clockid_t, struct timespec *)) dlsym(RTLD_NEXT, "clock_gettime");
}

static void
add(struct timespec *time, int64_t more_us)
{
	int64_t		us = (int64_t) time->tv_sec * 1000000 + time->tv_nsec / 1000 + more_us;

	time->tv_sec = us / 1000000;
	time->tv_nsec = us % 1000000 * 1000 + time->tv_nsec % 1000;
}

static int64_t
shift_of(clockid_t clock)
{
	if (shift == NULL)
		return 0;
	if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
		return shift[0] + shift[1];
	return clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME ? shift[1] : 0;
}

int
clock_gettime(clockid_t clock, struct timespec *time)
{
	/* Before the constructor ran, by another library's. */
	if (real_clock_gettime == NULL)
		start();
	if (real_clock_gettime(clock, time) != 0)
		return -1;
	add(time, shift_of(clock));
	return 0;
}

int
gettimeofday(struct timeval *restrict now, void *restrict zone)
{
	struct timespec time;

	(void) zone;
	if (clock_gettime(CLOCK_REALTIME, &time) != 0)
		return -1;
	now->tv_sec = time.tv_sec;
	now->tv_usec = time.tv_nsec / 1000;
	return 0;
}

time_t
time(time_t *result)
{
	struct timespec now;

	if (clock_gettime(CLOCK_REALTIME, &now) != 0)
		return -1;
	if (result != NULL)
		*result = now.tv_sec;
	return now.tv_sec;
}

/*
 * The kernel doesn't know of the shift, so a deadline must be taken
 * back to the real one. One that is less than 30 years is by the machine's uptime.
 */
int
pthread_cond_timedwait(pthread_cond_t *restrict cond, pthread_mutex_t *restrict mutex, const struct timespec *restrict abstime)
{
	struct timespec real = *abstime;
	clockid_t	clock = abstime->tv_sec < 946080000 ? CLOCK_MONOTONIC : CLOCK_REALTIME;

	add(&real, -shift_of(clock));
	return pthread_cond_clockwait(cond, mutex, clock, &real);
}
