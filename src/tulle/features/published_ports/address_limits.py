"""Tells other hosts this host's ``--published-addresses``, and reads theirs.

The option limits the host addresses at which published ports open. A new host inherits it from its cluster,
and the module ``unrestricted_host`` warns about a host that lacks it. Each host gossips the option in its
``HostRecord``, as subnets separated by commas; "" means no limit. Hosts with tulle 0.16 send and serve an RPC
request instead.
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
"""How many hosts the callers of ``limits_of`` pass to it. More would miss fewer restrictions, but each start
would cause more requests."""


class OwnLimits:
    """Announces this host's option, except while ``awaits_limits``: a new host may not have inherited the
    option yet. Call ``announce`` when it has."""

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
    """The option of each of these hosts, as text with commas. A host is left out if it does not respond, or
    has not inherited its option yet."""
    known, unknown = dict[PeerName, str](), list[PeerName]()
    for peer in peers:
        record, running = node.containers.host_record(peer), node.mesh.peers().get(peer)
        if record and running and record.uid == running.uid and record.published_addresses is not None:
            known[peer] = record.published_addresses
        else:  # it runs 0.16 or has not inherited the option, or the record is from an earlier run (UID)
            unknown.append(peer)
    responses = await rpc.call_each(unknown, PUBLISHED_ADDRESSES, None)
    return known | {peer: response for peer, response in responses.items() if isinstance(response, str)}
