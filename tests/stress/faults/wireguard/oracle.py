"""Judges a cluster by its wires and its containers. It asks no daemon."""

import time
from collections import Counter
from typing import NamedTuple

from stress.faults.wireguard.sites import Flow, Sites
from stress.faults.wireguard.wire import PATTERN, Wire

SAMPLE = 4.0
"""Seconds."""
MIN_SHARE = 0.85
"""Counters are not read at one moment, and some packets are under way."""


class _Sample(NamedTuple):
    """The packets on each network, and the replies of each flow."""

    public: Counter[str]
    private: Counter[str]
    direct_replies: int
    relayed_replies: int


class Oracle:
    """Its checks raise AssertionError, or return True."""

    def __init__(self, sites: Sites, flows: tuple[Flow, Flow]) -> None:
        self._flows = flows
        self._public, self._private = Wire(sites.lab.switch), Wire(sites.private)
        self._wires = [self._public, self._private, *(Wire(router.behind) for router in sites.routers)]
        assert not self._plaintext()
        sites.servers[0].run("ping", "-c1", "-W60", "-s500", "-p", PATTERN, str(sites.servers[1].address))
        self._planted = self._plaintext()
        assert self._planted, "the oracle does not recognize plaintext"

    def nothing_has_leaked(self) -> bool:
        assert self._plaintext() == self._planted, "plaintext has left a host"
        return True

    def traffic_passes(self) -> bool:
        """On any path, but not in tiny datagrams."""
        sample = self._sample()
        assert sample.public["unmeasured"] < sample.relayed_replies / 2, f"the MTU is not measured: {sample}"
        return True

    def traffic_takes_the_best_paths(self) -> bool:
        """A reply stands for two packets, and each relayed packet passes the public switch twice."""
        sample = self._sample()
        assert sample.private["direct"] >= 2 * sample.direct_replies * MIN_SHARE, (
            f"the servers do not use WireGuard on the private network: {sample}"
        )
        assert sample.public["relayed"] >= 4 * sample.relayed_replies * MIN_SHARE, (
            f"the hosts behind NAT use no kernel relay: {sample}"
        )
        return True

    def _plaintext(self) -> int:
        return sum(wire.packets()["plaintext"] for wire in self._wires)

    def _sample(self) -> _Sample:
        public, private = self._public.packets(), self._private.packets()
        before = [flow.counts() for flow in self._flows]
        time.sleep(SAMPLE)
        replies = []
        for flow, earlier in zip(self._flows, before, strict=True):
            sent, answered = (now - then for now, then in zip(flow.counts(), earlier, strict=True))
            assert answered > sent * MIN_SHARE, f"{flow.name}: {answered} of {sent} pings got a reply"
            replies.append(answered)
        return _Sample(self._public.packets() - public, self._private.packets() - private, *replies)
