/* The local bypass: TCP between two containers of this host skips the bridge, and so br_netfilter and the host's firewall.
 *
 * Only segments that cannot open a connection skip it: those with ACK, and resets. Allow rules accept exactly these anyway
 * (rules.h). SYNs and all other protocols take the bridge, so firewalls and allow rules still decide on each connection, and no
 * state per connection is needed. A packet that the host must translate is addressed to the bridge's MAC address, and so are its
 * replies (firewall/after_dnat.py): neither belongs to a local flow.
 *
 * A flow lasts for one epoch of the flow cache, and begins when a TCP segment has passed the bridge and the isolation check. So
 * the bridge keeps learning MAC addresses, and if it blocks a pair of containers, their open connections stop too.
 *
 * Here, a flow is all frames from one MAC address to another, and an epoch lasts about a second.
 */
#ifndef TULLE_LOCAL_FLOWS_H
#define TULLE_LOCAL_FLOWS_H

#include <linux/tcp.h>
#include "connection_key.h"
#include "pairs.h"
#include "pods.h"

/* Added to flow->ifindex. Marks a flow between two containers of this host, which must not be sent to a peer. */
#define LOCAL_FLOW 0x80000000
#define INSPECTED 0x7479        /* skb->tc_index: another tool has a program on the egress of this veth (early_checks.h) */
#define ALL_VETHS 0

/* By ifindex, or ALL_VETHS: host-side veths that local flows must not skip (must_pass_egress). See maps/veth_egress.py. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_GUARDS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u8);
} needs_egress SEC(".maps");

/* The SYN, RST and ACK flags of a TCP segment. 0 for other frames, and with a VLAN tag, IP options, extension headers or
 * fragmentation.
 */
static __always_inline __u8 plain_tcp_flags(const struct __sk_buff *skb)
{
	const struct ethhdr *eth = (void *)(long)skb->data;
	const struct iphdr *ipv4 = (void *)(eth + 1);
	const struct ipv6hdr *ipv6 = (void *)(eth + 1);
	const __u8 *tcp = (void *)(ipv4 + 1);
	const void *end = (void *)(long)skb->data_end;

	if ((void *)(tcp + sizeof(struct tcphdr)) > end || skb->vlan_present)
		return 0;
	if (eth->h_proto == bpf_htons(ETH_P_IPV6) && ipv6->nexthdr == IPPROTO_TCP)
		tcp = (void *)(ipv6 + 1);
	else if (eth->h_proto != bpf_htons(ETH_P_IP) || ipv4->protocol != IPPROTO_TCP || ipv4->ihl * 4 != sizeof(*ipv4) ||
		 ipv4->frag_off & bpf_htons(MORE_FRAGMENTS | FRAGMENT_OFFSET))
		return 0;
	return (void *)(tcp + sizeof(struct tcphdr)) > end ? 0 : tcp[TCP_FLAGS_AT] & (SYN | RST | ACK);
}

static __always_inline bool is_local_flow(const struct flow *flow, mac_t src, mac_t dst, __u64 epoch, __u32 ifindex)
{
	return is_cached_flow(flow, src, dst, epoch, ifindex | LOCAL_FLOW);
}

static __always_inline bool must_pass_egress(const struct __sk_buff *skb)
{
	__u32 ifindex = skb->ifindex, all = ALL_VETHS;

	return skb->tc_index == INSPECTED || bpf_map_lookup_elem(&needs_egress, &all) || bpf_map_lookup_elem(&needs_egress, &ifindex);
}

/* On the egress of the receiver's veth, for a frame of its own network and to its own MAC address.
 *
 * Conntrack would take the few segments that it sees for invalid. The firewall keeps bridged packets out of conntrack, but only if
 * the host is the containers' gateway, for which it needs the resolver's address. So there are no local flows with --no-dns.
 */
static __noinline int start_local_flow(struct __sk_buff *skb, const struct config *cfg, mac_t src, mac_t dst)
{
	__u32 from = skb->ingress_ifindex;
	struct flow *flow = flow_slot(src, dst);
	struct flow local = { .src = src, .dst = dst, .peer = LOCAL_PEER, .ifindex = from | LOCAL_FLOW, .device = skb->ifindex };
	const struct guard *sender;

	if (!flow || !cfg->bypass || !cfg->resolver || is_pod(cfg, dst) || !plain_tcp_flags(skb))
		return 0;
	local.epoch = flow_epoch(cfg);
	/* Keep a current entry, or two busy flows would evict each other. Only the same pair on a new veth (a restart) replaces it. */
	if (flow->epoch == local.epoch && (flow->src != src || flow->dst != dst || flow->device == local.device))
		return 0;
	sender = bpf_map_lookup_elem(&guards, &from);
	if (!sender || sender->mac != src)
		return 0;
	local.passes_egress = must_pass_egress(skb);
	replace_flow(flow, &local);
	return 0;
}

/* On the ingress of the sender's veth, for a TCP segment of a local flow whose source addresses were checked. */
static __always_inline int send_locally(struct __sk_buff *skb, struct flow *flow, __u8 tcp_flags)
{
	count_frame(skb, flow);
	if (!(tcp_flags & ACK) && tcp_flags != RST)
		return TC_ACT_OK;
	if (flow->passes_egress)
		return bpf_redirect(flow->device, 0);
	skb->mark = 0;              /* as the veth would: another tool's filter may have set it */
	return bpf_skb_change_type(skb, PACKET_HOST) ? drop(DROP_SEND) : bpf_redirect_peer(flow->device, 0);
}

#endif
