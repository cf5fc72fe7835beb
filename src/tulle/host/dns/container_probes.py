"""Checks from inside each container that its redirected DNS queries are answered.

A firewall or a routing rule in a container, such as a VPN client's, can block the redirected queries. So the
daemon regularly enters each container, and sends a test query: a *probe*. After ``TRIES`` failed probes, the
container's redirection is *suspended*: it then resolves only what it would on a Docker bridge, and `status`
lists it. Probes are redirected even during a suspension, so the first probe that succeeds ends it.

Some applications send their queries directly to port 53 of tulle's server, and the host's firewall can block
that port for all containers. So each round has one more probe, to that port. The containers take turns to
send it.

A container in the state ``REFUSED`` has opted out of the redirection, and is not probed.
"""

import asyncio
import logging
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

import dns.message
import msgspec

from tulle.errors import UserError, shortage
from tulle.host.concurrency import failures
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import netns_lookup
from tulle.host.dns.container_resolvers import ALWAYS, DOCKER_RESOLVER
from tulle.host.dns.redirect_rules import PROBE, PROBE_REPLY
from tulle.host.dns.redirect_scope import namespace_of
from tulle.host.dns.redirect_setup import State
from tulle.host.dns.redirects import Redirects
from tulle.host.dns.udp import PORT, Backlog, UdpPort
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.networks.endpoints import NAMESPACE, Change, Endpoint
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

INTERVAL = 10.0
"""Seconds between two probes of a container."""
SHORT_INTERVAL = 1.0
"""Seconds between two probes of a container that is new, or whose last probe has failed."""
NEW_FOR = 30.0
"""Seconds for which an engine's container is new. VPN clients set up their firewall soon after they start."""
TRIES = 3
"""Failed probes in a row after which the redirection is suspended."""
URGENT_TRIES = 30
"""Failed probes in a row after which ``INTERVAL`` applies again. Until then, the frequent probes end a
suspension soon after the short outage that caused it.
"""
SAMPLE = 5
"""How many of the unprivileged containers are probed in one round: see ``_probe_sample``."""

_WAITS = (0.02, 0.5)
"""Seconds before the first and the second check for replies. A probe without a reply has then failed."""
_BATCH = 100
"""Probes at a time, each with a socket."""
_PORT_53_ID = b"53"  # the DNS id of the probe to port 53
_AUTHORITATIVE = 4
"""The flag AA, in the third byte of a reply. tulle sets it for its own domain. Another server, to which a
firewall may have diverted the probe, does not.
"""

Probe = socket.socket | bool
"""The state of a probe: its socket while it waits for a reply, and then whether it has succeeded."""


class _Target(NamedTuple):
    """Where a probe is sent from, and which server it asks."""

    endpoint: Endpoint
    server: IPv4Address | IPv6Address
    is_new: bool  # the container's interface may have no address yet


class _Probed(msgspec.Struct):
    """What is known of one container's network namespace."""

    endpoint: Endpoint
    new_until: float = 0.0  # on the monotonic clock, like ``probed_at``
    state: State | None = None  # None until its rules were read
    failures: int = 0  # failed probes in a row
    probed_at: float = 0.0

    @property
    def is_new(self) -> bool:
        return time.monotonic() < self.new_until

    @property
    def is_served(self) -> bool:
        return self.state is State.ACTIVE and not self.failures

    @property
    def is_urgent(self) -> bool:
        """Whether it is probed every ``SHORT_INTERVAL``."""
        return self.state is not State.REFUSED and (self.is_new or 0 < self.failures < URGENT_TRIES)


