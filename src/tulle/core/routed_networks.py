"""Decides for which container networks this host is the default gateway, and applies that to the firewall.

Docker's driver, the other runtimes and egress gateways each add a *source*: a function that returns the
networks that they need now. The union goes into the firewall (``host/firewall/default_gateway.py``), and
forwarding is turned on for it. The networks of the previous daemon stay until ``forget_earlier``, because the
sources are added one after the other while containers keep running.

A ``Routed`` value has the ``networks`` that are routed, and the exceptions: subnets ``without`` a gateway
here, such as subnets of internal networks, which must have no egress. The firewall decides by source address,
so an exception is needed where such a subnet lies inside a routed network. Exceptions take precedence.

Two networks can also use the same addresses. Suppose that 10.1.0.0/16 is routed, and an internal network has
10.1.2.0/24, with one container at 10.1.2.5. The sources exclude the whole /24, which would also cut off the
routed network's containers in it. So a special source (``narrow_by``) narrows that exception::

                            networks        without
    the sources             10.1.0.0/16     10.1.2.0/24
    the narrowing source    10.1.2.0/24     10.1.2.5/32     (in this /24, exclude only this address)
    the result              10.1.0.0/16     10.1.2.5/32
"""

import asyncio
from collections.abc import Callable, Iterable
from ipaddress import IPv4Network

from tulle.host.concurrency.tasks import uncancelled
from tulle.host.firewall.default_gateway import NOBODY, Routed
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.firewall.table import Firewall
from tulle.host.reconcile.objects import restore


class RoutedNetworks:
    """Call ``reconcile`` when the result of a source may have changed."""

    def __init__(self, firewall: Firewall, bridge: str) -> None:
        self._firewall, self._bridge = firewall, bridge
        self._sources: list[Callable[[], Routed]] = []
        self._narrowing_source: Callable[[], Routed] = lambda: NOBODY  # see ``narrow_by``
        self._earlier = firewall.routed  # of the previous daemon
        self._applied: Routed | None = None
        """None until the firewall and forwarding are known to agree."""
        self._lock = asyncio.Lock()

    @property
    def is_changing(self) -> bool:
        return self._lock.locked()

    def add_source(self, source: Callable[[], Routed]) -> None:
        """Include these networks from the next ``reconcile`` on."""
        self._sources.append(source)

    def narrow_by(self, source: Callable[[], Routed]) -> None:
        """Set the source that narrows the exceptions to single addresses.

        Its ``networks`` are the subnets that a routed and an internal network share. Inside these subnets,
        its ``without`` replaces the exceptions of the other sources.
        """
        self._narrowing_source = source

    async def forget_earlier(self) -> None:
        """All runtimes have started: remove the networks that no source lists. Raises as ``reconcile``."""
        self._earlier = NOBODY
        await self.reconcile()

    async def reconcile(self) -> None:
        """Ask all sources, and apply the result. Raises UserError and OSError."""
        await uncancelled(self._reconcile())  # the firewall would treat a half-applied change as done

    async def _reconcile(self) -> None:
        async with self._lock:
            wanted = self._wanted()
            if wanted == self._applied:
                return
            self._applied = None  # if a step fails, the next call must apply everything again
            await self._firewall.set_routed(wanted)
            if wanted.networks:  # set the sysctls that turn forwarding on
                await asyncio.to_thread(restore, [Forwarding(self._bridge)])
            self._applied = wanted

    def _wanted(self) -> Routed:
        """The union of all sources, and of what the previous daemon routed."""
        results = [source() for source in self._sources]
        narrowing = self._narrowing_source()
        routed = [subnet for result in (self._earlier, *results) for subnet in result.networks]
        exceptions = [subnet for result in results for subnet in result.without]
        narrowed = [*_outside(exceptions, gaps=narrowing.networks), *narrowing.without]
        return Routed.of(routed, [*self._earlier.without, *narrowed])


def _outside(subnets: list[IPv4Network], gaps: Iterable[IPv4Network]) -> list[IPv4Network]:
    """The parts of these subnets that lie outside all ``gaps``."""
    for gap in gaps:
        # A subnet either contains the gap and is split, or lies inside it and is dropped, or is untouched.
        around = [part for subnet in subnets if gap.subnet_of(subnet) for part in subnet.address_exclude(gap)]
        untouched = [subnet for subnet in subnets if not subnet.overlaps(gap)]
        subnets = untouched + around
    return subnets
