"""What the upgrade checks know about a host. Everything is read when a check first needs it."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from ipaddress import IPv4Interface, IPv4Network
from typing import Any

import msgspec

from tulle.core.containers import inventory
from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.host.firewall.foreign.foreign_rules import ForeignTable
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName, format_name, parse_name
from tulle.report.schema import ContainerReport, ProblemReport, Report
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import HostRecord
from tulle.runtimes.docker.client import DEFAULT_SOCKET, DockerClient


class RunningHost:
    """A host whose daemon runs the previous release. Reading raises UserError and OSError.

    ``get`` returns the JSON of a route of that daemon. ``records`` is its state file. ``variables`` is its
    environment. ``exec_start`` is the command line of its systemd unit; "" without a unit.
    """

    def __init__(
        self,
        get: Callable[[str], Any],
        records: Sequence[Record],
        variables: Mapping[str, str],
        exec_start: str,
    ) -> None:
        self.get, self.records, self.variables, self.exec_start = get, records, variables, exec_start
        self.bridge = (self.stored("daemon", "bridge") or b"tulle").decode()

    @cached_property
    def report(self) -> Report:
        return msgspec.convert(self.get("report"), Report)

    @cached_property
    def id(self) -> PeerName:
        return parse_name(self.report.router.name)

    @cached_property
    def ephemeral(self) -> set[PeerName]:
        """The ephemeral hosts of the cluster."""
        return {parse_name(row.name) for row in self.report.hosts if row.role == "ephemeral"}

    def name_of(self, peer: PeerName) -> str:
        """A host's name, or else its peer ID."""
        peer_id = format_name(peer)
        return next((row.nick_name for row in self.report.hosts if row.name == peer_id), "") or peer_id

    def problems(self, code: str) -> list[ProblemReport]:
        """The daemon's problems with a code, which this release may no longer have."""
        return [problem for problem in self.report.problems if problem.code == code]

    def stored(self, kind: str, key: str) -> bytes | None:
        return self._values.get((kind, key))

    @cached_property
    def _values(self) -> dict[tuple[str, str], bytes]:
        return {(kind, key): value for kind, key, value in self.records}

    @cached_property
    def containers(self) -> dict[str, ContainerInfo]:
        """The containers that the daemon has stored, by ID. They include stopped containers."""
        stored = (record for record in self.records if record.kind == inventory.KIND)
        return {key: msgspec.json.decode(value, type=ContainerInfo) for _, key, value in stored}

    @cached_property
    def channel(self) -> ContainersChannel:
        """The stored claims and container records of all hosts. The records can be a few seconds old."""
        return ContainersChannel(HostRecord(host=self.id), self.records)

    def docker(self) -> DockerClient:
        """A new client for the daemon's Docker Engine, which the caller must close."""
        return DockerClient((self.stored("docker", "socket") or b"").decode() or DEFAULT_SOCKET)

    @cached_property
    def attached(self) -> dict[str, ContainerReport]:
        """The containers that are connected now, by their ID in their engine."""
        return {row.engine_id or row.container: row for row in self.report.containers}

    @property
    def networks(self) -> set[IPv4Network]:
        """The subnets in which containers, or the host itself, have an address here."""
        return {IPv4Interface(address).network for row in self.report.containers for address in row.addresses}

    @cached_property
    def firewalls(self) -> Sequence[ForeignTable]:
        """The tables of the host's own firewalls."""
        firewalls = OtherFirewalls(self.bridge)
        firewalls.read()
        if not firewalls.is_current:
            raise UserError("another process has locked the iptables rules; try again")
        return firewalls.tables
