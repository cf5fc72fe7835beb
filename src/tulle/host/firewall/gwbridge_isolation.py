"""Keeps the containers on ``docker_gwbridge`` from reaching each other, in place of Docker's option
``enable_icc=false``.

tulle creates the bridge without that option, because the option makes Docker turn ``br_netfilter`` on for the
whole host (``setupIPv4BridgeNetFiltering`` in moby 28's bridge driver). Docker's forward policy then cuts off
bridged VMs, and its rules slow all bridges. But if the host later joins a swarm, Docker connects the
containers of all overlay networks to this same bridge, and relies on the option to separate them. The rules
here do that instead.

The rules name no veth, so they also apply to containers that start while no daemon runs. The bridge's subnet
is stored, because at boot Docker starts containers before its API could report the subnet.

The rules must stay as long as the bridge, even if tulle is uninstalled, because the bridge cannot get
Docker's option later: a network's options never change, and a swarm's ingress sandbox uses the bridge from
the moment that the engine joins. So a systemd unit loads the rules at each boot (``BOOT_RULES``).
"""

import asyncio
from collections.abc import Callable, Iterable
from ipaddress import IPv4Network

from tulle.events import Save
from tulle.host.concurrency import failures
from tulle.host.firewall import tables
from tulle.host.firewall.boot_rules import BootRules
from tulle.host.firewall.tables import OwnTables
from tulle.host.netlink.interfaces import index_of
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    DROP,
    MASQUERADE,
    NOT_TRANSLATED,
    TRANSLATED,
    field,
    match,
    meta,
    prefix,
)
from tulle.host.reconcile.reconciler import Difference
from tulle.host.state.store import Record
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.problems import Code

KIND = "docker-gwbridge"  # the kind of the stored record with the subnet, and the key for ``failures``
_BRIDGED, _ROUTED = tables.GWBRIDGE["bridge"], tables.GWBRIDGE["ip"]
_FORWARD = nft.Chain("forward", "forward", "filter", -5)
_POSTROUTING = nft.Chain("postrouting", "postrouting", "nat", 200)
_ON_BRIDGE = match(meta("ibrname"), GWBRIDGE)
BOOT_RULES = BootRules("tulle-gwbridge.service", f"the Docker network {GWBRIDGE}")


class GwbridgeIsolation:
    """Owns one table for bridged frames, and one for routed packets. It is a ``reconciler.Part``.

    ``records``: the daemon's stored records, which may have the subnet. ``keep`` stores a new subnet.
    """

    def __init__(self, records: Iterable[Record] = (), keep: Callable[[Save], None] = lambda _: None) -> None:
        self._tables = OwnTables()  # not the daemon's, because these tables outlast it
        self._bridged, self._routed = self._tables.own(_BRIDGED), self._tables.own(_ROUTED)
        self._subnet = next((IPv4Network(value.decode()) for kind, _, value in records if kind == KIND), None)
        self._keep, self._lock = keep, asyncio.Lock()

    async def set(self, subnet: IPv4Network | None) -> None:
        """Write the rules for the bridge's subnet, or remove them if it is None. Raises OSError."""
        if subnet != self._subnet:
            self._keep(Save(KIND, "subnet", str(subnet).encode() if subnet else None))
        self._subnet = subnet
        await self._write()

    async def restore(self) -> None:
        """Write the rules for the stored subnet, if there is one. Raises OSError."""
        if self._subnet:
            await self._write()

    async def differences(self, complete: bool) -> list[Difference]:
        return await self._tables.changed(complete)

    async def _write(self) -> None:
        async with self._lock:
            boot_commands: list[nft.Command] = []
            for table, build in (self._bridged, _bridged_table), (self._routed, _routed_table):
                commands = await asyncio.to_thread(build, self._subnet) if self._subnet else []
                await table.want(commands)  # no commands: remove the table
                boot_commands += commands
            await asyncio.to_thread(_load_at_boot, boot_commands)


def _load_at_boot(commands: list[nft.Command]) -> None:
    """Install the systemd unit with these commands, or remove it if there are none."""
    try:
        if commands:
            BOOT_RULES.install(commands)
        else:
            BOOT_RULES.remove()
    except OSError as error:  # as with a read-only /etc
        effect = f"the systemd unit that keeps the containers on {GWBRIDGE} apart at boot cannot be updated"
        remedy = "make /etc/systemd/system writable, and restart the daemon"
        failures.report(KIND, Code.SAFEGUARD_UNWRITABLE, effect, error, remedy)
    else:
        failures.resolved(KIND)


def is_supported() -> bool:
    """Whether the kernel has the nftables family ``bridge``. Blocking. Raises OSError."""
    return nft.supports(DROP, "bridge")


def removal_warning() -> str:
    """The warning for a user who stops tulle, if the bridge would lack the rules after the next boot.

    Returns "" if there is no need for one. Blocking.
    """
    if index_of(GWBRIDGE) is None or not _ROUTED.exists() or BOOT_RULES.is_installed:
        return ""
    return (
        f"Docker's network {GWBRIDGE} stays. After a boot without tulle, swarm overlays can reach each other"
        f" on it: run `docker network rm {GWBRIDGE}` before then; a swarm node must leave and rejoin for that"
    )


def _bridged_table(subnet: IPv4Network) -> list[nft.Command]:
    selectors = [[_ON_BRIDGE]]
    if not nft.supports(_ON_BRIDGE, "bridge"):  # the kernel lacks nft_meta_bridge
        # Recognize the bridge by its subnet instead. Match only frames towards Docker's veths, because a
        # packet for the subnet's gateway address also crosses tulle's own bridge. For speed, the addresses
        # are compared first: the frames of all bridges pass these rules.
        is_ipv4, to_docker = match(meta("protocol"), "ip"), match(meta("oifname"), "veth*")
        selectors = [
            [is_ipv4, match(field("ip", end), prefix(subnet)), to_docker] for end in ("saddr", "daddr")
        ]
    # Spare frames that were sent to the host: if br_netfilter is on anyway, it bridges them after DNAT.
    not_to_host = match(meta("pkttype"), "host", "!=")
    rules = [(_FORWARD.name, "between containers", [*selector, not_to_host, DROP]) for selector in selectors]
    return _BRIDGED.commands([_FORWARD], rules)


def _routed_table(subnet: IPv4Network) -> list[nft.Command]:
    to_bridge, from_bridge = (match(meta(name), GWBRIDGE) for name in ("oifname", "iifname"))
    # Swarm containers reach published ports through this bridge, so connections with DNAT (``TRANSLATED``)
    # are allowed. Masquerading makes their replies pass the host.
    hairpin = [to_bridge, match(field("ip", "saddr"), prefix(subnet)), TRANSLATED, MASQUERADE]
    rules = [
        (_FORWARD.name, "between containers", [from_bridge, to_bridge, NOT_TRANSLATED, DROP]),
        (_POSTROUTING.name, "hairpin to published ports", hairpin),
    ]
    return _ROUTED.commands([_FORWARD, _POSTROUTING], rules)
