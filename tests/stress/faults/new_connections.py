"""Published ports, rules and a gateway, which must be right again after each fault."""

import contextlib
import itertools
from collections.abc import Iterator

from lab.reach import ANSWERED, RESET, Echo, attempt
from stress.faults.cluster import BACK, FRONT, NETWORKS, SERVICE, Box, Cluster

CLIENT = "10.99.0.50"
SITE, ROUTER = "192.168.8.0/24", "192.168.8.7"
GATEWAYS = 2
PORTS = dict(zip(NETWORKS, itertools.count(8001)))
"""The published port of each network."""


class NewConnections:
    """A client outside, and a site behind the last hosts."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.client = cluster.lab.container("client")
        cluster.lab.switch.plug(self.client, "eth0", "pclient")
        self.client.ip(f"address add {CLIENT}/24 dev eth0")
        gateways = cluster.hosts[-GATEWAYS:]
        self.sites = [host.container("site") for host in gateways]
        for host, site in zip(gateways, self.sites, strict=True):
            host.ip(
                f"link add site type veth peer name eth0 netns {site.name}",
                "address add 192.168.8.1/24 dev site",
                "link set site up",
            )
            site.ip(f"address add {ROUTER}/24 dev eth0", "link set eth0 up")
        for network, port in PORTS.items():
            options = ["--network", network] if network else []
            cluster.hosts[0].tulle("port", "add", port, f"{FRONT}:{SERVICE}", *options)
            cluster.hosts[0].tulle("gateway", "add", SITE, *(host.short for host in gateways), *options)

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Containers with rules answer. An open socket would keep them from ending."""
        with contextlib.ExitStack() as servers:
            for box in self._cluster.boxes:
                if box.role:
                    servers.enter_context(Echo(box.container, SERVICE))
            yield

    def are_right(self) -> bool:
        """Raises AssertionError."""
        boxes = self._cluster.boxes
        for network in {box.network for box in boxes if box.role == FRONT}:
            for host in self._cluster.hosts * 4:  # each attempt may go to another container
                got = attempt(self.client, host.address, PORTS[network], wait=2)
                assert got == ANSWERED, f"port {PORTS[network]} of {host.short}: {got}"
        for sender, box in itertools.permutations(boxes, 2):
            if box.role and box.network == sender.network:
                wanted = ANSWERED if (sender.role, box.role) == (FRONT, BACK) else RESET
                got = attempt(sender.container, box.address, SERVICE, wait=2)
                assert got == wanted, f"{_shown(sender)} -> {_shown(box)}: {got}"
        for box in boxes:
            assert box.container.pings(ROUTER, wait=2), f"{_shown(box)} does not reach the site"
        return True


def _shown(box: Box) -> str:
    return f"{box.role or 'container'} {box.full_name} on {box.host.short}"
