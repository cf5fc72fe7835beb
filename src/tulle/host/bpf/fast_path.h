/* The fast path: tunnel packets skip the VXLAN device and the host's IP stack.
 *
 * The sender writes the outer headers at the container's veth, or for the host's own and forwarded packets in front of the VXLAN
 * device, and redirects to the uplink. The receiver removes them at its uplink. The packets on the wire are the same as on the
 * regular path.
 *
 * The fast path never decides anything about the underlay. It only repeats what the regular path has just done, on the same CPU
 * and for the same neighbour:
 *
 * departure  a tunnel packet passed routing, firewall and IPsec, and reached the uplink unencrypted and unfragmented. Packets up
 *            to its size get the same headers
 * admission  an unencrypted tunnel packet passed the firewall and IPsec from the uplink to the VXLAN device. Packets with the
 *            same addresses are unwrapped at that uplink
 *
 * Both expire after 16 jiffies, and then the next packet takes the regular path. So new routes, path MTUs and firewall rules
 * apply without a daemon. The daemon only lists the neighbours for which the fast path is allowed (host/fast_path). While it
 * runs, a change of the IPsec policies ends both proofs immediately (tulle_ipsec).
 *
 * No flow is reordered. Sending is synchronous on both paths, with the same source port. Received packets wait in a queue of the
 * VXLAN device, so after one has taken the regular path, all do until the last of them has left that queue.
 *
 * Departures and admissions are the *proofs*. Each CPU caches them in a slot, chosen by a hash of the neighbour's address,
 * and they are valid for one epoch (proof_epoch). A packet that asks for an admission gets a sequence number, its *ticket*;
 * the admission is confirmed when that ticket arrives at the VXLAN device.
 */
#ifndef TULLE_FAST_PATH_H
#define TULLE_FAST_PATH_H

#include "flow_cache.h"
#include "send.h"
#include "tunnel_headers.h"

#define FAST_SLOTS 256          /* for each CPU. Neighbours that share a slot take the regular path more often */
#define PROOF_JIFFIES_BITS 4
#define REGULAR_PATH TC_ACT_UNSPEC  /* verdict: the packet is unchanged, and the next program gets it */
#define UNWRAPPED TC_ACT_PIPE       /* verdict: the packet is now the frame that it contained */
#define FROM_TUNNEL 0x7478      /* skb->tc_index of packets whose departure is recorded */
#define TICKETS 0x4000          /* skb->tc_index of received packets on the regular path, plus a sequence number */
#define TICKET_MASK 0xfff

#define DECAP_TO_IPV4 (1ULL << 7)   /* BPF_F_ADJ_ROOM_DECAP_L3_IPV4, _L3_IPV6 and _L4_UDP are newer than the build's headers */
#define DECAP_TO_IPV6 (1ULL << 8)
#define DECAP_UDP (1ULL << 10)

/* These two structs are also in host/fast_path/maps.py. The daemon writes them, except for the fields that are "set here", by eBPF. */
struct fast_settings {
	__u32 port;                 /* UDP port of the tunnels */
	__u32 first_source_port, last_source_port;
	__u32 uses_last_port;       /* set here: 1 if the VXLAN device does, which depends on the kernel's version */
};

struct fast_neighbour {
	__u32 uplink;
	__u32 link_header;          /* bytes before the IP header on the uplink: ETH_HLEN or 0 */
	__u32 departed;             /* set here, for the status: whether there has been a departure */
};

struct departure {
	__u64 epoch;
	__u32 remote;
	__u32 uplink;
	__u32 longest;              /* the longest frame that has left in this epoch */
	__u32 mark, priority;       /* the firewall may have set these and `dscp` for traffic shaping */
	struct ethhdr link;
	__u8 dscp;
	__u8 link_header;
	struct in6_addr source;     /* over IPv4, only the first word */
	struct in6_addr destination;    /* only over IPv6 */
};

struct admission {
	__u64 epoch;
	__u32 remote;
	__u32 uplink;
	__u16 ticket;
	__u8 link_header;
	__u8 is_confirmed;          /* 0 while the packet with `ticket` is on the regular path */
	struct in6_addr local;      /* over IPv4, only the first word */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct fast_settings);
} fast_settings SEC(".maps");

