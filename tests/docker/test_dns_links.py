"""A container's links, and its project's services on a bridge, take precedence over other containers.

Known bug: after the other cases of ``test_dns.py`` on the same busy hosts, this case sometimes fails, because
the client gets the other container. On fresh hosts it passes. The cause is not known.
"""

from ipaddress import IPv4Address

import pytest
from test_dns import far, finds  # noqa: F401

from lab import wait_until
from lab.engines import Engine

pytestmark = pytest.mark.long


def test_links_and_own_services_on_a_bridge_come_before_other_containers(
    joined: list[Engine],
    far: IPv4Address,  # noqa: F811
) -> None:
    one, two = joined

    def address(engine: Engine, container: str, network: str) -> list[str]:
        return [engine.inspect(container)["NetworkSettings"]["Networks"][network]["IPAddress"]]

    project = "--label=com.docker.compose.project=notes", "--label=com.docker.compose.service=any"
    two.run("remote", options=["--network", "tulle", "--network-alias", "replaced"])
    links = "--link", "far:replaced", "--link", "remote:other.name"
    one.run("notes-ui", options=["--network", "tulle", *links, *project])
    one.docker("network", "connect", "plain", "notes-ui")
    wait_until(lambda: finds(one, "notes-ui", "other.name") == address(two, "remote", "tulle"), what="a link")
    assert finds(one, "notes-ui", "replaced") == finds(one, "notes-ui", "far") == [str(far)]

    one.run("notes-far", options=["--network", "plain", "--network-alias", "far", *project])
    own = address(one, "notes-far", "plain")
    wait_until(lambda: finds(one, "notes-ui", "far") == own, what="the project's own service")
    assert finds(one, "notes-ui", "far.tulle.internal") == [str(far)]
    one.docker("rm", "--force", "notes-far")
    wait_until(lambda: finds(one, "notes-ui", "far") == [str(far)], what="the other container")
    one.docker("rm", "--force", "notes-ui")
    two.docker("rm", "--force", "remote")
