"""Resolves external names at the internet gateway, for the containers whose traffic leaves through it.

The DNS servers of a container's own host are usually on its loopback or its LAN, so queries to them would
bypass the gateway, and reveal every name that the container looks up. Instead, the daemon relays the query by
RPC to the gateway's daemon, which asks its own host's servers. If that fails, the container gets SERVFAIL.

An *internet gateway* is an egress gateway for all destinations, and may have several hosts. For each network
with one, ``EgressGateways.to_internet`` has the hosts whose check does not fail, the active host first.
``Endpoints.beside`` returns all endpoints in a container's network namespace, one for each of its networks.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

import dns.rcode
import msgspec

from tulle.core.core import Core
from tulle.core.node.rpc import MAX_SECONDS, Subject
from tulle.errors import UserError
from tulle.features.gateways.egress import EgressGateways
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import netns_lookup
from tulle.host.dns.container_resolvers import ALWAYS, DOCKER_RESOLVER, Servers
from tulle.host.dns.redirects import Redirects
from tulle.host.dns.resolv_conf import ResolvConfFile
from tulle.host.dns.upstream import Upstream
from tulle.host.probes.uplinks import mac_towards
from tulle.host.system.paths import path_exists
from tulle.mesh.peername import PeerName
from tulle.names.question import HEADER, Refused, answer_to, bare_error, is_single_label, question_name
from tulle.networks.endpoints import DOCKER, Container, Endpoint
from tulle.node.hosts import Host
from tulle.node.rpc_channel import DNS_SUBJECT
from tulle.problems import Code, Problem
from tulle.resources.egress import INTERNET

log = logging.getLogger(__name__)

MAX_PENDING = 256
"""The limit of other hosts' queries that a gateway forwards concurrently. Each needs a socket."""
RESTART_TIMEOUT = 4.0
"""Seconds for which a query waits while no gateway has a daemon. The wait outlasts a restart of the daemon,
and ends before glibc retries the query.
"""
_PAUSE = 0.1  # seconds between two checks during that wait
_SWARM_TASKS = b"\5tasks"  # the first label of ``tasks.SERVICE``, in DNS wire format
REPORTED_FOR = 600.0
"""Seconds for which ``status`` shows a failed lookup, unless a later one succeeds."""
_RESOLVED_SERVERS = Path("/run/systemd/resolve/resolv.conf")
"""The servers behind systemd-resolved, which engines copy into containers in place of its stub."""


class Query(msgspec.Struct, frozen=True):
    """A relayed DNS query. ``tcp``: the client has used TCP, and so can receive long replies."""

    message: bytes
    tcp: bool


SUBJECT = Subject(DNS_SUBJECT, Query, bytes, MAX_SECONDS)