/* How often the IPsec policies have changed, and how many of these changes the daemon has taken into account. */
enum { IPSEC_CHANGES, IPSEC_SURVEYED, IPSEC_COUNTS };

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, IPSEC_COUNTS);
	__type(key, __u32);
	__type(value, __u32);
} ipsec_counts SEC(".maps");

/* By the neighbour's address, or the number that stands for its IPv6 address (IPV6_NEIGHBOURS). */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, IDS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, struct fast_neighbour);
} fast_neighbours SEC(".maps");

struct fast_slot {
	struct admission admission;
	struct departure departure;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, FAST_SLOTS);
	__type(key, __u32);
	__type(value, struct fast_slot);
} fast_slots SEC(".maps");

static __always_inline struct fast_settings *our_fast_settings(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&fast_settings, &zero);
}

static __always_inline struct fast_slot *fast_slot(__u32 remote)
{
	__u32 index = (remote + (remote >> 8) * 37 + (remote >> 16) * 101) & (FAST_SLOTS - 1);

	return bpf_map_lookup_elem(&fast_slots, &index);
}

/* Changes every 16 jiffies (16 to 160 ms), and whenever the flow cache is invalidated. */
static __always_inline __u64 proof_epoch(const struct config *cfg)
{
	return (__u64)cfg->generation << 32 | (__u32)(bpf_jiffies64() >> PROOF_JIFFIES_BITS);
}

static __always_inline __u32 *ipsec_count(__u32 which)
{
	return bpf_map_lookup_elem(&ipsec_counts, &which);
}

/* The neighbour, if the daemon allows the fast path for it on this uplink, and knows the present IPsec policies. Read the
 * epoch of a new proof before calling this: tulle_ipsec first counts the change, and then ends the epoch.
 */
static __always_inline struct fast_neighbour *allowed_neighbour(const struct __sk_buff *skb, __u32 remote)
{
	const __u32 *changes = ipsec_count(IPSEC_CHANGES), *surveyed = ipsec_count(IPSEC_SURVEYED);
	__be32 key = bpf_htonl(remote);
	struct fast_neighbour *neighbour = bpf_map_lookup_elem(&fast_neighbours, &key);

	return neighbour && neighbour->uplink == skb->ifindex && changes && surveyed && *changes == *surveyed ? neighbour : NULL;
}

/* The neighbour with this address of an IP header, as in `struct hop`. */
static __always_inline __u32 neighbour_at(const void *address, bool ipv6)
{
	const __u32 *number;
	__u32 remote;

	if (ipv6) {
		number = bpf_map_lookup_elem(&ipv6_numbers, address);
		return number ? *number : UNKNOWN_NEIGHBOUR;
	}
	remote = bpf_ntohl(*(const __be32 *)address);
	return is_over_ipv6(remote) ? UNKNOWN_NEIGHBOUR : remote;
}

/* The length on the wire of the frame at this offset, or of its segments. 0: it has segments, but they are not plain TCP. */
static __always_inline __u32 segment_length(struct __sk_buff *skb, __u32 frame)
{
	__u32 headers;

	if (!skb->gso_size)
		return skb->len - frame;
	headers = tcp_headers_length(skb, frame);
	return headers ? headers + skb->gso_size : 0;
}

/* False for nearly all of the host's own traffic, without a helper call. The link may have a header or not. */
static __always_inline bool may_be_udp(const struct __sk_buff *skb)
{
	const __u32 in_ipv4 = offsetof(struct iphdr, protocol), in_ipv6 = offsetof(struct ipv6hdr, nexthdr);
	const __u8 *data = (void *)(long)skb->data;

	if (data + ETH_HLEN + sizeof(struct iphdr) > (__u8 *)(long)skb->data_end)
		return true;
	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		return data[ETH_HLEN + in_ipv6] == IPPROTO_UDP || data[in_ipv6] == IPPROTO_UDP;
	return data[ETH_HLEN + in_ipv4] == IPPROTO_UDP || data[in_ipv4] == IPPROTO_UDP;
}

