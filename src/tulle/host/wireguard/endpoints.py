"""Moves a WireGuard peer back to its working UDP endpoint after WireGuard has roamed to a wrong one.

The right endpoint is where the peer replies to the sleeve, which uses the same port. This module reads the
kernel's endpoints. ``datapath.wireguard`` compares them with the sleeve's, and orders corrections
(``CorrectEndpoint``), which this module carries out.

Just setting the endpoint is not enough, because WireGuard always replies to the source of the last packet
(``wg_packet_consume_data_done`` in Linux 6.12's drivers/net/wireguard/receive.c). Under load, packets are
always in flight on the old path, and the first to arrive would undo the correction. So for ``HOLD`` seconds,
nftables rules rewrite these packets as if they had come over the new path. In that time, the peer roams to
the new path too. The rules expire even without the daemon.
"""

import asyncio
import logging
import math
import socket
import time
from collections.abc import Callable, Iterable, Mapping

from msgspec import structs

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.wireguard import CorrectEndpoint
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.tables import ROAMING, OwnTables
from tulle.host.firewall.wireguard_rules import rewriting
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT, DROP, field, match, put
from tulle.host.wireguard.device import Wireguard
from tulle.mesh.peer_addresses import is_ipv6

log = logging.getLogger(__name__)

HOLD = 2
"""Seconds for which the rules apply: longer than a round trip."""
BUSY_INTERVAL, IDLE_INTERVAL = 4.0, 60.0
"""Seconds between two readings of the kernel's endpoints, with and without container traffic. Shorter
intervals correct a wrong endpoint sooner, but each reading costs CPU time for every peer.
"""
_DEBOUNCE = 0.2
"""Seconds to wait for further requests: a longer wait saves readings, but delays a correction."""
_CHAIN = nft.Chain("arriving", "input", "filter", 312)
"""Runs after the chains that move WireGuard's messages to the device's port, such as ``relay``'s at 311."""


class EndpointReconciler:
    """Carries out corrections (*orders*), and periodically reads the kernel's endpoints.

    An order moves a peer from the endpoint ``roamed``, the old path, to ``wanted``, the new path. Its
    ``local_ip`` is this host's address on the new path.

    ``report`` gets each reading: the endpoint of each peer, by public key. The owner must run ``check``.
    """

    def __init__(
        self, own_tables: OwnTables, device: Wireguard, report: Callable[[Mapping[bytes, UdpAddress]], None]
    ) -> None:
        self._device, self._report = device, report
        self._table = own_tables.own(ROAMING)
        self._pending: dict[bytes, CorrectEndpoint] = {}
        self._next_reading = -math.inf
        self.check = Check("the endpoints of WireGuard", self._reconcile, IDLE_INTERVAL, debounce=_DEBOUNCE)

    def traffic_seen(self) -> None:
        """Note that containers have traffic, which requests a reading at most every ``BUSY_INTERVAL``."""
        if (now := time.monotonic()) >= self._next_reading:
            self._next_reading = now + BUSY_INTERVAL
            self.check.request()

    def correct(self, order: CorrectEndpoint) -> None:
        """Carry out a correction soon. If that fails, the next reading causes another order."""
        self._pending[order.key] = order
        self.check.request()

    async def _reconcile(self) -> None:
        orders, self._pending = _routable(self._pending.values()), {}
        if orders:
            port = self._device.port
            rules = [rule for order in orders for rule in _rules(order)]
            # All rules match WireGuard's port through this set, so they end when its element expires.
            ports = nft.Set("held", "inet_service", [port], {"flags": ["timeout"], "timeout": HOLD})
            await asyncio.to_thread(self._table.write, ROAMING.commands([_CHAIN], rules, [ports]))
            self._device.restore_endpoints([order.key for order in orders])
            await asyncio.sleep(HOLD)
        await asyncio.to_thread(self._table.remove)  # the rules no longer apply, but their table would stay
        self._report(await asyncio.to_thread(self._device.endpoints))


def _routable(orders: Iterable[CorrectEndpoint]) -> list[CorrectEndpoint]:
    """The orders, each with its ``local_ip`` filled in from the routing table if it has none.

    If there is no route for that, the order is left out. A route can vanish after the sleeve has confirmed
    the endpoint.
    """
    routable = []
    for order in orders:
        try:
            routable.append(structs.replace(order, local_ip=order.local_ip or _source_address(order.wanted)))
        except OSError as error:
            log.debug("WireGuard stays at %s instead of %s: %s", order.roamed.ip, order.wanted.ip, error)
    return routable


def _rules(order: CorrectEndpoint) -> list[nft.Rule]:
    """The rules that make packets on the old path look as if they came over the new path.

    No rule can change a packet's IP version or interface. If the two paths may differ in that, the old path's
    packets are dropped instead, which loses one round trip of traffic.
    """
    roamed, wanted = order.roamed, order.wanted
    family = "ip6" if is_ipv6(roamed.ip) else "ip"
    source, source_port = field(family, "saddr"), field("udp", "sport")
    on_old_path = [
        match(field("udp", "dport"), "@held"),  # the expiring set of ``_reconcile``
        match(source, roamed.ip.partition("%")[0]),
        match(source_port, roamed.port),
    ]
    no_comment = ""
    if is_ipv6(roamed.ip) != is_ipv6(wanted.ip) or "%" in wanted.ip:  # "%": a link-local address
        return [(_CHAIN.name, no_comment, [*on_old_path, DROP])]
    local = put(field(family, "daddr"), order.local_ip)
    changes = [put(source, wanted.ip), put(source_port, wanted.port), local]
    return rewriting(_CHAIN.name, no_comment, on_old_path, changes, ACCEPT)


def _source_address(remote: UdpAddress) -> str:
    """The local address that the routing table chooses for ``remote``. Sends nothing. Raises OSError."""
    family, *_, address = socket.getaddrinfo(*remote, flags=socket.AI_NUMERICHOST)[0]  # with its IPv6 zone
    with socket.socket(family, socket.SOCK_DGRAM) as udp:
        udp.connect(address)
        return str(udp.getsockname()[0])
