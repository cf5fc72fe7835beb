"""What the links of the mesh show about an InternalIP."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tulle.features.kubernetes.underlay import Found, Underlay
from tulle.mesh.peername import PeerName

NODE, OTHER = PeerName(2), PeerName(3)


@pytest.mark.parametrize(
    ("ip", "peer", "translated", "expected"),
    [
        ("192.168.1.20", NODE, False, Found.NODE_IN_SITE),
        ("192.168.1.20", NODE, True, Found.NODE_ELSEWHERE),
        ("203.0.113.1", NODE, False, Found.NODE_ELSEWHERE),
        ("203.0.113.1", OTHER, False, Found.OTHER_MACHINE),
    ],
)
async def test_a_link_at_the_address(ip: str, peer: PeerName, translated: bool, expected: Found) -> None:
    mesh = Mock(links=lambda: [SimpleNamespace(peer=peer, remote=(ip, 6783), translated=translated)])
    (finding,) = (await Underlay(mesh).survey({IPv4Address(ip): NODE}, set(), repeats=True)).values()
    assert finding.kind is expected
