/* The fast path: tunnel packets skip the VXLAN device and the host's IP stack.
 *
 * The sender writes the outer headers at the container's veth and redirects to the uplink. The receiver removes them at its
 * uplink. The packets on the wire are the same as on the regular path.
 *
 * The fast path never decides anything about the underlay. It only repeats what the regular path has just done, on the same CPU
 * and for the same neighbour:
 *
 * departure  a tunnel packet passed routing, firewall and IPsec, and reached the uplink unencrypted and unfragmented. Packets up
 *            to its size get the same headers
 * admission  a tunnel packet passed the firewall and IPsec from the uplink to the VXLAN device. Packets with the same addresses
 *            are unwrapped at that uplink
 *
 * Both expire after 16 jiffies, and then the next packet takes the regular path. So new routes, path MTUs and firewall rules
 * apply without a daemon. The daemon only lists the neighbours for which the fast path is allowed (host/fast_path).
 *
 * No flow is reordered. Sending is synchronous on both paths, with the same source port. Received packets wait in a queue of the
 * VXLAN device, so after one has taken the regular path, all do until the last of them has left that queue.
 */
#ifndef TULLE_FAST_PATH_H
#define TULLE_FAST_PATH_H

#include <linux/udp.h>
#include "send.h"

#define FAST_SLOTS 256          /* for each CPU. Neighbours that share a slot take the regular path more often */
#define PROOF_JIFFIES_BITS 4
#define REGULAR_PATH TC_ACT_UNSPEC  /* verdict: the packet is unchanged, and the next program gets it */
#define UNWRAPPED TC_ACT_PIPE       /* verdict: the packet is now the frame that it contained */
#define FROM_TUNNEL 0x7478      /* skb->tc_index of packets whose departure is recorded */
#define TICKETS 0x4000          /* skb->tc_index of received packets on the regular path, plus a sequence number */
#define TICKET_MASK 0xfff

#define DONT_FRAGMENT 0x4000
#define ECN_MASK 3
#define ECN_CAPABLE 2
#define ECN_CONGESTED 3
#define VXLAN_HAS_VNI (1 << 27)
#define DECAP_TO_IPV6 (1ULL << 8)   /* BPF_F_ADJ_ROOM_DECAP_L3_IPV6 and _L4_UDP, which are newer than the build's headers */
#define DECAP_UDP (1ULL << 10)

struct tunnel_headers {
	struct iphdr ip;
	struct udphdr udp;
	__be32 flags, vni;
};

/* The start of a tunnel packet, with the IP header aligned. An uplink without link headers has no `link`. */
struct tunnel_packet {
	__u16 padding;
	struct ethhdr link;
	struct tunnel_headers outer;
	struct ethhdr inner;
};

#define TUNNEL_OVERHEAD (sizeof(struct tunnel_headers) + ETH_HLEN)

/* These two structs are also in host/fast_path/maps.py. */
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
	__be32 source;
	__u8 macs[2 * ETH_ALEN];
	__u8 dscp;
	__u8 link_header;
};

struct admission {
	__u64 epoch;                /* 0 while the packet with `ticket` is on the regular path */
	__u32 remote;
	__u32 uplink;
	__be32 local;
	__u16 ticket;
	__u16 link_header;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct fast_settings);
} fast_settings SEC(".maps");

/* By the neighbour's address. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, IDS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, struct fast_neighbour);
} fast_neighbours SEC(".maps");

struct fast_slot {
	struct departure departure;
	struct admission admission;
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

/* Like flow_epoch(), but it changes every 16 to 160 ms. */
static __always_inline __u64 proof_epoch(const struct config *cfg)
{
	return (__u64)cfg->generation << 32 | (__u32)(bpf_jiffies64() >> PROOF_JIFFIES_BITS);
}

