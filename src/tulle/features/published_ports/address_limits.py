"""Tells other hosts this host's ``--published-addresses``, and reads theirs.

The option is in the host's record. Hosts with tulle 0.16 send and serve a request instead.
"""

from collections.abc import Callable, Iterable
from types import NoneType

from tulle.core.node.rpc import Rpc, Subject
from tulle.errors import UserError
from tulle.features.published_ports.port_status import OpenPorts
from tulle.mesh.peername import PeerName
from tulle.node.node import Node

PUBLISHED_ADDRESSES = Subject("ingress-addresses", NoneType, str)
MAX_ASKED = 8
"""Asking more hosts would miss fewer restrictions, but each start would cause more requests."""


class OwnLimits:
    """Call ``announce`` when ``awaits_limits`` has become false."""

    def __init__(
        self, rpc: Rpc, node: Node, open_ports: OpenPorts, awaits_limits: Callable[[], bool]
    ) -> None:
        self._node, self._awaits_limits = node, awaits_limits
        self._text = ",".join(map(str, open_ports.addresses))
        rpc.serve(PUBLISHED_ADDRESSES, self._respond)
        self.announce()

    def announce(self) -> None:
        if not self._awaits_limits():
            self._node.containers.set_published_addresses(self._text)

    async def _respond(self, _: None) -> str:
        if self._awaits_limits():
            raise UserError("this host has not learned the limits of its cluster yet", 503)
        return self._text


async def limits_of(peers: Iterable[PeerName], node: Node, rpc: Rpc) -> dict[PeerName, str]:
    """The option of these hosts, as text with commas. It lacks the hosts that do not know it or respond."""
    known, unknown = dict[PeerName, str](), list[PeerName]()
    for peer in peers:
        record, running = node.containers.host_record(peer), node.mesh.peers().get(peer)
        if record and running and record.uid == running.uid and record.published_addresses is not None:
            known[peer] = record.published_addresses
        else:  # 0.16, or a record from before its restart
            unknown.append(peer)
    responses = await rpc.call_each(unknown, PUBLISHED_ADDRESSES, None)
    return known | {peer: response for peer, response in responses.items() if isinstance(response, str)}
