/* Helpers of the benchmarks' C programs. */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static void require(int succeeded, const char *what)
{
	if (!succeeded) {
		perror(what);
		exit(1);
	}
}

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec / 1e9;
}
