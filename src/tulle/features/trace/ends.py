"""Resolves what a user has written for the start and the end of a trace, with the help of ``search``.

The result for each is ``AtContainer``, ``AtHost`` or ``NotFound``. Some methods may return a finished
``Trace`` instead, if the search alone explains why no packet would arrive.

In a ``Location``, ``name`` is what the trace calls that end, ``names`` are its DNS names, and ``network`` is
"" for the shared network.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from tulle.core.containers.lookup import begins_name
from tulle.features.trace import requests
from tulle.features.trace.path_tester import LOOKUP_TIMEOUT
from tulle.features.trace.requests import NameQuery
from tulle.features.trace.rpc import TraceRpc
from tulle.features.trace.search import Search
from tulle.names.nearest import without_nearest
from tulle.networks.address_arguments import is_ip
from tulle.trace.ambiguity import not_on_network, share_network
from tulle.trace.facts import Found, Location, Trace
from tulle.trace.path import End


class Located(msgspec.Struct, frozen=True):
    """The containers or the host that match ``text``.

    There may be several ``locations``: a container has one for each address, and a name may have replicas.
    """

    text: str
    locations: Sequence[Location]
    nearest_name: str = ""  # the ``nearest.NAME`` that the user wrote, if it was resolved to ``text``

    @property
    def first(self) -> Location:
        return self.locations[0]


class AtContainer(Located, frozen=True):
    pass


class AtHost(Located, frozen=True):
    @property
    def is_underlay_address(self) -> bool:
        """Whether ``text`` is the host's ordinary address, which for containers is external."""
        return is_ip(self.text) and self.first.address != self.text


class NotFound(msgspec.Struct, frozen=True):
    """No running container and no host matches ``text``. It may be outside the cluster."""

    text: str
    why: Found  # the search result, with what the hosts know about the reason
    added_name: str = ""  # the name from ``dns add`` that the user wrote, if it was resolved to ``text``

    @property
    def locations(self) -> Sequence[Location]:
        return ()


type Resolved = AtContainer | AtHost | NotFound


class Ends:
    """Resolves the ends in three steps: ``find``, ``follow_names`` and ``widen_to_common_network``."""

    def __init__(self, rpc: TraceRpc, search: Search) -> None:
        self._rpc, self._search = rpc, search

    async def find(self, text: str) -> Resolved:
        """The containers or the host with this name, ID or address."""
        found = await self._search.find(text)
        return _located(text, found.locations) if found.locations else NotFound(text, found)

    async def follow_names(self, start: Resolved, end: Resolved) -> tuple[Resolved, Resolved] | Trace:
        """Resolve the names that only DNS knows, or whose meaning depends on the start."""
        preferred = await self._prefer_own_project(start, end)
        if isinstance(preferred, Trace):
            return preferred
        start = await self._follow_added_name(start)
        end = await self._follow_nearest(start, preferred)
        return start, await self._follow_added_name(end)

    async def _prefer_own_project(self, start: Resolved, end: Resolved) -> Resolved | Trace:
        """Prefer the containers with the end's name in the start's own Compose project, as DNS does.

        Returns ``end`` if there are none, and a trace if they are all stopped.
        """
        search = self._search
        # ``recorded`` searches the gossiped container records, and ``confirmed`` then asks the hosts.
        in_project = [] if is_ip(end.text) else search.recorded.in_own_project(start.locations, end.text)
        if isinstance(in_project, Trace):
            return in_project
        # On a network that projects share, the source may use another project's container on purpose.
        if share_network(start.locations, end.locations) and not share_network(start.locations, in_project):
            return end
        confirmed = await search.confirmed(in_project) if in_project else []
        return _located(end.text, confirmed) if confirmed else end

    async def _follow_added_name(self, end: Resolved) -> Resolved:
        """If ``end`` is a name from ``dns add``, resolve its address instead."""
        if not isinstance(end, NotFound) or not (record := self._search.added_name(end.text)):
            return end
        holder = await self.find(str(record.ip))
        if isinstance(holder, NotFound):
            return NotFound(holder.text, holder.why, added_name=record.name.rstrip("."))
        return holder

    async def _follow_nearest(self, start: Resolved, end: Resolved) -> Resolved:
        """If ``end`` is ``nearest.NAME``, resolve it to the replica that DNS gives to the start."""
        # ``without_nearest`` is "" for a name without that prefix.
        if isinstance(start, Located) and isinstance(end, NotFound) and without_nearest(end.text):
            replica = await self.find(await self._nearest(start.first, end.text))
            if isinstance(replica, Located):
                return msgspec.structs.replace(replica, nearest_name=end.text)
        return end

    async def _nearest(self, start: Location, name: str) -> str:
        """An address that the start gets for ``name``, which is ``nearest.NAME``.

        If it gets none, this returns the plain NAME, because a trace to that shows the reason.
        """
        plain = without_nearest(name)
        if start.is_host:
            return self._search.nearest_replica(plain, start.peer) or plain
        query = NameQuery(address=start.address, name=name)
        found, _ = await self._rpc.try_call(start.peer, requests.NAMES, query, LOOKUP_TIMEOUT)
        addresses = found.addresses if found is not None else []
        # Prefer a replica other than the start itself.
        return min(addresses, key=lambda address: (address == start.address, address), default=plain)

    async def widen_to_common_network(self, start: Located, end: Located) -> tuple[Located, Located] | Trace:
        """If the matches so far share no network, search for further matches that do.

        This first adds the start's other networks, and then the containers with the end's name on all hosts.
        Returns a trace if that name exists only on networks where the start cannot resolve it.
        """
        if share_network(start.locations, end.locations) or isinstance(start, AtHost):
            return start, end
        search = self._search
        if dns_name(start.first, start.text):  # the user wrote one of its DNS names
            start = msgspec.structs.replace(
                start, locations=await search.with_other_networks(start.locations)
            )
        if not dns_name(end.first, end.text):
            return start, end
        # ``find`` took the first reply, which may have been about another project's containers.
        all_starts, all_ends = await asyncio.gather(
            search.everywhere(start.text), search.everywhere(end.text)
        )
        if share_network(start.locations, all_ends):
            return start, msgspec.structs.replace(end, locations=all_ends)
        is_short_name = "." not in end.text
        # The name is only a service name or alias of the end, which is on an isolated network.
        is_alias_elsewhere = end.first.name != end.text and bool(end.first.network)
        # Another container with the start's name is on the end's network, as in a second Compose project.
        is_for_namesake = share_network(all_starts, end.locations)
        if is_short_name and (is_alias_elsewhere or is_for_namesake):
            return not_on_network(start.first, end.text, end.first)
        return start, end


def _located(text: str, locations: Sequence[Location]) -> AtContainer | AtHost:
    return (AtHost if locations[0].is_host else AtContainer)(text, locations)


def best_pair(starts: Sequence[Location], ends: Sequence[Location]) -> tuple[Location, Location]:
    """The first pair of a start and an end on the same network; without one, the first of each."""
    pairs = [(location, other) for location in starts for other in ends]
    return next((pair for pair in pairs if pair[0].network == pair[1].network), pairs[0])


def dns_name(location: Location, text: str) -> str:
    """``text``, if it is a DNS name of the container at this location; otherwise ""."""
    return text if not location.is_host and begins_name(location.names, text) else ""


def as_written(location: Location, text: str) -> End:
    """A container may have several names: show the name that the user gave."""
    if not dns_name(location, text) or text == location.name:
        return End(location)
    return End(msgspec.structs.replace(location, name=text, own_name=location.name))
