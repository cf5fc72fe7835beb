/* Containers use the IP layer of a host as their gateway: usually their own host's, sometimes another host's.
 *
 * Which packets need which path:
 *
 * - Every unicast packet from the IP layer of a host to a container must pass track_inbound() on the container's host, once. It
 *   has the source `gateway_mac` if it comes from another host, and the MAC address of the bridge if it comes from this one.
 * - Every packet of a container for its gateway, that is for the MAC address of the bridge, must pass gateway_of(), once.
 * - Both may rewrite a port, so pointers into the packet are invalid afterwards.
 * - Packets between containers need neither. On the host through which a connection enters or leaves, its packets pass the IP layer,
 *   where conntrack translates their addresses.
 *
 * Three maps say which host gets a container's packet for an external address:
 *
 * clients   at which host a VPN client is: set by the daemon, and learned from its packets
 * tracked   through which host an inbound connection came, so that the replies leave there (connections.h)
 * gateways  the egress gateway for an address, set by the daemon. Without an entry, it is the container's own host
 *
 * A packet can arrive through one host while `tracked` has its addresses and ports for another: that entry is its *rival*. Either
 * the connection has moved, and the entry follows it. Or these are two connections, and the container sees the second with a
 * *spare port* in place of the client's port, so that its replies can be told apart. admit() decides.
 *
 * `gateway_mac` is the same for all hosts. It is on the container's network, and no container may use it.
 *
 * A `peer` is a short id, a `network` a network number, and `now` is in ticks.
 */
#ifndef TULLE_GATEWAY_H
#define TULLE_GATEWAY_H

#include "connections.h"
#include "send.h"

#define MAX_GATEWAYS 65536
#define MAX_CLIENTS 4096
#define WHOLE_ADDRESS (32 + 128)    /* bits: network and address */

/* A client port that is in use through another host is translated to one of these, which Linux does not choose for clients. */
#define FIRST_SPARE_PORT 1024
#define SPARE_PORTS (32768 - FIRST_SPARE_PORT)
#define PORT_ATTEMPTS 16

struct destination {
	__u32 length;               /* of what follows, in bits */
	__u32 network;              /* as in network_of() */
	struct in6_addr prefix;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, MAX_GATEWAYS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct destination);
	__type(value, __u32);
} gateways SEC(".maps");

/* The set of all working egress gateways, not only the first choice. The upper 16 bits of `network` are the gateway's short id. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, MAX_GATEWAYS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct destination);
	__type(value, __u32);
} standby SEC(".maps");

struct client {
	__u32 network;
	__be32 address;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_CLIENTS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct client);
	__type(value, __u32);
} clients SEC(".maps");

/* No container has this MAC address: its IPv4 address would end in .0.0. */
static __always_inline mac_t gateway_mac(__u32 network)
{
	return NETWORK_PREFIX | (mac_t)network << 16;
}

static __always_inline bool is_gateway_mac(mac_t mac)
{
	return mac == gateway_mac(network_of(mac));
}

/* The host of the VPN client with this address on the network of a container; NULL if there is no such client. */
static __always_inline __u32 *gateway_of_client(mac_t container, __be32 address)
{
	struct client client = { .network = network_of(container), .address = address };

	return bpf_map_lookup_elem(&clients, &client);
}

/* Whether an address means something else on each host: link-local ones, which the DNS server and the metadata of clouds have, and
 * the other metadata addresses of Alibaba (100.100.100.200), Azure (168.63.129.16), Amazon and Google.
 */
static __always_inline bool is_of_each_host(const struct in6_addr *address)
{
	const __be32 *words = address->s6_addr32;

	if (mapped_ipv4(address))
		return (words[3] & bpf_htonl(0xffff0000)) == bpf_htonl(0xa9fe0000) ||
		       words[3] == bpf_htonl(0x646464c8) || words[3] == bpf_htonl(0xa83f8110);
	return has_our_prefix(address) || (words[0] & bpf_htonl(0xffc00000)) == bpf_htonl(0xfe800000) ||
	       (!words[1] && (words[0] == bpf_htonl(0xfd000ec2) || words[0] == bpf_htonl(0xfd2000ce)));
}

