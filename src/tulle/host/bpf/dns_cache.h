/* The DNS cache: repeats the daemon's answers to a container's redirected queries (core/dns/kernel_cache.py).
 *
 * The daemon decides every answer, stores it for one container, name and type, and deletes it before it can be wrong. This
 * code only turns a query into the reply: it keeps the ID and the question, and appends the stored records in rotating order.
 * All other queries reach the daemon.
 *
 * A dead daemon deletes nothing, so two rules limit its answers. They expire ANSWER_LIFETIME after its last heartbeat. And an
 * answer is not used if another host has announced one of its addresses since that heartbeat, as hosts do for each new container.
 */
#ifndef TULLE_DNS_CACHE_H
#define TULLE_DNS_CACHE_H

#include <linux/udp.h>
#include "guard.h"
#include "neighbours.h"

#define REDIRECTED_DNS 5354
#define UNVERIFIED_PORTS 61440      /* from this source port on, a query may be meant for another server */
#define MAX_ANSWERS 16384
#define MAX_ANNOUNCEMENTS 4096
#define ANSWER_LIFETIME 20          /* seconds; outlasts a reinstallation, and systemd's watchdog for a hung daemon */
#define NAME_BYTES 96
#define NAME_LABELS 8
#define MAX_ADDRESSES 16
#define RECORD_BYTES 256            /* so that every reply fits into the 512 bytes that all clients accept */
#define COPIED_FLAGS 0x0110         /* RD and CD */
#define IGNORED_FLAGS 0x0020        /* AD */
#define DNSSEC_OK 0x8000
#define EDNS 41
#define EDNS_UDP_SIZE 4096
#define NANOSECONDS 1000000000ULL
#define BYTES(byte) (0x0101010101010101ULL * (byte))

struct dns_header {
	__be16 flags, questions, answers, authorities;
};

/* A query or reply, from its IP header up to its question. */
struct dns_frame {
	struct iphdr ip;
	struct udphdr udp;
	__be16 id;
	struct dns_header dns;
	__be16 additionals;
};

struct edns_record {
	__u8 root;
	__be16 type, udp_size, version, flags, options;
} __attribute__((packed));

#define NAME_AT (ETH_HLEN + sizeof(struct dns_frame))

struct dns_key {
	__u32 ifindex;              /* a container may forge an address of another network, and would get that network's names */
	__be32 client;
	__u64 name[NAME_BYTES / 8]; /* in wire form and lower case, padded with zeros */
	__be16 type, class;
	__u32 spare;
};

struct dns_answer {
	__u32 serial;               /* differs for each write: the kernel may reuse a deleted entry while it is being read */
	__u32 used;                 /* in seconds of boot time */
	struct dns_header dns;
	__u16 count, size;          /* the number of records, and the bytes of each */
	__u16 next, left;           /* the record that comes first in the next reply; the replies left in this round */
	__be32 addresses[MAX_ADDRESSES];    /* the name's IPv4 addresses, padded with zeros */
	__u8 records[2 * RECORD_BYTES];     /* twice, so that each rotation is one slice */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, MAX_ANSWERS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_key);
	__type(value, struct dns_answer);
} dns_answers SEC(".maps");

/* When the daemon last vouched for all answers, in nanoseconds of boot time. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} dns_heartbeat SEC(".maps");

/* When another host last announced each IPv4 address, on the same clock. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, MAX_ANNOUNCEMENTS);
	__type(key, __be32);
	__type(value, __u64);
} dns_announced SEC(".maps");

/* Record a gratuitous ARP from another host: its address may belong to a new container. */
static __noinline void note_announcement(struct __sk_buff *skb)
{
	struct arp_ipv4 arp;
	__be32 address;
	__u64 now;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, &arp, sizeof(arp)) || arp.sender != arp.target)
		return;
	address = arp.sender;
	now = bpf_ktime_get_boot_ns();
	bpf_map_update_elem(&dns_announced, &address, &now, BPF_ANY);
}

