"""Makes the administrator's rules in the chain DOCKER-USER apply to the ``ports`` of Docker containers on
tulle networks, as on a bridge, and reports what keeps these ports closed.

Docker forwards these ports to the container's hidden address on ``docker_gwbridge``, but administrators write
their rules for the tulle address that `docker inspect` shows.
"""

import asyncio

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.host.concurrency.checks import Check
from tulle.host.firewall import forwarding
from tulle.host.firewall.foreign import docker_user
from tulle.host.firewall.foreign.docker_user import AddressRule, Choice, PortAddresses
from tulle.host.firewall.foreign.foreign_rules import ForeignTable
from tulle.host.firewall.tables import DOCKER_PORTS
from tulle.host.reconcile.reconciler import Difference
from tulle.networks.endpoints import Change
from tulle.problems import Code, Problem
from tulle.resources.unapplied import Unapplied


class DockerFirewall(Feature):
    """Keeps an nftables table that shows the containers' tulle addresses to the rules in DOCKER-USER.

    It is also a ``reconciler.Part``, by which it learns that the administrator's rules have changed.
    """

    def __init__(self, core: Core) -> None:
        # ``_gwbridge`` has each container's address on docker_gwbridge, by host-side veth.
        self._core, self._firewall, self._gwbridge = core, core.kernel.firewall, core.containers.gwbridge
        self._table = core.kernel.tables.own(DOCKER_PORTS[4])  # the table for IPv4
        self._check = Check("the addresses for rules in DOCKER-USER", self._reconcile)
        self._read_tables: list[ForeignTable] = []
        """The other firewalls' tables from which ``_rules`` were read. It is compared by identity."""
        self._rules: list[AddressRule] = []  # the administrator's rules that match addresses
        self._ignored: list[Unapplied] = []  # the rules that cannot apply, for ``status``

    async def start(self) -> None:
        """Take the addresses on ``docker_gwbridge`` from the comments in the previous daemon's table, so that
        the rules stay in force until Docker has reported its containers.
        """
        comments = await asyncio.to_thread(self._table.comments)
        for veth, address in docker_user.gwbridge_addresses(comments).items():
            if self._core.kernel.veths.endpoints.at(veth) is not None:
                self._gwbridge.set(veth, address)
        self._gwbridge.listeners.append(self._check.request)
        self._core.kernel.reconciler.add(self)
        self._core.runner.spawn(self._check.run())

    def endpoint_changed(self, change: Change) -> None:
        if change.before is not None and change.after is None:
            self._gwbridge.set(change.before.veth, None)

    def unapplied(self) -> list[Unapplied]:
        return self._ignored

    def problems(self) -> list[Problem]:
        if not self._gwbridge.by_veth or forwarding.is_router():
            return []
        facts = (
            "other machines cannot reach the `ports` of Docker containers, because net.ipv4.ip_forward is 0"
        )
        remedy = "run `sysctl -w net.ipv4.ip_forward=1`, and correct it in /etc/sysctl.conf or /etc/sysctl.d"
        return [Problem(Code.SETTING_UNAPPLIED, facts, remedy)]

    async def differences(self, complete: bool) -> list[Difference]:
        """Reports no differences, but requests an update if the administrator's rules may have changed."""
        if self._gwbridge.by_veth and self._firewall.foreign.tables is not self._read_tables:
            self._check.request()
        return []

    async def _reconcile(self) -> None:
        if (tables := self._firewall.foreign.tables) is not self._read_tables:
            self._read_tables, self._rules = tables, docker_user.address_rules(tables)
        wanted, self._ignored = [], []
        for veth, on_gwbridge in self._gwbridge.by_veth.items():
            if (endpoint := self._core.kernel.veths.endpoints.at(veth)) is None or not endpoint.addresses:
                continue
            container = PortAddresses(veth, endpoint.addresses[0].ip, on_gwbridge)
            choice = docker_user.choose(self._rules, container)
            if choice.shows_own:  # DOCKER-USER should see the container's tulle address
                wanted.append(container)
            elif choice.ignored_rule:
                self._ignored.append(_conflict_warning(choice, container))
        commands = docker_user.commands(wanted, (self._firewall.config.bridge, *self._firewall.uplinks))
        # ``set_docker_ports`` switches a rule that accepts these packets. It is added before the table, and
        # removed after it, so that Docker's chains drop no packet meanwhile.
        if wanted:
            await self._firewall.set_docker_ports(True)
        await self._table.want(commands)
        await self._firewall.set_docker_ports(bool(wanted))


def _conflict_warning(choice: Choice, container: PortAddresses) -> Unapplied:
    """DOCKER-USER sees only one address of a container. ``ignored_rule`` needs its tulle address (``own``),
    but another rule, the ``obstacle``, needs its address on docker_gwbridge.
    """
    return Unapplied(
        choice.ignored_rule,
        f"does not apply to the `ports` of {container.own}, because {choice.obstacle} needs its address on"
        f" docker_gwbridge, {container.on_gwbridge}",
        f"add a copy of that rule for {container.own}",
    )