/* Read the IP header and the ports, on any kind of link. False if the packet is not for the tunnel port. */
static __always_inline bool is_for_tunnel_port(struct __sk_buff *skb, struct tunnel_packet *packet, bool ipv6)
{
	const __u32 length = ip_header_length(ipv6) + offsetof(struct udphdr, len);
	const struct fast_settings *settings;

	if (bpf_skb_load_bytes_relative(skb, 0, ip_header(packet, ipv6), length, BPF_HDR_START_NET) ||
	    (ipv6 ? packet->ip6.nexthdr : packet->ip.protocol) != IPPROTO_UDP)
		return false;
	settings = our_fast_settings();
	return settings && bpf_ntohs(packet->udp.dest) == settings->port;
}

/* Sending */

/* How the VXLAN device chooses the source port (udp_flow_src_port). */
static __always_inline __u16 port_of_hash(const struct fast_settings *settings, __u32 hash, __u32 uses_last_port)
{
	__u32 ports = settings->last_source_port - settings->first_source_port + uses_last_port;

	return ((__u64)(hash ^ hash << 16) * ports >> 32) + settings->first_source_port;
}

static __always_inline void learn_port_range(const struct __sk_buff *skb, __u16 port)
{
	struct fast_settings *settings = our_fast_settings();

	if (settings && port != port_of_hash(settings, skb->hash, settings->uses_last_port) &&
	    port == port_of_hash(settings, skb->hash, !settings->uses_last_port))
		settings->uses_last_port = !settings->uses_last_port;
}

/* The source port that the VXLAN device would choose; 0 if it would not use the packet's hash. */
static __always_inline __u16 source_port(struct __sk_buff *skb)
{
	const struct fast_settings *settings = our_fast_settings();
	__u32 hash = bpf_get_hash_recalc(skb);

	return settings && hash ? port_of_hash(settings, hash, settings->uses_last_port) : 0;
}

/* A frame's own mark or priority may change the route of its tunnel packet. It neither proves nor repeats a departure. */
static __always_inline bool is_marked(const struct __sk_buff *skb)
{
	return skb->mark || skb->priority;
}

/* On the egress of the VXLAN device: have the departure of this frame recorded. After TC_ACT_OK, the kernel copies tc_classid to
 * tc_index.
 */
static __always_inline int pass_to_tunnel(struct __sk_buff *skb)
{
	skb->tc_classid = is_marked(skb) ? 0 : FROM_TUNNEL;
	return TC_ACT_OK;
}

/* On the egress of an uplink. Processes cannot set tc_index. Containers can, but their packets have an ingress device. */
static __always_inline void record_departure(struct __sk_buff *skb, const struct config *cfg, bool ipv6)
{
	struct fast_neighbour *neighbour;
	struct tunnel_packet packet;
	struct departure *departure;
	struct fast_slot *slot;
	__u64 epoch = proof_epoch(cfg);
	__u32 remote, length;

	if (skb->ingress_ifindex || !is_for_tunnel_port(skb, &packet, ipv6))
		return;
	remote = real_destination(neighbour_at(ipv6 ? (void *)&packet.ip6.daddr : (void *)&packet.ip.daddr, ipv6));
	neighbour = allowed_neighbour(skb, remote);
	slot = fast_slot(remote);
	if (!slot || !neighbour || bpf_skb_load_bytes(skb, neighbour->link_header, ip_header(&packet, ipv6), outer_length(ipv6)) ||
	    !is_ordinary_tunnel(skb, &packet, neighbour->link_header, ipv6) ||
	    (ipv6 && *(__be32 *)&packet.ip6 & bpf_htonl(FLOW_LABEL)))
		return;
	/* If the route's MTU is locked, the kernel clears DF and ignores ICMP. Our packets have DF, so a router could drop them all. */
	if (!ipv6 && !(packet.ip.frag_off & bpf_htons(DONT_FRAGMENT)))
		return;
	learn_port_range(skb, bpf_ntohs(packet.udp.source));
	length = segment_length(skb, neighbour->link_header + outer_length(ipv6));
	departure = &slot->departure;
	if (departure->epoch == epoch && departure->remote == remote && departure->longest >= length)
		return;
	*departure = (struct departure){
		.epoch = epoch,
		.remote = remote,
		.uplink = skb->ifindex,
		.longest = length,
		.mark = skb->mark,
		.priority = skb->priority,
		.link.h_proto = skb->protocol,
		.dscp = traffic_class(ip_header(&packet, ipv6), ipv6) & ~ECN_MASK,
		.link_header = neighbour->link_header,
	};
	if (ipv6) {
		departure->source = packet.ip6.saddr;
		departure->destination = packet.ip6.daddr;
	} else {
		departure->source.s6_addr32[0] = packet.ip.saddr;
	}
	bpf_skb_load_bytes(skb, 0, &departure->link, 2 * ETH_ALEN);
	if (!neighbour->departed)
		neighbour->departed = 1;
}

