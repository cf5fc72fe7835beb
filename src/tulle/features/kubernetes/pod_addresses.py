"""Chooses the addresses of new pods, so that an address is reused as late as possible.

Other nodes learn only with a delay that a pod has stopped, and not at all while they lack the API server or
their daemon. Until then, their network policies would treat a new pod with that address as the old pod. So
pods get addresses in rotation, instead of the lowest free one.

The choice also *avoids* two kinds of addresses that are free in IPAM:

- *Reserved*: chosen for another pod, which claims it in IPAM only when it is attached.
- *Listed*: another Pod object still has it in its status, so other nodes attribute it to that pod.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from tulle.core.core import Core
from tulle.errors import UserError
from tulle.features.kubernetes import stored
from tulle.features.kubernetes.policies import Policies
from tulle.ipam.config import host_range
from tulle.ipam.ring import Range
from tulle.problems import Code, Problem
from tulle.text import some_of

_TEMPORARY_HOLDER = "kubernetes:spare"
"""The prefix of the holders for which ``_request_space`` allocates addresses for a moment."""
_SPACE_TIMEOUT = 2.0
"""Seconds to wait for addresses from another node, before this node's own addresses are searched again."""
_CLAIM_POLL = 0.05
"""Seconds between two checks whether the reserved addresses have been claimed."""


def next_address(
    first_free: Callable[[Range], int | None], subnet: Range, last: int, is_avoided: Callable[[int], bool]
) -> IPv4Address | None:
    """A free address that is not avoided; None if there is none.

    The search begins after ``last``, the address of the previous pod, and wraps around to the subnet's start.
    ``first_free`` returns the address that IPAM would allocate in a range, but does not allocate it.
    """
    middle = min(max(last + 1, subnet.start), subnet.end)
    unsearched = [Range(subnet.start, middle), Range(middle, subnet.end)]  # a stack: the last is next
    while unsearched:
        within = unsearched.pop()
        if within.size > 0 and (found := first_free(within)) is not None:
            if not is_avoided(found):
                return IPv4Address(found)
            # ``first_free`` returns released addresses in the order of release, so lower ones may be free.
            unsearched += Range(within.start, found), Range(found + 1, within.end)
    return None


class PodAddresses:
    """Call ``choose``, and attach the pod inside ``reserving``, without an ``await`` between the two.

    ``policies`` knows the Pod objects; None if another controller enforces the policies.
    """

    def __init__(self, core: Core, policies: Policies | None) -> None:
        self._core, self._policies = core, policies
        self._last_address = stored.read(core.records, stored.LAST_ADDRESS, int) or 0  # of the rotation
        self._reserved: set[int] = set()
        self._holder_numbers = itertools.count()
        self._only_free: list[int] = []
        """For ``problems``: the cluster's last free addresses, while all of them are avoided."""

    def release_leftovers(self) -> None:
        """Release the temporary holders of a daemon that was killed during ``_request_space``."""
        addresses = self._core.addresses
        for holder in [holder for holder in addresses.held() if holder.startswith(_TEMPORARY_HOLDER)]:
            addresses.release(holder, None)

    async def choose(self, subnet: IPv4Network, pod: str = "") -> IPv4Address:
        """A free address for a pod (``namespace/name``), or for the node (""). Waits without a timeout."""
        allocator = self._core.addresses.allocator
        is_avoided = partial(self._is_avoided, pod)
        while True:
            found = next_address(
                allocator.owned.first_free, host_range(subnet), self._last_address, is_avoided
            )
            if found is not None:
                self._last_address, self._only_free = int(found), []
                self._core.runner.node.keep(stored.record(stored.LAST_ADDRESS, self._last_address))
                return found
            # Search again after the timeout: the Pod object that listed an avoided address may be deleted.
            with suppress(TimeoutError):
                async with asyncio.timeout(_SPACE_TIMEOUT):
                    has_space = await self._request_space(subnet, is_avoided)
                    # Without space, pause before the next search. Even with space, yield to the event loop,
                    # because ``_request_space`` may not have.
                    await asyncio.sleep(0 if has_space else 1)

    @contextmanager
    def reserving(self, address: IPv4Address) -> Iterator[None]:
        """Keep other pods from getting a chosen address, for the block in which its pod claims it."""
        self._reserved.add(int(address))
        try:
            yield
        finally:
            self._reserved.discard(int(address))

    def problems(self) -> list[Problem]:
        listing = sorted({pod for address in self._only_free for pod in self._listed_by(address)})
        if not listing:
            return []
        return [
            Problem(
                Code.ADDRESSES_EXHAUSTED,
                "a new pod gets no address: the pod range is full, except for the former addresses of"
                f" {some_of(listing)}",
                "delete pods, or change the pod range",
            )
        ]

    def _listed_by(self, address: int) -> tuple[str, ...]:
        """The pods to which other nodes attribute this address."""
        return self._policies.listed_by(address) if self._policies is not None else ()

    def _is_avoided(self, pod: str, address: int) -> bool:
        return address in self._reserved or any(other != pod for other in self._listed_by(address))

    async def _request_space(self, subnet: IPv4Network, is_avoided: Callable[[int], bool]) -> bool:
        """Make this node own a free address that is not avoided, and return whether that has succeeded.

        False means that the cluster has only avoided addresses left. Raises UserError if it has none at all.

        The allocator asks other hosts for space only when this node has no free address. So this method
        allocates addresses for temporary holders until it gets one that is not avoided, and then releases
        them all.
        """
        addresses, holders, avoided = self._core.addresses, [], []
        try:
            while True:
                # If a temporary holder got a reserved address first, the pod's claim of it would fail.
                if self._has_unclaimed_reservation():
                    await asyncio.sleep(_CLAIM_POLL)
                    continue
                holders.append(f"{_TEMPORARY_HOLDER}:{next(self._holder_numbers)}")
                allocated = await addresses.allocate(holders[-1], subnet, saved=False)
                if not is_avoided(int(allocated.ip)):
                    return True
                avoided.append(int(allocated.ip))
        except UserError:  # no free address is left
            if not avoided:
                raise
            self._only_free = avoided
            return False
        finally:
            for holder in holders:
                addresses.release(holder, None)

    def _has_unclaimed_reservation(self) -> bool:
        return any(self._core.addresses.holder(IPv4Address(address)) is None for address in self._reserved)
