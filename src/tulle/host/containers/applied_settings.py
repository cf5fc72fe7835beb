"""Remembers which settings all containers have, so that a restart does not have to enter each of them."""

from collections.abc import Callable, Iterable, Sequence

from tulle.host.state.store import Change, Record

_KIND = "applied-settings"

INTERFACES, DNS = "interfaces", "dns"
"""The groups of settings in a container: those of its interfaces, and its rules that redirect DNS."""


class AppliedSettings:
    """Stores a fingerprint for each group of settings, such as ``INTERFACES``, in the state file.

    A new daemon enters the containers only if the fingerprint of its own settings differs from the stored
    one.
    """

    def __init__(
        self,
        records: Iterable[Record] = (),
        save_soon: Callable[[Sequence[Change]], None] = lambda changes: None,
    ) -> None:
        self._save_soon = save_soon
        self._known = {key: value.decode() for kind, key, value in records if kind == _KIND}

    def get(self, group: str) -> str:
        """The fingerprint of the settings that all containers have; empty if some may differ."""
        return self._known.get(group, "")

    def put(self, group: str, fingerprint: str) -> None:
        """Record that all containers have the settings with this fingerprint; "" if some may differ again."""
        if self.get(group) != fingerprint:
            self._known[group] = fingerprint
            self._save_soon([Record(_KIND, group, fingerprint.encode())])