/* The departure that the frame at this offset may repeat; NULL if there is none. */
static __always_inline const struct departure *departure_for(struct __sk_buff *skb, const struct config *cfg, __u32 remote,
							      __u32 frame)
{
	const struct fast_slot *slot = fast_slot(remote);
	__u32 length;

	if (!slot || slot->departure.epoch != proof_epoch(cfg) || slot->departure.remote != remote)
		return NULL;
	length = segment_length(skb, frame);
	return length && length <= slot->departure.longest ? &slot->departure : NULL;
}

/* Write the IP header and checksums; the caller has set UDP and VXLAN. `of_frame`: the frame's frame_sum(), only for IPv6. */
static __always_inline void address_packet(struct tunnel_packet *packet, const struct departure *departure, __u8 ecn, __u8 hops_left,
					   __u16 of_frame, bool ipv6)
{
	if (ipv6) {
		packet->ip6 = (struct ipv6hdr){
			.payload_len = packet->udp.len,
			.nexthdr = IPPROTO_UDP,
			.hop_limit = hops_left,
			.saddr = departure->source,
			.daddr = departure->destination,
		};
		*(__be32 *)&packet->ip6 = bpf_htonl(6 << 28 | (departure->dscp | ecn) << 20);
		packet->udp.check = 0;
		packet->udp.check = udp_checksum(packet, of_frame) ?: 0xffff;
		return;
	}
	packet->ip = (struct iphdr){
		.version = 4,
		.ihl = 5,
		.tos = departure->dscp | ecn,
		.tot_len = bpf_htons(bpf_ntohs(packet->udp.len) + sizeof(packet->ip)),
		.frag_off = bpf_htons(DONT_FRAGMENT),
		.ttl = hops_left,
		.protocol = IPPROTO_UDP,
		.saddr = departure->source.s6_addr32[0],
		.daddr = bpf_htonl(departure->remote),
	};
	packet->ip.check = ip_checksum(&packet->ip);
}

/* Store the headers in a packet that has room for them, and redirect it. That removes the link header if the uplink has none. */
static __always_inline int depart(struct __sk_buff *skb, const struct departure *departure, struct tunnel_packet *packet,
				  __u32 link_header, bool ipv6)
{
	if ((link_header && bpf_skb_store_bytes(skb, 0, &departure->link, ETH_HLEN, 0)) ||
	    bpf_skb_store_bytes(skb, link_header, ip_header(packet, ipv6), outer_length(ipv6) + ETH_HLEN, BPF_F_RECOMPUTE_CSUM))
		return drop(DROP_SEND);
	skb->mark = departure->mark;
	skb->priority = departure->priority;
	skb->tc_index = 0;
	return bpf_redirect(departure->uplink, 0);
}

/* The ECN bits of the outer header for an IP packet that begins with these bytes (RFC 3168, as the VXLAN device does it). */
static __always_inline __u8 outer_ecn(__be16 ethertype, const __u8 *ip)
{
	__u8 ecn = traffic_class(ip, ethertype == bpf_htons(ETH_P_IPV6)) & ECN_MASK;

	return ecn == ECN_CONGESTED ? ECN_CAPABLE : ecn;
}

