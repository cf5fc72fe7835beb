"""What may bypass an internet gateway, and what may not. These tests send no packets."""

import re
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from tulle.errors import UserError
from tulle.features.gateways.feature import Gateways
from tulle.networks.overlaps import OverlapState
from tulle.resources.channel import Gateway, SettingsChannel

ROOT = Path(__file__).parents[4]


@pytest.mark.parametrize(
    ("has_ebpf", "subnet", "pod", "starts"),
    [
        (False, "::/0", "", False),
        (True, "::/0", "", True),
        (False, "192.168.8.0/24", "", True),
        (False, "::/0", "default/web", True),
    ],
)
async def test_a_cni_container_starts_only_if_it_cannot_bypass_the_internet_gateway(
    has_ebpf: bool, subnet: str, pod: str, starts: bool
) -> None:
    core, proceed = Mock(), AsyncMock()
    core.kernel.path.in_kernel = has_ebpf
    core.runner.node.settings = SettingsChannel()
    core.runner.node.settings.add(bytes(8), Gateway(subnet, (2,), "", ""))
    connecting = Gateways(core, OverlapState(), None).around_connect(Mock(pod=pod, attachment="ab"), proceed)
    if starts:
        assert await connecting is proceed.return_value
    else:
        with pytest.raises(UserError, match="would bypass the internet gateway"):
            await connecting
        proceed.assert_not_called()


def test_the_kernel_exempts_the_ipv4_metadata_addresses_that_the_manual_lists() -> None:
    source = (ROOT / "src/tulle/host/bpf/gateway.h").read_text()
    function = source.partition("bool is_of_each_host(")[2].partition("\n}")[0]
    exempt = {
        str(IPv4Address(int(word, 16))) for word in re.findall(r"\[3\] == bpf_htonl\((\w+)\)", function)
    }
    listed = (ROOT / "docs/gateways.md").read_text().partition("metadata addresses (")[2].partition(")")[0]
    assert exempt == set(re.findall(r"\d+\.\d+\.\d+\.\d+", listed)) >= {"100.100.100.200"}
