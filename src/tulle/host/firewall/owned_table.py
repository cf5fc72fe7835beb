"""Writes an nftables table that tulle owns, and notices when another process changes it."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address

from tulle.host.firewall import nfnetlink, nft
from tulle.host.firewall.nfnetlink import DELRULE, DELSETELEM, NEWRULE, NEWSET, NEWSETELEM, Message, NftSocket
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.reconcile.reconciler import Difference

Addresses = Collection[IPv4Address | IPv6Address]
_RULE_PLACE = nfnetlink.TABLE, nfnetlink.RULE_CHAIN, nfnetlink.RULE_HANDLE


class OwnedTable:
    """One table. All methods but ``differences`` block, and raise OSError.

    The kernel lists rules in a different form than it received them. So they are compared with the first list
    that has the right number of them.
    """

    def __init__(self, name: str, family: str = "inet", dynamic_sets: Collection[str] = ()) -> None:
        """The members of ``dynamic_sets`` are not compared, because the table's own rules add them."""
        self._dynamic_sets = dynamic_sets
        self._name, self._family, self._number = name, family, nfnetlink.FAMILIES[family]
        self._lock = threading.Lock()
        self._rules = 0
        """How many the table should have. With none, it is not compared."""
        self._members: dict[str, set[tuple[int, bool]]] = {}
        self._shape: nfnetlink.Shape = ()
        self._compared = b""
        """The generation of the kernel's tables at the last comparison without a difference."""

    def __str__(self) -> str:
        return f"the nftables table {self._family} {self._name}"

    def write(self, commands: Sequence[nft.Command]) -> None:
        """Replace the table (``nft.whole_table``) in one transaction. Without commands, remove it."""
        if not commands:
            self.remove()
            return
        messages = nft.encode(commands)
        with self._lock, NftSocket() as kernel:
            if not self._rules:  # a table that cannot be created is missing, too
                self._expect(messages)
            kernel.change(messages)
            self._expect(messages)
            self._compare(kernel)

    def expect(self, commands: Sequence[nft.Command]) -> None:
        """Continue with a table that was written with these commands, for example by a previous daemon."""
        with self._lock:
            self._expect(nft.encode(commands))

    def remove(self) -> None:
        """Remove the table, if there is one."""
        with self._lock:
            if nft.exists(self._name, self._family):
                nft.apply_here(nft.removal(self._name, self._family))
            self._expect(())

    def members(self, name: str) -> list[bytes]:
        """What a set has in the kernel."""
        with NftSocket() as kernel:
            return kernel.members(self._number, self._name, name)

    def comments(self) -> set[str]:
        """The comments of the rules in the kernel."""
        with NftSocket() as kernel:
            return set(map(nfnetlink.comment_of, kernel.rules(self._number, self._name)))

    def change_addresses(self, sets: Mapping[int, str], added: Addresses, removed: Addresses) -> None:
        """Change the sets of addresses, whose names are given by IP version."""
        messages: list[Message] = []
        for verb, addresses in ((DELSETELEM, removed), (NEWSETELEM, added)):
            for version, name in sets.items():
                some = (
                    nfnetlink.element(address.packed) for address in addresses if address.version == version
                )
                the_set = nfnetlink.named_set(self._name, name)
                messages += nfnetlink.change_elements(verb, self._number, the_set, some)
        with self._lock, NftSocket() as kernel:
            before = kernel.generation()
            was_right = before == self._compared
            self._expect_members(messages)
            kernel.change(messages)
            after = kernel.generation()
            if messages and was_right and int.from_bytes(after) == int.from_bytes(before) + 1:
                self._compared = after  # nobody else has changed anything, so large sets need not be read

    def change_rules(self, comments: Collection[str], rules: Iterable[nft.Rule]) -> bool:
        """Remove the rules with these comments, and append others. Returns False instead if the table is not
        as it was written."""
        with self._lock, NftSocket() as kernel:
            if not self._rules or self._compare(kernel):
                return False
            old = [
                Message(DELRULE, self._number, b"".join(attribute(key, rule[key]) for key in _RULE_PLACE), 0)
                for rule in kernel.rules(self._number, self._name)
                if nfnetlink.comment_of(rule) in comments
            ]
            new = nft.contents(self._name, (), rules, family=self._family)
            kernel.change([*old, *nft.encode(new)])
            self._rules, self._shape, self._compared = self._rules - len(old) + len(new), (), b""
            return not self._compare(kernel)

    def difference(self) -> str:
        """What is wrong with the table, as a clause after its name; "" if nothing is."""
        with self._lock, NftSocket() as kernel:
            return self._compare(kernel) if self._rules else ""

    async def differences(self, complete: bool, restore: Callable[[], Awaitable[None]]) -> list[Difference]:
        """See ``reconciler.Part``. The kernel announces each change of a table."""
        wrong = await asyncio.to_thread(self.difference) if complete and self._rules else ""
        return [Difference("firewall", str(self), wrong, restore)] if wrong else []

    def _expect(self, messages: Sequence[Message]) -> None:
        self._rules, self._shape, self._members = sum(message.kind == NEWRULE for message in messages), (), {}
        self._expect_members(messages)

    def _expect_members(self, messages: Iterable[Message]) -> None:
        self._compared = b""
        for message in (
            candidate for candidate in messages if candidate.kind in (NEWSET, NEWSETELEM, DELSETELEM)
        ):
            name = nfnetlink.text_of(dict(attributes(message.body))[nfnetlink.SET_NAME])
            if name != nft.NO_NAME and name not in self._dynamic_sets:  # nobody can change unnamed sets
                members = self._members.setdefault(name, set())
                change = members.difference_update if message.kind == DELSETELEM else members.update
                change(map(nft.limit_of, nfnetlink.members_in(message) if message.kind != NEWSET else ()))

    def _compare(self, kernel: NftSocket) -> str:
        generation = kernel.generation()
        if generation == self._compared:
            return ""
        shape = kernel.shape(self._number, self._name)
        if not self._shape and sum(kind == NEWRULE for kind, _ in shape) == self._rules:
            self._shape = shape
        if not shape or shape != self._shape:
            return "had other rules" if shape else "was removed"
        for name, members in self._members.items():
            if set(map(nft.limit_of, kernel.members(self._number, self._name, name))) != members:
                return f"had other elements in the set {name}"
        self._compared = generation
        return ""
