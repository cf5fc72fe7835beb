"""Restores the IPAM ring from the stored state after a restart, if it still fits the daemon's settings.

Messages to users call the ring "the division of the address range".
"""

from tulle.ipam.config import IpamConfig, Seed
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.stored_addresses import RING, RING_KEY, Restored
from tulle.kubernetes_remedies import RESET_NODE
from tulle.mesh.peername import UNKNOWN_PEER, format_name


def resume(previous: Restored, config: IpamConfig, owned: OwnedRanges, journal: Journal) -> None:
    """Load the stored ring into ``owned``, unless the address range has changed, and log any problems.

    If no ring is stored and seed peers are configured, divide the range among them. That is not done if the
    stored ring is unreadable: other peers still have that ring, and a new ring would never merge with theirs.
    """
    for problem in previous.problems:
        journal.log("error", problem)
    stored = previous.ring
    if previous.ring_unreadable:
        reset = f"run `tulle cluster leave` and `tulle init` (Kubernetes: {RESET_NODE})"
        journal.log(
            "error",
            "the stored division of the address range cannot be read: addresses are allocated again after a"
            f" peer has sent it; if this is the only host, {reset}",
        )
    elif stored is not None and stored.range != owned.allocation_range:
        journal.log(
            "warning",
            f"the address range was {stored.range} before and is {owned.allocation_range} now: the stored"
            " division is dropped; addresses in use stay as they are",
        )
        journal.save(RING, RING_KEY, None)
        stored = None
    if stored is not None:
        owned.adopt(stored, save=False)
        # Other owners may have taken over our ranges meanwhile, so allocation waits for their ring.
        if stored.owners - {config.peer}:
            owned.startup_grace.require()
    elif isinstance(config.bootstrap, Seed) and not previous.ring_unreadable:
        owned.divide(config.bootstrap.peers)
    if stored is not None and previous.peer not in (None, UNKNOWN_PEER, config.peer):
        before = format_name(previous.peer)
        journal.log(
            "warning",
            f"this host was {before} before: the addresses that belong to that name stay reserved. If no"
            " other machine has it, `tulle status` says in some minutes how to free them",
        )
