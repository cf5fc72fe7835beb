/* wire TAP TAP
 *
 * Carries frames between two TAP devices like a WAN line, for kernels without netem. Each direction has a
 * drop-tail queue, a rate limit, random loss and a delay. The devices have no offloads, so the kernel splits
 * large packets first.
 *
 * Each line of the standard input sets "MBIT/S QUEUE_MS DELAY_MS LOSS SEED", and is confirmed with an empty
 * line. With one seed, the same frames are lost, counted from that moment. The wire ends with its input.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "common.h"

#define SLOTS 16384 /* frames in one direction: 1 Gbit/s for 190 ms */
#define TICK 200e-6 /* seconds; a wakeup for each frame would take more CPU time than the frames */

struct frame {
	double due;
	ssize_t size;
	char data[1518];
};

static struct direction {
	int from, to;
	double busy_until;
	unsigned short random[3];
	unsigned head, tail;
	struct frame frames[SLOTS];
} directions[2];

static double bytes_per_second, queue, delay, loss;

static int open_tap(const char *name)
{
	struct ifreq request = { .ifr_flags = IFF_TAP | IFF_NO_PI };
	int tap = open("/dev/net/tun", O_RDWR | O_NONBLOCK);

	strncpy(request.ifr_name, name, IFNAMSIZ - 1);
	require(tap >= 0 && !ioctl(tap, TUNSETIFF, &request), name);
	return tap;
}

static void configure(void)
{
	char line[200];
	unsigned seed;

	if (!fgets(line, sizeof(line), stdin))
		exit(0);
	require(sscanf(line, "%lf %lf %lf %lf %u", &bytes_per_second, &queue, &delay, &loss, &seed) == 5, line);
	bytes_per_second *= 1e6 / 8;
	queue /= 1e3;
	delay /= 1e3;
	srand(seed);
	for (int i = 0; i < 6; i++)
		directions[i / 3].random[i % 3] = rand();
	require(write(STDOUT_FILENO, "\n", 1) == 1, "confirm");
}

static void receive(struct direction *d, double time)
{
	while (d->tail - d->head < SLOTS) {
		struct frame *frame = &d->frames[d->tail % SLOTS];

		frame->size = read(d->from, frame->data, sizeof(frame->data));
		if (frame->size < 0)
			return;
		if (erand48(d->random) < loss || d->busy_until > time + queue)
			continue;
		d->busy_until = (d->busy_until > time ? d->busy_until : time) + frame->size / bytes_per_second;
		frame->due = d->busy_until + delay;
		d->tail++;
	}
}

/* Returns the seconds until the next frame is due, at most `limit`. */
static double deliver(struct direction *d, double time, double limit)
{
	for (; d->head != d->tail; d->head++) {
		struct frame *frame = &d->frames[d->head % SLOTS];

		if (frame->due > time)
			return frame->due - time < limit ? frame->due - time : limit;
		/* EIO: the device is not up yet. */
		require(write(d->to, frame->data, frame->size) == frame->size || errno == EIO, "write");
	}
	return limit;
}

int main(int count, char **arguments)
{
	struct pollfd inputs[3] = { { STDIN_FILENO, POLLIN } };

	require(count == 3, "arguments");
	for (int i = 0; i < 2; i++) {
		directions[i].from = directions[!i].to = open_tap(arguments[i + 1]);
		inputs[i + 1] = (struct pollfd){ directions[i].from, POLLIN };
	}
	configure();
	for (;;) {
		double time = now(), wait = 0.5;

		for (int i = 0; i < 2; i++) {
			receive(&directions[i], time);
			wait = deliver(&directions[i], time, wait);
		}
		/* If the next tick is needed anyway, new frames wait for it. */
		ppoll(inputs, wait > TICK ? 3 : 1, &(struct timespec){ 0, 1e9 * (wait > TICK ? wait : TICK) }, NULL);
		if (inputs[0].revents)
			configure();
	}
}
