/* Looks up names with getaddrinfo, each in its own thread: lookups ROUNDS PAUSE_MS NAME=ADDRESS...
 *
 * ROUNDS 0: forever. An empty ADDRESS: the name must not exist.
 * Prints for each lookup: NAME, "right", "failed" (no answer) or "wrong", seconds, and the answer.
 */
#include <arpa/inet.h>
#include <netdb.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static long rounds, pause_ms;

static double seconds(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec + now.tv_nsec / 1e9;
}

static void look_up(const char *name, const char *expected)
{
	struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *answers;
	char got[INET_ADDRSTRLEN] = "";
	double began = seconds();
	int error = getaddrinfo(name, NULL, &hints, &answers);
	int count = 0;

	if (error == EAI_AGAIN || error == EAI_SYSTEM) {
		printf("%s failed %.3f -\n", name, seconds() - began);
		return;
	}
	for (struct addrinfo *answer = error ? NULL : answers; answer; answer = answer->ai_next)
		if (answer->ai_family == AF_INET && ++count)
			inet_ntop(AF_INET, &((struct sockaddr_in *)answer->ai_addr)->sin_addr, got, sizeof(got));
	if (!error)
		freeaddrinfo(answers);
	printf("%s %s %.3f %s\n", name, count <= 1 && !strcmp(got, expected) ? "right" : "wrong", seconds() - began,
	       error ? gai_strerror(error) : got);
}

static void *repeat(void *argument)
{
	char *expected = argument, *name = strsep(&expected, "=");

	for (long round = 0; !rounds || round < rounds; round++) {
		look_up(name, expected);
		usleep(1000 * pause_ms);
	}
	return NULL;
}

int main(int count, char **arguments)
{
	pthread_t threads[count];

	rounds = atol(arguments[1]);
	pause_ms = atol(arguments[2]);
	setvbuf(stdout, NULL, _IOLBF, 0);
	for (int index = 3; index < count; index++)
		if (pthread_create(&threads[index], NULL, repeat, arguments[index]))
			return 1;
	for (int index = 3; index < count; index++)
		pthread_join(threads[index], NULL);
	return 0;
}
