"""The nftables rules that keep a published port closed to the clients that the host's own firewall refuses.

``foreign.port_rules`` finds these clients, for example from `ufw deny 8080`. The rules here are part of the
table of ``published_ports``, and only skip its DNAT. A refused client then arrives at the input chains, which
drop, reject and log it as the administrator wrote. The host's own processes and tulle's containers are not
checked.
"""

from collections.abc import Iterator, Sequence

from tulle.host.firewall.foreign.port_rules import ADDRESS_TYPES, ALL_ADDRESSES, ANY_INTERFACE, Restriction
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT, RETURN, Expression, field, jump, match, meta

CHAIN = nft.Chain("restricted")


def rules(restrictions: Sequence[Restriction], bridge: str) -> list[nft.Rule]:
    """The rules of ``CHAIN``, and the jump to it, which must precede the DNAT in the chain "prerouting"."""
    if not restrictions:
        return []
    entry = "prerouting", "", [match(meta("iifname"), bridge, "!="), jump(CHAIN.name)]
    return [entry, *((CHAIN.name, "", rule) for each in restrictions for rule in _rules_of(each))]


def _rules_of(restriction: Restriction) -> Iterator[list[Expression]]:
    """Admitted clients return to the base chain, which goes on to the DNAT. All others skip the DNAT."""
    version, (protocol, first, last) = restriction.version, restriction.ports

    def has_address(name: str, span: range) -> list[Expression]:
        bounds = [str(ADDRESS_TYPES[version](number)) for number in (span[0], span[-1])]
        where = field("ip" if version == 4 else "ip6", name)
        return [] if span == ALL_ADDRESSES[version] else [match(where, {"range": bounds})]

    for interface, destinations, sources in restriction.admitted:
        arriving = [
            match(meta("nfproto"), f"ipv{version}"),
            match(field(protocol, "dport"), {"range": [first, last]}),
            *([] if interface == ANY_INTERFACE else [match(meta("iifname"), interface)]),
            *has_address("daddr", destinations),
        ]
        yield from ([*arriving, *has_address("saddr", span), RETURN] for span in sources)
        yield [*arriving, ACCEPT]  # ends the base chain, without DNAT
