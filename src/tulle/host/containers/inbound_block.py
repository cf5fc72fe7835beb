"""Cuts a container off in both directions, on all its networks and at its ``ports``.

``features/claims`` does this to a second copy of a service whose data belongs to another host.

The nftables rules are in the container's network namespace. So they need neither eBPF nor the daemon, and
disappear with the container. They also reset open connections, so a worker takes no further job from its
queue. Two things stay open:

- Loopback, so that health checks pass and ``docker exec`` can export the data.
- The host's DNS server, which would otherwise be reported as unreachable.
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
_TCP_FLAGS = transport(13 * 8, 8)  # the offset and length in the TCP header, in bits
_IS_RESET = [match(meta("l4proto"), "tcp"), match(bits(_TCP_FLAGS, _RESET), _RESET)]
"""Matches the flag RST in the TCP header. The resets that the rules send must be able to leave."""


async def set_blocked(container: Container, is_blocked: bool) -> None:
    """Add or remove the rules. Raises OSError, and UserError as ``netns_lookup.inside`` does."""
    await netns_lookup.run_inside(container, _block if is_blocked else _unblock)


def _block() -> None:
    """Reject TCP and UDP if the kernel can, and otherwise drop them. SCTP is always dropped.

    Other protocols, such as ICMP, pass.
    """
    refusals = []
    if nft.can_reject():
        refusals.append([match(meta("l4proto"), "tcp"), {"reject": {"type": "tcp reset"}}])
        refusals.append([TCP_UDP, {"reject": {"type": "icmpx", "expr": "port-unreachable"}}])
    refusals.append([match(meta("l4proto"), any_of(["tcp", "udp", "sctp"])), DROP])
    is_udp, resolver = match(meta("l4proto"), "udp"), str(DEFAULT_RESOLVER)
    dns_query = [is_udp, match(field("ip", "daddr"), resolver), ACCEPT]
    dns_response = [is_udp, match(field("ip", "saddr"), resolver), IS_REPLY, ACCEPT]
    inbound = [[match(meta("iifname"), "lo"), ACCEPT], dns_response, *refusals]
    outbound = [[match(meta("oifname"), "lo"), ACCEPT], dns_query, [*_IS_RESET, ACCEPT], *refusals]
    chains = {_INPUT: inbound, _OUTPUT: outbound}
    listed = [(chain.name, "", rule) for chain, of_chain in chains.items() for rule in of_chain]
    nft.apply_here(nft.whole_table(TABLE, list(chains), listed))


def _unblock() -> None:
    if nft.exists(TABLE):
        nft.apply_here(nft.removal(TABLE))
