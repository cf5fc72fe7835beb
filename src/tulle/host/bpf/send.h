/* Sends frames to neighbours over all transports, and copies them along broadcast trees. */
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

static __always_inline int is_over_ipv6(__u32 remote)
{
	return (remote & ~(__u32)(IDS - 1)) == IPV6_NEIGHBOURS;
}

/* With a checksum, unlike over IPv4: many networks drop datagrams without one, and so do devices of earlier versions. Not
 * inlined, so that the code for IPv4 stays in few cache lines.
 */
static __noinline long set_ipv6_tunnel(struct __sk_buff *skb, __u32 vni, __u32 remote, __u32 hops_left)
{
	__u32 id = remote & (IDS - 1);
	const struct ipv6_neighbour *to = bpf_map_lookup_elem(&ipv6_neighbours, &id);
	struct bpf_tunnel_key key;

	if (!to)
		return -1;
	__builtin_memset(&key, 0, sizeof(key));
	key.tunnel_id = vni;
	__builtin_memcpy(key.remote_ipv6, to->remote, sizeof(to->remote));
	__builtin_memcpy(key.local_ipv6, to->local, sizeof(to->local));
	key.tunnel_ttl = hops_left;
	return bpf_skb_set_tunnel_key(skb, &key, sizeof(key), BPF_F_TUNINFO_IPV6) &&
	       bpf_skb_set_tunnel_key(skb, &key, BASIC_KEY, BPF_F_TUNINFO_IPV6);
}

static __always_inline long set_tunnel(struct __sk_buff *skb, __u32 src, __u32 dst, const struct hop *hop, __u32 hops_left)
{
	struct bpf_tunnel_key key;

	if (is_over_ipv6(hop->remote))
		return set_ipv6_tunnel(skb, dst << ID_BITS | src, hop->remote, hops_left);
	__builtin_memset(&key, 0, sizeof(key));
	key.tunnel_id = dst << ID_BITS | src;
	key.remote_ipv4 = hop->remote;
	key.local_ipv4 = hop->local;
	key.tunnel_ttl = hops_left;
	if (bind_to_wireguard(&key))
		return bpf_skb_set_tunnel_key(skb, &key, sizeof(key), TUNNEL_FLAGS);
	return bpf_skb_set_tunnel_key(skb, &key, sizeof(key), TUNNEL_FLAGS) &&
	       bpf_skb_set_tunnel_key(skb, &key, BASIC_KEY, TUNNEL_FLAGS);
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

/* Whether both identify the same neighbour. Each end may send by another transport, so one can be an address and one a short id.
 */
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

/* The frame that is being copied. One for each CPU, because before kernel 5.12 global functions accept only numbers. */
struct flood {
	__u32 src;
	__u32 hops_left;
	__u32 from;             /* the neighbour that sent the frame, which gets no copy */
	__u32 transport;        /* only children with this transport get a copy now */
	__u32 others;           /* whether there are children with another transport */
	struct receivers receivers;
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

static __always_inline long copy_by_sleeve(struct __sk_buff *skb, const struct config *cfg, const struct flood *flood,
					   const struct child *child)
{
	struct data_header header = data_header(flood->src, child->peer, &child->hop, flood->hops_left);

	count(SLEEVE_OUT);
	return bpf_skb_store_bytes(skb, 0, &header, sizeof(header), 0) || bpf_clone_redirect(skb, cfg->tap_if, 0);
}

static __always_inline long copy_by_tunnel(struct __sk_buff *skb, const struct config *cfg, const struct flood *flood,
					   const struct child *child)
{
	return set_tunnel(skb, flood->src, child->peer, &child->hop, flood->hops_left) || bpf_clone_redirect(skb, cfg->vx_if, 0);
}

/* Send a copy to one child of the tree, if it is to get one now. Not static: the kernel then verifies the function once, and
 * not for each call, which would exceed its limit.
 */
__noinline int flood_one(struct __sk_buff *skb, __u32 index)
{
	const struct config *cfg = our_config();
	struct flood *flood = our_flood();
	const struct child *child;
	const struct tree *tree;
	long failed;

	if (!cfg || !flood || index >= MAX_CHILDREN)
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
	failed = flood->transport == TRANSPORT_SLEEVE ? copy_by_sleeve(skb, cfg, flood, child) :
						    copy_by_tunnel(skb, cfg, flood, child);
	count(failed ? DROP_SEND : COPIES);
	if (!failed) {
		count_sent(skb, child->peer);
		mark_use(child->peer, USE_FORWARDED);
	}
	return 0;
}

/* bpf_loop exists only since kernel 5.17. */
static __always_inline void flood_all(struct __sk_buff *skb, const struct tree *tree)
{
	__u32 children = tree->count;

	for (__u32 index = 0; index < MAX_CHILDREN && index < children; index++)
		flood_one(skb, index);
}

/* Send a copy to each child in the tree of `src` that is reached by a tunnel. Returns whether there are others. */
static __noinline __u32 flood_by_tunnel(struct __sk_buff *skb, const struct tree *tree, __u32 src, __u32 hops_left, __u32 from)
{
	struct flood *flood = our_flood();

	if (!flood || !tree->count)
		return 0;
	flood->src = src;
	flood->hops_left = hops_left;
	flood->from = from;
	flood->transport = TRANSPORT_VXLAN;
	flood->others = 0;
	find_receivers(skb, &flood->receivers);
	skb->tc_index = TUNNEL_SET;
	flood_all(skb, tree);
	skb->tc_index = 0;
	count(FLOODED);
	return flood->others;
}

/* Then send a copy to each child that is reached by the sleeve. The header for these copies cannot be removed again, so the
 * frame is dropped afterwards.
 */
static __noinline int flood_by_sleeve(struct __sk_buff *skb, const struct tree *tree)
{
	struct flood *flood = our_flood();

	if (!flood || make_room(skb))
		return drop(DROP_SEND);
	flood->transport = TRANSPORT_SLEEVE;
	flood_all(skb, tree);
	return TC_ACT_SHOT;
}

#endif
