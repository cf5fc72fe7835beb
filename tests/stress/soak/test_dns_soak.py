"""No lookup gets a wrong answer while containers come and go and daemons restart.

One host has Docker, the other has Podman. Without systemd, a lookup may fail during a restart. It needs
Docker 28 or later: on an overloaded host, earlier versions can start a process before it has the DNS rules.
"""

import itertools
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from lab import Lab, Mode, wait_until
from lab.engines import CLIENT, IMAGE, Engine, EngineHost
from lab.lookups import (
    EXTERNAL_ADDRESS,
    EXTERNAL_NAME,
    Outcomes,
    add_name_server,
    build_clients,
    use_name_server,
)
from lab.podman import NewPodmanHost
from tulle.host.dns.redirect_rules import TABLE
from tulle.host.firewall.resolver_port import GRACE_PERIOD

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)  # so that the AAAA queries have answers too

LOOKUPS = int(os.environ.get("LOOKUPS") or 1_000_000)
DURATION = float(os.environ.get("DURATION") or "inf")
"""Seconds after which the test ends, even with fewer lookups."""
PAUSE_MS = 10
RESTART_INTERVAL = 12.0


@dataclass(frozen=True)
class Site:
    """A host with an engine. Its containers see ``clients`` at /clients."""

    host: EngineHost
    engine: str
    clients: Path

    def __call__(self, *words: str) -> str:
        return self.host.run(self.engine, *words, env=self.host.environment(), timeout=120).stdout

    def start(self, name: str, script: str, *options: str) -> None:
        place = "--network", "tulle", "--volume", f"{self.clients}:/clients"
        self(
            "run",
            "--detach",
            "--name",
            name,
            "--stop-signal",
            "KILL",
            *place,
            *options,
            IMAGE,
            "sh",
            "-c",
            script,
        )

    def start_client(self, name: str, command: str, *options: str) -> Outcomes:
        log = self.clients / f"{name}.log"
        log.touch()
        self.start(
            name, f"renice 19 $$; /clients/{command} >/clients/{log.name}; exec sleep 100000", *options
        )
        return Outcomes(log)

    def address_of(self, name: str) -> str:
        (address,) = wait_until(
            lambda: self.host.knows(f"{name}.tulle.internal"), what=f"{self.host.short} knows {name}"
        )
        return str(address)

    def has_lease(self, name: str) -> bool:
        pid = self("inspect", "--format", "{{.State.Pid}}", name).strip()
        timer = self.host.run("nsenter", "-t", pid, "-n", "nft", "list", "set", "inet", TABLE, "alive")
        return "expires" in timer.stdout


def alias_of(name: str) -> str:
    """Only the kernel's suffixes tell it from the external names, which pass through."""
    return f"{name}.example.org"


def make_sites(lab: Lab, clients: Path) -> tuple[Site, Site]:
    add_name_server(lab)
    engine, podman = Engine(lab), lab.host(kind=NewPodmanHost)
    for host in (engine.host, podman):
        use_name_server(host)
    engine.start()
    engine.host.launch()
    podman.launch(engine.host)
    lab.wait_connected([engine.host, podman])
    engine.wait_network()
    return Site(engine.host, CLIENT, clients), Site(podman, "podman", clients)


def start_clients(site: Site, resolvers: list[str], names: str) -> Iterator[Outcomes]:
    for resolver in resolvers:
        yield site.start_client(f"{site.host.short}-{resolver}", f"{resolver} 0 {PAUSE_MS} {names}")


def start_tcp_clients(site: Site, resolvers: list[str], names: str) -> Iterator[Outcomes]:
    for resolver in resolvers:
        command = f"{resolver} 0 {PAUSE_MS} {names}"
        if resolver != "musl":  # it has no such option
            yield site.start_client(f"{site.host.short}-{resolver}-tcp", command, "--dns-option", "use-vc")


def come_and_go(number: int, here: Site, there: Site, resolver: str, names: str) -> list[Outcomes]:
    """A container looks up names from its first moment on, and one on the other host looks it up."""
    name, asker = f"guest{number}", f"asker{number}"
    first = here.start_client(name, f"{resolver} 3 0 {names}", "--network-alias", alias_of(name))
    new_names = " ".join(f"{known}={there.address_of(known)}" for known in (name, alias_of(name)))
    second = there.start_client(asker, f"{resolver} 3 0 {new_names}")
    for outcomes, count in ((first, 3 * len(names.split())), (second, 6)):
        wait_until(lambda one=outcomes, count=count: one.update().counts.total() == count, 120, "the lookups")
    here("rm", "--force", name)
    there("rm", "--force", asker)
    return [first, second]


