"""Builds the commands that change nftables tables, applies them in one transaction, and probes the kernel.

tulle encodes the commands itself (``command_encoder``), instead of running `nft`. So it never has to read
other software's tables, which a newer version of nft may have written.

A ``Rule`` is a tuple of its chain, its comment and its expressions. An expression is a dictionary, such as
``{"counter": "probe"}``. The imports of the form ``X as X`` are re-exports.
"""

import errno
from collections.abc import Iterable, Sequence
from functools import cache

from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.command_encoder import encode as encode
from tulle.host.nftables.command_encoder import encode_accept as encode_accept
from tulle.host.nftables.commands import IPV4_PAIR as IPV4_PAIR
from tulle.host.nftables.commands import Chain as Chain
from tulle.host.nftables.commands import Command as Command
from tulle.host.nftables.commands import Contents, TableCommand
from tulle.host.nftables.commands import Rule as Rule
from tulle.host.nftables.commands import Set as Set
from tulle.host.nftables.expressions import HAS_SOCKET, Expression, field, put
from tulle.host.nftables.nfnetlink import FAMILIES, GETTABLE, TABLE, Message, NftSocket, text_of
from tulle.host.nftables.set_elements import boundary as boundary
from tulle.host.nftables.set_elements import expiring_address as expiring_address
from tulle.host.nftables.set_elements import parse_networks as parse_networks


def apply_here(commands: Sequence[Command]) -> None:
    """Execute all commands or none, in the namespace of the calling thread. Blocking. Raises OSError."""
    send(encode(commands))


def send(messages: Sequence[Message]) -> None:
    """Execute commands that were encoded before. Blocking. Raises OSError."""
    with NftSocket() as kernel:
        kernel.change(messages)


def exists(name: str, family: str = "inet") -> bool:
    """Whether a table exists in the namespace of the calling thread. Blocking.

    This is faster than trying a change: a failed transaction takes 10 ms, because the kernel waits before it
    undoes it.
    """
    with NftSocket() as kernel:
        return kernel.has_table(FAMILIES[family], name)


@cache
def can_reject() -> bool:
    """Whether the kernel has ``nft_reject_inet``. Blocking. Raises OSError."""
    return supports({"reject": {"type": "icmpx", "expr": "no-route"}})


@cache
def can_rewrite() -> bool:
    """Whether rules may rewrite packet headers. Recent kernels forbid that in a user namespace.

    Blocking. Raises OSError.
    """
    return supports(put(field("udp", "dport"), 1))


@cache
def can_find_sockets() -> bool:
    """Whether the kernel has ``nft_socket``. Blocking. Raises OSError."""
    return supports(HAS_SOCKET)


@cache
def can_count() -> bool:
    """Whether the kernel has named counters, which are optional before Linux 6.2 (``CONFIG_NFT_OBJREF``).
    Raises OSError."""
    return supports({"counter": "probe"})


def supports(statement: Expression, family: str = "inet") -> bool:
    """Whether the kernel accepts a rule with this statement. Raises OSError.

    The test creates and removes a table in one transaction, so it changes nothing.
    """
    name, rule = "tulle-statement-probe", ("probe", "", [statement])
    try:
        apply_here([*whole_table(name, [Chain("probe")], [rule], family=family), *removal(name, family)])
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EOPNOTSUPP, errno.EPERM):
            raise
        return False
    return True


def table_names(family: str = "") -> list[str]:
    """The names of all tables, or of one family's tables. Blocking."""
    with NftSocket() as kernel:
        found = kernel.dump(GETTABLE, FAMILIES[family] if family else 0)
    return [text_of(dict(attributes(message.body))[TABLE]) for message in found]


def table(verb: str, name: str, family: str = "inet") -> Command:
    """The command to ``add``, ``create`` or ``delete`` a table. Only ``add`` accepts an existing one."""
    return TableCommand(verb, family, name)


def removal(name: str, family: str = "inet") -> list[Command]:
    """The commands to remove a table. They first add it, so that they also succeed if it does not exist."""
    return [table("add", name, family), table("delete", name, family)]


def whole_table(
    name: str, chains: Iterable[Chain], rules: Iterable[Rule], sets: Iterable[Set] = (), family: str = "inet"
) -> list[Command]:
    """The commands that create a table, or replace an existing one."""
    return [*removal(name, family), table("add", name, family), *contents(name, chains, rules, sets, family)]


def contents(
    name: str, chains: Iterable[Chain], rules: Iterable[Rule], sets: Iterable[Set] = (), family: str = "inet"
) -> list[Command]:
    """The commands that add these objects to a table, together with the named counters that the rules use.

    Base chains without rules are left out, because even an empty NAT chain makes the kernel track all
    connections.
    """
    rules = list(rules)
    used = {chain for chain, _, _ in rules}
    all_expressions = (expression for _, _, expressions in rules for expression in expressions)
    counters = (expression["counter"] for expression in all_expressions if "counter" in expression)
    counter_names = sorted({counter for counter in counters if isinstance(counter, str)})  # not anonymous
    needed = [chain for chain in chains if chain.name in used or not chain.hook]  # a base chain has a hook
    added = Contents(family, name, counter_names, list(sets), needed, rules)
    return [added] if added.sets or added.chains or added.rules else []
