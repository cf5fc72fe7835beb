"""The hosts of a site reach each other without its uplink, in a cluster that is no full mesh."""

import itertools
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from ipaddress import IPv4Address

import pytest

from lab import Container, Host, Lab, wait_until
from lab.nat import Kind, Nat
from lab.partial_mesh import PartialMeshHost, idle_peers, scattered_peer_ids, under_load
from tulle.mesh.config import FULL_MESH_LIMIT
from tulle.sim.promises import REDISCOVERY, REPAIR

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

FLAGS = ("--password", "of all sites", "--trusted-subnets", "10.96.0.0/12,192.168.0.0/16")
SITE_SIZE = 3
BRANCH_ROUTE = "route add 10.98.0.0/24 via 10.99.0.200"
UPLINKS = ("r200", "n1")


@dataclass
class Sites:
    """A data centre, a routed branch, and an office behind NAT. ``limit``: seconds for a repair."""

    lab: Lab
    centre: list[Host]
    remote: list[list[Host]]
    limit: float
    containers: dict[Host, Container] = field(default_factory=dict)
    addresses: dict[Host, IPv4Address] = field(default_factory=dict)

    def start_container(self, host: Host, name: str) -> None:
        self.containers[host] = host.container(name)
        self.addresses[host] = host.attach(self.containers[host], "--hostname", f"{name}-{host.short}").ip

    def cut_uplinks(self) -> None:
        self.lab.switch.rules(*(f'{end} "{port}" drop' for port in UPLINKS for end in ("iifname", "oifname")))

    def assert_reachable(self, pairs: Sequence[tuple[Host, Host]], name: str, limit: float) -> None:
        """The containers ping each other, and their hosts resolve their names."""
        began, limit = time.monotonic(), under_load(limit)

        def check(client: Host, server: Host) -> None:
            address, what = self.addresses[server], f"{client.short} reaches {server.short}"
            assert self.containers[client].pings(address, wait=limit), what
            wait_until(
                lambda: client.knows(f"{name}-{server.short}.tulle.internal") == {address}, limit, what
            )

        with ThreadPoolExecutor(len(pairs)) as pool:
            list(pool.map(check, *zip(*pairs, strict=True)))
        print(f"{len(pairs)} pairs reach each other after {time.monotonic() - began:.1f} s")

    def assert_sites_work(self, name: str) -> None:
        pairs = [pair for site in self.remote for pair in itertools.permutations(site, 2)]
        self.assert_reachable(pairs, name, self.limit)


@pytest.fixture(params=[8, pytest.param(FULL_MESH_LIMIT + 1, marks=pytest.mark.long)])
def sites(lab: Lab, request: pytest.FixtureRequest) -> Sites:
    size = request.param
    kind = Host if size > FULL_MESH_LIMIT else PartialMeshHost
    centre = [lab.host(kind=kind) for _ in range(size - 2 * SITE_SIZE)]
    branch, office = ([lab.host(kind=kind, plugged=False) for _ in range(SITE_SIZE)] for _ in range(2))
    router, nat = lab.router("branch", 200, "10.98.0.254/24"), Nat(lab, "office", 1, Kind.PORT_RESTRICTED)
    for host in branch:
        host.address = IPv4Address("10.98.0.0") + host.number
        router.behind.plug(host, "eth0", host.switch_port)
        host.ip(f"address add {host.address}/24 dev eth0", "route add default via 10.98.0.254")
    for host in office:
        nat.adopt_host(host, nat.free_address())
    for place in (*centre, nat):
        place.ip(BRANCH_ROUTE)
    # In CI, other tests compete for the CPUs, so only the long case holds the daemons to the promised time.
    sites = Sites(lab, centre, [branch, office], REPAIR if size > FULL_MESH_LIMIT else 4 * REPAIR)
    peer_ids = scattered_peer_ids(size, *([host.number - 1 for host in site] for site in sites.remote))
    for host, peer_id in zip(lab.hosts, peer_ids, strict=True):
        host.launch(*FLAGS, "--name", peer_id, *([] if host is centre[0] else centre[:1]))
    for host in (centre[-1], *branch, *office):
        sites.start_container(host, "web")
    wait_until(lambda: _is_partial_mesh(lab.hosts), 120, "the mesh is partial", interval=1)
    return sites


def _is_partial_mesh(hosts: Sequence[Host]) -> bool:
    """All hosts have routes to all others, and some of them have no link."""
    has_routes = all(len(host.report()["Router"]["UnicastRoutes"]) == len(hosts) for host in hosts)
    return has_routes and sum(len(idle_peers(host)) for host in hosts) >= len(hosts) // 2


def test_sites_work_without_their_uplinks_even_after_a_boot(sites: Sites) -> None:
    """The boot comes first: earlier traffic would tell the hosts each other's addresses."""
    hosts, centre = list(itertools.chain(*sites.remote)), sites.centre[-1]
    for host in hosts:
        host.reboot()
        sites.containers[host].delete()
    sites.cut_uplinks()
    for host in hosts:
        host.relaunch()
        sites.start_container(host, "db")
    sites.assert_sites_work("db")

    sites.centre[0].kill()  # all have joined through it
    sites.lab.switch.rules()
    sites.assert_reachable([(site[0], centre) for site in sites.remote], "web", REDISCOVERY)

    streams = []
    for client, server, _ in sites.remote:
        wait_until(lambda client=client: len(client.kernel_transports()) >= SITE_SIZE - 1)
        log = client.directory / "ping.log"
        streams.append(sites.containers[client].ping_stream(sites.addresses[server], log))
    wait_until(lambda: all(stream.replies > 20 for stream in streams), what="traffic")
    sites.cut_uplinks()
    sites.assert_sites_work("db")
    lost_name = f"web-{centre.short}.tulle.internal"
    wait_until(lambda: not any(site[0].knows(lost_name) for site in sites.remote), 90, interval=0.5)
    sites.assert_sites_work("db")
    assert [sent - replies for sent, replies in (stream.stop() for stream in streams)] == [0, 0]
