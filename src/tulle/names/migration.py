"""Renames stored records when the DNS domain has changed."""

from tulle.events import Save
from tulle.names import stored_names
from tulle.names.entry import Key


class Migration:
    """Finds stored names under another domain and their names under the current domain."""

    def __init__(self, domain: str) -> None:
        self._domain = domain
        self._stored_domain: str | None = None
        self._former_names: list[Key] = []

    def __bool__(self) -> bool:
        return bool(self._former_names)

    def read_domain(self, value: bytes) -> None:
        """Read the record of the domain that the stored names are under."""
        self._stored_domain = stored_names.restore_domain(value)

    def check(self, key: Key) -> None:
        """Check a stored name."""
        if not key.hostname.lower().endswith(f".{self._domain}"):
            self._former_names.append(key)

    def take(self) -> list[tuple[Key, str | None]]:
        """Each name under another domain with its new name; None if that is unknown."""
        former, self._former_names = self._former_names, []
        return [(key, self._new_name(key.hostname)) for key in former]

    def domain_record(self) -> list[Save]:
        """The record of the domain, to be saved along with a name."""
        if self._stored_domain == self._domain:
            return []
        self._stored_domain = self._domain
        return [stored_names.save_domain(self._domain)]

    def _new_name(self, hostname: str) -> str | None:
        if self._stored_domain is None or not hostname.lower().endswith(f".{self._stored_domain}"):
            return None
        return hostname[: -len(self._stored_domain)] + self._domain
