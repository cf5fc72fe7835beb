"""A new daemon keeps the previous one's gateway while gossip arrives in any order, with a virtual clock."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest
from node.host_rows import host_row

from testlib.problem_codes import provoked
from testlib.stand_ins import UNUSED
from tulle.datapath.tables import ShortId
from tulle.features.gateways import earlier_routes, egress, hosts
from tulle.features.gateways.earlier_routes import RECONNECT, EarlierRoutes
from tulle.features.gateways.egress_status import EgressStatus
from tulle.host.maps.egress import Destination
from tulle.mesh.peername import PeerName
from tulle.problems import Code
from tulle.resources.channel import Gateway
from tulle.resources.egress import INTERNET
from tulle.resources.gateway_reports import GatewayReports

OWN, OTHER = PeerName(1), PeerName(2)
OWN_ID, OTHER_ID = ShortId(11), ShortId(12)
EVERYWHERE = Destination(0, INTERNET)


@pytest.mark.parametrize(("delay", "expected"), [(1, OTHER_ID), (RECONNECT + 1, OWN_ID)])
async def test_a_setting_that_arrives_late_waits_for_its_host(
    delay: float, expected: ShortId, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    clock = SimpleNamespace(mono=0.0)
    for module in (earlier_routes, egress, hosts):
        monkeypatch.setattr(module, "now", lambda: clock)
    monkeypatch.setattr(egress, "_attached", set)
    caplog.set_level("INFO")
    node = Mock(reachable=set(), drained=set(), members=None, networks=None)
    node.mesh = SimpleNamespace(self_name=OWN, short_ids={OWN_ID: OWN}, nickname="h{}".format)
    node.hosts = MagicMock(connected=lambda: {OWN})
    node.hosts.__getitem__.side_effect = lambda peer: host_row(peer, f"h{peer}")
    node.forwards_to.return_value = False
    node.settings.of_kind.return_value = []
    path = Mock(**{"tables.self_id": OWN_ID, "container_maps.egress.standby.written": {}})
    known = hosts.GatewayHosts(node)
    earlier = EarlierRoutes(node, known, {EVERYWHERE: OTHER_ID}, OWN_ID)
    gateways = egress.EgressGateways(SimpleNamespace(node=node), known, GatewayReports(), UNUSED, earlier)
    status = EgressStatus(node, known, gateways, earlier)

    async def active_after(seconds: float) -> ShortId:
        clock.mono += seconds
        await gateways.update(path)
        return path.container_maps.egress.gateways.apply.call_args.args[0][EVERYWHERE]

    assert await active_after(60) == OTHER_ID
    node.settings.of_kind.return_value = [Gateway(str(INTERNET), (OTHER, OWN))]
    node.mesh.short_ids[OTHER_ID] = OTHER
    assert await active_after(0) == OTHER_ID
    assert await active_after(delay) == expected
    node.reachable = {OTHER}
    assert await active_after(0) == expected
    name = "h2" if expected == OTHER_ID else "h1"
    assert caplog.messages == [f"packets from the shared network to the internet leave through {name}"]
    assert [report.through for report in status.reports()] == [name]

    path.container_maps.egress.gateways.apply.side_effect = OSError("no memory")
    with pytest.raises(OSError, match="no memory"):
        await gateways.update(path)
    assert "the kernel refused the routes to egress gateways (no memory)" in provoked(
        Code.GATEWAY_UNAPPLIED, status.problems()
    )
