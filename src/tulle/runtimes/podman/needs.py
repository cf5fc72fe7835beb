"""Finds the isolated networks that Podman's containers use, running or not, so that other hosts do not prune
them. Podman refers to networks only by name.
"""

from collections.abc import Mapping, Set

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.networks.local_needs import LocalNeeds
from tulle.runtimes.engine_files import second_name


class PodmanNeeds:
    """``shared`` is the name of the shared network."""

    def __init__(self, networks: IsolatedNetworks, needs: LocalNeeds, shared: str) -> None:
        self._networks, self._shared = networks, shared
        self.local = needs
        self._offered_before: Mapping[str, str] = {}

    def forget(self, network_id: str) -> None:
        """Podman has removed a network. So it has no containers, even if an earlier list still has some."""
        self.local.forget(network_id)
        self._offered_before = {
            name: ident for name, ident in self._offered_before.items() if ident != network_id
        }

    def update(self, names: Set[str], offered: Mapping[str, str]) -> None:
        """Set the networks that Podman's containers use now.

        ``names``: the networks of all containers. ``offered``: the IDs of tulle's networks in Podman.

        A network that another host has just pruned is no longer offered, so its last name applies too.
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
