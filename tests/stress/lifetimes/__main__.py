"""An encrypted cluster with short lifetimes and tiny limits, under traffic, churn and faults.

Each round has half a day without faults, in which no datagram may be lost, and then one fault, after which
everything must work again. The first host reaches only the second, so some paths are direct and some relayed.
"""

import argparse
import random
import shutil
import time
from contextlib import closing
from pathlib import Path

from lab import Host, Lab, wait_until
from stress.lifetimes import scaling
from stress.lifetimes.traffic import Traffic

HOSTS = 4
QUIET, OUTAGE, RECOVERY = 13 * scaling.HOUR, 6 * scaling.HOUR, 60.0
"""Seconds."""
STEADY = 200
"""Consecutive datagrams of each pair that show a recovery."""
FAULTS = ("stop", "kill", "freeze", "partition")


class AgingHost(Host):
    source: Path | None = None
    """The ``src`` directory of another version."""

    def environment(self) -> dict[str, str]:
        inherited = super().environment()
        paths = filter(None, (self.directory, self.source, inherited.get("PYTHONPATH")))
        return inherited | {"PYTHONPATH": ":".join(map(str, paths))}


def main() -> None:
    parser = argparse.ArgumentParser(prog="lifetimes", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument(
        "--rounds", type=int, default=HOSTS * len(FAULTS), help="default: each fault on each host"
    )
    parser.add_argument("--old-source", type=Path, help="the src directory of another version")
    parser.add_argument("--old-hosts", type=int, default=HOSTS // 2, help="how many hosts run that version")
    options = parser.parse_args()
    print(f"lifetimes: seed {options.seed}", flush=True)
    with Lab() as lab:
        hosts = [lab.host(kind=AgingHost) for _ in range(HOSTS)]
        for host in hosts[: options.old_hosts]:
            host.source = options.old_source
        try:
            start(lab, hosts)
            play(lab, hosts, random.Random(options.seed), options.rounds)
        except BaseException:
            print(lab.logs(), flush=True)
            raise
    print(f"lifetimes: {options.rounds} rounds passed")


def start(lab: Lab, hosts: list[AgingHost]) -> None:
    restore_underlay(lab, hosts)
    for host in hosts:
        shutil.copy(scaling.__file__, host.directory / "sitecustomize.py")
        host.begin_launch("--password", "years-pass-in-minutes", *([] if host is hosts[1] else [hosts[1]]))
    for host in hosts:
        host.wait_ready()
    shortened = [line for line in hosts[-1].log.read_text().splitlines() if line.startswith("shortened ")]
    assert shortened, "the daemons run with their usual lifetimes"
    print(*shortened, sep="\n")


def restore_underlay(lab: Lab, hosts: list[AgingHost]) -> None:
    lab.heal()
    lab.partition(hosts[:1], hosts[2:])


def play(lab: Lab, hosts: list[AgingHost], rng: random.Random, rounds: int) -> None:
    containers = {}
    for host in hosts:
        container = host.container("box")
        containers[host.short] = container, host.attach(container).ip
    victims, faults = rng.sample(hosts, HOSTS), rng.sample(FAULTS, len(FAULTS))
    with closing(Traffic(containers)) as traffic:
        check_recovery(hosts, traffic)
        for number in range(rounds):
            first, until = traffic.number, time.monotonic() + QUIET
            run_job(*rng.sample(hosts, 2), name=f"job{number}")
            time.sleep(max(0, until - time.monotonic()))
            check_no_loss(traffic, range(first, traffic.number))
            victim, fault = victims[number % HOSTS], faults[(number + number // HOSTS) % len(faults)]
            print(f"lifetimes: round {number + 1}: {fault} {victim.short}", flush=True)
            inject(lab, hosts, victim, fault)
            check_recovery(hosts, traffic)


def run_job(host: Host, observer: Host, name: str) -> None:
    """A network, a container and a DNS name come and go."""
    full_name = f"web.{name}.tulle.internal"
    host.tulle("network", "create", name)
    container = host.container(name)
    address = host.attach(container, "--network", name, "--hostname", "web").ip
    wait_until(lambda: observer.knows(full_name) == {address}, RECOVERY, f"{full_name} resolves")
    host.tulle("container", "detach", "--network", name, container.reference)
    container.delete()
    wait_until(lambda: not observer.knows(full_name), RECOVERY, f"{full_name} is gone")
    host.tulle("network", "rm", name)
    wait_until(lambda: not observer.json("network", "ls")["networks"], RECOVERY, "all networks are gone")


def inject(lab: Lab, hosts: list[AgingHost], victim: Host, fault: str) -> None:
    others = [host for host in hosts if host is not victim]
    begin, end = {
        "stop": (victim.stop, victim.relaunch),
        "kill": (victim.kill, victim.relaunch),
        "freeze": (victim.freeze, victim.thaw),
        "partition": (lambda: lab.partition([victim], others), lambda: restore_underlay(lab, hosts)),
    }[fault]
    begin()
    time.sleep(OUTAGE)
    end()


def check_no_loss(traffic: Traffic, numbers: range) -> None:
    def all_arrived() -> bool:
        assert not any(traffic.missing(numbers).values()), f"lost without a fault: {traffic.missing(numbers)}"
        return True

    wait_until(all_arrived, 10, "the last datagrams")
    print(f"lifetimes: {len(numbers)} datagrams for each pair; missing: {traffic.missing(numbers) or 'none'}")


def check_recovery(hosts: list[AgingHost], traffic: Traffic) -> None:
    def has_recovered() -> bool:
        numbers = range(traffic.number - STEADY, traffic.number)
        time.sleep(1)
        assert not (missing := traffic.missing(numbers)), f"missing of {STEADY} datagrams: {missing}"
        problems = [problem for host in hosts for problem in host.report()["Problems"]]
        assert not (errors := [problem for problem in problems if problem["Severity"] == "error"]), errors
        return True

    wait_until(has_recovered, RECOVERY, "all containers reach each other, and status has no error")
    assert not traffic.duplicates, f"delivered twice: {traffic.duplicates}"
    for host in hosts:
        assert "Traceback" not in host.log.read_text(), f"{host.short} has logged an exception"


if __name__ == "__main__":
    main()
