"""Keeps the redirection of DNS queries in all containers of this host.

``prepare`` installs the rules in containers that the daemon attaches. Container engines move the interfaces
of their containers themselves: there, the rules are installed as soon as the container's namespace is known,
before its first process runs.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from tulle.errors import StorageError, UserError
from tulle.host import failures
from tulle.host.checks import Check
from tulle.host.containers import naming
from tulle.host.containers.applied_settings import DNS, AppliedSettings
from tulle.host.containers.bridge import mac_of_bridge
from tulle.host.containers.existing_veths import list_endpoints
from tulle.host.dns import redirect_setup
from tulle.host.dns.container_resolvers import Servers
from tulle.host.dns.lease import Lease
from tulle.host.dns.missing_rules import MissingRules
from tulle.host.dns.redirect_rules import LEASE, TABLE
from tulle.host.dns.redirect_scope import RedirectScope
from tulle.host.dns.redirect_setup import Interface
from tulle.host.firewall import nft
from tulle.host.keyed_lock import KeyedLock
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.tasks import Tasks
from tulle.host.upgrade import from_0_1
from tulle.networks.endpoints import Change, Container, Endpoint
from tulle.networks.ipv6 import link_local_address
from tulle.problems import Code

log = logging.getLogger(__name__)

RENEWAL_INTERVAL = LEASE / 3
PARALLEL = 16
"""Containers whose rules are removed at the same time: that is mostly waiting."""

_NO_MAC = "00:00:00:00:00:00"
_STOPPED = "stopped"
"""In place of a fingerprint: containers have rules, which the next daemon installs again."""

Locate = Callable[[IPv4Address | IPv6Address], Endpoint | None]
"""Finds the container with an address on the bridge."""


class Redirects:
    """The redirection in every container on ``bridge`` to the host's DNS server, ``resolver``."""

    def __init__(
        self,
        bridge: str,
        resolver: IPv4Address,
        applied: AppliedSettings | None = None,
    ) -> None:
        self._bridge = bridge
        self._bridge_mac = _NO_MAC
        self._resolver = resolver
        self._members: dict[str, Endpoint] = {}
        """The endpoints whose interface is in a container, by veth."""
        self._ready: dict[str, str] = {}
        """The references of containers that have the rules or are about to get them, by veth."""
        self._applied = applied or AppliedSettings()
        self._fingerprint = redirect_setup.fingerprint(resolver)
        self._by_address: dict[IPv4Address | IPv6Address, Endpoint] = {}
        self._probed: set[str] = set()
        """The veths of containers that were probed for missing rules and have not answered."""
        self._refused: set[str] = set()
        """The veths of containers whose users want no redirection."""
        self._installing = KeyedLock()
        """By namespace: all endpoints of a container share one table."""
        self.scope = RedirectScope(self._set_servers)
        self._tasks = Tasks()
        self._lease: Lease | None = None
        self._missing_rules: MissingRules | None = None

    async def start(self, probes: bool = True) -> None:
        """Renew the redirection that a previous daemon left, and add what is missing.

        If that daemon was killed after it had installed the same rules in all containers, only those are
        installed again that turn out to be missing (``MissingRules``). That needs ``probes``.
        """
        await asyncio.to_thread(from_0_1.remove_dns_redirect, self._bridge)
        self._bridge_mac = await mac_of_bridge(self._bridge) or _NO_MAC
        self._lease = lease = Lease(self._resolver, self._bridge_mac)
        self._missing_rules = MissingRules(self._resolver, self._restore)
        lease.renew()
        renewal = Check(
            "the redirection of DNS in containers", partial(self._renew, lease, probes), RENEWAL_INTERVAL
        )
        self._tasks.spawn(renewal.run(immediately=False))
        files = Check(
            "the DNS servers of containers", partial(self.scope.refresh, self._refused), RENEWAL_INTERVAL
        )
        self._tasks.spawn(files.run(immediately=False))
        # Listed now: the rules must go even if the container is detached before they were looked at.
        found = [endpoint for endpoint in await list_endpoints(self._bridge) if endpoint.container.reference]
        for endpoint in found:
            self._put(endpoint)
        self._ready = {endpoint.veth: endpoint.container.reference for endpoint in found}
        if self._applied.get(DNS) != self._fingerprint:
            self._tasks.spawn(self._install_all())

    async def stop(self) -> None:
        """Begin the grace period in all containers. Their rules stay, and redirect nothing after it."""
        lease, self._lease = self._lease, None
        if self._missing_rules is not None:
            self._missing_rules.close()
        await self._tasks.stop()
        with suppress(StorageError):  # then the next daemon restores only missing rules, as after a crash
            self._applied.put(DNS, _STOPPED)
        if lease is not None:
            lease.end()
            lease.close()

    async def _install_all(self) -> None:
        """One container at a time: more threads are hardly faster, and hold up the event loop."""
        await self.scope.read_all()
        for veth in list(self._members):
            if (endpoint := self._members.get(veth)) is not None:
                await self._add(endpoint)
        self._applied.put(DNS, self._fingerprint)

    def locate(self, address: IPv4Address | IPv6Address) -> Endpoint | None:
        return self._by_address.get(address)

    def name_of(self, address: str) -> str:
        """The container with an address, for messages."""
        member = self.locate(ip_address(address.partition("%")[0]))
        return address if member is None else f"{member.container.shown or 'a container'} ({address})"

    def containers(self) -> list[Container]:
        """All containers on the bridge."""
        return [endpoint.container for endpoint in self._members.values()]

    def prepare(self, endpoint: Endpoint, wanted: bool = True) -> None:
        """Install the rules in the calling thread's container, which is being attached.

        ``wanted`` False: its queries are not redirected until it is detached.
        """
        self._ready[endpoint.veth] = endpoint.container.reference
        try:
            if wanted:
                self._redirect(endpoint)
            else:
                redirect_setup.refuse()
        except OSError as error:
            _warn(endpoint.container, error)

    def changed(self, change: Change) -> None:
        """An endpoint was connected, changed or removed."""
        before, after = change.before, change.after
        if self._lease is None:
            return  # not started yet, or stopped
        if after is not None and after.index and after.container.reference:
            if after.container.namespace:  # otherwise an engine is still creating it
                self._put(after)
                if self._ready.get(after.veth) != after.container.reference:
                    self._ready[after.veth] = after.container.reference
                    self._tasks.spawn(self._add(after))
        elif before is not None:
            self._removed(before.veth)

    def _put(self, endpoint: Endpoint) -> None:
        self._forget(endpoint.veth)
        self._members[endpoint.veth] = endpoint
        self._by_address.update(dict.fromkeys(_sources(endpoint), endpoint))
        self.scope.put(endpoint, _sources(endpoint))

    async def _add(self, endpoint: Endpoint) -> None:
        await self._install(endpoint.veth, endpoint.container, partial(self._redirect, endpoint))

    async def _install(self, veth: str, container: Container, install: Callable[[], object]) -> None:
        """Install the rules, and remove them again if the container was detached meanwhile."""
        async with self._installing.of(container.namespace):
            await _inside(container, install)
        if veth not in self._members:
            await _inside(container, self._use_other_interface)

    def _restore(self, address: IPv4Address) -> None:
        """Another process has removed the rules in a container, or its user wants none."""
        endpoint = self._by_address.get(address)
        if endpoint is None or endpoint.veth not in self._probed:
            return
        veth, container = endpoint.veth, endpoint.container
        self._probed.discard(veth)
        shown = self.name_of(str(address))

        def install() -> None:
            if self._redirect(endpoint):
                log.warning("restored the DNS rules in %s, which had been removed", shown)
            else:
                self._refused.add(veth)

        self._tasks.spawn(self._install(veth, container, install))

    def _redirect(self, endpoint: Endpoint) -> bool:
        """Install the rules in the calling thread's container."""
        try:
            interface, servers = self._interface(endpoint), self._servers_here(endpoint)
            is_installed = redirect_setup.install(self._resolver, interface, servers)
        except OSError as error:
            effect = f"{endpoint.container.shown or f'the container at {endpoint.veth}'} lacks the DNS rules"
            remedy = "remove the cause, and restart the container"
            failures.report(TABLE, Code.REPAIR_FAILED, effect, error, remedy, of=endpoint.veth)
            raise
        failures.cured(TABLE, of=endpoint.veth)
        return is_installed

    def _servers_here(self, endpoint: Endpoint) -> Servers | None:
        """The known resolvers of the calling thread's container, which all its interfaces share."""
        servers = self.scope.servers_of(endpoint.veth)
        if servers is not None or TABLE not in nft.table_names():
            return servers
        with Rtnl() as rtnl:
            addresses = [netlink.address_of(found).ip for found in rtnl.dump(netlink.list_addresses(0))]
        siblings = filter(None, map(self._by_address.get, addresses))
        return next(filter(None, (self.scope.servers_of(sibling.veth) for sibling in siblings)), None)

    async def _set_servers(self, container: Container, servers: Servers | None) -> None:
        async with self._installing.of(container.namespace):
            await _inside(container, partial(redirect_setup.set_servers, servers))

    def _interface(self, endpoint: Endpoint) -> Interface | None:
        """None where an engine chooses the name."""
        if not endpoint.interface:
            return None
        namespace_file = naming.parse_reference(endpoint.container.reference)
        known = namespace_file.match("/proc/*/ns/net")
        resolv_conf = namespace_file.parents[1] / "root/etc/resolv.conf" if known else None
        return Interface(endpoint.interface, endpoint.mac, self._bridge_mac, resolv_conf)

    def _forget(self, veth: str) -> Endpoint | None:
        endpoint = self._members.pop(veth, None)
        for address in _sources(endpoint) if endpoint is not None else ():
            if self._by_address.get(address) is endpoint:
                del self._by_address[address]
        return endpoint

    def _removed(self, veth: str) -> None:
        """An interface was removed from a container, which may still run."""
        endpoint = self._forget(veth)
        self._ready.pop(veth, None)
        self._refused.discard(veth)
        self._probed.discard(veth)
        if endpoint is not None:
            self.scope.remove(veth, set(_sources(endpoint)).difference(self._by_address))
            self._tasks.spawn(_inside(endpoint.container, self._use_other_interface))

    def _use_other_interface(self) -> None:
        """Redirect the queries of the calling thread's container by another interface, as one was removed.

        If the container has no other interface on the bridge, the redirection ends.
        """
        with Rtnl() as rtnl:
            for found in rtnl.dump(netlink.list_addresses(0)):
                member = self._by_address.get(netlink.address_of(found).ip)
                if member is not None:
                    self._route_to_resolver(rtnl, found["index"])
                    self._redirect(member)
                    return
        redirect_setup.remove()
        redirect_setup.allow()

    def _route_to_resolver(self, rtnl: Rtnl, index: int) -> None:
        """Give an interface a route to the resolver, unless it has one.

        Docker puts the default route on the interface with the best such route. A better one on an internal
        network would end the container's egress.
        """
        for route in rtnl.dump(netlink.list_routes(netlink.MAIN_TABLE, index)):
            length = route["dst_len"]
            if length and self._resolver in IPv4Network((route.get_attr("RTA_DST"), length)):
                return
        rtnl.send([netlink.on_link_route(index, IPv4Network(self._resolver), yielding=True)])

    async def _renew(self, lease: Lease, probes: bool) -> None:
        """After an error, the next attempt comes before the lease ends."""
        await asyncio.to_thread(lease.renew)
        if not probes:
            return
        for veth, endpoint in self._members.items():
            if endpoint.addresses and veth not in self._refused:
                self._probed.add(veth)
                lease.probe(veth, endpoint.mac, endpoint.addresses[0].ip)


