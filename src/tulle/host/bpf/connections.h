/* The connection table: through which host each connection between a container of this host and an external address passes.
 *
 * It behaves like the kernel's conntrack: entries expire by protocol and state, an established connection is never evicted, and a
 * full table refuses new ones. Conntrack itself cannot do this job. It separates equal addresses and ports only by zones, and a
 * connection cannot change its zone when a floating address moves to another host.
 *
 * No daemon is needed. Each key is in `expiry_queue` exactly once, and each new connection examines the oldest keys. Only that
 * deletes entries, so both maps must be kept or replaced together.
 *
 * A `peer` is a short id.
 */
#ifndef TULLE_CONNECTIONS_H
#define TULLE_CONNECTIONS_H

#include <linux/errno.h>
#include "connection_key.h"

#define MAX_CONNECTIONS 262144
#define EXAMINED 2              /* keys for each new connection, so at most half of the entries have expired */
#define EXAMINED_IF_FULL 32
#define NO_HOST 0xffff

/* Timeouts in ticks (about seconds). For an open connection, none is shorter than conntrack's default on the other host. */
#define FRAGMENT_TIMEOUT 5
#define RESET_TIMEOUT 10
#define UNANSWERED_TIMEOUT 60
#define CLOSED_TIMEOUT 60       /* TIME_WAIT in the container */
#define DATAGRAM_TIMEOUT 180
#define HALF_CLOSED_TIMEOUT 600
#define ESTABLISHED_TIMEOUT (5 * 24 * 3600)
#define MAX_UNANSWERED 4        /* a container gives up retransmitting without sending FIN or RST */
#define STREAM_AGE 2            /* datagrams that continue for so long are a stream, not one request with its reply */

struct tracked {
	__u32 started, seen;        /* ticks of the first and the last packet */
	__u16 peer;                 /* the host that gets the container's packets */
	__u16 former_peer;          /* or NO_HOST */
	__be16 client_port;         /* the outside port on the wire. If it differs from the key's port, it is translated */
	__u8 flags_in, flags_out;   /* all TCP flags so far. A byte for each direction, as two CPUs may write at once */
	__u8 is_reset;
	__u8 is_outbound;           /* the container sent the first packet */
	__u8 awaits_reply;          /* the last packet was for the container */
	__u8 has_returned;          /* it has moved to another host and back */
	__u16 first_peer;           /* the host through which the connection began */
	__u8 unanswered;            /* in how many ticks the container has sent, since the last packet for it */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_CONNECTIONS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct connection);
	__type(value, struct tracked);
} tracked SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_QUEUE);
	__uint(max_entries, MAX_CONNECTIONS);
	__uint(value_size, sizeof(struct connection));
} expiry_queue SEC(".maps");

static __always_inline bool is_answered(const struct tracked *entry)
{
	return entry->flags_in & entry->flags_out & ACK;
}

static __always_inline bool is_closed(const struct tracked *entry)
{
	return entry->is_reset || entry->flags_in & entry->flags_out & FIN;
}

static __always_inline __u32 timeout_of(const struct connection *key, const struct tracked *entry)
{
	if (key->protocol == IPPROTO_FRAGMENT)
		return FRAGMENT_TIMEOUT;
	if (entry->is_reset)
		return RESET_TIMEOUT;
	if (!is_answered(entry))
		return UNANSWERED_TIMEOUT;
	if (key->protocol != IPPROTO_TCP)
		return DATAGRAM_TIMEOUT;
	if (is_closed(entry))
		return CLOSED_TIMEOUT;
	if ((entry->flags_in | entry->flags_out) & FIN || entry->unanswered >= MAX_UNANSWERED)
		return HALF_CLOSED_TIMEOUT;
	return ESTABLISHED_TIMEOUT;
}

/* Signed, because another CPU may have written a later tick. */
static __always_inline __s32 idle_time(const struct tracked *entry, __u32 now)
{
	return now - entry->seen;
}

static __always_inline bool has_expired(const struct connection *key, const struct tracked *entry, __u32 now)
{
	return idle_time(entry, now) > FRAGMENT_TIMEOUT && idle_time(entry, now) > (__s32)timeout_of(key, entry);
}

static __always_inline bool is_established(const struct connection *key, const struct tracked *entry)
{
	return is_answered(entry) && !is_closed(entry) &&
	       (key->protocol == IPPROTO_TCP || entry->seen - entry->started >= STREAM_AGE);
}

/* Examine the oldest key: delete its entry if that has expired, or with `evict` if it is not established. Returns whether there
 * is room now. Not static, so that the kernel verifies it once.
 */
__noinline int expire_oldest(__u32 now, __u32 evict)
{
	struct connection key = {};
	const struct tracked *entry;

	if (bpf_map_pop_elem(&expiry_queue, &key))
		return 0;
	entry = bpf_map_lookup_elem(&tracked, &key);
	if (entry && !has_expired(&key, entry, now) && (!evict || is_established(&key, entry)) &&
	    !bpf_map_push_elem(&expiry_queue, &key, 0))
		return 0;
	bpf_map_delete_elem(&tracked, &key);
	return 1;
}

__noinline int make_room_for_connection(__u32 now)
{
	for (int i = 0; i < EXAMINED_IF_FULL; i++)
		if (expire_oldest(now, true))
			return 1;
	return 0;
}

static __always_inline struct tracked *find_tracked(const struct connection *key, __u32 now)
{
	struct tracked *entry = bpf_map_lookup_elem(&tracked, key);

	return entry && !has_expired(key, entry, now) ? entry : NULL;
}

/* Create an entry, or replace the entry of an earlier connection. NULL: the table is full. */
static __noinline struct tracked *start_tracking(const struct connection *key, __u32 peer, __u32 now)
{
	struct tracked fresh = {
		.started = now, .seen = now, .peer = peer, .former_peer = NO_HOST, .first_peer = peer,
		.client_port = key->outside_port,
	};
	struct tracked *entry = bpf_map_lookup_elem(&tracked, key);
	long error;

	if (entry) {
		*entry = fresh;
		return entry;
	}
	for (int i = 0; i < EXAMINED; i++)
		expire_oldest(now, false);
	error = bpf_map_update_elem(&tracked, key, &fresh, BPF_NOEXIST);
	if ((int)error == -E2BIG && make_room_for_connection(now))
		error = bpf_map_update_elem(&tracked, key, &fresh, BPF_NOEXIST);
	if (!(int)error && bpf_map_push_elem(&expiry_queue, key, 0))
		bpf_map_delete_elem(&tracked, key);
	return bpf_map_lookup_elem(&tracked, key);
}

/* A reset may be a stray one that the receiver ignores. Then the next ordinary packet opens the connection again. */
static __always_inline void note_packet(struct tracked *entry, const struct packet *packet, bool inward, __u32 now)
{
	if (inward)
		entry->unanswered = 0;
	else if (now != entry->seen && entry->unanswered < MAX_UNANSWERED)
		entry->unanswered++;
	entry->seen = now;
	entry->awaits_reply = inward;
	entry->is_reset = packet->flags & RST;
	if (packet->flags & RST)
		return;
	if (inward)
		entry->flags_in |= packet->flags;
	else
		entry->flags_out |= packet->flags;
}

static __always_inline void move_to(struct tracked *entry, __u32 peer)
{
	entry->former_peer = entry->peer;
	entry->peer = peer;
}

#endif