/* The egress gateway for the other end of a connection. */
static __noinline __u32 gateway_to(const struct config *cfg, const struct connection *key)
{
	struct destination to = { .length = WHOLE_ADDRESS, .network = network_of(key->container), .prefix = key->outside };
	const __u32 *peer = bpf_map_lookup_elem(&gateways, &to);

	return !peer || is_of_each_host(&to.prefix) ? cfg->self : *peer;
}

static __noinline bool is_standby(const struct connection *key, __u32 peer)
{
	struct destination to = {
		.length = WHOLE_ADDRESS, .network = network_of(key->container) | peer << 16, .prefix = key->outside,
	};

	return bpf_map_lookup_elem(&standby, &to);
}

static __always_inline bool has_lost_host(const struct config *cfg, const struct tracked *entry)
{
	return entry->peer != cfg->self && !known_hop(&routes, entry->peer);
}

/* An outbound flow follows the current egress gateway, and so does an inbound UDP flow whose host is gone. A TCP connection would
 * not survive that, so it stays while its gateway works.
 */
static __always_inline void follow_gateway(const struct config *cfg, const struct connection *key, struct tracked *entry)
{
	__u32 current = gateway_to(cfg, key);

	if (current == entry->peer || (key->protocol == IPPROTO_TCP && is_standby(key, entry->peer)))
		return;
	move_to(entry, current);
	entry->has_returned = false;    /* the client has not moved it, so it may move it back */
}

/* Turn the key of a packet into the key shared by all fragments of its datagram. */
static __always_inline void use_fragment_key(struct packet *packet)
{
	packet->key.protocol = IPPROTO_FRAGMENT;
	packet->key.outside_port = packet->fragment_id;
	packet->key.container_port = packet->fragment_id >> 16;
}

/* The host for a container's packet of a connection, or its ICMP error about one. Outbound connections are tracked too, so that
 * their replies are not taken for inbound ones; they work without an entry.
 */
static __always_inline __u32 route_connection(struct __sk_buff *skb, const struct config *cfg, struct packet *packet, __u32 now)
{
	const struct connection *key = &packet->key;
	struct tracked *entry = opens_connection(packet) ? NULL : find_tracked(key, now);

	if (!entry) {
		__u32 peer = gateway_to(cfg, key);

		if (packet->role != OF_CONNECTION || key->protocol == IPPROTO_ICMP || packet->flags & RST)
			return peer;
		entry = start_tracking(key, peer, now);
		if (!entry)
			return peer;
		entry->is_outbound = true;
	} else if (entry->is_outbound || (key->protocol != IPPROTO_TCP && has_lost_host(cfg, entry))) {
		follow_gateway(cfg, key, entry);
	}
	if (packet->role == OF_CONNECTION)
		note_packet(entry, packet, false, now);
	if (entry->client_port != key->outside_port && rewrite_outside_port(skb, packet, key->outside_port, entry->client_port))
		return NO_HOST;
	return entry->peer;
}

/* The host that gets a container's packet for its gateway. Not static, so that the kernel verifies it once. */
__noinline int gateway_of(struct __sk_buff *skb, mac_t container)
{
	const struct config *cfg = our_config();
	struct packet packet;
	const __u32 *client_host;
	__u32 peer, now = ticks();

	if (!cfg)
		return NO_HOST;
	__builtin_memset(&packet, 0, sizeof(packet));
	packet.key.container = container;
	read_connection(skb, false, &packet);
	if (packet.role == NOT_IP)
		return cfg->self;
	client_host = gateway_of_client(container, mapped_ipv4(&packet.key.outside));
	if (client_host)
		return *client_host;
	if (packet.role == PING_OF_CONTAINER)
		return gateway_to(cfg, &packet.key);
	if (packet.role == LATER_FRAGMENT) {
		const struct tracked *first;

		use_fragment_key(&packet);
		first = find_tracked(&packet.key, now);
		return first ? first->peer : gateway_to(cfg, &packet.key);
	}
	peer = route_connection(skb, cfg, &packet, now);
	if (packet.is_fragment) {
		use_fragment_key(&packet);
		start_tracking(&packet.key, peer, now);
	}
	return peer;
}

