"""Finds out whether the machine of a lost peer still responds, by connecting to the peer's TCP port.

``host rm`` uses this before it takes over the peer's addresses.

The result never proves that the peer's containers are gone: the machine may be disconnected, a firewall may
respond for it, and containers continue without their daemon. Nor does it prove that the peer is there:
another machine may have its address.
"""

import asyncio
import contextlib
from enum import Enum, auto

from tulle.kubernetes_remedies import DELETE_NODE
from tulle.mesh.mesh_events import Address
from tulle.mesh.peer_addresses import format_address

TIMEOUT = 3.0
"""Seconds to wait for a response."""


class PortState(Enum):
    """The result of a probe: the port accepts connections, refuses them, or times out."""

    OPEN = auto()
    CLOSED = auto()
    SILENT = auto()


async def probe(address: Address) -> PortState:
    try:
        async with asyncio.timeout(TIMEOUT):
            _, writer = await asyncio.open_connection(*address)
    except ConnectionRefusedError:
        return PortState.CLOSED
    except OSError:
        return PortState.SILENT
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return PortState.OPEN


def describe_probe(address: Address | None, state: PortState) -> str:
    """The result as a sentence; ``address`` None: the address of the peer is unknown."""
    if address is None:
        return "Its last address is not known."
    where = format_address(address)
    on_node = f"For a Kubernetes node, use {DELETE_NODE}."
    match state:
        case PortState.OPEN:
            leave = "Only if `tulle status -v` there shows this ID, run `tulle cluster leave` there instead."
            return f"A process listens at {where}, but has not connected with this peer ID. {leave} {on_node}"
        case PortState.CLOSED:
            leave = "If it is still that host, run `tulle up` and then `tulle cluster leave` there instead."
            return f"A machine answers at {where}, but no daemon. {leave} {on_node}"
        case PortState.SILENT:
            return f"Nothing answers at {where}."
