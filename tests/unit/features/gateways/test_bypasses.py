"""What may bypass an internet gateway, and what may not. These tests send no packets."""

import re
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace

import pytest

from features.feature_rig import FeatureRig
from testlib.stand_ins import UNUSED, async_returning
from tulle.errors import UserError
from tulle.features.gateways.feature import Gateways
from tulle.networks.overlaps import OverlapState
from tulle.resources.channel import Gateway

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
    rig: FeatureRig, has_ebpf: bool, subnet: str, pod: str, starts: bool
) -> None:
    rig.kernel.path.in_kernel = has_ebpf
    rig.node.settings.add(bytes(8), Gateway(subnet, (2,), "", ""))
    request, endpoint = SimpleNamespace(pod=pod, attachment="ab"), rig.kernel.veths.add("ab", "10.40.0.1/24")
    proceed = async_returning(endpoint) if starts else UNUSED
    connecting = Gateways(rig.core, OverlapState(), None).around_connect(request, proceed)
    if starts:
        assert await connecting is endpoint
    else:
        with pytest.raises(UserError, match="would bypass the internet gateway"):
            await connecting


def test_the_kernel_exempts_the_ipv4_metadata_addresses_that_the_manual_lists() -> None:
    source = (ROOT / "src/tulle/host/bpf/gateway.h").read_text()
    function = source.partition("bool is_of_each_host(")[2].partition("\n}")[0]
    exempt = {
        str(IPv4Address(int(word, 16))) for word in re.findall(r"\[3\] == bpf_htonl\((\w+)\)", function)
    }
    listed = (ROOT / "docs/gateways.md").read_text().partition("metadata addresses (")[2].partition(")")[0]
    assert exempt == set(re.findall(r"\d+\.\d+\.\d+\.\d+", listed)) >= {"100.100.100.200"}
