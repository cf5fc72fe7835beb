"""Commands say on standard error when a default matters."""

import json

from lab import Lab
from testlib.advice import Advice

PUBLIC_ADDRESS = "192.88.99.1"
"""It exists only in the lab's namespace."""


def test_defaults_are_noted_when_they_matter(lab: Lab) -> None:
    host = lab.host()
    started = host.try_tulle("init", "--json")
    assert json.loads(started.stdout) == {"modified": True}
    invited = host.try_tulle("host", "invite")
    assert len(invited.stdout.splitlines()) == 1
    assert f"{host.address} is a private address" in invited.stderr

    port, gateway = (
        ("port", "add", "8080", "web"),
        ("gateway", "add", "10.99.0.0/24", host.report()["Router"]["Name"]),
    )
    host.tulle("network", "create", "shop_default")
    assert "--network" not in host.try_tulle(*gateway).stderr
    host.attach(host.container("web"), "--network", "shop_default", "--hostname", "web")
    for command, note in ((port, "on the network shop_default"), (gateway, "--network shop_default")):
        done = host.try_tulle(*command, "--json")
        assert "modified" in json.loads(done.stdout)
        assert note in done.stderr
        assert "network" not in host.try_tulle(*command, "--network", "shop_default").stderr


def test_the_advised_rule_for_a_udp_port_allows_it(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.attach(host.container("sip"), "--hostname", "sip", "--allow", "nobody")
    command = "port", "add", "5060-5062/udp", "sip"
    Advice(host.try_tulle(*command).stderr).run(host, "tulle policy add")
    assert "5060-5062/udp" in host.tulle("policy", "ls")


def test_a_join_token_comes_with_the_public_address(lab: Lab) -> None:
    host = lab.host()
    host.ip(f"address add {PUBLIC_ADDRESS}/32 dev eth0")
    host.launch()
    notes = host.try_tulle("host", "invite").stderr
    assert f"a public one, such as {PUBLIC_ADDRESS}" in notes
