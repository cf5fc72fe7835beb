"""The manual's promises about several hosts, as named invariants. ``docs/dev/promises.md`` repeats them.

``invariants`` checks addresses and isolation in every run. ``tests/stress/histories`` checks the others.
Times are seconds. Each constant is a limit whose meaning is in the text of a ``Promise`` below.
"""

from enum import Enum

REPAIR = 5.0
REDISCOVERY = 60.0
"""No host is told when a path returns. Finding it sooner would exceed the packet budget."""
FAILOVER = 2.5
WAN_FAILOVER = 3.0
MASS_FAILOVER = 10.0
SILENT_RESTART = 3.0
"""Added after a router has lost its connections but kept its address and ports. Only keep-alives show it."""
OVERLOADED = 30.0
"""Replaces shorter limits while a host is slow, and for as long afterwards."""
HARMLESS_DELAY = 0.05
"""A daemon that waits at most this long for a CPU does not delay other hosts."""
IDLE_BYTES = 1500
IDLE_BYTES_WITH_WIREGUARD = 2000
IDLE_BYTES_PER_NAT_PATH = 100
"""Probes must keep the mapping of each path open."""
OUTAGE_PACKETS = 60
OUTAGE_PACKETS_PER_LINK = 3


class Violation(Exception):
    """An invariant was violated."""


class Promise(Enum):
    """A guarantee that the manual gives, by which a failed check says what was broken. The value is the
    manual's text.
    """

    REACHABILITY = (
        f"Two running hosts with a path between them, direct or over other running hosts, exchange frames "
        f"within {REPAIR:g} s. A path that has returned is found within {REDISCOVERY:g} s."
    )
    NAMES = (
        "Such hosts resolve the names of each other's containers, and drop the names of stopped "
        "containers, within the same time."
    )
    NO_FALSE_FAILOVER = "After that time, such hosts do not fail each other over."
    UNINTERRUPTED_TRAFFIC = (
        "Traffic on a direct path is not interrupted by failures elsewhere. On a kernel transport, it also "
        "continues while daemons are down or hang. The same holds for traffic through a kernel relay."
    )
    FAILOVER = (
        f"A host that loses power is failed over within {FAILOVER:g} s on a LAN and {WAN_FAILOVER:g} s on a "
        f"WAN, or {MASS_FAILOVER:g} s if there are other failures."
    )
    CONTAINERS_START = (
        "A host with free addresses starts containers, whichever hosts it reaches. The exception is a "
        "container that needs what another host or project has claimed."
    )
    UNIQUE_ADDRESSES = (
        "No address has two owners, unless a host was removed by force or has lost its stored state."
    )
    ISOLATED_NAMES = "A container resolves only the names of its own networks."
    NAME_OWNER = "A name never resolves to a container that has inherited its address from an ephemeral host."
    POLICY_OWNER = "An allow rule for that name never admits such a container."
    ONE_COPY = (
        "Hosts that know of a claim use its volume on one host only, except where the owner of another "
        "service mounts it too."
    )
    NO_OUTDATED_COPY = (
        "Only a user's command puts an outdated copy into use, or starts an empty one while data is known "
        "to exist or to have been lost."
    )
    OWNER_STARTS = "The owner of a service starts it, whichever hosts it reaches and whatever they start."
    PORT_OWNER = (
        "Connected hosts give a published port to one project. Only a user's command takes it from that "
        "project while it has a backend, and for ten minutes afterwards."
    )
    NO_PLAINTEXT = (
        "In an encrypted cluster, no third host can read unicast between two hosts with keys, even while a "
        "daemon is down."
    )
    AGREEMENT = (
        f"Within {REDISCOVERY:g} s after all failures end, hosts agree on the topology, members, addresses, "
        "names and networks, and each broadcast arrives once."
    )
    IDLE_COST = (
        f"After failures, the mean traffic of an idle host returns to at most {IDLE_BYTES:,} bytes/s, or "
        f"{IDLE_BYTES_WITH_WIREGUARD:,} with WireGuard, even if a tenth of the hosts are gone for good. "
        f"Each direct path through NAT adds {IDLE_BYTES_PER_NAT_PATH}."
    )
    OUTAGE_COST = (
        f"During failures, the mean of all hosts over a minute is at most {OUTAGE_PACKETS} packets/s. A "
        f"single host, such as a relay, can send {OUTAGE_PACKETS_PER_LINK} more for each of its connections."
    )

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", "-")

    def broken(self, how: str) -> Violation:
        return Violation(f"{self.label}: {how}")
