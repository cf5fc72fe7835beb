/* The security checks of a container's veth, for TCX.
 *
 * A program of another tool that runs before from_container or to_container can skip them by accepting a frame. On such veths,
 * the daemon attaches these two programs in front of all others. They drop or reset what the usual programs would. What they
 * accept continues to the other tool, and then to the usual programs, except a frame that was replaced by a neighbour
 * solicitation.
 *
 * A veth's `guard` has its container's MAC address, which contains the number of its network, and says whether it has allow
 * rules.
 */
#ifndef TULLE_EARLY_CHECKS_H
#define TULLE_EARLY_CHECKS_H

#include "local_flows.h"
#include "rules.h"

#define NEXT_PROGRAM TC_ACT_UNSPEC

/* Frames from a container: anti-spoofing, and the state that lets replies pass its policy. */
SEC("tc")
int tulle_early_in(struct __sk_buff *skb)
{
	const struct config *cfg = our_config();
	const struct ethhdr *eth = ethernet(skb);
	__u32 ifindex = skb->ifindex;
	bool is_ipv6;
	int verdict;
	mac_t src;

	if (!cfg || !eth)
		return NEXT_PROGRAM;
	src = mac_key(eth->h_source);
	is_ipv6 = eth->h_proto == bpf_htons(ETH_P_IPV6);
	if (is_gateway_mac(mac_key(eth->h_dest)) || src == cfg->bridge)
		return drop(DROP_FORGED);
	verdict = check_source(skb, src, ifindex);
	if (verdict != FORGED && is_ipv6)
		verdict = check_ipv6(skb, src, ifindex);
	if (verdict == FORGED)
		return drop(DROP_FORGED);
	/* The check has turned the frame into a neighbour solicitation. */
	if (verdict == REPLACED)
		return TC_ACT_OK;
	if (has_rules(ifindex))
		expect_answers(skb, ifindex);
	return NEXT_PROGRAM;
}

/* Frames to a container: network isolation and policy. It also keeps local flows from skipping the other tool's program. */
SEC("tc")
int tulle_early_out(struct __sk_buff *skb)
{
	const struct config *cfg = our_config();
	const struct ethhdr *eth = ethernet(skb);
	__u32 ifindex = skb->ifindex;
	const struct guard *guard = bpf_map_lookup_elem(&guards, &ifindex);
	mac_t src, dst;
	int verdict;

	if (!cfg || !guard)
		return NEXT_PROGRAM;
	skb->tc_index = INSPECTED;
	if (!eth)
		return network_of(guard->mac) ? drop(DROP_UNCONFIGURED) : NEXT_PROGRAM;
	src = mac_key(eth->h_source);
	dst = mac_key(eth->h_dest);
	if (is_gateway_mac(dst) || (network_of(dst) && network_of(dst) != network_of(guard->mac)))
		return TC_ACT_SHOT;
	/* Only this host itself may reach containers of all networks. From a tunnel, its MAC address is forged. */
	if ((src != cfg->bridge || skb->ingress_ifindex == cfg->vx_if) && network_of(src) != network_of(guard->mac))
		return drop(DROP_NETWORK);
	if (!guard->rules || (skb->priority == FROM_DAEMON && !skb->ingress_ifindex))
		return NEXT_PROGRAM;
	verdict = apply_rules(skb, guard->rules, dst == guard->mac);
	return verdict == TC_ACT_OK ? NEXT_PROGRAM : verdict;
}

#endif
