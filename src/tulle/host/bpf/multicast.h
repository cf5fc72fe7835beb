/* Sends multicast only to hosts with members of the group, and recognizes IGMP, MLD and neighbour discovery messages.
 *
 * Multicast is copied along a spanning tree of the hosts; each source host has its own. This host sends a copy to each of its
 * children in that tree.
 *
 * A child and all hosts behind it are a branch. A branch in the map `branches` receives only the groups that are listed for it
 * in `listeners`. All others receive everything, and so does every branch if the daemon does not renew the maps in time.
 * host/maps/multicast.py writes them.
 */
#ifndef TULLE_MULTICAST_H
#define TULLE_MULTICAST_H

#include <linux/icmpv6.h>
#include <linux/igmp.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include "flow_cache.h"

#define MAX_BRANCHES 131072
#define MAX_LISTENERS 131072
#define MAX_HEADERS 4       /* IPv6 extension headers; a packet with more may hide its contents */
#define IGMP_QUERY 0x11
#define MLD_QUERY 130
#define MLD_REPORT 131
#define MLD_DONE 132
#define ROUTER_ADVERT 134
#define ND_REDIRECT 137
#define ICMP_REDIRECT 5
#define FRAGMENT_OFFSET 0x1fff
#define MLD2_REPORT 143
#define LINK_LOCAL_SCOPE 2

struct address {
	__u8 bytes[16];             /* IPv4 addresses are mapped to IPv6 */
};

struct branch_key {
	__u32 source, child;        /* short ids */
};

struct listener {
	__u64 branch;
	struct address group;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_BRANCHES);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct branch_key);
	__type(value, __u64);
} branches SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_LISTENERS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct listener);
	__type(value, __u8);
} listeners SEC(".maps");

/* The last tick in which both maps are valid. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} pruned_until SEC(".maps");

struct receivers {
	__u32 limited;              /* 0: all hosts */
	struct address group;       /* zeros: only hosts that receive all groups */
};

/* The type of an ICMPv6 message, plus its offset in the frame from bit 8 on; 0 for other packets. */
static __noinline __u32 icmp6_message(struct __sk_buff *skb)
{
	__u32 at = ETH_HLEN + sizeof(struct ipv6hdr);
	__u8 next = 0, part[4];

	if (bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, nexthdr), &next, 1))
		return 0;
#pragma unroll
	for (int i = 0; i <= MAX_HEADERS; i++) {
		if (bpf_skb_load_bytes(skb, at, part, sizeof(part)))
			return 0;
		if (next == IPPROTO_ICMPV6)
			return at << 8 | part[0];
		if (next == IPPROTO_FRAGMENT) {
			if (part[2] || part[3] & 0xf8)
				return 0;       /* not the first fragment */
			part[1] = 0;
		} else if (next != IPPROTO_HOPOPTS && next != IPPROTO_ROUTING && next != IPPROTO_DSTOPTS) {
			return 0;
		}
		at += (part[1] + 1) * 8;
		next = part[0];
	}
	/* Too many extension headers: assume the worst, so that the packet is not forwarded. */
	return ROUTER_ADVERT;
}

static __always_inline __u32 icmp6_type(struct __sk_buff *skb)
{
	return icmp6_message(skb) & 0xff;
}

static __always_inline int is_ipv4_redirect(struct __sk_buff *skb)
{
	struct iphdr ip;
	__u8 type;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)) || ip.protocol != IPPROTO_ICMP ||
	    ip.frag_off & bpf_htons(FRAGMENT_OFFSET))
		return 0;
	return !bpf_skb_load_bytes(skb, ETH_HLEN + ip.ihl * 4, &type, sizeof(type)) && type == ICMP_REDIRECT;
}

/* ROUTER_ADVERT for router advertisements, ND_REDIRECT for redirects of both IP versions, 0 for other packets. No host or
 * container follows them, so they are not forwarded.
 */
static __always_inline __u32 router_message(struct __sk_buff *skb, __be16 ethertype)
{
	__u32 type;

	if (ethertype == bpf_htons(ETH_P_IP))
		return is_ipv4_redirect(skb) ? ND_REDIRECT : 0;
	if (ethertype != bpf_htons(ETH_P_IPV6) || is_ordinary_ipv6(skb))
		return 0;
	type = icmp6_type(skb);
	return type == ROUTER_ADVERT || type == ND_REDIRECT ? type : 0;
}

