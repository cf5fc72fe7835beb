"""Checks whether this host would still start, and whether its egress gateways would still forward."""

from collections.abc import Iterator

from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost


def not_set_up(host: RunningHost) -> Iterator[Finding]:
    """0.15 has started without credentials. The daemon removes its marker once a user has chosen."""
    if host.stored("daemon", "not-set-up") is not None:
        yield Finding(
            "the daemon would not start, because nobody has chosen between encryption and an"
            " unauthenticated cluster",
            "run `tulle cluster encrypt`, or `tulle set --unauthenticated` to let any machine join",
        )


def failing_gateways(host: RunningHost) -> Iterator[Finding]:
    """0.16 uses a gateway even if the health check fails on all its hosts."""
    for gateway in host.get("gateways")["gateways"]:
        check, problems = gateway["check"], gateway["problems"]
        if check and gateway["through"] and all(problems.get(name) for name in gateway["hosts"]):
            yield Finding(
                f"containers would no longer reach {gateway['subnet']}, because the check of {check} fails on"
                " all hosts of its gateway",
                "repair the gateway, or repeat `tulle gateway add` with a `--check` address that responds",
            )
