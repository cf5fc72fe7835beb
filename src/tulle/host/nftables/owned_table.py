"""Writes an nftables table that tulle owns, and notices when another process changes it.

The owner writes the whole table with ``OwnedTable.want`` or ``write``, and may make small changes with
``change_rules`` and ``change_addresses``. The reconciler (``host/reconcile``) asks for its ``differences``.
``ExpectedContents`` explains how they are found.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from tulle.host.nftables import nfnetlink, nft
from tulle.host.nftables.expected_contents import ExpectedContents
from tulle.host.nftables.nfnetlink import DELSETELEM, NEWSETELEM, Message, NftSocket
from tulle.host.reconcile.reconciler import Difference

Addresses = Collection[IPv4Address | IPv6Address]


class Table(NamedTuple):
    """Identifies a table by its family and name. The methods that use the kernel block, and raise OSError."""

    family: str
    name: str

    def __str__(self) -> str:
        return f"the nftables table {self.family} {self.name}"

    def commands(
        self, chains: Iterable[nft.Chain], rules: Iterable[nft.Rule], sets: Iterable[nft.Set] = ()
    ) -> list[nft.Command]:
        """The commands that create or replace the table; none if it has no rules."""
        rules = list(rules)
        return nft.whole_table(self.name, chains, rules, sets, self.family) if rules else []

    def exists(self) -> bool:
        return nft.exists(self.name, self.family)

    def remove(self) -> None:
        if self.exists():
            nft.apply_here(nft.removal(self.name, self.family))

    def members(self, name: str) -> list[bytes]:
        """The encoded members of the set with this name, as the kernel lists them."""
        with NftSocket() as kernel:
            return kernel.members(nfnetlink.FAMILIES[self.family], self.name, name)


class OwnedTable:
    """One table, and what it should contain. All methods raise OSError. All except the coroutines block.

    Four methods set the expected contents:

        method    writes the table           expects             who repairs a difference
        want      if the commands are new    these commands      ``restore``, which writes them again
        write     always                     these commands      the owner
        expect    no                         these commands      the owner
        adopt     no                         the kernel's rules  the owner

    While no rules are expected (``_expected.rule_count`` is 0), the table is not in use, and not compared.
    """

    def __init__(self, table: Table) -> None:
        self.table, self._name, self._family_id = table, table.name, nfnetlink.FAMILIES[table.family]
        self._lock = threading.RLock()
        self._expected = ExpectedContents(table.family, table.name)
        self.was_written = False  # whether the expected contents were ever set, even by ``remove``
        self.wanted: Sequence[nft.Command] = ()  # the commands of the last ``want``
        self._is_as_wanted = False  # whether ``wanted`` was written successfully

    def __str__(self) -> str:
        return str(self.table)

    def is_in_use(self) -> bool:
        """Whether the table should have rules. Otherwise it is not compared."""
        with self._lock:
            return self._expected.rule_count > 0

    async def want(self, commands: Sequence[nft.Command]) -> None:
        """Store these commands as ``wanted``, and ``write`` them unless exactly these were already written.

        ``restore`` writes them again.
        """
        await asyncio.to_thread(self._want, commands)

    def _want(self, commands: Sequence[nft.Command]) -> None:
        with self._lock:
            if commands != self.wanted or not self._is_as_wanted:
                self.wanted, self._is_as_wanted = commands, False
                self.restore()

    def restore(self) -> None:
        with self._lock:
            self.write(self.wanted)
            self._is_as_wanted = True

    def write(self, commands: Sequence[nft.Command]) -> None:
        """Replace the table (``Table.commands``) in one transaction. Without commands, remove it."""
        if not commands:
            self.remove()
            return
        messages = nft.encode(commands)
        with self._lock, NftSocket() as kernel:
            if not self._expected.rule_count:
                # Expect a new table in advance, so that ``difference`` reports it if its creation fails.
                self._expect(messages)
            kernel.change(messages)
            self._expect(messages)
            self._expected.compare(kernel)  # stores the kernel's listing, for later comparisons

    def expect(self, commands: Sequence[nft.Command]) -> None:
        """Assume that these commands were already written, for example by a previous daemon.

        Writes nothing.
        """
        with self._lock:
            self._expect(nft.encode(commands))

    def remove(self, if_unused: bool = False) -> None:
        """Remove the table. With ``if_unused``, only if this object expects no rules in it."""
        with self._lock:
            if if_unused and self._expected.rule_count:
                return
            self.table.remove()
            self._expect(())

    def counters(self) -> dict[str, int]:
        """The packets that each named counter has seen since the table was written."""
        with NftSocket() as kernel:
            return kernel.counters(self._family_id, self._name)

    def comments(self) -> Counter[str]:
        """How many rules in the kernel have each comment."""
        with NftSocket() as kernel:
            return Counter(map(nfnetlink.comment_of, kernel.rules(self._family_id, self._name)))

    def adopt(self) -> Counter[str]:
        """Accept the table as it is in the kernel, so that ``change_rules`` can continue with it.

        Returns the same as ``comments``.
        """
        with self._lock, NftSocket() as kernel:
            self._expect(())
            return self._expected.adopt(kernel)

    def change_addresses(self, sets: Mapping[int, str], added: Addresses, removed: Addresses) -> None:
        """Add and remove addresses. ``sets`` has the name of the set for each IP version."""
        messages: list[Message] = []
        for verb, addresses in ((DELSETELEM, removed), (NEWSETELEM, added)):
            for version, name in sets.items():
                some = (nfnetlink.element(ip.packed) for ip in addresses if ip.version == version)
                the_set = nfnetlink.named_set(self._name, name)
                messages += nfnetlink.change_elements(verb, self._family_id, the_set, some)
        with self._lock, NftSocket() as kernel:
            self._expected.change_members(kernel, messages)

    def change_rules(self, comments: Collection[str], rules: Iterable[nft.Rule]) -> bool:
        """Remove the rules with these comments, and append ``rules``.

        Returns False, and changes nothing, if the table is not as it was written or the change is too large.
        The caller must then write the whole table.
        """
        with self._lock, NftSocket() as kernel:
            if not self._expected.rule_count:
                return False
            difference = self._expected.compare(kernel)
            if difference:
                return False
            return self._expected.change_rules(kernel, comments, rules)

    def difference(self) -> str:
        """What is wrong with the table, such as "was removed"; "" if nothing is."""
        with self._lock, NftSocket() as kernel:
            return self._expected.compare(kernel) if self._expected.rule_count else ""

    async def differences(self, complete: bool, restore: Callable[[], Awaitable[None]]) -> list[Difference]:
        """What the reconciler must repair, by calling ``restore``.

        The reconciler makes partial and ``complete`` checks, and only the latter read the table. That is
        enough, because the kernel sends a notification for each change, which causes a complete check.
        """
        wrong = await asyncio.to_thread(self.difference) if complete and self._expected.rule_count else ""
        return [Difference("firewall", str(self), wrong, restore)] if wrong else []

    def _expect(self, messages: Sequence[Message]) -> None:
        self._expected.reset(messages)
        self.was_written = True
