/* Sends frames to neighbours over all transports, and copies them along broadcast trees.
 *
 * The VNI holds the short ids of source and destination. For the sleeve and for IPv6, a hop's `remote` is no IPv4 address, but
 * the neighbour's short id plus a constant.
 */
#ifndef TULLE_SEND_H
#define TULLE_SEND_H

#include <linux/errno.h>
#include "multicast.h"
#include "sleeve.h"
#include "wireguard.h"

#define TUNNEL_SET 0x7475   /* skb->tc_index: the tunnel key is set, so from_bridge has nothing to do */

/* The part of a tunnel key that kernels before 5.19 support. They choose the outer source address themselves. */
#define BASIC_KEY offsetof(struct bpf_tunnel_key, local_ipv4)
#define IS_IPV6 (-EPROTO)   /* the error if a tunnel key has IPv6 addresses, but IPv4 ones are asked for */
#define TUNNEL_FLAGS (BPF_F_ZERO_CSUM_TX | BPF_F_DONT_FRAGMENT)
#define REFUSED_FLAGS (~0U) /* the kernel sets no key with these flags */

static __always_inline int is_over_ipv6(__u32 remote)
{
	return (remote & ~(__u32)(IDS - 1)) == IPV6_NEIGHBOURS;
}

/* Put a neighbour's IPv6 addresses into a tunnel key, and return the key's flags. Unlike for IPv4, they ask for a UDP checksum: many
 * networks drop datagrams without one. Not inlined, so that the IPv4 code stays in few cache lines.
 */
static __noinline __u32 address_ipv6_tunnel(struct bpf_tunnel_key *key, __u32 remote)
{
	__u32 id = remote & (IDS - 1);
	const struct ipv6_neighbour *to = bpf_map_lookup_elem(&ipv6_neighbours, &id);

	if (!to || !key)
		return REFUSED_FLAGS;
	__builtin_memcpy(key->remote_ipv6, to->remote, sizeof(to->remote));
	__builtin_memcpy(key->local_ipv6, to->local, sizeof(to->local));
	return BPF_F_TUNINFO_IPV6;
}

/* Fill in a tunnel key, and return its flags. use_key() then sets it, or only its BASIC_KEY on an old kernel, and returns 0 if set. */
static __always_inline __u32 make_key(struct bpf_tunnel_key *key, __u32 src, __u32 dst, const struct hop *hop, __u32 hops_left)
{
	__builtin_memset(key, 0, sizeof(*key));
	key->tunnel_id = dst << ID_BITS | src;
	key->tunnel_ttl = hops_left;
	if (is_over_ipv6(hop->remote))
		return address_ipv6_tunnel(key, hop->remote);
	key->remote_ipv4 = hop->remote;
	key->local_ipv4 = hop->local;
	bind_to_wireguard(key);
	return TUNNEL_FLAGS;
}

static __always_inline long use_key(struct __sk_buff *skb, struct bpf_tunnel_key *key, __u32 flags)
{
	return bpf_skb_set_tunnel_key(skb, key, sizeof(*key), flags) && bpf_skb_set_tunnel_key(skb, key, BASIC_KEY, flags);
}

static __always_inline long set_tunnel(struct __sk_buff *skb, __u32 src, __u32 dst, const struct hop *hop, __u32 hops_left)
{
	struct bpf_tunnel_key key;

	return use_key(skb, &key, make_key(&key, src, dst, hop, hops_left));
}

/* Send to a neighbour, from any program except the tunnel device's egress. */
static __always_inline int send(struct __sk_buff *skb, const struct config *cfg, __u32 src, __u32 dst,
				const struct hop *hop, __u32 hops_left)
{
	if (hop->transport == TRANSPORT_SLEEVE) {
		struct data_header header = data_header(src, dst, hop, hops_left);

		return send_by_sleeve(skb, cfg, &header);
	}
	if (set_tunnel(skb, src, dst, hop, hops_left))
		return drop(DROP_SEND);
	skb->tc_index = TUNNEL_SET;
	return bpf_redirect(cfg->vx_if, 0);
}

/* Whether another program here has set the tunnel key. Containers can set tc_index, but no tunnel key. */
static __always_inline int has_tunnel(struct __sk_buff *skb)
{
	struct bpf_tunnel_key key;
	long error;

	if (skb->tc_index != TUNNEL_SET)
		return 0;
	error = bpf_skb_get_tunnel_key(skb, &key, BASIC_KEY, 0);
	return !error || error == IS_IPV6;
}

static __always_inline const struct hop *known_hop(void *map, __u32 id)
{
	const struct hop *hop = bpf_map_lookup_elem(map, &id);

	return hop && hop->remote && (hop->transport == TRANSPORT_VXLAN || hop->transport == TRANSPORT_SLEEVE) ? hop : NULL;
}

/* Whether two `remote` values are the same neighbour. If its two directions use different transports, one value is a tunnel
 * address and the other a short id plus SLEEVE_NEIGHBOURS; the map `direct` translates. */
static __noinline int is_same_neighbour(__u32 one, __u32 other)
{
	__u32 by_sleeve = is_by_sleeve(one) ? one : other, address = by_sleeve == one ? other : one;
	const struct hop *hop;

	if (one == other)
		return 1;
	if (!is_by_sleeve(by_sleeve) || is_by_sleeve(address))
		return 0;
	hop = known_hop(&direct, by_sleeve & (IDS - 1));
	return hop && hop->remote == address;
}

