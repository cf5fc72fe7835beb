"""What a new daemon does for the host ports of running containers."""

from ipaddress import IPv4Interface
from unittest.mock import Mock

from tulle.core.containers.port_mappings import PortMappings
from tulle.core.requests import Published
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.veth import VethConfig
from tulle.host.firewall.tables import OwnTables
from tulle.networks.endpoints import PODMAN, Container, Endpoint
from tulle.networks.network import SHARED
from tulle.networks.port_ranges import PortRange


async def test_replies_of_ports_that_were_taken_over_bypass_the_containers_vpn() -> None:
    """The new daemon makes all other packets follow the container's own default route."""
    container, address = Container("netns:web", "", "netns:web"), IPv4Interface("10.32.0.1/12")
    web = Endpoint(container, SHARED, (address,), "", "eth0", "tl1", 7, PODMAN)
    real = Veths(VethConfig("tulle", "tulle0"))
    real.endpoints.put(web)
    veths = Mock(wraps=real, endpoints=real.endpoints, exempt_replies=Mock())
    await PortMappings(veths, OwnTables()).take_over({web.veth: [Published(80, 8080)]})
    veths.exempt_replies.assert_called_once_with(web, (PortRange("tcp", 80, 80),))
