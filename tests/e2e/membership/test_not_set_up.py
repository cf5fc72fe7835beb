"""A daemon whose first start had no credentials, peers or options."""

import pytest

from e2e.public_hosts import OTHER_PUBLIC, PUBLIC, reaches
from lab import Lab, Mode, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.BARE)

DEFAULT_DENY = """table inet filter { chain input {
    type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
}; }"""


def test_the_firewall_opens_to_public_addresses_only_after_a_user_specifies_peers(lab: Lab) -> None:
    host, other = lab.host(), lab.host()
    host.nft(DEFAULT_DENY)
    host.tulle("daemon", "run")
    assert "`tulle init" in provoked(Code.NOT_SET_UP, host.report())
    assert "`tulle init" in (host.state / "tulle.log").read_text()
    host.tulle("status", "--check", "--ignore", "host-overloaded")

    other.launch(host)
    wait_until(lambda: "not-set-up" not in host.view("status"), what="a private cluster has no note")

    host.ip(f"address add {PUBLIC}/24 dev eth0")
    other.ip(f"address add {OTHER_PUBLIC}/24 dev eth0")
    host.tulle("daemon", "stop")
    host.launch("--log-level", "info")
    assert PUBLIC in provoked(Code.OPEN_TO_ANYBODY, host.report())
    assert host.try_tulle("status", "--check").returncode == 1
    assert reaches(other, host.address)
    assert not reaches(other, PUBLIC)

    host.tulle("host", "connect", other.address)
    assert reaches(other, PUBLIC)
    assert "not set up" not in host.view("status")


def test_a_public_peer_of_a_private_host_fails_the_check(lab: Lab) -> None:
    host, other = lab.host(), lab.host()
    other.ip(
        f"address add {OTHER_PUBLIC}/32 dev eth0", f"route add {host.address} dev eth0 src {OTHER_PUBLIC}"
    )
    host.ip(f"route add {OTHER_PUBLIC} dev eth0")
    host.tulle("daemon", "run")
    other.launch(host)
    wait_until(lambda: f"{OTHER_PUBLIC} has joined" in provoked(Code.OPEN_TO_ANYBODY, host.report()))
    assert host.try_tulle("status", "--check").returncode == 1
