/* load serve | load stream|upload|round_trips|connections ADDRESS MILLISECONDS [CONGESTION_CONTROL]
 *
 * The client prints megabytes, round trips or connections per second. In C, so that the kernel takes nearly all of the time.
 * An upload is a stream that counts what was acknowledged in the time: with loss, waiting for the rest can take an RTO.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <linux/sockios.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "common.h"

#define PORT "7100"

static char buffer[1 << 17];
static const char *congestion_control;

static int new_socket(const struct addrinfo *address)
{
	int made = socket(address->ai_family, SOCK_STREAM, 0), on = 1;

	setsockopt(made, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
	return made;
}

/* Closing resets the connection, so that no ports are used up in TIME_WAIT. */
static int dial(const struct addrinfo *server)
{
	struct linger reset = { .l_onoff = 1 };
	int connection = new_socket(server);

	setsockopt(connection, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
	if (congestion_control)
		require(!setsockopt(connection, IPPROTO_TCP, TCP_CONGESTION, congestion_control, strlen(congestion_control)), congestion_control);
	require(!connect(connection, server->ai_addr, server->ai_addrlen), "connect");
	return connection;
}

static void serve(const struct addrinfo *address)
{
	int listener = new_socket(address);

	require(!bind(listener, address->ai_addr, address->ai_addrlen) && !listen(listener, 128), "listen");
	for (;;) {
		int connection = accept(listener, NULL, NULL);

		require(connection >= 0, "accept");
		while (read(connection, buffer, sizeof(buffer)) > 0)
			if (buffer[0] == '?' && write(connection, "!", 1) < 0)
				break;
		close(connection);
	}
}

int main(int count, char **arguments)
{
	struct addrinfo numeric = { .ai_flags = AI_NUMERICHOST | AI_NUMERICSERV }, *address;
	int connection, uploads, streams, reconnects, unacknowledged;
	double done = 0, began, seconds;

	require((count == 2 || count == 4 || count == 5) && !getaddrinfo(count == 2 ? "::" : arguments[2], PORT, &numeric, &address), "arguments");
	if (count == 2)
		serve(address);
	uploads = !strcmp(arguments[1], "upload");
	streams = uploads || !strcmp(arguments[1], "stream");
	reconnects = !strcmp(arguments[1], "connections");
	seconds = atoi(arguments[3]) / 1e3;
	congestion_control = arguments[4];
	connection = dial(address);
	if (uploads)    /* end on time, even on a slow line */
		setsockopt(connection, SOL_SOCKET, SO_SNDTIMEO, &(struct timeval){ .tv_usec = 10000 }, sizeof(struct timeval));
	for (began = now(); now() - began < seconds;) {
		if (streams) {
			ssize_t written = write(connection, buffer, sizeof(buffer));

			require(written > 0 || errno == EAGAIN, "write");
			done += written > 0 ? written / 1e6 : 0;
			continue;
		}
		require(write(connection, "?", 1) == 1 && read(connection, buffer, 1) == 1, "round trip");
		done++;
		if (reconnects) {
			close(connection);
			connection = dial(address);
		}
	}
	seconds = now() - began;
	require(!ioctl(connection, SIOCOUTQ, &unacknowledged), "unacknowledged bytes");
	if (streams)    /* the server closes when it has read everything */
		require(!shutdown(connection, SHUT_WR) && !read(connection, buffer, 1), "end of the stream");
	printf("%f\n", uploads ? (done - unacknowledged / 1e6) / seconds : done / (now() - began));
	return 0;
}
