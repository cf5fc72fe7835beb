"""Cuts a container off in both directions, on all its networks and at its ``ports``.

The rules are in the container's network namespace. So they need neither eBPF nor the daemon, and end with the
container. They also reset open connections, so a worker takes no further job from its queue. Loopback
continues to work, so that health checks pass and ``docker exec`` can export the data. So does the host's DNS
server, which would otherwise be reported as unreachable.
"""

from tulle.host.containers import netns_lookup
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    IS_REPLY,
    TCP_UDP,
    any_of,
    bits,
    field,
    match,
    meta,
    transport,
)
from tulle.networks.endpoints import Container

TABLE = "tulle-second-copy"
_INPUT, _OUTPUT = nft.Chain("input", "input"), nft.Chain("output", "output")
_RESET = 0x04
_IS_RESET = [match(meta("l4proto"), "tcp"), match(bits(transport(13 * 8, 8), _RESET), _RESET)]
"""The flag RST in the TCP header."""


async def set_blocked(container: Container, is_blocked: bool) -> None:
    """Raises OSError, and UserError as ``netns_lookup.inside``."""
    await netns_lookup.run_inside(container, _block if is_blocked else _unblock)


def _block() -> None:
    rules = []
    if nft.can_reject():
        rules.append([match(meta("l4proto"), "tcp"), {"reject": {"type": "tcp reset"}}])
        rules.append([TCP_UDP, {"reject": {"type": "icmpx", "expr": "port-unreachable"}}])
    rules.append([match(meta("l4proto"), any_of(["tcp", "udp", "sctp"])), DROP])
    is_udp, resolver = match(meta("l4proto"), "udp"), str(DEFAULT_RESOLVER)
    dns_query = [is_udp, match(field("ip", "daddr"), resolver), ACCEPT]
    dns_response = [is_udp, match(field("ip", "saddr"), resolver), IS_REPLY, ACCEPT]
    inbound = [[match(meta("iifname"), "lo"), ACCEPT], dns_response, *rules]
    outbound = [[match(meta("oifname"), "lo"), ACCEPT], dns_query, [*_IS_RESET, ACCEPT], *rules]
    chains = {_INPUT: inbound, _OUTPUT: outbound}
    listed = [(chain.name, "", rule) for chain, of_chain in chains.items() for rule in of_chain]
    nft.apply_here(nft.whole_table(TABLE, list(chains), listed))


def _unblock() -> None:
    if nft.exists(TABLE):
        nft.apply_here(nft.removal(TABLE))
