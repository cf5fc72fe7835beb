"""A host on which 0.15 was started without credentials, peers or options."""

import shlex

import pytest

from e2e.public_hosts import OTHER_PUBLIC, PUBLIC, reaches
from e2e.releases import PASSWORD, VERSION_0_15, released_host
from e2e.weave_lab import dialled, weave_peer
from lab import Host, Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

DEFAULT_DENY = """table inet filter { chain input {
    type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
}; }"""


def upgraded_host(lab: Lab) -> Host:
    """Its daemon is stopped."""
    host = released_host(lab, VERSION_0_15)
    host.tulle("daemon", "run")
    host.tulle("daemon", "stop")
    host.upgraded = True
    return host


@pytest.mark.gate
def test_the_firewall_opens_to_public_addresses_only_after_a_user_specifies_peers(lab: Lab) -> None:
    host, other = upgraded_host(lab), lab.host()
    host.nft(DEFAULT_DENY)
    host.tulle("daemon", "run")
    assert "`tulle cluster encrypt" in provoked(Code.NOT_SET_UP, host.report())
    assert "`tulle cluster encrypt" in (host.state / "tulle.log").read_text()
    host.tulle("status", "--check", "--ignore", "host-overloaded")

    other.tulle("daemon", "run", "--unauthenticated", host.address)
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


@pytest.mark.gate
def test_a_public_peer_of_a_private_host_fails_the_check(lab: Lab) -> None:
    host, other = upgraded_host(lab), lab.host()
    other.ip(
        f"address add {OTHER_PUBLIC}/32 dev eth0", f"route add {host.address} dev eth0 src {OTHER_PUBLIC}"
    )
    host.ip(f"route add {OTHER_PUBLIC} dev eth0")
    host.tulle("daemon", "run")
    other.tulle("daemon", "run", "--unauthenticated", host.address)
    wait_until(lambda: f"{OTHER_PUBLIC} has joined" in provoked(Code.OPEN_TO_ANYBODY, host.report()))
    assert host.try_tulle("status", "--check").returncode == 1


@pytest.mark.parametrize("command", ["cluster encrypt --yes", "join"])
def test_encrypt_and_join_set_it_up(lab: Lab, command: str) -> None:
    host, words = upgraded_host(lab), command.split()
    host.tulle("daemon", "run")
    host.attach(host.container("web"))
    assert "`tulle cluster encrypt`" in host.refuses("init").stderr
    if command == "join":
        (other,) = lab.cluster(1)
        words = shlex.split(other.tulle("host", "invite"))[1:]
    host.tulle(*words)
    report = host.report()
    assert report["Router"]["Encryption"]
    assert len(report["Containers"]) == 1
    assert "not set up" not in host.view("status")


@pytest.mark.gate
def test_the_encrypted_host_refuses_weave_nets_handshake(lab: Lab) -> None:
    host, other = upgraded_host(lab), lab.host()
    host.tulle("daemon", "run")
    host.attach(host.container("web"))
    (password := lab.directory / "chosen").write_text(PASSWORD)
    host.tulle("cluster", "encrypt", "--yes")
    host.tulle("cluster", "rotate", "--password-file", password)
    with weave_peer(other, PASSWORD) as peer, pytest.raises(ConnectionError):
        dialled(peer, other, host)
    assert "`tulle set --weave-net-peers allow`" in str(host.report()["Router"]["Refused"])
