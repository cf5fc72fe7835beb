"""Warns about containers that are still connected by Weave Net, and reserves their addresses.

Without that, other containers could receive the same addresses.
"""

import asyncio
from ipaddress import IPv4Interface

from tulle.core.ipam.addresses import Addresses
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers.weave_veths import WeaveVeth, list_weave_veths
from tulle.problems import Code, Problem

HOLDER = "weave-net:"
"""IPAM holds these addresses under this prefix, followed by the name of the container's host-side veth."""

MAX_SHOWN = 3
"""How many containers the warning lists."""


class WeaveLeftovers:
    """Finds these containers by their veths, and claims their addresses. ``bridge`` is tulle's bridge."""

    def __init__(self, addresses: Addresses, bridge: str) -> None:
        self._addresses = addresses
        self._bridge = bridge
        self._veths: list[WeaveVeth] = []
        self._tasks = Tasks()
        self._claims: dict[str, list[asyncio.Task[None]]] = {}  # by holder; a claim can wait indefinitely

    async def update(self) -> None:
        """Find these containers again, claim new addresses, and release the addresses of removed ones.

        A released address may lie in a range of the Weave Net peer that ran on this host, which never
        responds to a claim. So the address is noted as ``inherited``, which lets a container here claim it
        anyway.
        """
        before, self._veths = self._veths, await list_weave_veths()
        if self._addresses.default_subnet is None:  # IPAM is off
            return
        holders = {HOLDER + veth.name for veth in self._veths}
        # 1. Stop claiming for the veths that are gone.
        for veth in before:
            if HOLDER + veth.name not in holders:
                self._addresses.inherited.update(interface.ip for interface in veth.addresses)
                for claim in self._claims.pop(HOLDER + veth.name, []):
                    claim.cancel()
        # 2. Claim the addresses of new veths.
        for veth in self._veths:
            holder = HOLDER + veth.name
            if holder not in self._claims:
                self._claims[holder] = [
                    self._tasks.spawn(self._addresses.claim_and_log(holder, address))
                    for address in veth.addresses
                ]
        # 3. Release all addresses that IPAM holds for missing veths, even if an earlier run claimed them.
        for holder in list(self._addresses.held()):
            if holder.startswith(HOLDER) and holder not in holders:
                self._addresses.release(holder, None)

    async def release_if_unused(self, holder: str, interface: IPv4Interface) -> None:
        """Called when a container claims an address of ``holder``: release it if its veth is gone."""
        if holder.startswith(HOLDER):
            await self.update()

    def problems(self) -> list[Problem]:
        """A warning that lists some of these containers; none if there are none."""
        if not self._veths:
            return []
        some = ", ".join(
            f"{veth.name} ({' '.join(str(address) for address in veth.addresses) or 'no address'})"
            for veth in self._veths[:MAX_SHOWN]
        )
        more = f" and {len(self._veths) - MAX_SHOWN} more" if len(self._veths) > MAX_SHOWN else ""
        others = sorted({veth.bridge for veth in self._veths} - {self._bridge})
        reach = f"; those on the bridge {others[0]} reach no container of this network" if others else ""
        return [
            Problem(
                Code.WEAVE_LEFTOVERS,
                "containers are still connected by Weave Net, as `weave reset` was not run:"
                f" {some}{more}{reach}. Their addresses stay reserved.",
                "For each, run `ip link delete PORT`, then attach the container with its address (`tulle"
                " container attach ADDRESS CONTAINER`)",
            )
        ]