/* Whether an answer may be used even if the daemon is dead. */
static __always_inline bool is_current(struct dns_answer *answer)
{
	__u32 zero = 0;
	const __u64 *heartbeat = bpf_map_lookup_elem(&dns_heartbeat, &zero), *announced;
	__u64 now = bpf_ktime_get_boot_ns();

	if (!heartbeat || now > *heartbeat + ANSWER_LIFETIME * NANOSECONDS)
		return false;
#pragma nounroll
	for (int at = 0; at < MAX_ADDRESSES && answer->addresses[at]; at++) {
		announced = bpf_map_lookup_elem(&dns_announced, &answer->addresses[at]);
		if (announced && *announced > *heartbeat)
			return false;
	}
	answer->used = now / NANOSECONDS;
	return true;
}

/* Eight characters in lower case. The length of a valid label is below 'A', so it stays. */
static __always_inline __u64 lower_case(__u64 word)
{
	__u64 ascii = word & BYTES(0x7f);

	return word | (~word & ((ascii + BYTES(0x80 - 'A')) ^ (ascii + BYTES(0x7f - 'Z'))) & BYTES(0x80)) >> 2;
}

/* Copy the question into the key. Returns the offset of its end; 0 if it does not fit. An invalid name matches no stored key. */
static __always_inline __u32 read_question(struct __sk_buff *skb, struct dns_key *key)
{
	__u64 size = 0;
	__u8 label = 1;

	for (int labels = 0; label && labels <= NAME_LABELS; labels++) {
		if (bpf_skb_load_bytes(skb, NAME_AT + size, &label, 1))
			return 0;
		size += 1 + label;
	}
	barrier_var(size);
	if (label || size > sizeof(key->name))
		return 0;
	barrier_var(size);
	/* Before Linux 6.8, the verifier learns no lower bound from a comparison with zero. */
	if (size < 2 || bpf_skb_load_bytes(skb, NAME_AT, key->name, size) || bpf_skb_load_bytes(skb, NAME_AT + size, &key->type, 4))
		return 0;
#pragma nounroll /* clang would spill each word to the stack */
	for (int word = 0; word < NAME_BYTES / 8; word++)
		key->name[word] = lower_case(key->name[word]);
	return NAME_AT + size + 4;
}

/* Read a query in the usual form (parse_usual in names/question.py). Returns the offset of the question's end; 0 for any other
 * form. That includes unknown EDNS flags, by which `tulle trace` reaches the daemon.
 */
static __always_inline __u32 read_query(struct __sk_buff *skb, struct dns_frame *frame, struct dns_key *key, struct edns_record *edns)
{
	__u32 end, length;

	if (skb->vlan_present || skb->gso_size || bpf_skb_load_bytes(skb, ETH_HLEN, frame, sizeof(*frame)))
		return 0;
	if (frame->dns.flags & ~bpf_htons(COPIED_FLAGS | IGNORED_FLAGS) || frame->dns.questions != bpf_htons(1) || frame->dns.answers ||
	    frame->dns.authorities || bpf_ntohs(frame->additionals) > 1)
		return 0;
	key->client = frame->ip.saddr;
	length = end = read_question(skb, key);
	if (!end)
		return 0;
	if (frame->additionals) {
		if (bpf_skb_load_bytes(skb, end, edns, sizeof(*edns)) || edns->root || edns->type != bpf_htons(EDNS) || edns->version ||
		    edns->flags & ~bpf_htons(DNSSEC_OK))
			return 0;
		length += sizeof(*edns) + bpf_ntohs(edns->options);
	}
	if (length > skb->len || length != ETH_HLEN + (__u32)bpf_ntohs(frame->ip.tot_len) ||
	    length != ETH_HLEN + sizeof(frame->ip) + bpf_ntohs(frame->udp.len))
		return 0;
	return end;
}

/* The offset of the first record of the next reply. Each record comes first once in a round, which starts at a random record. */
static __always_inline __u32 rotate(struct dns_answer *answer)
{
	__u32 first;

	if (answer->count < 2)
		return 0;
	first = (answer->left ? answer->next : bpf_get_prandom_u32()) % answer->count;
	answer->next = first + 1;
	answer->left = (answer->left ?: answer->count) - 1;
	return first * answer->size;
}

/* Write the records in their next order. It is not inlined: Linux 5.10 forgets the bounds of a size that is spilled to the stack. */
static __noinline long write_records(struct __sk_buff *skb, __u32 at, struct dns_answer *answer)
{
	__u64 first = rotate(answer), size = answer->count * answer->size;

	barrier_var(first);
	barrier_var(size);
	if (first >= RECORD_BYTES || size > RECORD_BYTES)
		return -1;
	barrier_var(size);
	return size < 2 ? 0 : bpf_skb_store_bytes(skb, at, answer->records + first, size, 0);
}

