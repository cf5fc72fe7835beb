"""A host with systemd and Docker replaces Weave Net with the commands of docs/migrate.md."""

import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from e2e.weave_host import WeaveHost
from e2e.weave_lab import THEIR_CONTAINER, answer_query, dialled, weave_peer
from lab import Lab, wait_until
from lab.debian import REPOSITORY, RebootableDebian
from lab.engine_image import image_archive
from systems.install.engine_packages import IN_THE_LAB, PACKAGES
from testlib.advice import followed
from tulle.problems import Code

PASSWORD = "the password of $the old cluster"
WEAVE_NET = r"""
ip link add weave type bridge
ip link add vethwe-bridge master weave type veth peer name vethwe-datapath
ip address add 10.32.0.1/12 dev weave
ip link set weave up
docker network create weave
docker run --detach --stop-signal KILL --net weave --name running lab sleep infinity
docker create --net weave --name stopped lab sleep infinity
cat >/usr/local/bin/weave <<'END'
#!/bin/sh
[ "$1" = reset ] || exit 1
docker network rm weave
ip link delete weave
ip link delete vethwe-bridge
kill $(systemctl show --value --property=MainPID weave) # its `docker attach` ends with the router
sleep 2
END
chmod +x /usr/local/bin/weave
cat >/etc/systemd/system/weave.service <<'END'
[Service]
ExecStartPre=-/bin/ip link add weave type bridge
ExecStartPre=-/bin/ip link add vethwe-bridge master weave type veth peer name vethwe-datapath
ExecStart=/bin/sleep infinity
Restart=always
[Install]
WantedBy=multi-user.target
END
systemctl enable --now weave
"""
"""Stands in for Weave Net 2.8.1, which no package has: its interfaces, network, script and unit."""
SLEEP = "--detach --stop-signal KILL lab sleep infinity"


def steps() -> list[str]:
    """The shell blocks of the page's section on Weave Net."""
    page = (REPOSITORY / "docs/migrate.md").read_text()
    section = page.partition("\n## From Weave Net\n")[2].partition("\n### ")[0]
    return [dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)]


def machine_with_docker(lab: Lab, package: Path) -> RebootableDebian:
    machine = RebootableDebian(lab, "trixie", packages=PACKAGES)
    machine.sh(IN_THE_LAB["docker"])
    machine.sh(f"docker import {machine.put(image_archive())} lab; dpkg --install {machine.put(package)}")
    return machine


def reboot(machine: RebootableDebian) -> None:
    machine.sh("systemctl --no-block reboot", check=False)
    machine.finish_reboot()


def report(machine: RebootableDebian) -> Any:
    return json.loads(machine.sh("weave report").stdout)


def service_state(machine: RebootableDebian) -> list[str]:
    return machine.sh("systemctl is-enabled tulle || true; systemctl is-active tulle || true").stdout.split()


def daemon_process(machine: RebootableDebian) -> str:
    return machine.sh("systemctl show --value --property=MainPID tulle").stdout