/* 0 if the header has the right checksum; with a zero in that field, the value for it. */
static __always_inline __u16 ip_checksum(const struct iphdr *ip)
{
	const __u32 *words = (const void *)ip;
	__u64 sum = (__u64)words[0] + words[1] + words[2] + words[3] + words[4];

	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return ~(sum + (sum >> 16));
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

/* Whether these are the headers of an unfragmented packet as tulle's VXLAN devices send it over IPv4. */
static __always_inline bool is_ordinary_tunnel(const struct __sk_buff *skb, const struct tunnel_headers *outer, __u32 link_header)
{
	__u32 length = skb->len - link_header;

	return !skb->vlan_present && outer->ip.version == 4 && outer->ip.ihl == sizeof(outer->ip) / 4 &&
	       !(outer->ip.frag_off & ~bpf_htons(DONT_FRAGMENT)) && bpf_ntohs(outer->ip.tot_len) == length &&
	       bpf_ntohs(outer->udp.len) == length - sizeof(outer->ip) && !outer->udp.check &&
	       outer->flags == bpf_htonl(VXLAN_HAS_VNI) && !(outer->vni & bpf_htonl(0xff));
}

/* Read the IP header and the ports, on any kind of link. False if the packet is not for the tunnel port. */
static __always_inline bool is_for_tunnel_port(struct __sk_buff *skb, struct tunnel_headers *outer)
{
	const struct fast_settings *settings;

	if (skb->protocol != bpf_htons(ETH_P_IP) ||
	    bpf_skb_load_bytes_relative(skb, 0, outer, offsetof(struct tunnel_headers, udp.len), BPF_HDR_START_NET) ||
	    outer->ip.protocol != IPPROTO_UDP)
		return false;
	settings = our_fast_settings();
	return settings && bpf_ntohs(outer->udp.dest) == settings->port;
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

/* On the egress of the VXLAN device: have the departure of this frame recorded, unless a mark or priority of its own may change
 * its route. After TC_ACT_OK, the kernel copies tc_classid to tc_index.
 */
static __always_inline int pass_to_tunnel(struct __sk_buff *skb)
{
	skb->tc_classid = skb->mark || skb->priority ? 0 : FROM_TUNNEL;
	return TC_ACT_OK;
}

/* On the egress of an uplink. Processes cannot set tc_index. Containers can, but their packets have an ingress device. */
static __always_inline void record_departure(struct __sk_buff *skb, const struct config *cfg)
{
	struct fast_neighbour *neighbour;
	struct tunnel_headers outer;
	struct departure *departure;
	struct fast_slot *slot;
	__u64 epoch = proof_epoch(cfg);
	__u32 remote, length;

	if (skb->ingress_ifindex || !is_for_tunnel_port(skb, &outer))
		return;
	remote = bpf_ntohl(outer.ip.daddr);
	neighbour = bpf_map_lookup_elem(&fast_neighbours, &outer.ip.daddr);
	slot = fast_slot(remote);
	if (!slot || !neighbour || neighbour->uplink != skb->ifindex ||
	    bpf_skb_load_bytes(skb, neighbour->link_header, &outer, sizeof(outer)) ||
	    !is_ordinary_tunnel(skb, &outer, neighbour->link_header))
		return;
	learn_port_range(skb, bpf_ntohs(outer.udp.source));
	length = segment_length(skb, neighbour->link_header + sizeof(outer));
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
		.source = outer.ip.saddr,
		.dscp = outer.ip.tos & ~ECN_MASK,
		.link_header = neighbour->link_header,
	};
	bpf_skb_load_bytes(skb, 0, departure->macs, sizeof(departure->macs));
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

/* Complete the headers, of which the caller has set TTL, ECN, ports, lengths and VNI. */
static __always_inline void address_packet(struct __sk_buff *skb, struct tunnel_packet *packet, const struct departure *departure)
{
	__builtin_memcpy(&packet->link, departure->macs, sizeof(departure->macs));
	packet->link.h_proto = bpf_htons(ETH_P_IP);
	packet->outer.ip.tos |= departure->dscp;
	packet->outer.ip.frag_off = bpf_htons(DONT_FRAGMENT);
	packet->outer.ip.saddr = departure->source;
	packet->outer.ip.daddr = bpf_htonl(departure->remote);
	packet->outer.ip.check = 0;
	packet->outer.ip.check = ip_checksum(&packet->outer.ip);
	skb->mark = departure->mark;
	skb->priority = departure->priority;
	skb->tc_index = 0;
}

/* The ECN bits of the outer header for an IP packet that begins with these bytes (RFC 3168, as the VXLAN device does it). */
static __always_inline __u8 outer_ecn(__be16 ethertype, const __u8 *ip)
{
	__u8 ecn = (ethertype == bpf_htons(ETH_P_IP) ? ip[1] : ip[1] >> 4) & ECN_MASK;

	return ecn == ECN_CONGESTED ? ECN_CAPABLE : ecn;
}

/* Send a container's frame to the next hop of a peer, or return REGULAR_PATH. Not static: the kernel then verifies it once. */
__noinline int send_fast(struct __sk_buff *skb, __u32 peer, __u32 remote)
{
	const __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP |
			    BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
	const struct fast_settings *settings = our_fast_settings();
	const struct config *cfg = our_config();
	const struct ethhdr *eth = ethernet(skb);
	__u32 length = skb->len + sizeof(struct tunnel_headers);
	const struct departure *departure;
	struct tunnel_packet packet;
	__u16 port;
	__u8 ecn;

	if (!cfg || !settings || !eth || (void *)(eth + 1) + 2 > (void *)(long)skb->data_end || skb->vlan_present ||
	    length > 0xffff || (eth->h_proto != bpf_htons(ETH_P_IP) && eth->h_proto != bpf_htons(ETH_P_IPV6)))
		return REGULAR_PATH;
	__builtin_memcpy(&packet.inner, __builtin_assume_aligned(eth, 2), ETH_HLEN);
	ecn = outer_ecn(eth->h_proto, (const void *)(eth + 1));
	departure = departure_for(skb, cfg, remote, 0);
	if (!departure)
		return REGULAR_PATH;
	port = source_port(skb);
	if (!port || bpf_skb_adjust_room(skb, TUNNEL_OVERHEAD, BPF_ADJ_ROOM_MAC, flags))
		return REGULAR_PATH;    /* for example a packet of the container's own tunnel */
	packet.outer = (struct tunnel_headers){
		.ip = { .version = 4, .ihl = 5, .tos = ecn, .tot_len = bpf_htons(length), .ttl = HOP_LIMIT, .protocol = IPPROTO_UDP },
		.udp = { .source = bpf_htons(port), .dest = bpf_htons(settings->port), .len = bpf_htons(length - sizeof(struct iphdr)) },
		.flags = bpf_htonl(VXLAN_HAS_VNI),
		.vni = bpf_htonl((peer << ID_BITS | cfg->self) << 8),
	};
	address_packet(skb, &packet, departure);
	/* The redirection removes the link header if the uplink has none. */
	if (bpf_skb_store_bytes(skb, 0, &packet.link, ETH_HLEN, 0) ||
	    bpf_skb_store_bytes(skb, ETH_HLEN, &packet.outer, TUNNEL_OVERHEAD, BPF_F_RECOMPUTE_CSUM))
		return drop(DROP_SEND);
	return bpf_redirect(departure->uplink, 0);
}

/* Receiving */

/* Leave a packet to the regular path, and with it all of its neighbour until confirm_admission() has seen it. */
static __always_inline int request_admission(struct __sk_buff *skb, struct admission *admission, const struct iphdr *ip)
{
	const struct fast_neighbour *neighbour = bpf_map_lookup_elem(&fast_neighbours, &ip->saddr);

	if (!neighbour || neighbour->uplink != skb->ifindex)
		return REGULAR_PATH;
	*admission = (struct admission){
		.remote = bpf_ntohl(ip->saddr),
		.uplink = skb->ifindex,
		.local = ip->daddr,
		.ticket = TICKETS | ((admission->ticket + 1) & TICKET_MASK),
		.link_header = neighbour->link_header,
	};
	skb->tc_index = admission->ticket;
	bpf_get_hash_recalc(skb);   /* a relay derives the source port from it, on both paths */
	return REGULAR_PATH;
}

/* On the ingress of the VXLAN device. */
static __always_inline void confirm_admission(struct __sk_buff *skb, const struct config *cfg, __u32 remote)
{
	struct fast_slot *slot = fast_slot(remote);

	if (slot && slot->admission.ticket == skb->tc_index && slot->admission.remote == remote)
		slot->admission.epoch = proof_epoch(cfg);
}

/* Remove the outer headers, if the frame belongs to a cached flow that skips the bridge. */
static __always_inline int unwrap(struct __sk_buff *skb, const struct config *cfg, const struct tunnel_packet *packet,
				  __u32 link_header, __u32 peer)
{
	mac_t src = 0, dst = mac_key(packet->inner.h_dest);
	__u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_NO_CSUM_RESET;
	const struct flow *flow;

	__builtin_memcpy(&src, __builtin_assume_aligned(packet->inner.h_source, 2), ETH_ALEN);
	flow = flow_slot(src, dst);
	/* to_container recognizes a forged address of the bridge only on frames from the VXLAN device. */
	if (!is_cached_flow(flow, src, dst, flow_epoch(cfg), FROM_WIRE) || flow->peer != peer || !flow->device || src == cfg->bridge)
		return REGULAR_PATH;
	if (packet->inner.h_proto == bpf_htons(ETH_P_IPV6))
		flags |= DECAP_TO_IPV6;
	/* Without DECAP_UDP, a packet with segments would remain a tunnel packet for offloads, and a container could not forward it. */
	if (bpf_skb_adjust_room(skb, -(__s32)TUNNEL_OVERHEAD, BPF_ADJ_ROOM_MAC, flags | DECAP_UDP) &&
	    (skb->gso_size || bpf_skb_adjust_room(skb, -(__s32)TUNNEL_OVERHEAD, BPF_ADJ_ROOM_MAC, flags)))
		return REGULAR_PATH;
	bpf_csum_level(skb, BPF_CSUM_LEVEL_DEC);
	if ((!link_header && bpf_skb_change_head(skb, ETH_HLEN, 0)) || bpf_skb_store_bytes(skb, 0, &packet->inner, ETH_HLEN, 0))
		return drop(DROP_MALFORMED);
	return UNWRAPPED;
}

/* Pass a packet for another peer on, with new outer headers. relay() gets all that it would drop. */
static __always_inline int relay_fast(struct __sk_buff *skb, const struct config *cfg, struct tunnel_packet *packet,
				      __u32 link_header, const struct arrival *from)
{
	const __u32 frame = link_header + sizeof(packet->outer);
	const struct hop *hop = known_hop(&routes, from->dst);
	struct traffic *counted = bpf_map_lookup_elem(&traffic, &from->dst);
	const struct departure *departure;
	__u16 port;

	if (!counted || !hop || hop->remote == from->remote || from->hops_left <= 1 || is_zero(packet->inner.h_source))
		return REGULAR_PATH;
	departure = departure_for(skb, cfg, hop->remote, frame);
	port = source_port(skb);
	if (!departure || departure->link_header != link_header || !port)
		return REGULAR_PATH;
	count(RELAYED);
	counted->relay_packets += packets_at(skb, frame);
	counted->relay_bytes += skb->len - frame;
	packet->outer.ip.tos &= ECN_MASK;
	packet->outer.ip.ttl--;
	packet->outer.udp.source = bpf_htons(port);
	address_packet(skb, packet, departure);
	if ((link_header && bpf_skb_store_bytes(skb, 0, &packet->link, ETH_HLEN, 0)) ||
	    bpf_skb_store_bytes(skb, link_header, &packet->outer, sizeof(packet->outer), BPF_F_RECOMPUTE_CSUM))
		return drop(DROP_SEND);
	return bpf_redirect(departure->uplink, 0);
}

/* Whether a packet repeats an admission, and needs nothing else of the VXLAN device. Reads the rest of its headers. */
static __always_inline bool is_admitted(struct __sk_buff *skb, const struct config *cfg, const struct admission *admission,
					struct tunnel_packet *packet)
{
	const struct iphdr *ip = &packet->outer.ip;

	return admission->epoch == proof_epoch(cfg) && admission->remote == bpf_ntohl(ip->saddr) &&
	       admission->local == ip->daddr && admission->uplink == skb->ifindex &&
	       !bpf_skb_load_bytes(skb, admission->link_header, &packet->outer, TUNNEL_OVERHEAD) &&
	       is_ordinary_tunnel(skb, &packet->outer, admission->link_header) && !ip_checksum(ip) &&
	       (ip->tos & ECN_MASK) != ECN_CONGESTED &&
	       (packet->inner.h_proto == bpf_htons(ETH_P_IP) || packet->inner.h_proto == bpf_htons(ETH_P_IPV6));
}

/* On the ingress of an uplink. After UNWRAPPED, `from` describes the frame. */
static __noinline int receive_fast(struct __sk_buff *skb, struct arrival *from)
{
	struct tunnel_packet packet;
	const struct config *cfg;
	struct fast_slot *slot;
	int verdict = REGULAR_PATH;
	__u32 vni;

	if (skb->pkt_type != PACKET_HOST || !is_for_tunnel_port(skb, &packet.outer))
		return REGULAR_PATH;
	cfg = our_config();
	slot = fast_slot(bpf_ntohl(packet.outer.ip.saddr));
	if (!cfg || !slot)
		return REGULAR_PATH;
	if (is_admitted(skb, cfg, &slot->admission, &packet)) {
		vni = bpf_ntohl(packet.outer.vni) >> 8;
		*from = (struct arrival){
			.src = vni & (IDS - 1),
			.dst = vni >> ID_BITS,
			.remote = slot->admission.remote,
			.hops_left = packet.outer.ip.ttl,
		};
		if (from->dst == cfg->self)
			verdict = unwrap(skb, cfg, &packet, slot->admission.link_header, from->src);
		else if (from->src != cfg->self)
			verdict = relay_fast(skb, cfg, &packet, slot->admission.link_header, from);
	}
	return verdict == REGULAR_PATH ? request_admission(skb, &slot->admission, &packet.outer.ip) : verdict;
}

#endif
