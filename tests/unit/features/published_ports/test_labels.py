"""How the label ``tulle.publish`` is read."""

from ipaddress import IPv4Interface

import pytest

from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.published_ports.desired_backend import DesiredBackend, desired_backend
from tulle.features.published_ports.port_status import OpenPorts
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import SHARED
from tulle.resources.labels import Labels
from tulle.resources.port_claims import claim_name

pytestmark = pytest.mark.gate

ENDPOINT = Endpoint(Container("web", "", ""), SHARED, (IPv4Interface("10.32.0.2/12"),), "", "", "veth", 1)


def backend(label: str) -> DesiredBackend:
    labels = Labels(own={"tulle.publish": label})
    web = ContainerInfo(id="web", runtime=Runtime.DOCKER, name="web", labels=labels)
    return desired_backend(web, [ENDPOINT], OpenPorts([range(1, 65536)], []))


@pytest.mark.parametrize("label", ["127.0.0.1:8080,8443", "[2001:db8::7]:80 8443:443", "80,10.0.0.1:81,8443"])
def test_a_bare_port_after_an_address_publishes_nothing(label: str) -> None:
    refused = backend(label)
    assert not refused.requests
    assert "port 8443/tcp has no address" in str(refused.unapplied[0])


@pytest.mark.parametrize(
    "label",
    [
        "8443, 127.0.0.1:8080:80",
        '"8443, 127.0.0.1:8080:80"',
        "8443  # site\n# 9000\n127.0.0.1:8080:80 #admin\n",
    ],
)
def test_quotation_marks_and_comments_are_ignored(label: str) -> None:
    found = backend(label)
    assert (list(map(claim_name, found.requests)), found.unapplied) == (
        ["_8443-8443._tcp.web", "_at-7f000001._8080-80._tcp.web"],
        (),
    )
