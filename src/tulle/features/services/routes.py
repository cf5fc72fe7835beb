"""The HTTP routes of ``tulle project ls``, ``up`` and ``move``."""

import asyncio
from collections.abc import Callable

from aiohttp import web
from msgspec import structs

from tulle.api.responses import as_json, read_body
from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.errors import UserError
from tulle.features.services.compose_model import existing_service, planned_container, planned_service
from tulle.features.services.directory import Directory
from tulle.features.services.status import SingleServices
from tulle.mesh.peername import format_name
from tulle.resources.containers.compose_spec import Group, Member, MountedData, PlacementBody
from tulle.resources.containers.observations import Mount
from tulle.resources.containers.placement import Cluster, Service, groups, place


class ServiceRoutes:
    """``port_refusal`` returns why a container must not start because of its published ports, or ""."""

    def __init__(
        self,
        directory: Directory,
        inventory: Inventory,
        singles: SingleServices,
        port_refusal: Callable[[ContainerInfo], str],
    ) -> None:
        self._directory, self._inventory, self._singles = directory, inventory, singles
        self._port_refusal = port_refusal

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/services", self.list_services),
            web.post("/services/placement", self.placement),
            web.get("/services/group", self.group),
        ]

    async def list_services(self, request: web.Request) -> web.Response:
        return as_json({"services": await self._directory.all_rows()})

    async def placement(self, request: web.Request) -> web.Response:
        """For ``project up``: where each service of a Compose file belongs."""
        body, directory = await read_body(request, PlacementBody), self._directory
        self._require(body.project)
        services = await self._planned_services(body)
        replicas = await directory.replicas(body.project)
        cluster = Cluster(
            me=directory.me,
            project=body.project,
            hosts=directory.hosts(),
            owners=directory.owners(body.project),
            replicas=replicas,
        )
        plan = place(services, cluster, set(body.named))
        if not body.preview:  # remember the new services, so that `status` reports if another host starts one
            self._singles.placed(body.project, plan.services)
        return as_json(plan)

    async def _planned_services(self, body: PlacementBody) -> list[Service]:
        """The services as the Compose file defines them, each with the refusal of its ports, if any."""
        services = await asyncio.to_thread(lambda: [planned_service(spec, body) for spec in body.services])
        return [
            structs.replace(service, port_refusal=self._port_refusal(planned_container(spec, body)))
            for service, spec in zip(services, body.services, strict=True)
        ]

    async def group(self, request: web.Request) -> web.Response:
        """For ``project move``: this host's containers that must move together with a service."""
        project, service = request.query.get("project", ""), request.query.get("service", "")
        self._require(project)
        directory, me = self._directory, self._directory.host(self._directory.me)
        containers = directory.containers(project)
        if not all(container.is_described for container in containers):
            raise UserError(f"Docker has not described all containers of {project[:80]} yet; try again", 503)
        services = {container.id: existing_service(container, self._inventory) for container in containers}
        # Each group has the names of services that must run on the same host. ``services`` has an entry for
        # each container, so the replicas of one service may be in different groups.
        all_groups = [{member.name for member in group} for group in groups(list(services.values()))]
        moving = set[str]().union(*(group for group in all_groups if service in group))
        owners = directory.owners(project)

        def mounted(mount: Mount) -> MountedData:
            is_foreign = any(claim.host != me.id for claim in owners.of_volume(mount.volume))
            return MountedData.of(mount.volume, mount.source, mount.access, is_foreign)

        members = [
            Member(ident, one.name, list(map(mounted, one.mounts)), one.is_replicated)
            for ident, one in services.items()
            if one.name in moving
        ]
        group = Group(
            peer=format_name(me.id),
            host=me.name,
            is_ephemeral=me.is_ephemeral,
            connected=[format_name(host.id) for host in directory.hosts() if host.connected],
            members=sorted(members, key=lambda member: member.service),
            owners={  # reversed, so that each service's claim with the highest rank is written last
                claim.service: format_name(claim.host) for claim in reversed(directory.data_claims(project))
            },
        )
        return as_json(group)

    def _require(self, project: str) -> None:
        """Raise UserError unless a project is specified, and all engines have listed their containers."""
        if not project:
            raise UserError("specify a project")
        if self._inventory.unlisted:
            raise UserError("the container engine has not listed its containers to tulle yet; try again", 503)