class ContainerProbes:
    """Probes the containers of ``redirects`` in rounds, and suspends or resumes their redirection.

    ``ports`` are the server's sockets that receive the probes. ``name_of`` names a container in messages.

    ``domain`` is the server's domain; None if it does not serve port 53. ``is_unprivileged``: whether a
    container is unable to change its own firewall and routes.
    """

    def __init__(
        self,
        redirects: Redirects,
        ports: Sequence[UdpPort],
        name_of: Callable[[Endpoint], str],
        domain: str | None = None,
        is_unprivileged: Callable[[Endpoint], bool] = lambda endpoint: False,
    ) -> None:
        self._redirects, self._ports, self._name_of = redirects, ports, name_of
        self._records: dict[str, _Probed] = {}  # by network namespace
        self._domain, self._is_unprivileged = domain, is_unprivileged
        self._port_53_probes = 0  # counts them, so that the containers take turns
        self._port_53_failures = 0  # in a row
        self.has_full_table: Callable[[], bool] = lambda: False
        """Whether a kernel table is full. That explains failed probes, so no firewall is blamed for them."""
        # The time of the next full round. The rounds in between probe only the urgent containers.
        self._all_due = time.monotonic() + SHORT_INTERVAL
        self._check = Check("the probes of DNS in containers", self._probe_due, debounce=SHORT_INTERVAL)

    async def run(self) -> None:
        await self._check.run()

    def changed(self, change: Change) -> None:
        """An endpoint was connected, changed or removed."""
        old_namespace = namespace_of(change.before.container) if change.before else ""
        new_namespace = namespace_of(change.after.container) if change.after else ""
        if old_namespace == new_namespace:
            return
        self._records.pop(old_namespace, None)
        endpoint = change.after
        # Only an engine's containers count as new, not the network namespaces that users attach.
        if endpoint and endpoint.container.namespace and endpoint.engine != NAMESPACE:
            self._records.setdefault(new_namespace, _Probed(endpoint)).new_until = time.monotonic() + NEW_FOR
            self._check.request()

    def served(self) -> list[Endpoint]:
        """The containers whose last probe has succeeded."""
        return [record.endpoint for record in self._records.values() if record.is_served]

    def problems(self) -> list[Problem]:
        """One for each container whose redirection is suspended, or has failed."""
        return [
            Problem(
                Code.DNS_BYPASSED,
                f"{self._name_of(record.endpoint)} cannot reach tulle's DNS server, so it asks its own"
                " servers and resolves no names of other hosts",
                f"in the firewall and the routes of the container, allow UDP and TCP to"
                f" {self._address_for(record.endpoint)} port {REDIRECTED_DNS} and the replies, outside of any"
                f" VPN. If it has no such rules, let the firewall of this host accept that traffic from"
                f" {self._redirects.bridge}",
            )
            for record in self._records.values()
            if record.failures >= TRIES and record.state is not State.REFUSED and not self.has_full_table()
        ]

    def _address_for(self, endpoint: Endpoint) -> IPv4Address | IPv6Address:
        """The address of this host to which the container's probes are redirected."""
        return self._redirects.resolver if self._probed_server(endpoint).version == 4 else RESOLVER_6

    async def _probe_due(self) -> float:
        """Run one round of probes. Returns the seconds until the next round."""
        self._list_containers()
        now = time.monotonic()
        is_full_round = now >= self._all_due - SHORT_INTERVAL  # ``Check`` may wake up to a second early
        if is_full_round:
            self._all_due = now + INTERVAL
        due = [record for record in self._records.values() if is_full_round or record.is_urgent]
        try:
            await self._probe_sample(due)
            if self._domain is not None and (is_full_round or self._port_53_failures):
                await self._probe_port_53(self._domain)
        except OSError as error:
            effect = "new containers may not resolve names"
            failures.report(self, Code.KERNEL_UNREADABLE, effect, shortage(error) or error)
            return INTERVAL
        failures.resolved(self)
        if 0 < self._port_53_failures < TRIES or any(record.is_urgent for record in self._records.values()):
            return SHORT_INTERVAL
        return max(SHORT_INTERVAL, self._all_due - time.monotonic())

    async def _probe_sample(self, due: Sequence[_Probed]) -> None:
        """Probe these containers, but only a ``SAMPLE`` of those that are unprivileged and were served so
        far.

        An unprivileged container can only be blocked from outside, and that usually affects all containers.
        So the rest are probed only if a probe in the sample fails. The sample is those with the oldest
        probes.
        """
        required: list[_Probed] = []
        optional: list[_Probed] = []
        for record in sorted(due, key=lambda record: record.probed_at):
            is_optional = record.is_served and self._is_unprivileged(record.endpoint)
            (optional if is_optional else required).append(record)
        sample, rest = optional[:SAMPLE], optional[SAMPLE:]
        await self._probe_in_batches([*required, *sample])
        if any(record.failures for record in sample):
            await self._probe_in_batches(rest)

    async def _probe_in_batches(self, records: Sequence[_Probed]) -> None:
        for start in range(0, len(records), _BATCH):
            await self._probe(records[start : start + _BATCH])

    def _list_containers(self) -> None:
        """Give each current container a record, and drop all other records."""
        before, self._records = self._records, {}
        for endpoint in self._redirects.endpoints():
            namespace = namespace_of(endpoint.container)
            record = self._records[namespace] = before.get(namespace) or _Probed(endpoint)
            record.endpoint = endpoint

    async def _probe(self, records: Iterable[_Probed]) -> None:
        """Probe these containers concurrently, and suspend or resume their redirection."""
        probed = []
        for record in records:
            record.probed_at = time.monotonic()
            if record.state is None:  # ``restore`` reads the state, and installs missing rules
                record.state = await self._redirects.restore(record.endpoint)
                if record.state is State.SUSPENDED:  # for example by the previous daemon
                    record.failures = TRIES
            if record.state is not State.REFUSED:
                probed.append(record)
        targets = [
            _Target(record.endpoint, self._probed_server(record.endpoint), record.is_new) for record in probed
        ]
        for record, is_answered in zip(probed, await self._outcomes(targets), strict=True):
            if is_answered is not None:
                record.failures = 0 if is_answered else record.failures + 1
                await self._reconcile(record)

    async def _probe_port_53(self, domain: str) -> None:
        """Send one probe to port 53 of tulle's server, and report a problem after ``TRIES`` failures."""
        server = self._redirects.resolver
        if served := self.served():
            self._port_53_probes += 1
            endpoint = served[self._port_53_probes % len(served)]
            query = _PORT_53_ID + dns.message.make_query(domain, "SOA").to_wire()[2:]  # replaces the DNS id
            (is_answered,) = await self._outcomes([_Target(endpoint, server, is_new=False)], query)
            if is_answered is not None:
                self._port_53_failures = 0 if is_answered else self._port_53_failures + 1
        else:
            self._port_53_failures = 0
        if self._port_53_failures < TRIES or self.has_full_table():
            failures.resolved((self, PORT))
            return
        failures.report(
            (self, PORT),
            Code.REPAIR_FAILED,
            "the path from containers to the DNS server of this host is blocked",
            f"no answer comes from UDP port {PORT} of {server}",
            f"let the firewall of this host accept traffic from {self._redirects.bridge}, and not redirect"
            " it. Firewalls inside containers must accept the answers",
        )

    async def _outcomes(self, targets: Sequence[_Target], query: bytes = PROBE) -> list[bool | None]:
        """Send a probe to each target, and return whether each was answered. None means unknown: the probe
        could not be sent, or this daemon's own server may have been too busy for it.
        """
        # What the server's sockets show if no query waits, and none is dropped from now on.
        idle_backlogs = [Backlog(size=0, drops=port.backlog().drops) for port in self._ports]
        with ExitStack() as sockets:  # an open socket keeps an exited container's namespace alive
            sending = run_in_new_thread(lambda: [_send(*target, query, sockets) for target in targets])
            try:
                probes = await asyncio.shield(sending)
            except asyncio.CancelledError:
                await asyncio.wait([sending])  # the thread may still open sockets
                raise
            is_keeping_up = True
            for wait in _WAITS:
                if any(isinstance(probe, socket.socket) for probe in probes):
                    await asyncio.sleep(wait)
                    is_keeping_up = [port.backlog() for port in self._ports] == idle_backlogs
                    probes = [_receive(sent) if isinstance(sent, socket.socket) else sent for sent in probes]
        # A probe that is still a socket has no reply. That is a failure only if the server has kept up.
        unanswered = False if is_keeping_up else None
        return [unanswered if isinstance(probe, socket.socket) else probe for probe in probes]

    async def _reconcile(self, record: _Probed) -> None:
        """Suspend or resume the container's redirection, according to its last probes."""
        if record.failures:  # another process may have removed the rules
            record.state = await self._redirects.restore(record.endpoint)
        if record.state is State.ACTIVE and record.failures >= TRIES:
            log.warning("%s cannot reach the DNS server, and asks its own", self._name_of(record.endpoint))
            record.state = await self._redirects.suspend(record.endpoint, is_suspended=True)
        elif record.state is State.SUSPENDED and not record.failures:
            log.info("%s reaches the DNS server again", self._name_of(record.endpoint))
            record.state = await self._redirects.suspend(record.endpoint, is_suspended=False)

    def _probed_server(self, endpoint: Endpoint) -> IPv4Address | IPv6Address:
        return self.server_of(endpoint) or self._redirects.resolver

    def server_of(self, endpoint: Endpoint) -> IPv4Address | IPv6Address | None:
        """The address that the container's applications ask; None if that is not known."""
        if endpoint.engine.moves_interface:  # on a Docker network
            return DOCKER_RESOLVER
        resolvers = self._redirects.scope.resolvers_of(endpoint.container)
        # ``ALWAYS`` has the servers that are treated as listed in every container, such as Docker's resolver.
        if resolvers == ALWAYS:
            return DOCKER_RESOLVER
        # A link-local IPv6 address would need the name of an interface.
        listed = [server for server in resolvers - ALWAYS if not server.is_link_local]
        return min(listed, key=lambda server: (server.version, int(server)), default=None)


