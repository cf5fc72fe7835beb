"""Answers each container's DNS queries with only the names that it may see.

A container's *view* (``visible.View``) describes its networks, and all else that decides its answers.
Containers with equal views share one ``Resolver``. The methods that take a query find that resolver by
``client``, the packed source address, and implement ``resolver.AnswersBeforeOthers``, which documents them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from random import Random
from weakref import WeakValueDictionary

from tulle.names.hostname import wire_form
from tulle.names.nameserver import Nameserver
from tulle.names.nearest import NEAREST_LABEL
from tulle.names.question import HEADER
from tulle.names.resolver import Resolver, Searched, Verdict
from tulle.names.visible import Basis, View, VisibleNames

_IPV4_SIZE = 4


class _Waiting(Resolver):
    """The resolver before the views are known: every query waits."""

    def answer_udp(self, _query: bytes, _client: bytes = b"") -> Verdict:
        return Verdict.WAIT

    def answer_tcp(self, _query: bytes, _client: bytes = b"") -> Verdict:
        return Verdict.WAIT


class NetworkAnswers:
    """Passes each query to the ``Resolver`` for the client's view, found by its address. Clients without a
    view of their own see the shared network, whose view is ``View()``.

    ``ttl`` is in seconds, and ``rng`` shuffles addresses. ``first``: the client's own DNS server gets all
    queries that are not answered here.
    """

    def __init__(self, nameserver: Nameserver, ttl: int, rng: Random, first: bool = False) -> None:
        self._nameserver, self._ttl, self._rng, self._first = nameserver, ttl, rng, first
        self._isolated: frozenset[IPv4Network] = frozenset()
        self._resolvers: WeakValueDictionary[View, Resolver] = WeakValueDictionary()
        """The references are weak, so a resolver is dropped when no client has its view any more."""
        self._by_client: dict[bytes, Resolver] = {}
        self.view_listeners: list[Callable[[bytes | None], None]] = []
        """Called with each client whose view has changed, or with None if all views may have changed."""
        self._names = self._visible(View())  # only for ``is_isolated``
        self._default = self._resolver(View())  # for the clients that are not in ``_by_client``

    def wait_for_views(self) -> None:
        """Let all queries wait until ``set_views``. Earlier, a client could get the wrong network's names."""
        self._default = _Waiting(self._nameserver, self._ttl, self._rng)

    def set_views(self, isolated: Iterable[IPv4Network], clients: Mapping[IPv4Address, View]) -> None:
        """Set the subnets of all isolated networks, and the views of this host's containers by address."""
        subnets = frozenset(isolated)
        # The subnets are often the same object as before, which saves a slow comparison. Every resolver
        # depends on them, so a change drops all resolvers.
        if subnets is not self._isolated and subnets != self._isolated:
            self._isolated = subnets
            self._resolvers.clear()
            self._names = self._visible(View())
        before, self._default = self._default, self._resolver(View())
        if before is not self._default:
            self._view_changed(None)
        # None for each known client, so that those that are no longer in ``clients`` lose their views.
        without_views = dict.fromkeys(map(IPv4Address, self._by_client))
        self.update_views({**without_views, **clients})

    def update_views(self, clients: Mapping[IPv4Address, View | None]) -> None:
        """Set the views of some containers by address; None: the view of the shared network."""
        for address, view in clients.items():
            client = address.packed
            before = self._by_client.pop(client, None)
            if view is not None and view != View():
                self._by_client[client] = self._resolver(view)
            if before is not self._by_client.get(client):
                self._view_changed(client)

    def _view_changed(self, client: bytes | None) -> None:
        for listener in self.view_listeners:
            listener(client)

    def basis(self, name: bytes, client: bytes) -> Basis:
        """What the client's answer for this name depends on. Call it only after ``set_views``."""
        return self._by_client.get(client, self._default).basis(name)

    def answer_udp(self, query: bytes, client: bytes) -> bytes | Verdict:
        result = self._by_client.get(client, self._default).answer_udp(query)
        needs_view = result is Verdict.FORWARD or query.startswith(NEAREST_LABEL, HEADER)
        return Verdict.WAIT if needs_view and self._lacks_view(client) else result

    def answer_tcp(self, query: bytes, client: bytes) -> bytes | Verdict:
        result = self._by_client.get(client, self._default).answer_tcp(query)
        needs_view = result is Verdict.FORWARD or query.startswith(NEAREST_LABEL, HEADER)
        return Verdict.WAIT if needs_view and self._lacks_view(client) else result

    def _lacks_view(self, client: bytes) -> bool:
        """Whether the client is on an isolated network, and its view is not known yet.

        Two kinds of its queries then wait. A query to forward waits because the client's networks may be
        internal. A query for ``nearest.NAME`` waits because it would wrongly get NXDOMAIN.
        """
        is_new = client not in self._by_client and len(client) == _IPV4_SIZE
        return is_new and self._names.is_isolated(int.from_bytes(client))

    def answer_relative(self, query: bytes, client: bytes, tcp: bool) -> bytes | None:
        return self._by_client.get(client, self._default).answer_relative(query, tcp=tcp)

    def answer_searched(self, query: bytes, client: bytes, tcp: bool) -> Sequence[Searched]:
        return self._by_client.get(client, self._default).answer_searched(query, tcp=tcp)

    def stays_inside(self, client: bytes) -> bool:
        return self._by_client.get(client, self._default).stays_inside()

    def may_wait(self, query: bytes, client: bytes) -> bool:
        resolver = self._by_client.get(client, self._default)
        return resolver.may_wait(query) or self._lacks_view(client)

    def may_learn(self, query: bytes, client: bytes) -> bool:
        return self._by_client.get(client, self._default).may_learn(query)

    def is_external(self, query: bytes, client: bytes) -> bool:
        resolver = self._by_client.get(client, self._default)
        return resolver.is_external(query) and not self._lacks_view(client)

    def balanced(self) -> set[bytes]:
        """The registered names, in wire form, for which clients have got several addresses.

        A name is left out if the client's project defines it, and so hides other projects' containers.
        """
        return {
            resolver.names.find(name).registered
            for resolver in self._resolvers.values()
            if resolver.names is not None
            for name in resolver.balanced
            if not resolver.names.is_reserved(name)
        }

    def _resolver(self, view: View) -> Resolver:
        resolver = self._resolvers.get(view)
        if resolver is None:
            names = self._visible(view)
            resolver = Resolver(self._nameserver, self._ttl, self._rng, self._first, names)
            self._resolvers[view] = resolver
        return resolver

    def _visible(self, view: View) -> VisibleNames:
        domain = wire_form(self._nameserver.domain)
        return VisibleNames(self._nameserver.directory, domain, view, self._isolated, self._nameserver.peer)
