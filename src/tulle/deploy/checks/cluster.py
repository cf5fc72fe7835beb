"""Checks whether this host would still start, forward as an egress gateway, and reserve its DNS names."""

from collections.abc import Iterator

from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.resources.egress import RouteFailure


def not_set_up(host: RunningHost) -> Iterator[Finding]:
    """Finds a host that 0.15 started without credentials, and on which no user has chosen a mode since."""
    if host.stored("daemon", "not-set-up") is not None:
        yield Finding(
            "the daemon would not start, because nobody has chosen between encryption and an"
            " unauthenticated cluster",
            "run `tulle cluster encrypt`, or `tulle set --unauthenticated` to let any machine join",
        )


def failing_gateways(host: RunningHost) -> Iterator[Finding]:
    """Finds the gateways whose health check fails on all hosts, or whose hosts have lost their route.

    0.16 still uses such a gateway, but this release drops its traffic.
    """
    for gateway in host.get("gateways")["gateways"]:
        active = gateway["through"]  # the healthiest host
        problem = gateway["problems"].get(active, "")
        if problem in RouteFailure or problem == f"{gateway['check']} does not answer ping":
            yield Finding(
                f"containers would no longer reach {gateway['subnet']} through {active}: {problem}",
                "repair the gateway, or repeat `tulle gateway add` with a `--check` address that responds",
            )


def unreserved_names(host: RunningHost) -> Iterator[Finding]:
    """Finds the services that have never run, and whose name another project has on a common network.

    This release learns a project's names from its containers' records, but 0.16 writes none before a start.
    """
    records = host.channel.all()
    for container in host.containers.values():
        project, service = container.labels.project, container.labels.service
        if container.has_run or not project:
            continue
        own = host.channel.of_project(project)
        if any(record.service == service for record in own):
            continue
        clients = (record for record in own if record.host != host.id)
        networks = {endpoint.network for record in clients for endpoint in record.endpoints}
        for other in records:
            if other.service == service and any(each.network in networks for each in other.endpoints):
                yield Finding(
                    f"{container.shown} has never run, so until this host is upgraded, the name {service}"
                    f" would mean {other.name} for {project} on upgraded hosts, even in allow rules",
                    "start it; or upgrade this host first, and accept this change",
                )
