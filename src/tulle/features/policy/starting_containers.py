"""Predicts whether a container that Docker is starting may have allow rules.

Docker connects an endpoint before it tells tulle for which container, so tulle must block a new endpoint
until it knows the rules. That delays the container's first clients. So tulle blocks new endpoints only while
some Docker container on this host may have rules, or while it does not know all of Docker's containers.
"""

from collections.abc import Callable

from tulle.core.containers.inventory import ContainerInfo, Inventory, Runtime
from tulle.features.policy.effective_rules import may_restrict
from tulle.features.policy.store import PolicyStore


class StartingContainers:
    """``hears_docker`` returns whether Docker has listed its containers, and reports each new container."""

    def __init__(self, inventory: Inventory, stored: PolicyStore, hears_docker: Callable[[], bool]) -> None:
        self._inventory, self._stored, self._hears_docker = inventory, stored, hears_docker
        self._labelled = {container.id for container in inventory if _may_have_label(container)}
        """The Docker containers whose labels may set rules."""

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if after is not None and _may_have_label(after):
            self._labelled.add(after.id)
        elif (changed := after or before) is not None:
            self._labelled.discard(changed.id)

    def may_have_rules(self) -> bool:
        """Whether a new Docker endpoint may belong to a container with rules."""
        return bool(self._labelled or self._stored.in_docker or not self._hears_docker())

    def may_have_rules_and_other_networks(self) -> bool:
        """Whether a new Docker endpoint may belong to a container with rules and a second network."""
        candidates = filter(None, map(self._inventory.get, self._labelled | self._stored.in_docker))
        return any(
            (container.labels.pending or len(container.networks) > 1)
            and not self._inventory.endpoints_of(container)  # otherwise it has started already
            for container in candidates
        )


def _may_have_label(container: ContainerInfo) -> bool:
    return container.runtime is Runtime.DOCKER and may_restrict(container.labels)
