"""Finds the isolated networks that Podman's containers use, running or not, so that other hosts do not prune
them. Podman refers to networks only by name.
"""

from collections.abc import Mapping, Set

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.networks.local_needs import LocalNeeds
from tulle.runtimes.engine_files import second_name


class PodmanNeeds:
    """Translates Podman's network names into the IDs of tulle networks, and passes these to ``LocalNeeds``.

    A network is *offered* while tulle has a definition of it installed in an engine. ``shared`` is the name
    of the shared network.
    """

    def __init__(self, networks: IsolatedNetworks, needs: LocalNeeds, shared: str) -> None:
        self._networks, self._shared = networks, shared
        self.local = needs
        self._offered_before: Mapping[str, str] = {}  # ``offered`` of the previous ``update``

    def forget(self, network_id: str) -> None:
        """Stop needing a network that Podman has removed, even if the last ``update`` still listed it."""
        self.local.forget(network_id)
        self._offered_before = {
            name: ident for name, ident in self._offered_before.items() if ident != network_id
        }

    def update(self, names: Set[str], offered: Mapping[str, str]) -> None:
        """Set the networks that Podman's containers use now.

        ``names``: the network names of all containers. ``offered``: the IDs of the offered networks, by name.

        A network that another host has just pruned is no longer offered, but containers may still use its
        name. So the names from the previous call are recognized too.
        """
        # Networks that are still needed but no longer offered, under both names that Podman may have for
        # them.
        ids_by_name = {
            name: network.id
            for network in filter(None, map(self._networks.channel.live_or_pruned, self.local.needed))
            for name in (network.name, second_name(network.name, self._shared))
            if network.id not in offered.values()
        }
        ids_by_name |= {**self._offered_before, **offered}
        self._offered_before = offered
        self.local.update(ids_by_name[name] for name in names if name in ids_by_name)