/* Over IPv6, a frame with segments takes the regular path: eBPF cannot ask the kernel for a UDP checksum in each segment. */
static __always_inline int wrap(struct __sk_buff *skb, __u32 peer, __u32 remote, bool ipv6)
{
	const __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | (ipv6 ? BPF_F_ADJ_ROOM_ENCAP_L3_IPV6 : BPF_F_ADJ_ROOM_ENCAP_L3_IPV4) |
			    BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	const struct fast_settings *settings = our_fast_settings();
	const struct config *cfg = our_config();
	const struct ethhdr *eth = ethernet(skb);
	const struct departure *departure;
	struct tunnel_packet packet;
	__u16 port, of_frame = 0;
	__u8 ecn;

	if (!cfg || !settings || !eth || (void *)(eth + 1) + 2 > (void *)(long)skb->data_end || skb->vlan_present || is_marked(skb) ||
	    skb->len + outer_length(ipv6) > 0xffff || !is_ip(eth->h_proto))
		return REGULAR_PATH;
	__builtin_memcpy(&packet.inner, __builtin_assume_aligned(eth, 2), ETH_HLEN);
	ecn = outer_ecn(eth->h_proto, (const void *)(eth + 1));
	departure = departure_for(skb, cfg, remote, 0);
	if (!departure || (ipv6 && !(of_frame = frame_sum(skb, 0))))
		return REGULAR_PATH;
	port = source_port(skb);
	packet.udp = (struct udphdr){
		.source = bpf_htons(port), .dest = bpf_htons(settings->port), .len = bpf_htons(skb->len + UDP_AND_VXLAN),
	};
	packet.flags = bpf_htonl(VXLAN_HAS_VNI);
	packet.vni = bpf_htonl((peer << ID_BITS | cfg->self) << 8);
	if (!port || bpf_skb_adjust_room(skb, outer_length(ipv6) + ETH_HLEN, BPF_ADJ_ROOM_MAC, flags))
		return REGULAR_PATH;    /* for example a packet of the container's own tunnel */
	address_packet(&packet, departure, ecn, HOP_LIMIT, of_frame, ipv6);
	return depart(skb, departure, &packet, ETH_HLEN, ipv6);
}

/* Send a frame to the next hop of a peer, or return REGULAR_PATH. Not static: the kernel then verifies it once. */
__noinline int send_fast(struct __sk_buff *skb, __u32 peer, __u32 remote)
{
	return __builtin_expect(is_over_ipv6(remote), 0) ? wrap(skb, peer, remote, true) : wrap(skb, peer, remote, false);
}

/* Receiving */

/* In tunnel mode, IPsec passes a decrypted packet through the uplink again. It proves nothing about unencrypted ones. */
static __always_inline bool was_decrypted(struct __sk_buff *skb)
{
	struct bpf_xfrm_state state;

	return !bpf_skb_get_xfrm_state(skb, 0, &state, sizeof(state), 0);
}

/* Leave a packet to the regular path. All packets from its neighbour follow, until confirm_admission() has seen this one. */
static __always_inline int request_admission(struct __sk_buff *skb, struct admission *admission, __u64 epoch, __u32 remote,
					     const struct tunnel_packet *packet, bool ipv6)
{
	const struct fast_neighbour *neighbour = allowed_neighbour(skb, remote);

	if (!neighbour)
		return REGULAR_PATH;
	*admission = (struct admission){
		.epoch = epoch,
		.remote = remote,
		.uplink = skb->ifindex,
		.ticket = TICKETS | ((admission->ticket + 1) & TICKET_MASK),
		.link_header = neighbour->link_header,
	};
	if (ipv6)
		admission->local = packet->ip6.daddr;
	else
		admission->local.s6_addr32[0] = packet->ip.daddr;
	skb->tc_index = admission->ticket;
	bpf_get_hash_recalc(skb);   /* a relay derives the source port from it, on both paths */
	return REGULAR_PATH;
}

/* On the ingress of the VXLAN device. */
static __always_inline void confirm_admission(struct __sk_buff *skb, __u32 remote)
{
	struct fast_slot *slot = fast_slot(remote);

	if (slot && slot->admission.ticket == skb->tc_index && slot->admission.remote == remote)
		slot->admission.is_confirmed = 1;
}