class GatewayDns:
    """Both ends of the relay.

    On the container's host, the DNS server calls ``forward``: this object is its ``Upstream.gateway``. On the
    gateway's host, ``_serve`` handles the RPC.
    """

    def __init__(
        self, core: Core, gateways: EgressGateways, upstream: Upstream, redirects: Redirects
    ) -> None:
        self._core, self._gateways, self._upstream, self._redirects = core, gateways, upstream, redirects
        self._endpoints, self._hosts = core.kernel.veths.endpoints, core.runner.node.hosts
        self._resolved = ResolvConfFile(_RESOLVED_SERVERS)
        self._networks: Collection[str] = ()  # the networks with an internet gateway, as of ``update``
        self._error, self._failed_at = "", 0.0  # of the last relayed query
        upstream.gateway = self
        redirects.scope.needs_daemon = self._needs_daemon
        core.rpc.serve(SUBJECT, self._serve, asyncio.Semaphore(MAX_PENDING))

    def update(self) -> None:
        """If the networks with an internet gateway have changed, decide again whose queries may skip the
        daemon.

        Normally, queries for external names go straight to a container's DNS servers (the *passthrough*).
        Queries that need the relay must reach the daemon instead.
        """
        if self._networks != self._gateways.to_internet.keys():
            self._networks, self._error = set(self._gateways.to_internet), ""
            for endpoint in self._endpoints:
                self._redirects.check_passthrough(endpoint.container)

    def problems(self) -> list[Problem]:
        if not self._error or time.monotonic() - self._failed_at >= REPORTED_FOR:
            return []
        facts = f"the last DNS lookup through the internet gateway has failed: {self._error}"
        return [Problem(Code.GATEWAY_DNS_FAILED, facts, "check the daemon and the DNS servers of its hosts")]

    def may_apply(self, container: Container) -> bool:
        """A quick test whether ``forward`` may apply: the container is on a network with an internet gateway,
        and its user has not chosen its DNS servers.
        """
        networks = self._gateways.to_internet
        return bool(networks) and any(
            endpoint.network.name in networks and not self._core.dns_views.has_chosen_dns(endpoint)
            for endpoint in self._endpoints.beside(container)
        )

    def _needs_daemon(self, container: Container, resolvers: Servers) -> bool:
        """Whether a container's queries would bypass its gateway if they went straight to its
        ``resolvers``."""
        if not self.may_apply(container):
            return False
        # ``DOCKER`` means connected by `container attach` or the API proxy, not by the network driver. Such a
        # container keeps its default route on Docker's bridge, so it uses no gateway.
        if all(endpoint.engine == DOCKER for endpoint in self._endpoints.beside(container)):
            return False
        # ``ALWAYS``, the local resolvers of Docker and tulle, are among the resolvers of every container.
        # Any further resolver needs the relay only if it is one of the host's servers.
        return resolvers == ALWAYS or any(map(self._is_hosts_server, resolvers - ALWAYS))

    async def forward(
        self, client: Endpoint, server: IPv4Address | IPv6Address | None, query: bytes, tcp: bool
    ) -> bytes | None:
        """The gateway's reply to a query that ``client`` has addressed to ``server`` (None: the host's
        servers).

        Returns None if the relay does not apply, and the caller should ask that server itself.
        """
        if server == DOCKER_RESOLVER:
            if self._is_dockers_name(client, query):
                return None  # only Docker can answer
        elif server is not None and not self._is_hosts_server(server):
            return None  # the user chose this server, and the container's routes apply to it
        hosts: Sequence[PeerName] | None = None  # stays None if ``_gateway_hosts`` raises
        try:
            hosts = await self._gateway_hosts(client.container)
            if hosts is None:  # the container's default route has no gateway
                return None
            reply = await self._ask(hosts, Query(query, tcp))
            self._error = ""
        except (UserError, OSError) as error:
            log.debug("the internet gateway has not resolved a name: %s", error)
            if hosts is not None:  # otherwise the error is about the container, which has usually exited
                self._error, self._failed_at = str(error), time.monotonic()
            return bare_error(query, dns.rcode.SERVFAIL)
        if reply is None:  # this host is the gateway
            return None
        return answer_to(query, reply) if len(reply) >= HEADER else bare_error(query, dns.rcode.SERVFAIL)

    async def _gateway_hosts(self, container: Container) -> Sequence[PeerName] | None:
        """The usable hosts of the internet gateway on the container's default route.

        None if that route has no gateway. Raises UserError and OSError.
        """
        # The MAC address identifies the container's interface that has the default route.
        mac = await netns_lookup.run_inside(container, lambda: mac_towards(INTERNET))
        for endpoint in self._endpoints.beside(container):
            hosts = self._gateways.to_internet.get(endpoint.network.name)
            if hosts is not None and mac in ("", endpoint.mac):  # "": it has no route
                return hosts
        return None

    async def _ask(self, hosts: Sequence[PeerName], query: Query) -> bytes | None:
        """The reply of the first of these hosts that has a daemon. Raises UserError.

        None if that is this host, which then asks its own servers as usual.
        """
        if not hosts:
            raise UserError("the check of each of its hosts fails", 503)
        host = await wait_until(lambda: self._with_daemon(hosts), RESTART_TIMEOUT, _PAUSE)
        if host is None:
            raise UserError("none of its hosts has a reachable daemon", 503)
        if host.id == self._hosts.me:
            return None
        return await self._core.rpc.call(host.id, SUBJECT, query)

    def _with_daemon(self, hosts: Sequence[PeerName]) -> Host | None:
        """The first of these hosts that can serve an RPC. A Weave Net peer cannot, and has no version."""
        for host in map(self._hosts.__getitem__, hosts):
            if host.id == self._hosts.me or (self._hosts.is_connected(host.id) and host.version):
                return host
        return None

    def _is_hosts_server(self, server: IPv4Address | IPv6Address) -> bool:
        """Whether this is one of the host's DNS servers, or the local resolver of Docker or tulle."""
        behind_stub = self._resolved.current().servers if path_exists(_RESOLVED_SERVERS) else ()
        texts = (*self._upstream.servers(), *behind_stub)
        listed = (ip_address(text.partition("%")[0]) for text in texts)  # without the zone, as in %eth0
        # For a container, any other loopback address is its own, even if the host lists the same address.
        return server in ALWAYS or (not server.is_loopback and server in listed)

    def _is_dockers_name(self, client: Endpoint, query: bytes) -> bool:
        """Whether the name may belong to a container on a Docker bridge, or to a Swarm service.

        Docker answers for NAME and NAME.NETWORK. Outside Swarm, tulle has the names on its own networks.
        """
        if is_single_label(query):
            return True
        name, is_swarm = question_name(query), self._core.options.plugin_v2
        container = self._core.inventory.of(client)
        # The container's networks on which Docker has the names.
        networks = set(container.networks if container is not None else ())
        if not is_swarm:
            networks -= {endpoint.network.name for endpoint in self._endpoints.beside(client.container)}
        elif name.startswith(_SWARM_TASKS):
            return True
        if any(name.endswith(_wire(network)) for network in networks):  # NAME.NETWORK
            return True
        return any(name == _wire(bridged) for bridged in self._core.dns_views.bridged_names(client))

    async def _serve(self, query: Query) -> bytes:
        """On the gateway's host: resolve another host's query with this host's servers."""
        if not any(self._hosts.me in hosts for hosts in self._gateways.to_internet.values()):
            raise UserError("this host is not an internet gateway", 409)
        try:
            reply = await self._upstream.forward(query.message, query.tcp)
        except Refused as refused:
            return refused.reply or b""  # the other host turns an empty reply into SERVFAIL
        if self._upstream.is_silent:  # the reply is a SERVFAIL, which would not tell the other host why
            servers, host = ", ".join(self._upstream.servers()), self._hosts[self._hosts.me].label
            raise UserError(f"the DNS servers of {host} ({servers or 'none'}) do not answer", 503)
        return reply


def _wire(name: str) -> bytes:
    """A name in DNS wire format. It may be any name that Docker accepts, even one that DNS does not."""
    labels = (label[:63] for label in name.lower().encode().split(b"."))
    return b"".join(bytes([len(label)]) + label for label in labels) + b"\0"
