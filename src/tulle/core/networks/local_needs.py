"""Stores and advertises which isolated networks have containers in a runtime of this host, running or not.

Other hosts must not remove a network that this host needs. The runtime may be unreachable at that time, so
the last known state is stored, and applies until the runtime lists its containers again.
"""

from collections.abc import Callable, Iterable

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.events import Save
from tulle.host.state.store import Record

_NEEDED, _VACATED = b"needed", b"vacated"


class LocalNeeds:
    """The state of each network in one runtime. ``keep`` saves a record soon.

    A network is *needed* while it has containers in the runtime. Afterwards it is *vacated*, until a user
    removes it from the runtime. So ``had_containers`` is still true when ``compose down`` removes it.

    A network is *live* while it exists in the cluster, and *pruned* if a host has removed it only because it
    seemed unused.
    """

    def __init__(
        self,
        networks: IsolatedNetworks,
        runtime: str,
        records: Iterable[Record],
        keep: Callable[[Save], None],
    ) -> None:
        self._networks, self._keep = networks, keep
        self._kind = f"{runtime}-network-need"
        self._states = {record.key: record.value for record in records if record.kind == self._kind}
        """``_NEEDED`` or ``_VACATED``, by cluster-wide network ID, which outlasts the runtime's copies."""

    @property
    def needed(self) -> set[str]:
        return {network_id for network_id, state in self._states.items() if state == _NEEDED}

    def had_containers(self, network_id: str) -> bool:
        return network_id in self._states

    def add(self, network_id: str) -> None:
        """Mark a network as needed, for a new container that may be gone before the next ``update``."""
        if self._states.get(network_id) != _NEEDED:
            self._replace({**self._states, network_id: _NEEDED})

    def forget(self, network_id: str) -> None:
        self._replace({key: state for key, state in self._states.items() if key != network_id})

    def forget_if_vacated(self, network_id: str) -> None:
        if self._states.get(network_id) == _VACATED:
            self.forget(network_id)

    def update(self, network_ids: Iterable[str]) -> None:
        """Set the networks of all the runtime's containers, and restore those that a prune has removed.

        The other known networks become vacated, or are forgotten if they are no longer live.
        """
        channel = self._networks.channel
        vacated = dict.fromkeys(self._states.keys() & channel.live.keys(), _VACATED)
        needed = dict.fromkeys(filter(channel.live_or_pruned, network_ids), _NEEDED)
        self._replace(vacated | needed)  # ``needed`` takes precedence
        pruned = self.needed - channel.live.keys()
        for network_id in pruned:
            self._networks.restore(network_id)

    def advertise(self) -> None:
        self._networks.advertise_needed(self._kind, self.needed)

    def _replace(self, states: dict[str, bytes]) -> None:
        # The symmetric difference has the networks that were added, removed, or have another state.
        changed = {network_id for network_id, _ in states.items() ^ self._states.items()}
        self._states = states
        for network_id in changed:
            self._keep(Save(self._kind, network_id, states.get(network_id)))  # None deletes the record
        if changed:
            self.advertise()
