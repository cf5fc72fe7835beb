"""Plants one fault, reads ``tulle status`` on another host, and does what it says."""

import random
import re
import time
from collections.abc import Iterator
from typing import Any

from lab import wait_until
from stress.faults import faults
from stress.faults.cluster import Cluster, FaultyHost
from testlib.advice import enter

REPORTED_AS: dict[type, set[str]] = {
    faults.Partition: {"host-unreachable"},
    faults.Killed: {"daemon-unreachable", "host-unreachable"},  # the second if no host dials it
    faults.Frozen: {"daemon-hung"},
    faults.FewFiles: {"limit-reached"},
    faults.SlowDisk: {"disk-slow"},
    faults.JumpingClock: {"clock-differs"},
    faults.IdleClients: set(),
    faults.LostState: set(),
    faults.Garbage: set(),
}
"""The codes of which one must be reported. No code: the daemon absorbs the fault, and need not report it."""
ABSORBED_FOR = 10.0
"""Seconds for which such a fault lasts before the status is read."""
_COMMAND = re.compile(r"`((?:tulle|systemctl) [^`]+)`")
_DESTRUCTIVE = re.compile(r"host (rm|forget|revoke)|cluster leave|port rm")


def follow_remedies(cluster: Cluster, kind: type, rng: random.Random) -> None:
    """Raises AssertionError. Afterwards, the caller checks that the cluster is whole again."""
    fault = kind(cluster, rng)
    if kind is faults.FewFiles:
        fault.leaves_gaps = False
    affected: list[FaultyHost] = fault.cut_off if kind is faults.Partition else [fault.host]
    victim, observer = affected[0], next(host for host in cluster.hosts if host not in affected)
    victim_id = victim.report()["Router"]["Name"]
    hosts = {host.report()["Router"]["Name"]: host for host in cluster.hosts}
    print(f"faults: {fault}; the status of {observer.short} says:", flush=True)

    def problems() -> list[Any]:
        cluster.use(victim)
        status = observer.json("status")["Cluster"]
        found = status["Problems"]
        codes = {each["Code"] for each in found if victim_id in (*each["Hosts"], *each["ReportedBy"])}
        assert codes & REPORTED_AS[kind] or not REPORTED_AS[kind], status
        return [found]

    fault.begin()
    try:
        until = time.monotonic() + (0 if REPORTED_AS[kind] else ABSORBED_FOR)
        while time.monotonic() < until:
            cluster.use(victim)
        (found,) = wait_until(problems, 60, f"{observer.short} reports the fault", interval=1)
        print(observer.tulle("status").partition("Version:")[0].rstrip(), flush=True)
        for problem in found:
            assert problem["Remedy"], problem
            # "There" is the host that the problem is about, and otherwise the one that reports it.
            host = hosts[(problem["Hosts"] or problem["ReportedBy"])[0]]
            for command in _unconditional_commands(problem["Text"]):
                _run(host, command)
        if kind in (faults.Killed, faults.Frozen):  # the commands alone must have cured these
            victim.wait_ready()
            cluster.wait_connected(120)
    finally:
        fault.end()  # this is what a remedy such as "check the firewall" asks for
    wait_until(lambda: _has_ended(observer, kind), 120, "the problem ends", interval=1)


def _unconditional_commands(text: str) -> Iterator[str]:
    """The commands for a host with a service. No host is gone for good, so that sentence does not apply.

    A command with a placeholder such as HOST is an alternative for which the operator must choose.
    """
    for sentence in re.split(r"\. |, or without systemd", text):
        if not sentence.startswith("Only if"):
            yield from (each for each in _COMMAND.findall(sentence) if not re.search(r" [A-Z]+\b", each))


def _run(host: FaultyHost, command: str) -> None:
    """The lab stands in for systemd: it starts daemons with the unit's command line."""
    assert not _DESTRUCTIVE.search(command), f"`{command}` is advised for a fault that passes"
    if command == "systemctl restart tulle":
        if host.process is not None:
            host.kill()
        host.relaunch()
    elif command == "tulle up":
        if host.process is None:
            host.relaunch()
    else:
        assert command.startswith("tulle "), f"the lab cannot run `{command}`"
        if re.search(r"\b(status|logs|report|ls)\b", command):
            host.try_tulle(*command.split()[1:], timeout=15)  # it only reads, and the daemon may be down
        else:
            enter(host, command)


def _has_ended(observer: FaultyHost, kind: type) -> bool:
    status = observer.json("status")["Cluster"]
    remaining = [each["Text"] for each in status["Problems"] if each["Code"] in REPORTED_AS[kind]]
    assert not remaining + status["NoResponse"], status
    return True
