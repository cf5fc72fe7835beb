"""Renames stored records when the DNS domain has changed."""

from collections.abc import Iterable

from tulle.events import Save
from tulle.names import stored_names
from tulle.names.entry import Key


class Migration:
    """Finds the names to rename when the daemon starts. It is truthy while there are any.

    The nameserver calls ``read_domain`` and ``check`` with the stored records, and later renames what
    ``take`` returns.
    """

    def __init__(self, domain: str) -> None:
        self._domain = domain
        self._stored_domain: str | None = None
        self._former_names: list[tuple[Key, str | None]] = []  # the result of ``take``

    def __bool__(self) -> bool:
        return bool(self._former_names)

    def read_domain(self, value: bytes) -> None:
        """Read the record of the domain that the stored names are under."""
        self._stored_domain = stored_names.restore_domain(value)

    def check(self, keys: Iterable[Key]) -> None:
        """Collect the stored names that are under another domain, for ``take``. Call ``read_domain`` first.

        A name may end in the current domain and still need renaming: ``web.a.example`` after a change from
        ``a.example`` to ``example``.
        """
        for key in keys:
            new_name = self._new_name(key.hostname) if self._stored_domain != self._domain else None
            if new_name is not None or not key.hostname.lower().endswith(f".{self._domain}"):
                self._former_names.append((key, new_name))

    def take(self) -> list[tuple[Key, str | None]]:
        """The key of each name under another domain, with its new name. The new name is None if the name is
        not under the stored domain either.
        """
        former, self._former_names = self._former_names, []
        return former

    def domain_record(self) -> list[Save]:
        """The record of the current domain, to be saved along with a name; empty if it is stored already."""
        if self._stored_domain == self._domain:
            return []
        self._stored_domain = self._domain
        return [stored_names.save_domain(self._domain)]

    def _new_name(self, hostname: str) -> str | None:
        if self._stored_domain is None or not hostname.lower().endswith(f".{self._stored_domain}"):
            return None
        return hostname[: -len(self._stored_domain)] + self._domain
