/* Lets the packets of a kernel relay pass the queueing discipline fq: see host/wireguard/fair_queue.py. */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_helpers.h>

#define YEAR_NS (365ULL * 24 * 3600 * 1000000000)

/* On the egress of an uplink. Departure times count from the boot, arrival times from 1970. Only a socket can choose another clock. */
SEC("tc")
int tulle_relay_out(struct __sk_buff *skb)
{
	if (!skb->sk && skb->tstamp && skb->tstamp > bpf_ktime_get_ns() + YEAR_NS)
		skb->tstamp = 0;
	return TC_ACT_UNSPEC;
}

char LICENSE[] SEC("license") = "Apache-2.0";