/* Remove the outer headers, if the frame belongs to a cached flow that skips the bridge. */
static __always_inline int unwrap(struct __sk_buff *skb, const struct config *cfg, const struct tunnel_packet *packet,
				  __u32 link_header, __u32 peer, bool ipv6)
{
	const __s32 shrink = -(__s32)(outer_length(ipv6) + ETH_HLEN);
	mac_t src = 0, dst = mac_key(packet->inner.h_dest);
	__u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_NO_CSUM_RESET;
	const struct flow *flow;

	__builtin_memcpy(&src, __builtin_assume_aligned(packet->inner.h_source, 2), ETH_ALEN);
	flow = flow_slot(src, dst);
	/* to_container recognizes a forged address of the bridge only on frames from the VXLAN device. */
	if (!is_cached_flow(flow, src, dst, flow_epoch(cfg), FROM_WIRE) || flow->peer != peer || !flow->device || src == cfg->bridge)
		return REGULAR_PATH;
	flags |= packet->inner.h_proto == bpf_htons(ETH_P_IPV6) ? DECAP_TO_IPV6 : DECAP_TO_IPV4;
	/* Without DECAP_UDP, a packet with segments would remain a tunnel packet for offloads, and a container could not forward it. */
	if (bpf_skb_adjust_room(skb, shrink, BPF_ADJ_ROOM_MAC, flags | DECAP_UDP) &&
	    (skb->gso_size || bpf_skb_adjust_room(skb, shrink, BPF_ADJ_ROOM_MAC, flags)))
		return REGULAR_PATH;
	bpf_csum_level(skb, BPF_CSUM_LEVEL_DEC);
	if ((!link_header && bpf_skb_change_head(skb, ETH_HLEN, 0)) || bpf_skb_store_bytes(skb, 0, &packet->inner, ETH_HLEN, 0))
		return drop(DROP_MALFORMED);
	return UNWRAPPED;
}

/* Forward a packet for another peer, with new outer headers of the same IP version. Drops are left to relay(), on the regular path. */
static __always_inline int relay_fast(struct __sk_buff *skb, const struct config *cfg, struct tunnel_packet *packet,
				      __u32 link_header, const struct arrival *from, bool ipv6)
{
	const __u32 frame = link_header + outer_length(ipv6);
	const struct hop *hop = known_hop(&routes, from->dst);
	struct traffic *counted = bpf_map_lookup_elem(&traffic, &from->dst);
	const struct departure *departure;
	__u16 port, of_frame = 0;

	if (!counted || !hop || hop->remote == from->remote || is_over_ipv6(hop->remote) != ipv6 || from->hops_left <= 1 ||
	    is_zero(packet->inner.h_source))
		return REGULAR_PATH;
	departure = departure_for(skb, cfg, hop->remote, frame);
	port = source_port(skb);
	if (!departure || departure->link_header != link_header || !port || (ipv6 && !(of_frame = frame_sum(skb, frame))))
		return REGULAR_PATH;
	count(RELAYED);
	counted->relay_packets += packets_at(skb, frame);
	counted->relay_bytes += skb->len - frame;
	packet->udp.source = bpf_htons(port);
	address_packet(packet, departure, traffic_class(ip_header(packet, ipv6), ipv6) & ECN_MASK, from->hops_left - 1, of_frame, ipv6);
	return depart(skb, departure, packet, link_header, ipv6);
}

static __always_inline bool has_destination(const struct tunnel_packet *packet, const struct in6_addr *address, bool ipv6)
{
	const __be32 *words = address->s6_addr32, *destination = packet->ip6.daddr.s6_addr32;

	if (!ipv6)
		return packet->ip.daddr == words[0];
	return destination[0] == words[0] && destination[1] == words[1] && destination[2] == words[2] && destination[3] == words[3];
}

