"""Containers of all hosts reach a site behind one of them."""

import pytest

from lab import Lab, wait_until
from lab.engines import joined_engines
from testlib.advice import followed
from tulle.problems import Code

pytestmark = pytest.mark.wireguard

SITE = "192.168.8.7"


def test_a_site_behind_two_hosts() -> None:
    with Lab() as lab:
        one, two, three = joined_engines(lab, 3)
        for engine in (two, three):  # each routes to a machine of its own with this address
            site = lab.container(f"site{engine.host.number}")
            engine.host.ip(
                f"link add site type veth peer name eth0 netns {site.name}",
                "address add 192.168.8.1/24 dev site",
                "link set site up",
            )
            site.ip(f"address add {SITE}/24 dev eth0", "link set eth0 up")
        one.run("box", options=["--network", "tulle"])

        def reached(name: str = "box") -> bool:
            return "1 packets received" in one.inside(name, "ping", "-c1", "-W1", SITE, check=False)

        assert not reached()
        one.host.tulle("gateway", "add", "192.168.8.0/24", "h2", "h3")
        wait_until(reached)
        one.docker("network", "create", "--driver", "tulle", "shop")
        one.run("both", options=["--network", "shop"])
        one.docker("network", "connect", "tulle", "both")
        with followed(Code.GATEWAY_BYPASSED, one.host.report, "their route uses shop") as advice:
            advice.run(one.host, "tulle gateway add")
        wait_until(lambda: reached("both"))
        one.docker("rm", "--force", "both")
        one.host.tulle("gateway", "rm", "192.168.8.0/24", "--network", "shop")
        two.host.kill()
        lab.partition([two.host], [one.host, three.host])
        wait_until(lambda: one.host.json("gateway", "ls")["gateways"][0]["through"] == "h3", 60)
        wait_until(reached)
        one.run("open", options=["--network", "tulle", "-p", "8080:80"])
        wait_until(lambda: reached("open"))
        one.docker("network", "connect", "bridge", "open")
        wait_until(lambda: "do not use the gateway if they come from open: " in one.host.view("status"))
        lab.heal()
        one.host.tulle("gateway", "rm", "192.168.8.0/24")
        wait_until(lambda: not reached())