@pytest.mark.timeout(1800)
def test_the_page_keeps_scripts_working(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    theirs, machine = lab.host(), machine_with_docker(lab, debian_packages[0])
    machine.sh(f"{WEAVE_NET}\ncd; umask 077; echo '{PASSWORD}' >password")
    remove_containers, remove_weave_net, join, check, refuse_weave_net = steps()
    join = f"cd; {join.replace('OTHER-HOST', str(theirs.address))}"
    for early in ("tulle init", join):
        assert "`weave reset`" in machine.sh(early, check=False).stderr
    machine.sh(remove_containers + remove_weave_net)
    assert not machine.sh("docker ps --all --quiet").stdout

    with theirs.socket(kind=socket.SOCK_STREAM) as listening, ThreadPoolExecutor() as threads:
        listening.bind(("", 6783))
        listening.listen()
        joining = threads.submit(machine.sh, join)
        for _asker in ("the command", "the daemon"):
            answer_query(theirs, listening, PASSWORD)
        with weave_peer(theirs, PASSWORD) as peer:
            peer.accept(listening)
            peer.start()
            joining.result()
            wait_until(lambda: " established " in machine.sh(check).stdout, 60)
            assert report(machine)["DNS"]["Domain"] == "weave.local."
            # That peer has no IPAM, so a further host of the old cluster owns the address range.
            owner = WeaveHost(lab.host())
            owner(f"launch --ipalloc-init consensus=1 {machine.address}", WEAVE_PASSWORD=PASSWORD)
            owner(f"attach {owner.host.container('box').reference}")
            machine.sh(f"docker run --name byhand {SLEEP}; weave attach byhand", timeout=60)
            wait_until(lambda: machine.sh(f"docker exec byhand ping -I ethwe -c 1 {THEIR_CONTAINER}"), 60)
    assert_a_joined_host_runs_scripts(machine)

    machine.sh(refuse_weave_net)
    machine.sh(f"WEAVE_PASSWORD='{PASSWORD}' weave launch")
    for _ in range(3):
        with weave_peer(theirs, PASSWORD) as peer, pytest.raises(ConnectionError):
            dialled(peer, theirs, machine.host)
    with followed(Code.WEAVE_PEER_REFUSED, lambda: report(machine), str(theirs.address)) as advice:
        advice.run(machine.sh, "tulle set")


def assert_a_joined_host_runs_scripts(machine: RebootableDebian) -> None:
    process = daemon_process(machine)
    machine.sh(f"WEAVE_PASSWORD='{PASSWORD}' weave launch")
    assert "another password" in machine.sh("WEAVE_PASSWORD=another weave launch", check=False).stderr
    assert daemon_process(machine) == process
    machine.sh(f"WEAVE_PASSWORD='{PASSWORD}' weave launch --dns-ttl 7")
    assert report(machine)["DNS"]["TTL"] == 7
    assert_containers_return_after_a_reboot(machine)
    assert machine.sh("systemctl is-active weave", check=False).stdout == "inactive\n"


def assert_containers_return_after_a_reboot(machine: RebootableDebian) -> None:
    wait_until(lambda: machine.sh("docker network inspect weave"), 60, "Docker has the network")
    machine.sh(f"docker run --net weave --restart always --name web {SLEEP}")
    machine.sh("docker network create --driver tulle shop; docker run --rm --net shop lab true")
    ping = "docker run --rm --net weave lab ping -I ethwe0 -c 1 web.weave.local"
    wait_until(lambda: machine.sh(ping), 60)
    reboot(machine)
    wait_until(lambda: machine.sh(ping), 120, "the container is back")


@pytest.mark.timeout(1800)
def test_a_launch_returns_at_boot_until_it_is_stopped(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    machine = machine_with_docker(lab, debian_packages[0])
    launch = f"WEAVE_PASSWORD='{PASSWORD}' weave launch --ipalloc-init consensus=1"
    first_launch = f"{launch} --dns-ttl 7 10.99.0.77"
    machine.sh(f"chmod 644 /etc/default/tulle; {first_launch}")
    assert machine.sh("stat --format %a /etc/default/tulle").stdout == "600\n"
    assert_containers_return_after_a_reboot(machine)
    router = report(machine)["Router"]
    assert (router["Encryption"], router["Targets"], report(machine)["DNS"]["TTL"]) == (
        True,
        ["10.99.0.77"],
        7,
    )
    process = daemon_process(machine)
    machine.sh(first_launch)
    assert "launch with that password" in machine.sh("weave launch", check=False).stderr
    assert daemon_process(machine) == process

    machine.sh("tulle set --log-level debug; weave stop")
    assert service_state(machine) == ["disabled", "inactive"]
    settings = machine.sh("cat /etc/default/tulle").stdout
    assert machine.sh("weave launch", check=False).returncode, "it must not start without its password"
    assert service_state(machine)[0] == "disabled"
    assert sorted(machine.sh("cat /etc/default/tulle").stdout.split("\n")) == sorted(settings.split("\n"))

    machine.sh(f"{launch} --no-restart")
    assert service_state(machine) == ["disabled", "active"]
    assert report(machine)["DNS"]["TTL"] == 1, "a launch replaces the previous launch"
    assert "debug" in machine.sh("tulle set").stdout

    machine.sh(f"{launch}; weave reset --force")
    assert service_state(machine) == ["disabled", "inactive"]
    assert PASSWORD[:15] not in machine.sh("cat /etc/default/tulle").stdout
    machine.sh("weave launch")
    assert service_state(machine) == ["enabled", "active"]
    assert not report(machine)["Router"]["Encryption"]
