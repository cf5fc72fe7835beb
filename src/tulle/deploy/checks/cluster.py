"""Checks whether this host would still start, forward as an egress gateway, and run its services."""

from collections.abc import Iterator

from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.resources.egress import RouteFailure
from tulle.resources.labels import REPLICATED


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


def copies_on_ephemeral_host(host: RunningHost) -> Iterator[Finding]:
    """Finds the containers on an ephemeral host whose data another host has claimed. 0.16 lets them run."""
    if not any(row.role == "ephemeral" and row.name == host.report.router.name for row in host.report.hosts):
        return
    owners = {
        (claim["project"], claim["service"].partition(" ")[0]): claim["host"]
        for claim in host.get("claims")["claims"]
        if claim["kind"] == "data"
    }
    for container in host.containers.values():
        labels = container.labels
        owner = owners.get((labels.project, labels.service))
        if owner and container.id in host.attached and not labels.is_on(REPLICATED):
            yield Finding(
                f"{container.shown} would be cut off, because the data of its service is on {owner}",
                f"remove it here, or add the label {REPLICATED}=true if each host has its own data",
            )
