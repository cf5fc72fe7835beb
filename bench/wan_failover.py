"""The part ``failover`` in an encrypted cluster, with the WAN wire's round trip between any two hosts."""

from bench.effort import effort
from bench.failover import Seconds, measure_events
from bench.requirements import FAILURES
from bench.wire import WAN, Wire
from lab import Lab, Mode

EVENTS = *FAILURES * effort(4, 1), "cut", "loss"
"""A killed daemon is not harmless here: without kernel WireGuard, it carries the traffic."""


def run() -> Seconds:
    with Lab(mode=Mode.README) as lab:
        hosts = lab.make_hosts(3)
        for host in hosts:
            Wire(host, WAN._replace(round_trip_ms=WAN.round_trip_ms / 2))
            host.launch(*([] if host is hosts[0] else hosts[:1]))
        lab.wait_connected(hosts)
        return measure_events(lab, hosts, EVENTS)
