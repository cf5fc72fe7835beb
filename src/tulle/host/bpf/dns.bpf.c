/* Recognizes DNS queries that cannot be for a container: see host/dns/suffix_filter.py. */
#include <linux/bpf.h>
#include <linux/ip.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define WORDS 5
#define MAX_LABELS 16
#define MAX_LABEL_LENGTH 63
#define REPLY_AND_OPCODE 0xf800
#define LOWER_CASE 0x2020202020202020ULL
#define TASKS 0x257461736b73ULL /* the label "tasks" with its length, after LOWER_CASE */

struct headers {
	struct iphdr ip;
	struct udphdr udp;
	__be16 id, flags, questions, records[3];
};

/* The end of a name in wire form, backwards, so that the trie's prefixes are suffixes. */
struct suffix {
	__u32 bits;
	__u8 reversed[8 * WORDS];
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 65536);
	__type(key, struct suffix);
	__type(value, __u8);
} tulle_suffixes SEC(".maps");

/* The offset of the zero that ends the name; 0 for a single label, and for a compressed or very long name. */
static __always_inline __u32 end_of_name(struct __sk_buff *skb)
{
	__u32 offset = sizeof(struct headers);
	__u8 length;

	for (int labels = 0; labels <= MAX_LABELS; labels++) {
		if (bpf_skb_load_bytes(skb, offset, &length, 1) || length > MAX_LABEL_LENGTH)
			return 0;
		if (!length)
			return labels > 1 ? offset : 0;
		offset += 1 + length;
	}
	return 0;
}

/* For netfilter's match "bpf", on UDP over IPv4. Returns 0 in case of doubt. */
SEC("socket")
int tulle_external(struct __sk_buff *skb)
{
	struct suffix key = { .bits = 8 * sizeof(key.reversed) };
	struct headers headers;
	__u64 first, last[WORDS];
	__u32 end;

	if (!bpf_map_lookup_elem(&tulle_suffixes, &key)) /* the key of zeros says that the map is complete */
		return 0;
	if (bpf_skb_load_bytes(skb, 0, &headers, sizeof(headers)) || headers.ip.ihl != 5 ||
	    headers.flags & bpf_htons(REPLY_AND_OPCODE) || headers.questions != bpf_htons(1))
		return 0;
	if (bpf_skb_load_bytes(skb, sizeof(headers), &first, sizeof(first)) || bpf_be64_to_cpu(first | LOWER_CASE) >> 16 == TASKS)
		return 0;
	end = end_of_name(skb);
	_Static_assert(sizeof(last) <= sizeof(headers), "the headers pad a short name");
	if (!end || bpf_skb_load_bytes(skb, end - sizeof(last), last, sizeof(last)))
		return 0;
#pragma unroll
	for (int word = 0; word < WORDS; word++) {
		const __u64 reversed = __builtin_bswap64(last[WORDS - 1 - word] | LOWER_CASE);

		__builtin_memcpy(key.reversed + 8 * word, &reversed, 8);
	}
	return !bpf_map_lookup_elem(&tulle_suffixes, &key);
}

char LICENSE[] SEC("license") = "Apache-2.0";
