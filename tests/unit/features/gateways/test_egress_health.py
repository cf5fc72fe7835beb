"""When a gateway host publishes the results of its checks."""

import pytest

from tulle.features.gateways import egress_health
from tulle.features.gateways.egress_health import RESULT_THRESHOLD, EgressHealth
from tulle.host.probes.uplinks import NextHops
from tulle.mesh.peername import PeerName
from tulle.resources.channel import Gateway
from tulle.resources.egress import RouteFailure
from tulle.resources.gateway_reports import GatewayReports

ME = PeerName(1)
GATEWAY = Gateway(prefix="10.8.0.0/16", hosts=(ME,))


@pytest.mark.parametrize(
    ("results", "checks_until_report"),
    [
        pytest.param([RouteFailure.WORSE_ROUTE], 1, id="no-vpn-after-a-reboot"),
        pytest.param(["", RouteFailure.WORSE_ROUTE], 1 + RESULT_THRESHOLD, id="a-route-that-may-flap"),
        pytest.param(["192.0.2.1 does not answer"], RESULT_THRESHOLD, id="a-silent-router"),
    ],
)
async def test_only_a_route_that_is_missing_from_the_start_is_reported_immediately(
    monkeypatch: pytest.MonkeyPatch, results: list[str], checks_until_report: int
) -> None:
    """The last of the ``results`` repeats."""
    remaining = iter(results)
    monkeypatch.setattr(NextHops, "problem", lambda self, attached: next(remaining, results[-1]))
    monkeypatch.setattr(egress_health, "attached_subnets", dict)
    reports = GatewayReports()
    health = EgressHealth(ME, reports, "", records=[], keep=lambda save: None, is_after_reboot=True)
    for _ in range(checks_until_report):
        assert reports.about(GATEWAY.subject(ME)) is None
        await health.check([GATEWAY])
    report = reports.about(GATEWAY.subject(ME))
    assert report is not None
    assert report.problem == results[-1]
