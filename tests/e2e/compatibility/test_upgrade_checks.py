"""The upgrade checks predict who loses access. Each test then upgrades, and compares.

``tests/docker/compatibility/test_upgrade_checks_of_labels.py`` has the checks that need an engine.
"""

import re

import pytest

from e2e.port_clients import CLIENT, outside_client
from e2e.releases import PASSWORD, PREVIOUS_RELEASE, VERSION_0_15, released_host, unpack_release
from lab import Lab, wait_until
from lab.reach import ANSWERED, Echo, attempt
from lab.released import released_source
from testlib.upgrade_checks import losses, to_previous_release, upgrade
from tulle.deploy.checks.containers import _EXEMPTIONS

PORT_LIST = """table inet filter { chain input {
    type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
    ip saddr 10.99.0.222 meta l4proto { tcp, udp } th dport 6783 accept
}; }"""
DENIED_PORTS = """table inet filter { chain input {
    type filter hook input priority 0; tcp dport { 8080, 8082 } drop; udp dport 9005 drop
}; }"""
FORWARD = """table inet filter {{ chain forward {{
    type filter hook forward priority 0; policy drop; ct state established accept; {rule} accept
}}; }}"""


@pytest.fixture(autouse=True)
def _own_processes(lab: Lab) -> None:
    """The checks read the daemon's environment from /proc, where a forked daemon has the fork server's."""
    lab.forks = False


def test_each_phrase_of_an_exemption_identifies_one_message_of_the_previous_release() -> None:
    """Its reports of unapplied settings have only text, so the checks must match that."""
    sources = [file.read_text() for file in (released_source(PREVIOUS_RELEASE) / "tulle").rglob("*.py")]
    counts = {phrase: sum(source.count(phrase) for source in sources) for phrase in _EXEMPTIONS}
    assert counts == dict.fromkeys(_EXEMPTIONS, 1)


def test_a_host_that_the_allowlist_lacks_is_listed_until_its_remedy(lab: Lab) -> None:
    guarded, other = released_host(lab, VERSION_0_15), released_host(lab)
    guarded.nft(PORT_LIST)
    guarded.launch("--password", PASSWORD)
    assert "install 0.16 first" in "".join(losses(guarded))
    to_previous_release(guarded)
    assert losses(guarded) == []
    other.launch("--password", PASSWORD, guarded)
    lab.wait_connected([guarded, other])

    (loss,) = losses(guarded)
    assert f"the host {other.short} could not connect from {other.address}" in loss
    assert losses(other) == []
    guarded.run("sh", "-ec", re.findall("`(.+)`", loss)[0])
    assert losses(guarded) == []
    upgrade(guarded)
    upgrade(other)  # so it dials again
    lab.wait_connected([guarded, other])


def test_an_egress_allowlist_is_listed_unless_it_applies_already(lab: Lab) -> None:
    host, client = released_host(lab, VERSION_0_15), outside_client(lab)
    host.nft(FORWARD.format(rule="ip daddr 192.0.2.80"))
    host.launch("--password", PASSWORD)
    web = host.container("web")
    host.attach(web)
    web.ip(f"route add default via {host.tulle('daemon', 'expose').split()[0].partition('/')[0]}")
    to_previous_release(host)
    with Echo(client, 80):
        wait_until(lambda: attempt(web, CLIENT, 80, wait=2) == ANSWERED)
        (loss,) = losses(host)
        assert "only the external destinations that are allowed in inet filter forward" in loss
        host.stop()
        host.launch("--password", PASSWORD, "--enforce-allowlists")
        (loss,) = losses(host)
        assert "would not start, because TULLE_OPTIONS has --enforce-allowlists" in loss
        host.stop()
        host.settings["TULLE_ENFORCE_ALLOWLISTS"] = "1"  # as `tulle set` stores it
        host.launch("--password", PASSWORD)
        assert losses(host) == []
        wait_until(lambda: attempt(web, CLIENT, 80, wait=2) != ANSWERED)
        upgrade(host)
        assert "`tulle set --unset enforce-allowlists`" in host.view("status")


def test_a_published_port_is_listed_if_an_input_rule_names_it(lab: Lab) -> None:
    host, client = released_host(lab), outside_client(lab)
    host.nft(DENIED_PORTS)
    host.launch()
    web = host.container("web")
    host.attach(web, "--hostname", "web")
    for port in ("8080:80", "8081:80", "127.0.0.1:8082:80", "9000-9010/udp"):
        host.tulle("port", "add", port, "web")

    def served() -> list[bool]:
        return [attempt(client, host.address, port, wait=2) == ANSWERED for port in (8080, 8081)]

    with Echo(web, 80):
        wait_until(lambda: served() == [True, True])
        tcp, udp = sorted(losses(host))
        assert "port 8080/tcp of web would refuse external clients here, because inet filter input" in tcp
        assert "port 9000-9010/udp" in udp
        upgrade(host)
        wait_until(lambda: served() == [False, True])


def test_a_host_that_nobody_has_set_up_is_listed_until_a_user_chooses(lab: Lab) -> None:
    host = released_host(lab, VERSION_0_15)
    host.tulle("daemon", "run")
    host.tulle("daemon", "stop")
    unpack_release(host)
    host.tulle("daemon", "run")
    (loss,) = losses(host)
    assert "would not start" in loss
    host.tulle(*re.findall("`tulle (.+?)`", loss)[0].split(), "--yes")
    wait_until(lambda: losses(host) == [])
    host.tulle("daemon", "stop")
    host.upgraded = True
    host.tulle("daemon", "run")
    assert losses(host) == []


def test_a_gateway_is_listed_while_its_check_fails(lab: Lab) -> None:
    host, _ = released_host(lab), outside_client(lab)
    host.launch()
    host.ip(f"route add 198.51.100.0/24 via {CLIENT}")
    host.tulle("gateway", "add", "198.51.100.0/24", host.short)
    assert losses(host) == []
    host.tulle("gateway", "add", "198.51.100.0/24", host.short, "--check", "198.51.100.9")
    (loss,) = wait_until(lambda: losses(host), 60, interval=1)
    assert "would no longer reach 198.51.100.0/24" in loss


def test_a_gateway_without_a_check_is_listed_once_it_has_lost_its_route(lab: Lab) -> None:
    host, _ = released_host(lab), outside_client(lab)
    host.ip(f"route add 198.51.100.0/24 via {CLIENT}", f"route replace default via {CLIENT}")
    host.launch()
    host.tulle("gateway", "add", "198.51.100.0/24", host.short)
    host.tulle("drain", host.short)
    assert losses(host) == [], "a drained host is still used"
    host.ip("route delete 198.51.100.0/24")
    (loss,) = wait_until(lambda: losses(host), 60, interval=1)
    assert f"no longer reach 198.51.100.0/24 through {host.short}: it has lost its route" in loss
