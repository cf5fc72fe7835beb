"""Collects the hosts, containers and claims of Compose services, for the placement, ``project ls`` and
status.

A *replica* is a container that has run for a service. Gossip lacks some replicas, such as sidecars and short
jobs, so commands also ask the connected hosts by RPC.
"""

from collections.abc import Iterable

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.core import Core
from tulle.core.node.rpc import Subject
from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.node.hosts import Role
from tulle.resources.containers.claims import volumes_of
from tulle.resources.containers.data_owners import DataOwners
from tulle.resources.containers.record import Claim, ClaimKind
from tulle.resources.containers.replicas import Host, Replica, ServiceRow, recorded, service_rows

SUBJECT = Subject("replicas", str, list[Replica])
"""The request is the name of a project, or "" for all."""


class Directory:
    """This host's view of the services in the cluster. It also serves the other hosts' requests."""

    def __init__(self, core: Core) -> None:
        self._inventory, self._rpc, self._node = core.inventory, core.rpc, core.runner.node
        self._channel, self.me = self._node.containers, self._node.hosts.me
        core.rpc.serve(SUBJECT, self._respond)

    def host(self, peer: PeerName) -> Host:
        known, record = self._node.hosts[peer], self._channel.host_record(peer)
        return Host(
            id=peer,
            name=known.name or (record.name if record is not None else "") or known.display_name,
            connected=known.connected,
            has_failed=peer != self.me and not known.state.is_reachable,
            is_ephemeral=known.role is Role.EPHEMERAL,
        )

    def hosts(self) -> list[Host]:
        """The hosts that gossip their containers, including this host and unreachable ones."""
        return list(map(self.host, self._channel.peers))

    def owners(self, project: str) -> DataOwners:
        return DataOwners(self._channel.project_claims(project), self._channel.peers)

    def data_claims(self, project: str) -> list[Claim]:
        """The claims on volumes that are in effect (``standing``), the highest rank first."""
        return [claim for claim in self.owners(project).standing if volumes_of(claim)]

    def containers(self, project: str = "") -> list[ContainerInfo]:
        """This host's containers of a project's services, or of all projects, even if they never started."""
        return [
            container
            for container in self._inventory
            if container.labels.project and project in ("", container.labels.project)
            if not container.labels.one_off
        ]

    def local(self, project: str = "") -> list[Replica]:
        """This host's replicas of one project, or of all projects."""
        return [
            Replica(
                host=self.me,
                id=container.id,
                name=container.name,
                project=container.labels.project,
                service=container.labels.service,
                image=container.image,
                runs=container.runs,
                is_ready=container.runs and container.ready and not self._is_second_copy(container),
                has_failed=container.has_failed,
                # ``data`` is None while it is unknown, which is treated as having data.
                has_data=container.data != () or container.is_data_store,
            )
            for container in self.containers(project)
            if container.has_run
        ]

    def _is_second_copy(self, container: ContainerInfo) -> bool:
        """Whether another host has the data of its service, so that it has no DNS names and no ports here.

        For a container that shares another container's network namespace, that container's record decides.
        """
        owner = self._inventory.network_owner(container) or container
        record = self._channel.get(self.me, owner.id)
        return record is not None and record.is_second_copy

    async def _respond(self, project: str) -> list[Replica]:
        if self._inventory.unlisted:
            raise UserError("the container engine has not listed its containers yet; try again", 503)
        return self.local(project)

    async def replicas(self, project: str = "") -> list[Replica]:
        """The replicas of one project or of all projects, on all hosts.

        Each host that has the project is asked. Gossip stands in for the hosts that do not respond.

        A host has a project if it gossips a replica or a claim on data for it. A project with the same name
        that uses only bridges on some host is another project, so that host's replicas of it are ignored.
        This host's own replicas count for ``project``, and for every project that any host has.
        """
        records = self._channel.of_project(project) if project else self._channel.all()
        gossiped = recorded(records)
        claims = self._channel.claims(ClaimKind.DATA, project or None)
        host_projects = {(replica.host, replica.project) for replica in gossiped}
        host_projects |= {(claim.host, claim.project) for claim in claims}
        projects = {project, *(name for _, name in host_projects)}
        host_projects |= {(self.me, name) for name in projects}
        asked = {host for host, _ in host_projects if self._node.hosts.is_connected(host)}
        results = await self._rpc.call_each(asked, SUBJECT, project)  # by host: its replicas, or an error
        responses = {host: result for host, result in results.items() if isinstance(result, list)}
        found = [replica for replica in gossiped if replica.host not in responses]
        for host, response in responses.items():
            found += [
                structs.replace(each, host=host) for each in response if (host, each.project) in host_projects
            ]
        return [replica for replica in found if replica.host in self._channel.peers]  # as in ``hosts``

    def rows(self, replicas: list[Replica], projects: Iterable[str]) -> list[ServiceRow]:
        """The rows of ``project ls`` for these replicas, and for the claims of these projects."""
        claims, lost = list[Claim](), dict[PeerName, Host]()
        for project in projects:
            claims += self.data_claims(project)
            for claim, name in self.owners(project).lost.items():  # the claims of hosts that have left
                lost[claim.host] = Host(id=claim.host, name=name, connected=False, has_failed=True)
        peers = {replica.host for replica in replicas} | {claim.host for claim in claims}
        return service_rows(replicas, claims, {peer: self.host(peer) for peer in peers} | lost)

    async def all_rows(self) -> list[ServiceRow]:
        claims = (*self._channel.claims(ClaimKind.DATA), *self._channel.claims(ClaimKind.LOST))
        return self.rows(await self.replicas(), {claim.project for claim in claims})
