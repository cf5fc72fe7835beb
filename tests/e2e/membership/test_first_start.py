"""A new host admits any machine only if its user has asked for that."""

import subprocess
from pathlib import Path

import pytest

from lab import Host, Lab, service, wait_until
from lab.host import tulle_program


def start_service(host: Host, file: Path, **settings: str) -> subprocess.CompletedProcess[str]:
    """Start the daemon as the systemd unit does, and expect it to exit."""
    command, variables = service.prepare_start(file, settings)
    return host.run(*tulle_program(), *command, env=host.environment() | variables, check=False)


@pytest.mark.gate
def test_a_first_start_without_credentials_is_refused(lab: Lab, tmp_path: Path) -> None:
    host = lab.host()
    links = host.run("ip", "-br", "link").stdout
    for settings in ({}, {"TULLE_PEERS": "10.99.0.200", "TULLE_MTU": "1300"}):
        done = start_service(host, tmp_path / "settings", **settings)
        assert done.returncode == 2, "systemd must not retry"
        assert "`tulle init`" in done.stderr
    assert "--unauthenticated" in host.refuses("daemon", "run").stderr
    assert "--unauthenticated" in host.refuses("join", "10.99.0.200").stderr
    assert host.run("ip", "-br", "link").stdout == links
    host.tulle("init")
    assert host.report()["Router"]["Encryption"]


def test_an_unauthenticated_cluster_needs_the_flag_once_on_each_host(lab: Lab) -> None:
    first, second = lab.make_hosts(2)
    started = first.try_tulle("init", "--unauthenticated", "--mtu", "1300")
    assert started.stderr.count("the cluster is unauthenticated") == 1
    second.tulle("join", "--unauthenticated", first.address)
    assert (second.report()["Router"]["Encryption"], second.report()["MTU"]) == (False, 1300)
    assert not second.json("join", "--unauthenticated", "--if-needed", first.address)["modified"]

    second.tulle("daemon", "stop")
    second.tulle("daemon", "run", "--resume", "--mtu", "1300")
    wait_until(second.kernel_transports, what="it connects again")
    second.tulle("cluster", "leave", "--force")
    second.refuses("daemon", "run", first.address)


def test_the_flag_joins_no_encrypted_cluster_and_leaves_none(lab: Lab) -> None:
    member, new = lab.make_hosts(2)
    member.tulle("init")
    assert "password" in new.refuses("join", "--unauthenticated", member.address).stderr
    assert not (new.state / "tulle.db").exists()
    assert "encrypted cluster" in member.refuses("join", "--unauthenticated", new.address).stderr
    assert new.refuses("init", "--unauthenticated", "--password-file", "/dev/null").returncode == 2