/* Replace the query's headers by those of a reply frame of this length. The reply has no UDP checksum. */
static __always_inline long write_headers(struct __sk_buff *skb, struct dns_frame *frame, const struct dns_header *dns, __u32 length)
{
	__be16 old_length = frame->ip.tot_len, flags = frame->dns.flags;
	__be32 client = frame->ip.saddr;
	struct ethhdr eth;

	frame->ip.tot_len = bpf_htons(length - ETH_HLEN);
	frame->ip.saddr = frame->ip.daddr;
	frame->ip.daddr = client;
	frame->udp = (struct udphdr){ frame->udp.dest, frame->udp.source, bpf_htons(length - ETH_HLEN - sizeof(frame->ip)), 0 };
	frame->dns = *dns;
	frame->dns.flags |= flags & bpf_htons(COPIED_FLAGS);
	return bpf_skb_load_bytes(skb, 0, &eth, sizeof(eth)) || bpf_skb_store_bytes(skb, 0, eth.h_source, ETH_ALEN, 0) ||
	       bpf_skb_store_bytes(skb, ETH_ALEN, eth.h_dest, ETH_ALEN, 0) || bpf_skb_store_bytes(skb, ETH_HLEN, frame, sizeof(*frame), 0) ||
	       bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), old_length, frame->ip.tot_len, sizeof(old_length));
}

/* Whether a frame is an IPv4 packet without options, for the daemon's port of redirected queries. */
static __always_inline bool is_redirected_query(const struct __sk_buff *skb, const struct config *cfg)
{
	const struct ethhdr *eth = (void *)(long)skb->data;
	const struct iphdr *ip = (void *)(eth + 1);
	const struct udphdr *udp = (void *)(ip + 1);

	return (void *)(udp + 1) <= (void *)(long)skb->data_end && ip->daddr == cfg->resolver && eth->h_proto == bpf_htons(ETH_P_IP) &&
	       ip->version == 4 && ip->ihl == 5 && ip->protocol == IPPROTO_UDP && !(ip->frag_off & bpf_htons(0x3fff)) &&
	       udp->dest == bpf_htons(REDIRECTED_DNS) && bpf_ntohs(udp->source) < UNVERIFIED_PORTS && cfg->bypass;
}

static __always_inline int miss(void)
{
	count(DNS_CACHE_MISSES);
	return UNANSWERED;
}

/* Turn a query into its reply, and return that to the container. UNANSWERED: the frame is unchanged, and goes to the daemon. */
static __noinline int answer_query(struct __sk_buff *skb)
{
	struct dns_key key = { .ifindex = skb->ifindex };
	struct edns_record edns = {};
	struct dns_answer *answer;
	struct dns_frame frame;
	__u32 serial, size, length, end = read_query(skb, &frame, &key, &edns);

	answer = end ? bpf_map_lookup_elem(&dns_answers, &key) : NULL;
	if (!answer)
		return miss();
	/* The second lookup proves that this serial number is not already that of another key. */
	serial = *(volatile __u32 *)&answer->serial;
	if (!is_current(answer) || bpf_map_lookup_elem(&dns_answers, &key) != answer)
		return miss();
	size = answer->count * answer->size;
	length = end + size + (frame.additionals ? sizeof(edns) : 0);
	if (bpf_skb_change_tail(skb, length, 0))
		return miss();
	edns = (struct edns_record){ 0, bpf_htons(EDNS), bpf_htons(EDNS_UDP_SIZE), 0, edns.flags, 0 };
	if (write_headers(skb, &frame, &answer->dns, length) || write_records(skb, end, answer) ||
	    (frame.additionals && bpf_skb_store_bytes(skb, end + size, &edns, sizeof(edns), 0)) ||
	    *(volatile __u32 *)&answer->serial != serial || bpf_skb_change_type(skb, PACKET_HOST))
		return drop(DROP_SEND);
	count(DNS_CACHE_HITS);
	return bpf_redirect_peer(key.ifindex, 0);
}

#endif