/* Candidate number `attempt` for the spare port of a client behind `peer`. Packets find their translation by trying each. */
static __always_inline __be16 spare_port(__be16 client_port, __u32 peer, __u32 attempt)
{
	__u32 hash = ((__u32)client_port << 16 | peer << 4 | attempt) * 0x9e3779b1;

	hash = (hash ^ hash >> 15) * 0x85ebca6b;
	return bpf_htons(FIRST_SPARE_PORT + (hash >> 8) % SPARE_PORTS);
}

/* The entry of a connection that has a spare port, or NULL. Overwrites the port in `key`: on success, with the spare port. */
static __noinline struct tracked *find_translated(struct connection *key, __u32 peer, __u32 now)
{
	__be16 client_port = key->outside_port;

#pragma nounroll
	for (__u32 attempt = 0; attempt < PORT_ATTEMPTS; attempt++) {
		struct tracked *entry;

		key->outside_port = spare_port(client_port, peer, attempt);
		entry = bpf_map_lookup_elem(&tracked, key);
		if (entry && entry->peer == peer && entry->client_port == client_port)
			return has_expired(key, entry, now) ? NULL : entry;
	}
	return NULL;
}

/* Give `key` a port that no connection has. */
static __noinline bool choose_spare_port(struct connection *key, __u32 peer, __u32 now)
{
	__be16 client_port = key->outside_port;

#pragma nounroll
	for (__u32 attempt = 0; attempt < PORT_ATTEMPTS; attempt++) {
		key->outside_port = spare_port(client_port, peer, attempt);
		if (!find_tracked(key, now))
			return true;
	}
	return false;
}

/* Whether the rival `entry` is this packet's own connection, as after a floating address has moved. Otherwise the client uses one
 * port for connections to two hosts. In TCP, a SYN shows a second connection. UDP has moved unless both hosts are evidently in use.
 */
static __always_inline bool has_moved(const struct config *cfg, const struct packet *packet, const struct tracked *entry, __u32 now)
{
	if (!has_ports(&packet->key))
		return true;
	if (entry->client_port != packet->key.outside_port)
		return false;
	if (packet->key.protocol == IPPROTO_TCP)
		return !opens_connection(packet) || entry->is_reset;
	if (entry->is_outbound || has_lost_host(cfg, entry))
		return true;
	/* Both hosts are in use if the flow has moved back before, or a request through its host still awaits the reply. */
	return !is_of_each_host(&packet->key.outside) && !entry->has_returned && !(entry->awaits_reply && idle_time(entry, now) <= 1);
}

/* Replies to an outbound connection may still arrive through its first or its former gateway. */
static __always_inline bool belongs_to(const struct tracked *entry, __be16 client_port, __u32 peer)
{
	return entry->client_port == client_port &&
	       (entry->peer == peer || (entry->is_outbound && (entry->former_peer == peer || entry->first_peer == peer)));
}

/* Move or create the entry for a packet that has none through `peer`. `rival` may be NULL. Returns NULL if there is no room. */
static __always_inline struct tracked *admit(const struct config *cfg, struct packet *packet, struct tracked *rival, __u32 peer,
					     __u32 now)
{
	if (rival && has_moved(cfg, packet, rival, now)) {
		rival->has_returned = rival->former_peer == peer;
		rival->is_outbound = false;
		move_to(rival, peer);
		return rival;
	}
	if (rival && !choose_spare_port(&packet->key, peer, now))
		return NULL;
	return start_tracking(&packet->key, peer, now);
}

/* Track a packet that the IP layer of the host `peer` sends to a container. Returns 0 if it must be dropped, which is counted: its
 * replies could not find that host. Not static, so that the kernel verifies it once.
 */