/* Whether the outer ECN bits may have to be copied into the packet inside (RFC 6040), which the VXLAN device does. */
static __always_inline bool changes_inner_ecn(struct __sk_buff *skb, struct tunnel_packet *packet, __u32 link_header, bool ipv6)
{
	__u8 outer = traffic_class(ip_header(packet, ipv6), ipv6) & ECN_MASK;
	__u8 inner[2];

	if (outer != ECN_CAPABLE_1)
		return outer == ECN_CONGESTED;
	return bpf_skb_load_bytes(skb, link_header + outer_length(ipv6) + ETH_HLEN, inner, sizeof(inner)) ||
	       (traffic_class(inner, packet->inner.h_proto == bpf_htons(ETH_P_IPV6)) & ECN_MASK) == ECN_CAPABLE;
}

/* Whether a packet repeats an admission, and needs nothing else of the VXLAN device. Reads the rest of its headers. */
static __always_inline bool is_admitted(struct __sk_buff *skb, const struct admission *admission, __u64 epoch, __u32 remote,
					struct tunnel_packet *packet, bool ipv6)
{
	return admission->epoch == epoch && admission->is_confirmed && admission->remote == remote &&
	       admission->uplink == skb->ifindex && has_destination(packet, &admission->local, ipv6) &&
	       !bpf_skb_load_bytes(skb, admission->link_header, ip_header(packet, ipv6), outer_length(ipv6) + ETH_HLEN) &&
	       is_ordinary_tunnel(skb, packet, admission->link_header, ipv6) && is_ip(packet->inner.h_proto) &&
	       !changes_inner_ecn(skb, packet, admission->link_header, ipv6) &&
	       has_right_checksum(skb, packet, admission->link_header, ipv6);
}

static __always_inline int receive_tunnel_packet(struct __sk_buff *skb, struct arrival *from, bool ipv6)
{
	struct tunnel_packet packet;
	const struct config *cfg;
	struct fast_slot *slot;
	int verdict = REGULAR_PATH;
	__u32 remote, vni;
	__u64 epoch;

	if (!is_for_tunnel_port(skb, &packet, ipv6))
		return REGULAR_PATH;
	cfg = our_config();
	remote = neighbour_at(ipv6 ? (void *)&packet.ip6.saddr : (void *)&packet.ip.saddr, ipv6);
	slot = fast_slot(remote);
	if (!cfg || !slot)
		return REGULAR_PATH;
	epoch = proof_epoch(cfg);
	if (is_admitted(skb, &slot->admission, epoch, remote, &packet, ipv6)) {
		vni = bpf_ntohl(packet.vni) >> 8;
		*from = (struct arrival){
			.src = vni & (IDS - 1),
			.dst = vni >> ID_BITS,
			.remote = remote,
			.hops_left = ipv6 ? packet.ip6.hop_limit : packet.ip.ttl,
		};
		if (from->dst == cfg->self)
			verdict = unwrap(skb, cfg, &packet, slot->admission.link_header, from->src, ipv6);
		else if (from->src != cfg->self)
			verdict = relay_fast(skb, cfg, &packet, slot->admission.link_header, from, ipv6);
	}
	if (verdict != REGULAR_PATH || was_decrypted(skb))
		return verdict;
	return request_admission(skb, &slot->admission, epoch, remote, &packet, ipv6);
}

/* On the ingress of an uplink. After UNWRAPPED, `from` describes the frame. */
static __noinline int receive_fast(struct __sk_buff *skb, struct arrival *from)
{
	if (skb->pkt_type != PACKET_HOST)
		return REGULAR_PATH;
	if (__builtin_expect(skb->protocol == bpf_htons(ETH_P_IP), 1))
		return receive_tunnel_packet(skb, from, false);
	return skb->protocol == bpf_htons(ETH_P_IPV6) ? receive_tunnel_packet(skb, from, true) : REGULAR_PATH;
}

/* The filter of the daemon's socket for IPsec notifications. It runs in the system call that changes a policy, so the fast path is
 * off when that returns, even if the daemon is busy or frozen.
 */
SEC("socket")
int tulle_ipsec(struct __sk_buff *skb)
{
	__u32 *changes = ipsec_count(IPSEC_CHANGES);

	if (changes)
		__sync_fetch_and_add(changes, 1);
	invalidate_flows();
	return skb->len;
}

#endif
