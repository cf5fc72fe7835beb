"""The addresses in use on this host, by holder: a container, or another identifier."""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv4Network


class Allocations:
    """The table of allocated addresses, indexed both by holder (``ident``) and by address."""

    def __init__(self) -> None:
        self._by_ident: dict[str, dict[int, IPv4Interface]] = {}
        self._by_address: dict[int, str] = {}

    def __len__(self) -> int:
        return len(self._by_address)

    def __iter__(self) -> Iterator[int]:
        return iter(self._by_address)

    def idents(self) -> list[str]:
        """All holders."""
        return list(self._by_ident)

    def holder(self, address: int) -> str | None:
        return self._by_address.get(address)

    def of(self, ident: str, subnet: IPv4Network | None = None) -> list[IPv4Interface]:
        """The addresses of a holder, oldest first: all, or only the addresses in ``subnet``."""
        held = self._by_ident.get(ident, {}).values()
        return [interface for interface in held if subnet is None or interface.network == subnet]

    def add(self, ident: str, interface: IPv4Interface) -> None:
        """Store that ``ident`` holds this address. Raises ValueError if another holder has it."""
        address = int(interface)
        if self._by_address.get(address, ident) != ident:
            raise ValueError(f"{interface.ip} is held by {self._by_address[address]}")
        self._by_address[address] = ident
        self._by_ident.setdefault(ident, {})[address] = interface

    def drop(self, ident: str, address: IPv4Address | None) -> list[IPv4Interface]:
        """Remove one or all (None) addresses of a holder. Returns the removed addresses."""
        held = self._by_ident.get(ident, {})
        gone = [int(address)] if address is not None else list(held)
        dropped = [held.pop(released) for released in gone if released in held]
        for interface in dropped:
            del self._by_address[int(interface)]
        if not held:
            self._by_ident.pop(ident, None)
        return dropped
