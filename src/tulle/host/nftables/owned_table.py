"""Writes an nftables table that tulle owns, and notices when another process changes it.

The owner writes the whole table with ``OwnedTable.want`` or ``write``, and may make small changes with
``change_rules`` and ``change_addresses``. The reconciler (``host/reconcile``) asks for its ``differences``.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables import nfnetlink, nft
from tulle.host.nftables.nfnetlink import (
    DELRULE,
    DELSETELEM,
    ECHO,
    NEWRULE,
    NEWSET,
    NEWSETELEM,
    Attributes,
    Definition,
    Message,
    NftSocket,
)
from tulle.host.reconcile.reconciler import Difference

Addresses = Collection[IPv4Address | IPv6Address]
_RULE_PLACE = nfnetlink.TABLE, nfnetlink.RULE_CHAIN, nfnetlink.RULE_HANDLE  # they identify a rule
_SET_FLAGS, _NOT_COMPARED = 3, 0x1 | 0x10
"""The attribute with a set's flags, and the flags of the sets whose members are not compared: "anonymous",
because such a set cannot be changed, and "timeout", because its members expire by themselves.
"""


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


class _Listing:
    """A table as the kernel lists it. Its rules are indexed by chain and by comment."""

    def __init__(self, rules: Iterable[Attributes]) -> None:
        self.declarations: list[Definition] = []
        """The definitions of the table itself and of the chains with rules. Empty if the table is missing."""
        self.chains: dict[bytes, dict[bytes, Attributes]] = {}
        """The rules of each chain in their order, by their handles."""
        self.by_comment: dict[str, list[Attributes]] = {}
        self.add(rules)

    def add(self, rules: Iterable[Attributes]) -> None:
        for rule in rules:
            self.chains.setdefault(rule[nfnetlink.RULE_CHAIN], {})[rule[nfnetlink.RULE_HANDLE]] = rule
            self.by_comment.setdefault(nfnetlink.comment_of(rule), []).append(rule)

    def remove(self, comments: Iterable[str]) -> None:
        for comment in comments:
            for rule in self.by_comment.pop(comment, ()):
                chain = self.chains[rule[nfnetlink.RULE_CHAIN]]
                del chain[rule[nfnetlink.RULE_HANDLE]]
                if not chain:
                    del self.chains[rule[nfnetlink.RULE_CHAIN]]

    def count(self) -> int:
        return sum(map(len, self.chains.values()))

    def definitions(self) -> tuple[list[Definition], dict[bytes, list[Definition]]]:
        """What is compared.

        It has no rule handles, which change when the ruleset is saved and loaded again.
        """
        return self.declarations, {
            chain: [nfnetlink.definition(NEWRULE, rule) for rule in rules.values()]
            for chain, rules in self.chains.items()
        }


class OwnedTable:
    """One table, and what it should contain. All methods raise OSError. All except the coroutines block.

    The kernel lists rules in a different form than it received them, so they cannot be compared with the
    commands. Instead, the comparison works like this:

    1. ``write`` notes only the number of rules and the members of the sets.
    2. The first listing with that number of rules becomes the ``_reference``.
    3. Later listings must equal the reference. ``change_rules`` keeps it up to date from the kernel's echoes
       of the new rules.

    The table is not even read while the kernel's *generation*, which counts the transactions on all tables,
    is the same as at the last comparison.
    """

    def __init__(self, table: Table) -> None:
        self.table, self._name, self._family_id = table, table.name, nfnetlink.FAMILIES[table.family]
        self.wanted: Sequence[nft.Command] = ()  # see ``want``
        self.was_written = False  # whether this object has written, adopted or removed the table
        self._is_as_wanted = False  # whether ``wanted`` was written successfully
        self._lock = threading.RLock()
        self._rule_count = 0
        """The number of rules that the table should have. With 0, it is not compared."""
        self._members: dict[str, set[tuple[int, bool]]] = {}
        """What each named set should contain. ``nft.boundary`` turns an element into such a pair: its value,
        and False if it only marks the end of an interval."""
        self._verified: dict[str, list[bytes]] = {}
        """The kernel's last listing of each set that matched ``_members``. An equal one needs no decoding."""
        self._reference: _Listing | None = None
        self._intact_at = b""
        """The generation of the kernel's tables at the last comparison without a difference; b"": unknown."""

    def __str__(self) -> str:
        return str(self.table)

    def is_in_use(self) -> bool:
        with self._lock:
            return self._rule_count > 0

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
            if not self._rule_count:  # if the creation fails, ``difference`` reports the table as missing
                self._expect(messages)
            kernel.change(messages)
            self._expect(messages)
            self._compare(kernel)  # stores the ``_reference``

    def expect(self, commands: Sequence[nft.Command]) -> None:
        """Assume that these commands were already written, for example by a previous daemon.

        Writes nothing.
        """
        with self._lock:
            self._expect(nft.encode(commands))

    def remove(self, if_unused: bool = False) -> None:
        """Remove the table. With ``if_unused``, only if this object expects no rules in it."""
        with self._lock:
            if not (if_unused and self._rule_count):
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
            self._intact_at, self._reference = kernel.generation(), self._read(kernel)
            self._rule_count = self._reference.count()
            return Counter({comment: len(rules) for comment, rules in self._reference.by_comment.items()})

    def change_addresses(self, sets: Mapping[int, str], added: Addresses, removed: Addresses) -> None:
        """Add and remove addresses. ``sets`` has the name of the set for each IP version."""
        messages: list[Message] = []
        for verb, addresses in ((DELSETELEM, removed), (NEWSETELEM, added)):
            for version, name in sets.items():
                some = (nfnetlink.element(ip.packed) for ip in addresses if ip.version == version)
                the_set = nfnetlink.named_set(self._name, name)
                messages += nfnetlink.change_elements(verb, self._family_id, the_set, some)
        with self._lock, NftSocket() as kernel:
            intact_at = self._intact_at
            self._expect_members(messages)
            kernel.change(messages)
            if messages:
                self._mark_intact(kernel, intact_at)

    def change_rules(self, comments: Collection[str], rules: Iterable[nft.Rule]) -> bool:
        """Remove the rules with these comments, and append ``rules``.

        Returns False, and changes nothing, if the table is not as it was written or the change is too large.
        The caller must then write the whole table.
        """
        with self._lock, NftSocket() as kernel:
            if not self._rule_count or self._compare(kernel) or (listing := self._reference) is None:
                return False
            outdated = (rule for comment in comments for rule in listing.by_comment.get(comment, ()))
            places = (b"".join(attribute(key, rule[key]) for key in _RULE_PLACE) for rule in outdated)
            removals = [Message(DELRULE, self._family_id, place, 0) for place in places]
            additions = [
                message._replace(flags=message.flags | ECHO) if message.kind == NEWRULE else message
                for message in nft.encode(nft.contents(self._name, (), rules, family=self.table.family))
            ]
            if not removals and not additions:
                return True
            new_rules = sum(message.kind == NEWRULE for message in additions)
            if not kernel.reserve_echoes(new_rules):
                return False
            intact_at, self._intact_at = self._intact_at, b""
            echoed_rules = kernel.change([*removals, *additions])
            self._rule_count += new_rules - len(removals)
            listing.remove(comments)
            listing.add(echoed_rules)
            listing.declarations = kernel.frame(self._family_id, self._name, listing.chains)
            if listing.count() == self._rule_count:  # it differs if the kernel had no memory for an echo
                self._mark_intact(kernel, intact_at)
            return True

    def difference(self) -> str:
        """What is wrong with the table, such as "was removed"; "" if nothing is."""
        with self._lock, NftSocket() as kernel:
            return self._compare(kernel) if self._rule_count else ""

    async def differences(self, complete: bool, restore: Callable[[], Awaitable[None]]) -> list[Difference]:
        """What the reconciler must repair, by calling ``restore``.

        Only a ``complete`` check reads the table. That is enough, because the kernel sends a notification for
        each change, which causes such a check.
        """
        wrong = await asyncio.to_thread(self.difference) if complete and self._rule_count else ""
        return [Difference("firewall", str(self), wrong, restore)] if wrong else []

    def _expect(self, messages: Sequence[Message]) -> None:
        """Note the number of rules and the set members that these messages create, and drop the reference."""
        self._rule_count = sum(message.kind == NEWRULE for message in messages)
        self._reference, self._members, self.was_written = None, {}, True
        self._expect_members(messages)

    def _expect_members(self, messages: Iterable[Message]) -> None:
        """Apply the changes of sets in these messages to ``_members``."""
        self._intact_at, self._verified = b"", {}
        for message in messages:
            if message.kind not in (NEWSET, NEWSETELEM, DELSETELEM):
                continue
            found = dict(attributes(message.body))
            name = nfnetlink.text_of(found[nfnetlink.SET_NAME])
            if message.kind == NEWSET:
                if not int.from_bytes(found[_SET_FLAGS]) & _NOT_COMPARED:
                    self._members[name] = set()
            elif (members := self._members.get(name)) is not None:
                change = members.difference_update if message.kind == DELSETELEM else members.update
                change(map(nft.boundary, nfnetlink.members_in(message)))

    def _read(self, kernel: NftSocket) -> _Listing:
        listing = _Listing(kernel.rules(self._family_id, self._name))
        listing.declarations = kernel.frame(self._family_id, self._name, listing.chains)
        return listing

    def _mark_intact(self, kernel: NftSocket, intact_at: bytes) -> None:
        """After a change by this object, let the next comparison skip reading the table.

        That is safe only if the table was intact at the generation ``intact_at``, and this change is the only
        transaction since then.
        """
        generation = kernel.generation()
        if intact_at and int.from_bytes(generation) == int.from_bytes(intact_at) + 1:
            self._intact_at = generation

    def _compare(self, kernel: NftSocket) -> str:
        """Like ``difference``. If the rules are as expected, their listing becomes the ``_reference``."""
        generation = kernel.generation()
        if generation == self._intact_at:
            return ""
        listing = self._read(kernel)
        if not listing.declarations:
            return "was removed"
        if listing.count() != self._rule_count or (
            self._reference is not None and listing.definitions() != self._reference.definitions()
        ):
            return "had other rules"
        self._reference = listing
        for name, members in self._members.items():
            listed = kernel.members(self._family_id, self._name, name)
            if listed != self._verified.get(name) and set(map(nft.boundary, listed)) != members:
                return f"had other elements in the set {name}"
            self._verified[name] = listed
        self._intact_at = generation
        return ""
