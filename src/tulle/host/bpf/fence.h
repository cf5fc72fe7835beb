/* The fence of an ephemeral host. When its lease ends, other hosts may get its addresses, so its containers exchange no more
 * frames with other hosts. Containers outlive the daemon, so the kernel checks the deadline. It is in nanoseconds of boot time,
 * which continues while the machine is suspended. A permanent host has the deadline 0.
 */
#ifndef TULLE_FENCE_H
#define TULLE_FENCE_H

#include "maps.h"

#define FENCE_CLOSED 1  /* set by a daemon that waits for a lease */

static __always_inline int is_fenced(const struct config *cfg)
{
	return cfg->fence && bpf_ktime_get_boot_ns() >= cfg->fence;
}

/* Whether the lease has run out without a daemon. Echoes are not answered then, so that other hosts stop using this one. */
static __always_inline int is_abandoned(const struct config *cfg)
{
	return cfg->fence != FENCE_CLOSED && is_fenced(cfg);
}

#endif
