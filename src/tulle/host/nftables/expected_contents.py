"""What an ``OwnedTable`` should contain, and its comparison with the table in the kernel.

The kernel lists rules in a different form than it received them, so they cannot be compared with the commands
that wrote them. Instead, they are compared with an earlier listing, the *reference*:

    state                rule_count  _reference  a comparison checks
    unused               0           any         nothing: the caller must skip it
    written, not listed  above 0     None        the number of rules, and the sets
    listed               above 0     a listing   all rules, and the sets

``reset`` enters one of the first two states. The first listing with the right number of rules then becomes
the reference.

The kernel's *generation* counts the transactions on all tables. While it is the same as at the last
comparison without a difference, the table is known to be *intact*, and is not even read.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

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

_RULE_PLACE = nfnetlink.TABLE, nfnetlink.RULE_CHAIN, nfnetlink.RULE_HANDLE  # they identify a rule
_SET_FLAGS = 3  # the attribute with a set's flags
_ANONYMOUS, _TIMEOUT = 0x1, 0x10
_NOT_COMPARED = _ANONYMOUS | _TIMEOUT
"""The flags of the sets whose members are not compared: an anonymous set cannot be changed, and members with
a timeout expire by themselves.
"""
_UNKNOWN = b""  # in place of a generation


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
        """The part of a listing that is compared: the declarations, and the rules of each chain.

        It has no rule handles, which change when the ruleset is saved and loaded again.
        """
        return self.declarations, {
            chain: [nfnetlink.definition(NEWRULE, rule) for rule in rules.values()]
            for chain, rules in self.chains.items()
        }


class ExpectedContents:
    """The rules and set members that one table should have. It also makes the small changes, so that the
    kernel and the expectation change together.

    The methods with a ``kernel`` block, and raise OSError. The caller must serialize all calls.
    """

    def __init__(self, family: str, name: str) -> None:
        self._family, self._family_id, self._name = family, nfnetlink.FAMILIES[family], name
        self.rule_count = 0
        self._reference: _Listing | None = None
        self._members: dict[str, set[tuple[int, bool]]] = {}
        """What each named set should contain. ``nft.boundary`` turns an element into such a pair: its value,
        and False if it only marks the end of an interval."""
        self._verified: dict[str, list[bytes]] = {}
        """The kernel's last listing of each set that matched ``_members``. An equal one needs no decoding."""
        self._intact_at = _UNKNOWN  # the last generation at which the table was intact

    def reset(self, messages: Sequence[Message]) -> None:
        """Expect the table that these messages create; without messages, no table."""
        self.rule_count = sum(message.kind == NEWRULE for message in messages)
        self._reference, self._members, self._intact_at = None, {}, _UNKNOWN
        self._update_members(messages)

    def adopt(self, kernel: NftSocket) -> Counter[str]:
        """Expect the rules that the kernel has now. Returns how many rules have each comment."""
        self._intact_at, self._reference = kernel.generation(), self._read(kernel)
        self.rule_count = self._reference.count()
        return Counter({comment: len(rules) for comment, rules in self._reference.by_comment.items()})

    def compare(self, kernel: NftSocket) -> str:
        """What is wrong with the table; "" if nothing is. A listing with the expected rules is stored as the
        reference.
        """
        generation = kernel.generation()
        if generation == self._intact_at:
            return ""
        listing = self._read(kernel)
        if not listing.declarations:  # not even the table's own
            return "was removed"
        if not self._has_expected_rules(listing):
            return "had other rules"
        self._reference = listing
        for name, members in self._members.items():
            listed = kernel.members(self._family_id, self._name, name)
            is_unchanged = listed == self._verified.get(name)
            if not is_unchanged and set(map(nft.boundary, listed)) != members:
                return f"had other elements in the set {name}"
            self._verified[name] = listed
        self._intact_at = generation
        return ""

    def change_members(self, kernel: NftSocket, messages: Sequence[Message]) -> None:
        """Send these changes of sets."""
        was_intact_at = self._begin_change()
        self._update_members(messages)
        kernel.change(messages)
        if messages:
            self._end_change(kernel, was_intact_at)

    def change_rules(self, kernel: NftSocket, comments: Collection[str], rules: Iterable[nft.Rule]) -> bool:
        """Remove the rules with these comments, and append ``rules``.

        Call it only after a ``compare`` without a difference, because the reference has the handles by which
        rules are removed. Returns False, and changes nothing, if there is no reference or the change is too
        large.
        """
        reference = self._reference
        if reference is None:
            return False
        outdated = (rule for comment in comments for rule in reference.by_comment.get(comment, ()))
        places = (b"".join(attribute(key, rule[key]) for key in _RULE_PLACE) for rule in outdated)
        removals = [Message(DELRULE, self._family_id, place, flags=0) for place in places]
        # With ECHO, the kernel returns each new rule as it would list it, so the table need not be read.
        additions = [
            message._replace(flags=message.flags | ECHO) if message.kind == NEWRULE else message
            for message in nft.encode(nft.contents(self._name, chains=(), rules=rules, family=self._family))
        ]
        if not removals and not additions:
            return True
        new_rules = sum(message.kind == NEWRULE for message in additions)
        if not kernel.reserve_echoes(new_rules):  # the socket's receive buffer cannot hold all echoes
            return False

        was_intact_at = self._begin_change()
        echoed_rules = kernel.change([*removals, *additions])
        self.rule_count += new_rules - len(removals)
        reference.remove(comments)
        reference.add(echoed_rules)
        self._read_declarations(kernel, reference)  # a chain may have gained its first rule, or lost its last
        if reference.count() == self.rule_count:  # it differs if the kernel had no memory for an echo
            self._end_change(kernel, was_intact_at)
        return True

    def _begin_change(self) -> bytes:
        """Make the next comparison read the table, in case the change fails before ``_end_change``.

        Returns the generation at which the table was intact, for ``_end_change``.
        """
        was_intact_at, self._intact_at = self._intact_at, _UNKNOWN
        return was_intact_at

    def _end_change(self, kernel: NftSocket, was_intact_at: bytes) -> None:
        """Note that the table is still intact, if this change was the only transaction since it last was."""
        generation = kernel.generation()
        if was_intact_at != _UNKNOWN and int.from_bytes(generation) == int.from_bytes(was_intact_at) + 1:
            self._intact_at = generation

    def _has_expected_rules(self, listing: _Listing) -> bool:
        if listing.count() != self.rule_count:
            return False
        return self._reference is None or listing.definitions() == self._reference.definitions()

    def _update_members(self, messages: Iterable[Message]) -> None:
        """Apply the changes of sets in these messages to ``_members``."""
        self._verified = {}
        for message in messages:
            if message.kind not in (NEWSET, NEWSETELEM, DELSETELEM):
                continue
            found = dict(attributes(message.body))
            name = nfnetlink.text_of(found[nfnetlink.SET_NAME])
            if message.kind == NEWSET:
                if not (int.from_bytes(found[_SET_FLAGS]) & _NOT_COMPARED):
                    self._members[name] = set()
            elif (members := self._members.get(name)) is not None:
                change = members.difference_update if message.kind == DELSETELEM else members.update
                change(map(nft.boundary, nfnetlink.members_in(message)))

    def _read(self, kernel: NftSocket) -> _Listing:
        listing = _Listing(kernel.rules(self._family_id, self._name))
        self._read_declarations(kernel, listing)
        return listing

    def _read_declarations(self, kernel: NftSocket, listing: _Listing) -> None:
        listing.declarations = kernel.frame(self._family_id, self._name, listing.chains)
