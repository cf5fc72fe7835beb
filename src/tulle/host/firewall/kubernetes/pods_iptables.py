"""Inspects other software's iptables rules on a Kubernetes node, for two purposes.

- ``existing`` and ``remove`` find and delete the chains of other software.
- ``kube_proxy_ranges`` reads from kube-proxy's rules which clients it does not masquerade.

iptables keeps its chains either in nftables or in its legacy tables, and a node can have both. The legacy
tables are read with `iptables -S`, which prints "-N CHAIN" for each custom chain, and "-A CHAIN ..." for each
rule. All functions block, and raise OSError.
"""

import errno
import re
import shlex
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import NamedTuple

from tulle.host.firewall.foreign import legacy_iptables
from tulle.host.firewall.foreign.foreign_rules import Field, subnet_of
from tulle.host.firewall.foreign.nft_conditions import Decoder
from tulle.host.firewall.foreign.nft_rules import Rule, parse_rule
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables import nfnetlink
from tulle.host.nftables.encoder import text
from tulle.host.nftables.nfnetlink import DELCHAIN, DELRULE, FAMILIES, GETRULE, Message, NftSocket

_VERSIONS = {"ip": 4, "ip6": 6}
_MARKING_CHAINS = {"nat": "KUBE-MARK-MASQ", "kube-proxy": "mark-for-masquerade"}
"""The chain to which kube-proxy jumps to masquerade a connection, by the name of its table. The first entry
is for kube-proxy's iptables mode, and the second for its nftables mode.
"""
_LEGACY_MARKING = re.compile(r"^-A KUBE-\S+ (?:! -s (\S+) )?.*-j KUBE-MARK-MASQ$", re.MULTILINE)
"""A rule that jumps to the marking chain. The group is the exempt range in `! -s RANGE`, if there is one."""


class IptablesChain(NamedTuple):
    """A chain of other software. ``parent`` is the chain that jumps to it."""

    table: str
    name: str
    parent: str


def existing(chains: Iterable[IptablesChain]) -> set[IptablesChain]:
    """The chains that have rules, for any IP version."""
    chains, found = list(chains), set()
    with NftSocket() as kernel:
        for family, version in _VERSIONS.items():
            listed = {table: _legacy(version, table, "-S") for table in {chain.table for chain in chains}}
            for chain in chains:
                is_legacy = f"\n-A {chain.name} " in listed[chain.table]
                if is_legacy or _rules(kernel, family, chain.table, chain.name):
                    found.add(chain)
    return found


def remove(chain: IptablesChain) -> None:
    """Remove a chain and the jumps to it, wherever it exists."""
    for family, version in _VERSIONS.items():
        _remove_from_nftables(family, chain)
        rules = [shlex.split(line) for line in _legacy(version, chain.table, "-S").splitlines()]
        if ["-N", chain.name] in rules:
            delete_jumps = [["-D", *rule[1:]] for rule in rules if rule[-2:] == ["-j", chain.name]]
            flush_chain, delete_chain = ["-F", chain.name], ["-X", chain.name]
            for command in (*delete_jumps, flush_chain, delete_chain):
                _legacy(version, chain.table, *command)


def _remove_from_nftables(family: str, chain: IptablesChain) -> None:
    with NftSocket() as kernel:
        if not _rules(kernel, family, chain.table, chain.name):
            return
        requests = [
            (DELRULE, _place(chain.table, chain.parent) + attribute(nfnetlink.RULE_HANDLE, rule.handle))
            for rule in _rules(kernel, family, chain.table, chain.parent)
            if rule.target == chain.name
        ]
        requests.append((DELRULE, _place(chain.table, chain.name)))  # without a handle: all its rules
        requests.append(
            (DELCHAIN, text(nfnetlink.TABLE, chain.table) + text(nfnetlink.CHAIN_NAME, chain.name))
        )
        kernel.change([Message(kind, FAMILIES[family], body, 0) for kind, body in requests])


def kube_proxy_ranges() -> tuple[IPv4Network | IPv6Network, ...] | None:
    """The ranges whose clients kube-proxy does not masquerade; None if it has no rules on this node."""
    ranges, has_rules = [], False
    for family in _VERSIONS:
        for exempt in _exempt_sources(family):
            has_rules = True
            if exempt is not None:
                ranges.append(exempt)
                break  # the rules of all Services have the same range
    return tuple(ranges) if has_rules else None


def _exempt_sources(family: str) -> Iterator[IPv4Network | IPv6Network | None]:
    """For each of kube-proxy's masquerading rules, yield the source range that it exempts, or else None.

    The rules can be in three places:

    - Rules in nftables that jump to one of the ``_MARKING_CHAINS``.
    - The chain ``services``. Since Kubernetes 1.36, the nftables mode sets the mark there, and no longer has
      ``mark-for-masquerade`` (https://github.com/kubernetes/kubernetes/pull/135800). All rules of this chain
      are examined.
    - Legacy iptables.
    """
    version = _VERSIONS[family]
    for table, marking in _MARKING_CHAINS.items():
        with NftSocket() as kernel:
            messages = kernel.dump(GETRULE, FAMILIES[family], text(nfnetlink.TABLE, table))
        for message in messages:
            if marking.encode() in message.body and (rule := _parsed(message)).target == marking:
                yield _negated_source(family, table, rule)
    with NftSocket() as kernel:
        services = _rules(kernel, family, "kube-proxy", "services")
    yield from (_negated_source(family, "kube-proxy", rule) for rule in services)
    for source in _LEGACY_MARKING.findall(_legacy(version, "nat", "-S")):
        yield ip_network(source, strict=False) if source else None


def _negated_source(family: str, table: str, rule: Rule) -> IPv4Network | IPv6Network | None:
    """The subnet in a rule's condition `! -s SUBNET`; None if it has no such condition."""
    with NftSocket() as kernel:
        # Only a rule with a verdict map has several results.
        decoded = Decoder(kernel, FAMILIES[family], table).decode(rule)[0]
    for condition in decoded.conditions:
        if condition.field is Field.SOURCE and condition.negated:
            for value in condition.values:
                if isinstance(value, range):  # a range of addresses, as integers
                    return subnet_of(value)
    return None


def _place(table: str, chain: str) -> bytes:
    """The netlink attributes that select a chain's rules."""
    return text(nfnetlink.TABLE, table) + text(nfnetlink.RULE_CHAIN, chain)


def _parsed(message: Message) -> Rule:
    return parse_rule(dict(attributes(message.body)))


def _rules(kernel: NftSocket, family: str, table: str, chain: str) -> list[Rule]:
    return list(map(_parsed, kernel.dump(GETRULE, FAMILIES[family], _place(table, chain))))


def _legacy(version: int, table: str, *arguments: str) -> str:
    try:
        return legacy_iptables.run_on_table(version, table, *arguments)
    except legacy_iptables.IptablesRefused as error:
        raise OSError(errno.EIO, str(error)) from error
