"""The lab itself, without daemons: links, cuts, sockets in namespaces, and that nothing is left behind."""

import subprocess
import sys
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.container import PATIENCE
from lab.namespace import NETNS_DIRECTORY

BRIEF = 0.3
"""Seconds to wait for what must not arrive."""


def names(prefix: str) -> list[str]:
    return [path.name for path in NETNS_DIRECTORY.glob(f"{prefix}*")]


def reaches(lab: Lab, one: int, other: int, wait: float = PATIENCE) -> bool:
    """Whether a datagram from one host arrives at another."""
    receiver = lab.hosts[other].socket()
    with receiver, lab.hosts[one].socket() as sender:
        receiver.settimeout(wait)
        receiver.bind((str(lab.hosts[other].address), 5000))
        sender.sendto(b"hello", (str(lab.hosts[other].address), 5000))
        try:
            return receiver.recv(100) == b"hello"
        except TimeoutError:
            return False


def test_hosts_reach_each_other(lab: Lab) -> None:
    lab.make_hosts(3)
    assert reaches(lab, 0, 2)
    assert reaches(lab, 2, 1)


def test_a_partition_cuts_both_directions_and_heals(lab: Lab) -> None:
    one, two, three = lab.make_hosts(3)
    lab.partition([one], [two, three])
    assert not reaches(lab, 0, 1, wait=BRIEF)
    assert not reaches(lab, 2, 0, wait=BRIEF)
    assert reaches(lab, 1, 2)
    lab.heal()
    lab.hosts[0].ip("neighbour flush all")  # a lookup that is about to fail would take the datagram with it
    assert reaches(lab, 0, 1)


def test_a_cut_may_affect_one_direction(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    reaches(lab, 0, 1)  # so that both know each other's MAC address
    lab.cut(one, two, both_ways=False)
    assert not reaches(lab, 0, 1, wait=BRIEF)
    lab.switch.cut([(two.address, one.address)])
    assert reaches(lab, 0, 1)


def test_extra_rules_replace_each_other(lab: Lab) -> None:
    lab.make_hosts(2)
    lab.switch.rules("ether type ip ip protocol udp drop")
    assert not reaches(lab, 0, 1, wait=BRIEF)
    lab.switch.lose(0)
    assert reaches(lab, 0, 1)


def test_nothing_is_left(tmp_path: Path) -> None:
    with Lab() as lab:
        host = lab.host()
        host.container("web")
        assert len(names(lab.prefix)) == 3
        prefix, directory = lab.prefix, lab.directory
    assert names(prefix) == []
    assert not directory.exists()


@pytest.mark.slow
@pytest.mark.parametrize("end", ["os.kill(os.getpid(), 9)", "os.kill(os.getpid(), 2)"])
def test_nothing_is_left_after_a_kill(end: str) -> None:
    program = (
        "import os\nfrom lab import Lab\nlab = Lab()\nhost = lab.host()\n"
        f"host.start('sleep', '1000')\nprint(lab.prefix, flush=True)\n{end}\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    prefix = done.stdout.strip()
    assert prefix, done.stderr
    wait_until(lambda: not names(prefix), 20, "the reaper has removed the namespaces")


@pytest.mark.slow
def test_the_default_is_the_cluster_of_the_readme(lab: Lab) -> None:
    first, second = lab.cluster(2)
    assert " encrypted " in second.view("connections")
    assert "--invitation" in second.tulle("host", "invite")
    web = first.container("web")
    first.attach(web)
    assert not web.run("ip", "-6", "address", "show", "scope", "global").stdout
    wait_until(lambda: "no problems" in first.view("status"))


@pytest.mark.slow
@pytest.mark.parametrize("words", [("version",), ("status",), ("port", "add"), ("host", "--help")])
def test_a_forked_command_behaves_like_a_new_process(lab: Lab, words: tuple[str, ...]) -> None:
    host = lab.host()
    lab.forks = True
    forked = host.try_tulle(*words)
    lab.forks = False
    fresh = host.try_tulle(*words)
    assert (forked.returncode, forked.stdout, forked.stderr) == (fresh.returncode, fresh.stdout, fresh.stderr)