/* The state of one broadcast. It is in a per-CPU map, because before kernel 5.12 global functions accept no pointers. */
struct flood {
	__u32 src;
	__u32 hops_left;
	__u32 from;             /* the neighbour that sent the frame, which gets no copy */
	__u32 transport;        /* only children with this transport get a copy now */
	__u32 others;           /* whether there are children with another transport */
	struct receivers receivers;
	__u32 packets, bytes;
	__u32 peer;             /* the receiver of the present copy, with its key or header */
	__u32 key_flags;
	struct bpf_tunnel_key key;
	struct data_header header;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct flood);
} floods SEC(".maps");

static __always_inline struct flood *our_flood(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&floods, &zero);
}

/* Prepare the copy for one child of the tree. Returns whether it is to get one now.
 *
 * This function and the next are global and take no packet, so every kernel verifies them once, even without BTF (btf.py). What
 * remains in the loop is verified for each possible child.
 */
__noinline int prepare_copy(__u32 index)
{
	struct flood *flood = our_flood();
	const struct child *child;
	const struct tree *tree;

	if (!flood || index >= MAX_CHILDREN)
		return 0;
	tree = bpf_map_lookup_elem(&trees, &flood->src);
	if (!tree)
		return 0;
	child = &tree->children[index];
	if (!child->hop.remote || child->hop.remote == flood->from)
		return 0;
	if (!has_receivers(&flood->receivers, flood->src, child->peer)) {
		if (flood->transport == TRANSPORT_VXLAN)
			count(PRUNED);
		return 0;
	}
	if (child->hop.transport != flood->transport) {
		flood->others = 1;
		return 0;
	}
	flood->peer = child->peer;
	if (flood->transport == TRANSPORT_SLEEVE) {
		flood->header = data_header(flood->src, child->peer, &child->hop, flood->hops_left);
		count(SLEEVE_OUT);
	} else {
		flood->key_flags = make_key(&flood->key, flood->src, child->peer, &child->hop, flood->hops_left);
	}
	return 1;
}

__noinline int count_copy(int error)
{
	struct flood *flood = our_flood();
	struct traffic *counted;

	count(error ? DROP_SEND : COPIES);
	if (error || !flood)
		return 0;
	mark_use(flood->peer, USE_FORWARDED);
	counted = bpf_map_lookup_elem(&traffic, &flood->peer);
	if (counted) {
		counted->tx_packets += flood->packets;
		counted->tx_bytes += flood->bytes;
	}
	return 0;
}

/* Send a copy to each child that uses this transport. A plain loop, because bpf_loop exists only since kernel 5.17. */
static __always_inline int send_copies(struct __sk_buff *skb, __u32 children, __u32 transport)
{
	const struct config *cfg = our_config();
	struct flood *flood = our_flood();

	if (!cfg || !flood)
		return 0;
	flood->transport = transport;
	flood->packets = packets(skb);
	flood->bytes = skb->len;
	for (__u32 index = 0; index < MAX_CHILDREN && index < children; index++) {
		if (!prepare_copy(index))
			continue;
		if (transport == TRANSPORT_SLEEVE)
			count_copy(bpf_skb_store_bytes(skb, 0, &flood->header, sizeof(flood->header), 0) ?: bpf_clone_redirect(skb, cfg->tap_if, 0));
		else
			count_copy(use_key(skb, &flood->key, flood->key_flags) ?: bpf_clone_redirect(skb, cfg->vx_if, 0));
	}
	return 0;
}

/* Not static: with BTF, the kernel then verifies each loop once, and not for each call. */
__noinline int copy_by_tunnel(struct __sk_buff *skb, __u32 children)
{
	return send_copies(skb, children, TRANSPORT_VXLAN);
}

__noinline int copy_by_sleeve(struct __sk_buff *skb, __u32 children)
{
	return send_copies(skb, children, TRANSPORT_SLEEVE);
}

/* Send a copy to each child in the tree of `src` that is reached by a tunnel. Returns whether the sleeve has children too. */
static __noinline __u32 flood_by_tunnel(struct __sk_buff *skb, const struct tree *tree, __u32 src, __u32 hops_left, __u32 from)
{
	struct flood *flood = our_flood();

	if (!flood || !tree->count)
		return 0;
	flood->src = src;
	flood->hops_left = hops_left;
	flood->from = from;
	flood->others = 0;
	find_receivers(skb, &flood->receivers);
	skb->tc_index = TUNNEL_SET;
	copy_by_tunnel(skb, tree->count);
	skb->tc_index = 0;
	count(FLOODED);
	return flood->others;
}

/* After flood_by_tunnel(), send a copy to each child that is reached by the sleeve. The header for these copies cannot be removed again, so the
 * frame is dropped afterwards.
 */
static __noinline int flood_by_sleeve(struct __sk_buff *skb, const struct tree *tree)
{
	if (make_room(skb))
		return drop(DROP_SEND);
	copy_by_sleeve(skb, tree->count);
	return TC_ACT_SHOT;
}

#endif
