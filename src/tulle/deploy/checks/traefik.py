"""Checks which Traefik labels 0.16 has rejected, and this release would pass on."""

from collections.abc import Iterator

from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.errors import UserError
from tulle.features.traefik.backend_labels import own_labels
from tulle.resources.traefik import parse_labels


def admitted_labels(host: RunningHost) -> Iterator[Finding]:
    """0.16 leaves a container out for one option that Traefik 3.7 lacks, and reports that.

    The Traefik that gets the site may run on any host, so its version is not known here.
    """
    reasons = [setting.reason for setting in host.report.unapplied if setting.subject == "Traefik"]
    for container in host.containers.values():
        if not any(
            reason.startswith(f"gets none of the labels of {container.shown}: ") for reason in reasons
        ):
            continue
        try:
            parse_labels(own_labels(container))
        except UserError:
            continue  # it stays left out
        yield Finding(
            f"Traefik would serve {container.shown}, which is left out now because of an unknown option;"
            " a Traefik before 3.8 may then refuse the changes of all sites",
            "remove the label that `tulle status` reports, and recreate the container; or upgrade each"
            " Traefik to 3.8, and accept this change",
        )