def _send(
    endpoint: Endpoint, server: IPv4Address | IPv6Address, is_new: bool, query: bytes, sockets: ExitStack
) -> Probe | None:
    """Send a probe from inside a container. Call it in a new thread, because it enters the namespace.

    ``query`` is ``PROBE``, or the probe to port 53. Returns the socket for the reply, or None if the probe
    cannot be sent at the moment. If the container itself blocks the probe, ``PROBE`` has failed (False), but
    the probe to port 53 passes (True), because it only tests the host's firewall.
    """
    family = socket.AF_INET if server.version == 4 else socket.AF_INET6
    try:
        with netns_lookup.inside(endpoint.container):
            if is_new and not _has_address(endpoint):
                return None
            client = sockets.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
    except (OSError, UserError) as error:
        if shortage(error):  # this host lacks memory, files or threads
            raise
        return None  # it has exited
    try:
        client.connect((str(server), PORT))
        client.send(query)
    except OSError as error:  # the container's firewall refuses it, or it has no route
        if shortage(error):
            return None
        return query != PROBE  # True only for the probe to port 53
    return client


def _has_address(endpoint: Endpoint) -> bool:
    """Whether the engine has set up the interface, in the calling thread's container."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as trial, suppress(OSError, IndexError):
        trial.bind((str(endpoint.addresses[0].ip), 0))
        return True
    return False


def _receive(client: socket.socket) -> Probe:
    """Whether tulle's server has replied; the socket itself while there is no reply."""
    try:
        reply = client.recv(512)
    except BlockingIOError:
        return client
    except OSError:  # a firewall's refusal
        return False
    if reply.startswith(_PORT_53_ID):
        return len(reply) > 2 and bool(reply[2] & _AUTHORITATIVE)
    return reply == PROBE_REPLY  # any other reply comes from another server
