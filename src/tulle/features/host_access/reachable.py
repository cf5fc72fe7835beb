"""Lets this host's processes reach the containers of the shared network, on all hosts.

This module chooses the addresses for the nftables table that sends the host's connections to the bridge.
Hosts gossip the addresses in use as bitmaps, one for each block of 256 addresses.

This host's containers on isolated networks are in the table too. nftables sees only packets that have some
route. The shared network's range has one route of last resort (``host/firewall/host_access.py``), and this
module gives each address on an isolated network such a route too.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from ipaddress import IPv4Address, IPv4Network
from itertools import chain

from tulle.host.concurrency.checks import Check
from tulle.host.firewall.host_access import HostAccessTable
from tulle.host.netlink.route_conflicts import HostRoute
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.topology.graph import bits
from tulle.names.nameserver import Nameserver
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint
from tulle.networks.host_advertisements import AddressBlock

PAUSE = 0.05
"""Seconds between two changes of the kernel's table."""
DEBOUNCE = 0.003
"""Seconds to wait after a change, so that the request that caused it is answered first."""
_BLOCK = 256
_parse = lru_cache(maxsize=1 << 12)(parse_ip_address)
"""Cached, because each change is compared with the addresses of all hosts."""


class ReachableContainers:
    """Keeps the addresses in ``table`` current. Addresses are integers here.

    ``changed``, ``endpoint_changed`` and ``routes_seen`` mark addresses as outdated. ``_update`` then
    compares only those addresses with the table.

    A container's address is left out if this host needs that address for something else: if it has another
    route for that part of ``address_range``, or if ``needed`` returns the address, as for another host or a
    DNS server.
    """

    def __init__(
        self,
        table: HostAccessTable,
        address_range: IPv4Network,
        names: Nameserver,
        needed: Callable[[], Iterable[str]],
    ) -> None:
        self._table, self._range, self._names, self._needed = table, address_range, names, needed
        self._hidden_subnets: Sequence[IPv4Network] | None = None
        """The parts of the range that other routes of this host hide; None until the routes are known."""
        self._bitmaps: dict[int, int] = {}
        """A bit for each address of a container, by the first address of its block."""
        self._routes: Sequence[HostRoute] = ()  # this host's, except those to the bridge
        self._isolated: dict[int, Endpoint] = {}
        """This host's containers on Docker's isolated networks, by address."""
        self._outdated_blocks: set[int] = set()
        """The blocks that the next update must compare, by their first address."""
        self._outdated_isolated: set[int] = set()
        """The same for single addresses on isolated networks."""
        self.check = Check(
            "the list of containers that this host reaches", self._update, debounce=DEBOUNCE, pace=PAUSE
        )

    def changed(self, blocks: Mapping[int, AddressBlock]) -> None:
        """Take the new bitmaps of these blocks, whose keys are their first addresses."""
        self._bitmaps.update((first, int.from_bytes(block.bits, "little")) for first, block in blocks.items())
        self._outdated_blocks.update(blocks)
        self.check.request()

    def endpoint_changed(self, before: Endpoint | None, after: Endpoint | None) -> None:
        """A container of this host was connected, changed or disconnected."""
        former, current = _isolated_addresses(before), _isolated_addresses(after)
        for address, endpoint in former.items():
            if self._isolated.get(address) == endpoint:  # otherwise its successor has the address
                del self._isolated[address]
        self._isolated.update(current)
        if changed := former.keys() ^ current.keys():
            self._outdated_isolated |= changed
            self.check.request()

    def routes_seen(self, routes: Sequence[HostRoute]) -> None:
        """Take this host's current routes, except those to the bridge, and check all addresses again."""
        self._hidden_subnets = [route.network for route in routes if route.hides_part_of(self._range)]
        self._routes = routes
        self._outdated_isolated.update(self._isolated)
        self._bitmaps = {first: used for first, used in self._bitmaps.items() if used}  # drop empty blocks
        blocks_in_table = (address - (address % _BLOCK) for address in self._table.addresses)
        self._outdated_blocks.update(self._bitmaps, blocks_in_table)
        self.check.request()

    async def _update(self) -> None:
        if self._hidden_subnets is None:
            return
        blocks, self._outdated_blocks = self._outdated_blocks, set()
        isolated, self._outdated_isolated = self._outdated_isolated, set()
        in_blocks = chain.from_iterable(range(first, first + _BLOCK) for first in blocks)
        in_use = {first + bit for first in blocks for bit in bits(self._bitmaps.get(first, 0))}
        in_table = self._table.addresses.intersection(in_blocks)
        compared = in_table | in_use | isolated  # all addresses that may have to be added or removed
        wanted = set(self._reachable(compared, self._hidden_subnets))
        unwanted = compared - wanted
        await self._table.change(wanted, unwanted)
        await self._update_host_routes(isolated, unwanted)

    async def _update_host_routes(self, outdated: set[int], unwanted: set[int]) -> None:
        """Give a route to each address of the table that is on an isolated network, and to no other.

        ``outdated``: the isolated addresses that have changed. ``unwanted``: all compared addresses that
        are not in the table now.
        """
        need_route = self._table.addresses.intersection(self._isolated)
        # Single routes are changed only if some routes stay, and only outdated addresses were removed.
        # ``routes_seen`` marks all isolated addresses as outdated, so after it all routes are replaced.
        some_routes_stay = bool(need_route - outdated)
        only_outdated_were_removed = unwanted <= outdated
        if outdated and some_routes_stay and only_outdated_were_removed:
            added, removed = outdated & need_route, outdated - need_route
            await self._table.change_routes(added, removed)
        elif outdated or unwanted:
            await self._table.route(need_route)  # replaces all

    def _reachable(self, addresses: Iterable[int], hidden: Sequence[IPv4Network]) -> Iterator[int]:
        """The given addresses that belong to a container, and to no other route, host or DNS server."""
        needed = set(map(_parse, self._needed()))
        has_other_route = cache(lambda subnet: any(route.hides_part_of(subnet) for route in self._routes))
        for number in addresses:
            address = IPv4Address(number)
            if (endpoint := self._isolated.get(number)) is not None:
                is_reached = not has_other_route(endpoint.addresses[0].network)
            else:
                is_hidden = any(address in subnet for subnet in hidden)
                is_reached = self._is_used(number) and address in self._range and not is_hidden
            if is_reached and address not in needed:
                yield number

    def _is_used(self, address: int) -> bool:
        """Whether a container has this address.

        A host without a daemon advertises no addresses, but its DNS names stay. So an address stays in the
        table while it has a name, or while this host is still learning the names.
        """
        offset = address % _BLOCK
        if (self._bitmaps.get(address - offset, 0) >> offset) & 1:
            return True
        names = self._names
        return address in self._table.addresses and (names.is_learning or bool(names.directory.at(address)))


def _isolated_addresses(endpoint: Endpoint | None) -> dict[int, Endpoint]:
    if endpoint is None or endpoint.engine != DOCKER_NETWORK or not endpoint.network.isolated:
        return {}
    return {int(address.ip): endpoint for address in endpoint.addresses}