static __always_inline __u32 igmp_type(struct __sk_buff *skb, const struct iphdr *ip)
{
	__u8 type = 0;

	if (ip->protocol != IPPROTO_IGMP || bpf_skb_load_bytes(skb, ETH_HLEN + ip->ihl * 4, &type, sizeof(type)))
		return 0;
	return type;
}

static __always_inline int is_to_all_nodes(struct __sk_buff *skb)
{
	__be32 to[4];

	return !bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, daddr), to, sizeof(to)) &&
	       to[0] == bpf_htonl(0xff020000) && !to[1] && !to[2] && to[3] == bpf_htonl(1);
}

/* Whether a query for group members must stay on this host. Each bridge queries its own containers. A bridge that receives a
 * general query of another one stops its own, and then ignores leave messages for a while. Queries of containers for one group
 * have no such effect, and multicast routers need the answers of all hosts. Bridges also treat IGMPv1 queries, which have no
 * code, as general. `ifindex` is the sender's veth, or 0 for this host's bridge itself, whose queries all stay here.
 */
static __always_inline int is_local_query(struct __sk_buff *skb, __be16 ethertype, __u32 ifindex)
{
	struct iphdr ip;
	struct igmphdr igmp;

	if (ethertype == bpf_htons(ETH_P_IPV6))
		return icmp6_type(skb) == MLD_QUERY && (!ifindex || is_to_all_nodes(skb));
	if (ethertype != bpf_htons(ETH_P_IP) || bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)) ||
	    igmp_type(skb, &ip) != IGMP_QUERY)
		return 0;
	return !ifindex || bpf_skb_load_bytes(skb, ETH_HLEN + ip.ihl * 4, &igmp, sizeof(igmp)) || !igmp.code || !igmp.group;
}

static __always_inline void find_ipv4_receivers(struct __sk_buff *skb, struct receivers *to)
{
	struct iphdr ip;
	__u32 group, message;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)))
		return;
	group = bpf_ntohl(ip.daddr);
	message = igmp_type(skb, &ip);
	if (message) {
		to->limited = message != IGMP_QUERY;
	} else if (group >> 28 == 0xe && group >> 8 != 0xe00000) {
		to->limited = 1;
		to->group.bytes[10] = to->group.bytes[11] = 0xff;
		__builtin_memcpy(&to->group.bytes[12], &ip.daddr, sizeof(ip.daddr));
	}
}

static __always_inline void find_ipv6_receivers(struct __sk_buff *skb, struct receivers *to)
{
	struct address group;
	__u32 message;

	if (bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, daddr), &group, sizeof(group)))
		return;
	message = icmp6_type(skb);
	if (message == MLD_REPORT || message == MLD_DONE || message == MLD2_REPORT) {
		to->limited = 1;
	} else if (group.bytes[0] == 0xff && (group.bytes[1] & 0xf) > LINK_LOCAL_SCOPE) {
		to->limited = 1;
		to->group = group;
	}
}

/* Find the receivers of a frame: all hosts, or those with members of its group. Link-local groups go to all hosts, because some
 * of their members never report themselves. Membership reports go to multicast routers only.
 */
static __noinline int find_receivers(struct __sk_buff *skb, struct receivers *to)
{
	struct ethhdr *eth = ethernet(skb);
	__u32 zero = 0;
	const __u32 *until = bpf_map_lookup_elem(&pruned_until, &zero);

	if (!to)
		return 0;
	__builtin_memset(to, 0, sizeof(*to));
	if (!eth || !is_group(eth->h_dest) || !until || (__s32)(*until - ticks()) < 0)
		return 0;
	if (eth->h_proto == bpf_htons(ETH_P_IP))
		find_ipv4_receivers(skb, to);
	else if (eth->h_proto == bpf_htons(ETH_P_IPV6))
		find_ipv6_receivers(skb, to);
	return 0;
}

/* Whether any host behind this child receives the frame. */
static __always_inline int has_receivers(const struct receivers *by, __u32 source, __u32 child)
{
	struct branch_key branch_key = { .source = source, .child = child };
	struct listener listener = { .group = by->group };
	const __u64 *branch;

	if (!by->limited)
		return 1;
	branch = bpf_map_lookup_elem(&branches, &branch_key);
	if (!branch)
		return 1;
	listener.branch = *branch;
	return bpf_map_lookup_elem(&listeners, &listener) != NULL;
}

#endif
