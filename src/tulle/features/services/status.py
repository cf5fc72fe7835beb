"""Reports the services that run nowhere while their project runs, and those that were started twice.

A failed or missing container is reported by its own host. The services of an unreachable host are reported by
all other hosts. A finished job and a service that a user has stopped are not problems.

A *replica* is a container that has run for a service. Other hosts' replicas come from their gossiped records,
so on a failed host, ``runs`` is the last known state. A data claim says which host has a service's data.
"""

from collections.abc import Iterable, Iterator

from tulle.control_characters import shell_word
from tulle.core.containers.inventory import ContainerInfo
from tulle.features.services.directory import Directory
from tulle.mesh.peername import PeerName, format_name
from tulle.problems import Code, Problem
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.placement import Placement, Rule
from tulle.resources.containers.record import ClaimKind
from tulle.resources.containers.replicas import Replica, recorded
from tulle.resources.labels import HOSTS
from tulle.text import some_of


class SingleServices:
    """The services that ``project up`` has started here because no other host seemed to have them.

    Two hosts can both decide that, in a partition or at a project's very first start. The service then runs
    twice by accident. To tell that from replicas that a user has started on purpose, the containers of these
    services have ``is_single`` in their records.
    """

    def __init__(self, directory: Directory, channel: ContainersChannel) -> None:
        self._directory, self._channel = directory, channel
        own = channel.of_host(directory.me)
        self._services = {(record.project, record.service) for record in own if record.is_single}

    def placed(self, project: str, placements: Iterable[Placement]) -> None:
        """Note where ``project up`` has put each service.

        NEW means that no host had the service, and STAYS that it remains on the hosts that have it. Under the
        other rules, its data or a user decides where it runs.
        """
        for placement in placements:
            if placement.rule is Rule.NEW and placement.is_here:
                self._services.add((project, placement.service))
            elif placement.rule is not Rule.STAYS:
                self._services.discard((project, placement.service))

    def includes(self, container: ContainerInfo) -> bool:
        """Whether a container gets ``is_single``. It does not if its label lists the hosts to run on."""
        labels = container.labels
        return (labels.project, labels.service) in self._services and HOSTS not in labels.own

    def container_removed(self, container: ContainerInfo) -> None:
        """Forget a service with its last container. An update does not cause that, because Compose creates
        the new container before it removes the old one."""
        project, service = key = container.labels.project, container.labels.service
        if key in self._services and all(
            each.labels.service != service for each in self._directory.containers(project)
        ):
            self._services.discard(key)

    def problems(self) -> Iterator[Problem]:
        for project, service in sorted(self._services):
            records = (each for each in self._channel.of_project(project) if each.service == service)
            # A second copy is ignored: another host has its data, so it has no DNS names or published ports.
            hosts = {
                each.host for each in records if each.is_single and each.runs and not each.is_second_copy
            }
            if len(hosts) > 1 and self._directory.me in hosts:
                names = some_of(sorted(self._directory.host(host).name for host in hosts))
                yield Problem(
                    Code.SERVICE_DUPLICATED,
                    f"the service {service} of {project} was started on {names}, which did not know of each"
                    " other",
                    f"remove it on all hosts but one with `docker compose rm -sf {shell_word(service)}`,"
                    f" or list its hosts in the label {HOSTS}",
                    topic=f"{project} {service}",
                )


class ServiceStatus:
    """Finds the services that run nowhere although another service of their project runs."""

    def __init__(self, directory: Directory, channel: ContainersChannel) -> None:
        self._directory, self._channel, self._me = directory, channel, directory.me

    def last_running(self, host: PeerName) -> list[str]:
        """The services that ran on a host when it last gossiped, as "db of shop"."""
        replicas = recorded(self._channel.of_host(host))
        return sorted({f"{replica.service} of {replica.project}" for replica in replicas if replica.runs})

    def problems(self) -> Iterator[Problem]:
        directory = self._directory
        failed = {host.id for host in directory.hosts() if host.has_failed}
        local = directory.local()
        # The projects to check have a failed container here, data here, or a container on a failed host.
        projects = {replica.project for replica in local if replica.has_failed}
        projects |= {
            claim.project for claim in self._channel.claims(ClaimKind.DATA) if claim.host == self._me
        }
        projects |= {record.project for host in failed for record in self._channel.of_host(host)}
        for project in sorted(projects - {""}):
            others = [each for each in recorded(self._channel.of_project(project)) if each.host != self._me]
            replicas = [*others, *(replica for replica in local if replica.project == project)]
            if running := {each.service for each in replicas if each.runs and each.host not in failed}:
                down = [each for each in replicas if each.service not in running]
                yield from self._of_project(project, down, running)

    def _of_project(self, project: str, down: list[Replica], running: set[str]) -> Iterator[Problem]:
        """``running``: the services that run on a reachable host. ``down``: the other services' replicas."""
        for service in sorted({replica.service for replica in down}):
            replicas = [replica for replica in down if replica.service == service]
            if failed_hosts := {replica.host for replica in replicas if replica.runs}:
                names = some_of(sorted(self._directory.host(host).name for host in failed_hosts))
                command = f"tulle project up {shell_word(service)}"
                remedy = f"bring {names} back, or start it on another host with `{command}`"
                if self._directory.owners(project).of_service(service):  # it has a data claim
                    remedy = f"bring {names} back, which has its data"
                facts = f"its host {names} is unreachable"
                yield _problem(project, service, facts, remedy, tuple(map(format_name, sorted(failed_hosts))))
            elif crashed := [replica.name for replica in replicas if replica.has_failed]:
                facts = f"its container {crashed[0]} has exited with an error"
                yield _problem(
                    project,
                    service,
                    facts,
                    f"read `docker logs {shell_word(crashed[0])}`, and start it again",
                )
        claims = self._directory.data_claims(project)
        data_here = {claim.service for claim in claims if claim.host == self._me and not claim.is_job}
        stopped_here = {replica.service for replica in down if replica.host == self._me}
        if missing := data_here - running - stopped_here:
            # A container that was created but has never run is not a replica, but is not missing either.
            missing -= {container.labels.service for container in self._directory.containers(project)}
            for service in sorted(missing):
                remedy = (
                    "run `tulle project up` in the project's directory; or, if the service is no longer"
                    f" needed, `tulle project release {shell_word(project)} {shell_word(service)}`"
                )
                yield _problem(project, service, "this host has its data, but no container", remedy)


def _problem(project: str, service: str, reason: str, remedy: str, hosts: tuple[str, ...] = ()) -> Problem:
    facts = f"the service {service} of {project} runs nowhere: {reason}"
    return Problem(Code.SERVICE_DOWN, facts, remedy, hosts, topic=f"{project} {service}")
