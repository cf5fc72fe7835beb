"""What gateways tell all hosts."""

import pytest

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.peername import PeerName
from tulle.resources.gateway_reports import GatewayReports, Report

NOW = Instant(0.0, 0.0)
ONE, TWO = PeerName(1), PeerName(2)


def hear(listener: GatewayReports, speaker: GatewayReports) -> bool:
    """Whether anything was new."""
    payloads = speaker.encode_all("weave", NOW)
    return any(listener.merge("weave", one, ONE, False, NOW).fresh for one in payloads)


def test_a_host_that_has_received_a_report_can_replace_it() -> None:
    one, two = GatewayReports(), GatewayReports()
    two.publish("anna", TWO, "")
    assert hear(one, two)
    one.publish("anna", ONE, "")
    assert not hear(one, two)
    assert hear(two, one)
    assert two.about("anna") == Report(2, ONE, "")


def test_both_sides_of_a_partition_agree_afterwards() -> None:
    one, two = GatewayReports(), GatewayReports()
    one.publish("anna", ONE, "")
    two.publish("anna", TWO, "")
    hear(one, two)
    hear(two, one)
    assert one.encode_all("weave", NOW) == two.encode_all("weave", NOW)
    one.keep_only(())
    assert one.encode_all("weave", NOW) == []


@pytest.mark.parametrize("report", [(1 << 40, 1, ""), (1, 0, ""), (1, 1, "\x1b[2J"), (1, 1, "x" * 1000)])
def test_an_impossible_report_is_left_out_alone(report: tuple[int, int, str]) -> None:
    channel, payload = GatewayReports(), pack(1, ([("bad", report), ("good", (1, 1, ""))],))
    assert channel.merge("weave", payload, ONE, False, NOW).fresh == {"good"}
    with pytest.raises(BadMessage):
        channel.merge("weave", payload[:-1], ONE, False, NOW)
