"""The firewall check with the eBPF programs, which send a flow's first frame through the bridge."""

from contextlib import ExitStack

import pytest

from e2e.egress_lab import FAR, FAR_6, PORT, leaves, routed, servers, site_behind
from lab import Host, Lab, Mode
from lab.reach import attempt
from testlib.local_bypass import filter_bridges
from testlib.problem_codes import provoked
from tulle.host.firewall.foreign.outcome import MIN_LOST
from tulle.problems import Code

__all__ = ["servers"]
pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)


def dropped(host: Host) -> list[str]:
    return [line for line in host.view("status").splitlines() if "has dropped all" in line]


@pytest.mark.parametrize("address", [FAR, FAR_6], ids=["IPv4", "IPv6"])
def test_egress_that_br_netfilter_drops_is_reported(lab: Lab, servers: ExitStack, address: str) -> None:
    """The rule drops each SYN while it is bridged, so no flow is cached, and no SYN is routed."""
    host = lab.host()
    rule = f"tcp dport {PORT} drop;"
    host.nft(f"table inet admin {{ chain own {{ type filter hook forward priority 0; {rule} }}; }}")
    filter_bridges(host)
    site_behind(host, servers)
    host.launch()
    box = routed(host, "box")
    assert dropped(host) == []
    for _ in range(2 * MIN_LOST - 1):  # if another packet starts a flow, two paths share the losses
        attempt(box, address, PORT, wait=0.01)
    assert len(dropped(host)) == 1
    assert "inet admin own" in provoked(Code.PACKETS_FILTERED, host.report())


def test_egress_through_another_host_is_no_loss(lab: Lab, servers: ExitStack) -> None:
    """Its first frames are bridged, and none is routed on the container's host."""
    one, two = lab.cluster(2)
    filter_bridges(one)
    for host in (one, two):
        site_behind(host, servers)
    one.tulle("gateway", "add", "--internet", "h2")
    for number in range(2 * MIN_LOST):
        leaves(routed(one, f"box{number}"), (FAR, FAR_6)[number % 2], two)
    assert dropped(one) == dropped(two) == []
