"""Removes the networks that departed ephemeral hosts have left behind, such as CI jobs' networks.

A network is *transient* if an ephemeral host has created it, until a permanent host connects a container.
"""

import logging
import time

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.host.concurrency.checks import Check
from tulle.mesh.peername import format_name
from tulle.networks.endpoints import Change
from tulle.networks.network import TRANSIENT

log = logging.getLogger(__name__)

INTERVAL = 5.0
"""Seconds between two checks while there are transient networks."""

GRACE = 10.0
"""Seconds for which a network must look abandoned: containers restart, and gossip can be late."""


class TransientNetworks(Feature):
    """Finds and removes abandoned networks. A transient network is abandoned when its creator's lease has
    ended, and no host has containers on it.

    Each permanent host decides for itself. A host that still needs a removed network restores it.
    """

    def __init__(self, core: Core) -> None:
        self._core, self._node = core, core.runner.node
        self._check = Check("the list of transient networks", self._reconcile, pace=1.0)
        self._abandoned_since: dict[str, float] = {}

    @property
    def _is_permanent_host(self) -> bool:
        members = self._node.members
        return members is not None and not members.is_ephemeral and self._node.networks is not None

    async def start(self) -> None:
        if self._is_permanent_host:
            self._core.runner.spawn(self._check.run())

    def networks_changed(self) -> None:
        self._check.request()

    def endpoint_changed(self, change: Change) -> None:
        if change.after is not None and TRANSIENT in change.after.network.labels and self._is_permanent_host:
            self._core.networks.channel.make_permanent(change.after.network)
            self._core.runner.pump()

    def _reconcile(self) -> float | None:
        assert self._node.members is not None
        networks, now = self._core.networks, time.monotonic()
        transient = list(filter(networks.channel.is_transient, networks.channel.live.values()))
        hosts = self._node.members.view.ephemeral if transient else {}
        creators = {format_name(name) for name, host in hosts.items() if host.is_active}
        abandoned = [
            network
            for network in transient
            # ``engine`` is the creator's peer ID. ``needs.of`` lists the hosts that use the network.
            if network.engine not in creators and not networks.channel.needs.of(network)
        ]
        self._abandoned_since = {
            network.id: self._abandoned_since.get(network.id, now) for network in abandoned
        }
        for network in abandoned:
            if now - self._abandoned_since[network.id] >= GRACE:
                log.info("removing the network %s, because its ephemeral hosts are gone", network.name)
                networks.remove(network, pruned=True)
        return INTERVAL if transient else None