__noinline int track_inbound(struct __sk_buff *skb, mac_t container, __u32 peer)
{
	const struct config *cfg = our_config();
	struct tracked *entry, *rival = NULL;
	struct packet packet;
	__u32 *client_host, now = ticks();
	__be16 client_port;

	__builtin_memset(&packet, 0, sizeof(packet));
	packet.key.container = container;
	read_connection(skb, true, &packet);
	if (!cfg || packet.role == NOT_IP)
		return 1;
	client_host = gateway_of_client(container, mapped_ipv4(&packet.key.outside));
	if (client_host) {
		if (*client_host != peer && packet.role != QUOTES_CONNECTION)
			*client_host = peer;
		return 1;
	}
	if (packet.role == LATER_FRAGMENT || packet.role == PING_OF_CONTAINER)
		return 1;
	/* Look for the entry under the client's port, then under the spare ports; otherwise admit the connection. */
	client_port = packet.key.outside_port;
	entry = find_tracked(&packet.key, now);
	if (!entry || !belongs_to(entry, client_port, peer)) {
		rival = entry;
		entry = has_ports(&packet.key) && (rival || !opens_connection(&packet)) ? find_translated(&packet.key, peer, now) : NULL;
	}
	if (!entry) {
		packet.key.outside_port = client_port;
		if (packet.role == QUOTES_CONNECTION || packet.flags & RST)
			return 1;
		entry = admit(cfg, &packet, rival, peer, now);
	}
	/* A SYN after a FIN or a reset begins a new connection with the same ports. */
	if (entry && opens_connection(&packet) && (entry->is_reset || (entry->flags_in | entry->flags_out) & FIN))
		entry = start_tracking(&packet.key, peer, now);
	if (!entry) {
		/* There is no room. No entry is needed if the replies go to that host anyway. */
		if (!rival && gateway_to(cfg, &packet.key) == peer)
			return 1;
		count(DROP_CONNECTIONS_FULL);
		return 0;
	}
	entry->client_port = client_port;
	if (packet.role == OF_CONNECTION)
		note_packet(entry, &packet, true, now);
	if (packet.key.outside_port == client_port || !rewrite_outside_port(skb, &packet, client_port, packet.key.outside_port))
		return 1;
	count(DROP_SEND);
	return 0;
}

/* Whether a container replies to a packet of this host through its gateway, because the source is a VPN client or not on its
 * subnet. On an isolated network (a number other than 0), that holds for all IPv4 packets of the host. */
static __noinline bool comes_from_outside(struct __sk_buff *skb, mac_t container)
{
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		__be32 ends[2];
		__u32 mask;

		if (network_of(container))
			return true;
		if (bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct iphdr, saddr), ends, sizeof(ends)))
			return false;
		if (gateway_of_client(container, ends[0]))
			return true;
		mask = mask_of_owner(ends[1]);
		if (mask)
			return (ends[0] ^ ends[1]) & mask;
		/* While a host has no daemon, the addresses of its containers are not known. */
		return (container & 0xffff) == SHARED_PREFIX && !mask_of_owner(ends[0]);
	}
	if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		struct in6_addr source;

		return !bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), &source, sizeof(source)) &&
		       source.s6_addr[0] != 0xfe && !is_of_container(&source);
	}
	return false;
}

/* Pass a container's packet to the IP layer of this host, past the packet filters for bridged frames. */
static __always_inline int receive_for_host(struct __sk_buff *skb, const struct config *cfg)
{
	if (bpf_skb_store_bytes(skb, 0, &cfg->bridge, ETH_ALEN, 0))
		return drop(DROP_SEND);
	return bpf_redirect(cfg->bridge_if, BPF_F_INGRESS);
}

/* Clear the sender's IP address in this host's ARP request for a container. It is the default gateway's address, which every host
 * has, so it must not reach other hosts. Returns false for all other ARP frames from that address, which must stay on this host.
 */
static __always_inline bool ask_without_address(struct __sk_buff *skb, const struct config *cfg, mac_t src)
{
	const __u32 at = ETH_HLEN + offsetof(struct arp_ipv4, sender);
	__be32 target, nobody = 0;

	return src == cfg->bridge && !bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct arp_ipv4, target), &target, 4) &&
	       target != cfg->resolver && !bpf_skb_store_bytes(skb, at, &nobody, sizeof(nobody), 0);
}

#endif
