"""Checks which Traefik labels 0.16 has rejected, and this release would pass on."""

import re
from collections.abc import Iterator, Mapping

from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.errors import UserError
from tulle.features.traefik.backend_labels import own_labels
from tulle.resources.traefik import parse_labels

_NEW_IN_3_8 = re.compile(
    r"traefik\.http\.(routers\.[^.]+\.respondingtimeouts\."
    r"|middlewares\.[^.]+\.(tap\.|buffering\.disable|passtlsclientcert\.passcertificate))",
    re.IGNORECASE,
)
"""The labels that ``resources/traefik_options.py`` has learned since 0.16."""


def admitted_labels(host: RunningHost) -> Iterator[Finding]:
    """0.16 withholds a container's site from Traefik if a label has an option that Traefik 3.7 lacks.

    The Traefik that gets the site may run on any host, so its version is not known here.
    """
    if not host.report.unapplied:  # 0.16 reports each site that it withholds, if any Traefik uses tulle
        return
    for container in host.containers.values():
        if container.id in host.attached and _passes_on_new_option(own_labels(container)):
            yield Finding(
                f"Traefik would serve {container.shown}, which is left out now because of an unknown option;"
                " a Traefik before 3.8 may then refuse the changes of all sites",
                "remove the label that `tulle status` reports, and recreate the container; or upgrade each"
                " Traefik to 3.8, and accept this change",
            )


def _passes_on_new_option(labels: Mapping[str, str]) -> bool:
    try:
        return any(map(_NEW_IN_3_8.match, labels)) and bool(parse_labels(labels))
    except UserError:  # another label is wrong, so this release withholds the site too
        return False
