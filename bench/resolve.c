/* Times getaddrinfo, which asks for A and AAAA records: resolve COUNT NAME
 *
 * Prints the median latency and this process's CPU time for one lookup, in microseconds. Fails if a lookup does.
 */
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static double microseconds(clockid_t clock)
{
	struct timespec now;

	clock_gettime(clock, &now);
	return now.tv_sec * 1e6 + now.tv_nsec / 1e3;
}

static int compare(const void *first, const void *second)
{
	double difference = *(const double *)first - *(const double *)second;

	return (difference > 0) - (difference < 0);
}

int main(int words, char **arguments)
{
	int count = words == 3 ? atoi(arguments[1]) : 0;
	double latencies[count > 0 ? count : 1], cpu = microseconds(CLOCK_PROCESS_CPUTIME_ID);

	if (count < 1)
		return 2;
	for (int at = 0; at < count; at++) {
		struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *answers;
		double began = microseconds(CLOCK_MONOTONIC);

		if (getaddrinfo(arguments[2], NULL, &hints, &answers))
			return 1;
		latencies[at] = microseconds(CLOCK_MONOTONIC) - began;
		freeaddrinfo(answers);
	}
	cpu = microseconds(CLOCK_PROCESS_CPUTIME_ID) - cpu;
	qsort(latencies, count, sizeof(*latencies), compare);
	printf("%.1f %.1f\n", latencies[count / 2], cpu / count);
	return 0;
}