def restart(host: EngineHost, end: str, clients: list[Outcomes], names: Iterable[str]) -> bool:
    """Returns whether it took less than the grace period. Only an overloaded machine needs longer. Then
    containers ask their own servers, as they should, and the denials of this restart are discarded."""
    began = time.monotonic()
    getattr(host, end)()
    host.relaunch()
    if time.monotonic() - began < GRACE_PERIOD:
        return True
    for outcomes in clients:
        outcomes.wait_for_answers(names)
        outcomes.forget_wrong()
    return False


def check_passthrough(site: Site, clients: list[Outcomes], names: Iterable[str]) -> None:
    """The site's UDP clients resolve external names while its daemon hangs.

    After the lease, all queries skip the daemon. So an attempt that outlasts it is repeated.
    """
    local = [client for client in clients if client.log.stem.startswith(f"{site.host.short}-")]
    assert local
    for outcomes in local:
        outcomes.wait_for_answers(names)

    def resolves_within_lease() -> bool:
        site.host.freeze()
        for outcomes in local:
            outcomes.wait_for_answers([EXTERNAL_NAME])
        is_leased = all(site.has_lease(outcomes.log.stem) for outcomes in local)
        site.host.thaw()
        if is_leased:
            assert not wrong_answers(local)
        for outcomes in local:  # the lease can also expire just after it was read
            outcomes.wait_for_answers(names)
            outcomes.forget_wrong()
        return is_leased

    wait_until(resolves_within_lease, 600, "external names resolve without the daemon")


def wrong_answers(clients: list[Outcomes]) -> str:
    return "\n".join(line for outcomes in clients for line in outcomes.wrong[:5])


@pytest.mark.timeout(4 * 3600)
def test_no_answer_is_wrong(lab: Lab) -> None:
    clients = lab.directory / "clients"
    resolvers, sites = build_clients(clients, with_go=True), make_sites(lab, clients)
    expected = {EXTERNAL_NAME: EXTERNAL_ADDRESS, "missing.example.org": ""}
    for site in sites:
        name = f"on-{site.host.short}"
        site.start(name, "exec sleep 100000", "--network-alias", alias_of(name))
        for known in (name, alias_of(name)):
            (expected[known],) = {other.address_of(known) for other in sites}
    names = " ".join(f"{name}={address}" for name, address in expected.items())
    steady = [outcomes for site in sites for outcomes in start_clients(site, resolvers, names)]
    guests: list[Outcomes] = []

    def total(outcome: str) -> int:
        return sum(outcomes.update().total(outcome) for outcomes in steady + guests)

    for site in sites:
        check_passthrough(site, steady, expected)
    # Only now: a frozen daemon's TCP connection would block the lab's external server for all clients.
    steady += [outcomes for site in sites for outcomes in start_tcp_clients(site, resolvers, names)]
    ends = itertools.cycle([(site.host, end) for end in ("stop", "kill") for site in sites])
    began, restarts, late_restarts = time.monotonic(), 0, 0
    for number, resolver in enumerate(itertools.cycle(resolvers)):
        here, there = sites if number % 4 < 2 else sites[::-1]
        guests += come_and_go(number, here, there, resolver, names)
        if time.monotonic() - began >= restarts * RESTART_INTERVAL:
            assert not total("wrong"), wrong_answers(steady + guests)
            late_restarts += not restart(*next(ends), steady, expected)
            restarts += 1
        if total("wrong") or total("right") >= LOOKUPS or time.monotonic() - began >= DURATION:
            break
    print(
        f"\n{total('right'):,} right, {total('wrong')} wrong, {total('failed')} without an answer;"
        f" {restarts} restarts ({late_restarts} too slow to check), {len(guests)} short-lived containers;"
        f" resolvers: {', '.join(resolvers)}"
    )
    assert not total("wrong"), wrong_answers(steady + guests)
    for outcomes in steady:
        for name in expected:
            assert outcomes.counts[name, "right"] > outcomes.counts[name, "failed"], (outcomes.log, name)
