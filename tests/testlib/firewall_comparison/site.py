"""Servers with the same firewall, which a client scans.

``tulle`` is the second host of a cluster. ``plain`` has no tulle, and a container on Docker's bridge: all
ordinary ports must respond as they do there. ``permissive`` has only the explicit rules: tulle's own port and
its published port must respond as they do there. If an input rule restricts the published port, a client must
also reach a process with that port on ``plain``. ``booted`` loads what ``tulle`` has saved, without a daemon.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from unittest.mock import patch

from lab import Container, Host, Lab, firewalls, wait_until
from lab.engines import Engine, EngineHost, engines
from lab.reach import Echo
from testlib.firewall_comparison.rulesets import (
    CLIENTS,
    DOCKER_PORT,
    MESH_PORT,
    PUBLISHED_PORT,
    SERVICE_PORTS,
    Ruleset,
)
from testlib.firewall_comparison.scan import Probe, scan
from testlib.firewall_comparison.tools import Server, Tool

_HOST_PORTS = *SERVICE_PORTS, MESH_PORT
_IPV6 = "--container-ipv6=always"
_TIMEOUT = 15
_CANARY = """table ip canary; delete table ip canary
    table ip canary { chain c { type filter hook prerouting priority 0; ip daddr 192.0.2.1 drop; }; }"""


def wait_until_seen(host: Host) -> None:
    """Wait until the daemon has read the current firewall."""
    host.nft(_CANARY)
    listing = "nft", "list", "table", "ip", "canary"
    wait_until(lambda: "tulle" in host.run(*listing).stdout, 60, "the daemon has seen the change", 0.25)


def _probes(*ports: int) -> set[Probe]:
    return {
        Probe(source, version, protocol, port)
        for client in CLIENTS
        for version, source in client.items()
        for port in ports
        for protocol in (("tcp",) if port == DOCKER_PORT else ("tcp", "udp"))
    }


class Site:
    """The methods that compare yield a line for each moment with a difference."""

    def __init__(self, lab: Lab, tool: Tool, stack: ExitStack) -> None:
        self._tool, first = tool, lab.host("first")
        first.begin_launch(_IPV6)
        self._engine, plain_engine = engines(lab, 2)
        host = self._engine.host
        stack.enter_context(patch.dict(os.environ, firewalls.bus_of(host)))
        host.launch(first, _IPV6)
        self._client, self._booted = lab.host("client"), lab.host("booted", kind=EngineHost)
        for client in CLIENTS:
            self._client.ip(
                f"address add {client[4]}/24 dev eth0", f"address add {client[6]}/64 dev eth0 nodad"
            )
        self._engine.wait_network()
        self._tulle, self._plain = _serve(self._engine, "tulle"), _serve(plain_engine, "bridge")
        self._permissive = Server(lab.host("permissive", kind=EngineHost), denies=False)
        self._servers = self._plain, self._permissive, self._tulle
        self._backends = [host.container("web"), _forward_port(self._permissive.host)]
        host.attach(self._backends[0], "--hostname", "web")
        for protocol in ("tcp", "udp"):
            host.tulle("port", "add", f"{PUBLISHED_PORT}/{protocol}", "web")
        self._remote = first.attach(first.container("remote")).ip
        stack.enter_context(Echo(host, *SERVICE_PORTS))
        stack.enter_context(Echo(self._plain.host, *_HOST_PORTS, PUBLISHED_PORT))
        for place in (self._permissive.host, self._booted):
            stack.enter_context(Echo(place, *_HOST_PORTS))
        for backend in self._backends:
            stack.enter_context(Echo(backend, PUBLISHED_PORT))
        ports = *_HOST_PORTS, PUBLISHED_PORT, DOCKER_PORT

        def all_respond() -> bool:
            assert not _probes(*ports) - self._scan(host, *ports), _probes(*ports) - self._scan(host, *ports)
            return True

        wait_until(all_respond, 20, "all ports respond without a firewall")

    def compare(self, ruleset: Ruleset, reloads: bool) -> Iterator[str]:
        tool, host, self._ruleset = self._tool, self._tulle.host, ruleset
        for server in self._servers:
            tool.load(server, ruleset)
            tool.load_docker_user(server, ruleset)
        yield from self._compare_running("while the daemon runs", ruleset)
        tool.copy(host, self._booted)
        yield from self._differences("after a boot without the daemon", self._booted, _HOST_PORTS)
        if reloads:
            tool.copy(host, host)
            yield from self._compare_running("after a save and restore", ruleset)
            tool.reload(self._tulle, ruleset)
            yield from self._compare_running("after a reload", ruleset)

    def reaches_other_host(self) -> bool:
        return self._backends[0].pings(self._remote)

    def purge(self) -> Iterator[str]:
        host = self._tulle.host
        self._engine.docker("rm", "--force", "server")
        host.tulle("cluster", "leave", "--force")
        host.wait_for_exit()
        with Echo(host, MESH_PORT):
            yield from self._differences("after a purge", host, _HOST_PORTS)
        listed = self._tool.list_rules(host)
        yield from (f"left after a purge: {line}" for line in listed.splitlines() if "tulle" in line)

    def _compare_running(self, moment: str, ruleset: Ruleset) -> Iterator[str]:
        host = self._tulle.host
        wait_until_seen(host)  # otherwise the scan could come before the daemon has done any harm
        if self._tool.lets_tulle_open_its_port(ruleset):
            yield from self._differences(
                moment, host, (*SERVICE_PORTS, DOCKER_PORT), (MESH_PORT, PUBLISHED_PORT)
            )
        else:
            yield from self._differences(moment, host, (*_HOST_PORTS, DOCKER_PORT), (PUBLISHED_PORT,))

    def _differences(
        self, moment: str, host: Host, ordinary: tuple[int, ...], opened: tuple[int, ...] = ()
    ) -> Iterator[str]:
        def is_same() -> bool:
            expected = self._scan(self._plain.host, *ordinary) | self._scan(self._permissive.host, *opened)
            actual = self._scan(host, *ordinary, *opened)
            if restricted := self._restricted(opened):
                # Bans close no published port, but some apply within an allowlist. Skip those clients.
                banned = {probe for probe in restricted if self._ruleset.bans(probe.source)}
                refused = restricted - self._scan(self._plain.host, PUBLISHED_PORT)
                expected, actual = expected - refused - banned, actual - banned
            assert actual == expected, (
                f"open: {_shown(actual - expected)}; closed: {_shown(expected - actual)}"
            )
            return True

        try:
            wait_until(is_same, _TIMEOUT, moment, 0.3)
        except AssertionError as difference:
            yield str(difference)

    def _restricted(self, opened: tuple[int, ...]) -> set[Probe]:
        probes = _probes(PUBLISHED_PORT) if PUBLISHED_PORT in opened else ()
        return {probe for probe in probes if self._ruleset.restricts_published(probe.protocol)}

    def _scan(self, host: Host, *ports: int) -> set[Probe]:
        return scan(self._client, host, self._backends, _probes(*ports)) if ports else set()


def _shown(probes: set[Probe]) -> str:
    return ", ".join(sorted(f"{probe.port}/{probe.protocol} for {probe.source}" for probe in probes)) or "-"


def _serve(engine: Engine, network: str) -> Server:
    options = ["--network", network, "-p", f"{DOCKER_PORT}:{DOCKER_PORT}"]
    engine.run("server", "httpd", "-f", "-p", str(DOCKER_PORT), options=options)
    return Server(engine.host, engine.inspect("server")["NetworkSettings"]["Networks"][network]["IPAddress"])


def _forward_port(host: Host) -> Container:
    """Publish a port with ordinary DNAT."""
    backend = host.container("web")
    host.ip(f"link add web type veth peer name web netns {backend.name}")
    for number, end in enumerate((host, backend), 1):
        end.ip(f"address add 10.200.0.{number}/24 dev web", f"address add fd20::{number}/64 dev web nodad")
        end.ip("link set web up")
    backend.ip("route add default via 10.200.0.1", "route add ::/0 via fd20::1")
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    port = f"meta l4proto {{ tcp, udp }} th dport {PUBLISHED_PORT}"
    host.nft(f"""table inet published {{ chain c {{ type nat hook prerouting priority dstnat
        {port} dnat ip to 10.200.0.2; {port} dnat ip6 to fd20::2; }}; }}""")
    host.run("sh", "-ec", "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER")
    return backend