async def remove_all(bridge: str) -> None:
    """Remove the redirection from all containers, where no daemon runs."""
    there = {endpoint.container for endpoint in await list_endpoints(bridge) if endpoint.container.reference}
    await _each(there, redirect_setup.remove)


async def turn_off(bridge: str, applied: AppliedSettings) -> None:
    """Remove the rules of a previous daemon, because this daemon serves no DNS."""
    if applied.get(DNS):
        await remove_all(bridge)
        with suppress(StorageError):  # the next daemon removes them again
            applied.put(DNS, "")


def _sources(endpoint: Endpoint) -> tuple[IPv4Address | IPv6Address, ...]:
    """All addresses from which the queries of a container can come."""
    return *(address.ip for address in endpoint.addresses), link_local_address(endpoint.mac)


async def _each(containers: Iterable[Container], work: Callable[[], None]) -> None:
    limit = asyncio.Semaphore(PARALLEL)

    async def work_inside(container: Container) -> None:
        async with limit:
            await _inside(container, work)

    await asyncio.gather(*map(work_inside, containers))


async def _inside(container: Container, work: Callable[[], object]) -> None:
    """Call ``work`` in a container's network namespace. An exited container is not an error."""
    try:
        await naming.run_inside(container, work)
    except UserError as error:
        log.debug("%s", error)
    except OSError as error:
        _warn(container, error)


def _warn(container: Container, error: OSError) -> None:
    shown = container.shown or f"the container in {container.reference}"  # Docker tells drivers no name
    log.warning("%s may not resolve names of other hosts: %s", shown, error.strerror)
