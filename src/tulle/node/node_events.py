"""The events by which a node, which does no I/O, tells the daemon what to do or what has changed."""

import math
from collections.abc import Mapping

import msgspec

from tulle.datapath.multicast.pruning import GroupTables
from tulle.datapath.relay_tables import RelayTables
from tulle.datapath.sleeve.commands import SleeveCommand
from tulle.datapath.tables import ShortId, Tables
from tulle.datapath.wireguard import CorrectEndpoint, WireguardPeer
from tulle.events import Log
from tulle.ipam.allocator_events import Done, Failed
from tulle.mesh.mesh_events import CloseLink, Dial, IsClone, Resolve, Writable
from tulle.networks.host_advertisements import AddressBlock
from tulle.node.rpc_channel import RpcRequest


class Frame(msgspec.Struct, frozen=True):
    """Write this frame into the data path."""

    data: bytes


class RunSleeveCommand(msgspec.Struct, frozen=True):
    """Execute this command in the part of the sleeve that has the sockets and keys."""

    order: SleeveCommand


class UseTables(msgspec.Struct, frozen=True):
    """Forward frames by these tables, and accept tunnelled frames only from the addresses in them.

    ``moved`` maps the old to the new short id of each peer whose id has changed. The MAC addresses that were
    learned for the old id must be moved to the new id (``short_id_moves``).
    """

    tables: Tables
    moved: Mapping[ShortId, ShortId] = {}


class RefuseSenders(msgspec.Struct, frozen=True):
    """Accept no more tunnelled frames from these former addresses of revoked hosts."""

    addresses: frozenset[str]


class UseGroups(msgspec.Struct, frozen=True):
    """Prune the broadcast trees for multicast, so that only the members of a group get its frames."""

    tables: GroupTables


class UseWireguard(msgspec.Struct, frozen=True):
    """Configure these WireGuard peers. ``members``: the members' addresses inside the tunnel, which are the
    only addresses that WireGuard's peers may have.
    """

    peers: frozenset[WireguardPeer]
    members: frozenset[str]


class UseRelays(msgspec.Struct, frozen=True):
    """Configure the kernel relays: the paths that this host uses through them, and those that it relays."""

    tables: RelayTables


class ForgetPathMtus(msgspec.Struct, frozen=True):
    """Delete the path MTUs that the kernel has learned, because a path MTU has increased.

    The kernel would otherwise keep the old value for ten minutes (``DEFAULT_MTU_EXPIRES`` in Linux 6.12's
    net/ipv4/route.c).
    """


class HostsBack(msgspec.Struct, frozen=True):
    """Hosts are reachable again. Announce the container addresses again that have moved after ``since``, a
    monotonic time, because these hosts may have missed that.
    """

    since: float


class HostsChanged(msgspec.Struct, frozen=True):
    """Hosts may have connected, disconnected, restarted, changed their short ids, or been removed."""


class NetworksChanged(msgspec.Struct, frozen=True):
    """The isolated networks have changed."""


class ContainersChanged(msgspec.Struct, frozen=True):
    """The records of containers, or their claims on data and ports, have changed on any host."""

    claims: bool
    """Whether claims have changed."""
    projects: frozenset[str] = frozenset()
    """The projects whose containers have changed."""


class ServicesChanged(msgspec.Struct, frozen=True):
    """The containers that have DNS names, or the cluster-wide settings, may have changed."""


class NewPassword(msgspec.Struct, frozen=True):
    """The password for new hosts has changed."""


class AddressesGiven(msgspec.Struct, frozen=True):
    """The container addresses in use have changed in these blocks of the shared network."""

    blocks: Mapping[int, AddressBlock]  # by the first address of the block


class Fence(msgspec.Struct, frozen=True):
    """Cut the containers of this ephemeral host off from other hosts at this time of the monotonic clock."""

    deadline: float  # -inf: immediately

    @property
    def is_closed(self) -> bool:
        """Whether they are cut off already."""
        return self.deadline == -math.inf


NodeEvent = (
    Dial
    | Resolve
    | CloseLink
    | Writable  # the mesh has data to send on a connection
    | Done  # an IPAM request has succeeded
    | Failed  # an IPAM request has failed
    | Fence
    | Frame
    | AddressesGiven
    | ContainersChanged
    | NetworksChanged
    | NewPassword
    | ServicesChanged
    | RpcRequest
    | RefuseSenders
    | RunSleeveCommand
    | UseTables
    | UseGroups
    | UseWireguard
    | CorrectEndpoint
    | UseRelays
    | ForgetPathMtus
    | HostsBack
    | HostsChanged
    | IsClone  # another running machine has this host's peer ID
    | Log
)
