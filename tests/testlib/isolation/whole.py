"""The whole site: all kinds of clients on Docker and Podman hosts, over IPv4 and IPv6, in each stage."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from lab import Host, Lab, Mode, wait_until
from lab.engines import Engine
from lab.podman import NewPodmanHost
from testlib.isolation.promises import API, INTERNET, LOCAL_SERVICE, METRICS, SERVICE, Kind
from testlib.isolation.site import LISTENERS, Matrix, Path, Site

VAULT_PORT = 8110
"""The host port of the Docker container that has both `ports` and allow rules."""
WITHOUT_DAEMONS: list[Path] = [
    *((client, "web", SERVICE) for client in ("lan", "guest", "db", "worker", "hermit", "legacy", "h1")),
    *((client, "lan", SERVICE) for client in ("web", "worker", "guest", "mixed", "podman-bridged")),
    ("web", "db", SERVICE),
    ("web", "vault", SERVICE),
    ("h1", "vault", LOCAL_SERVICE),
    ("inner", "podman-inner", SERVICE),
    ("guest", "loner", SERVICE),
    ("lan", "worker", SERVICE),
    ("vm", "lan", SERVICE),
    ("vpn-client", "lan", SERVICE),
]
WITH_DAEMONS: list[Path] = [
    *WITHOUT_DAEMONS,
    *((client, "h1", 6753) for client in ("web", "inner", "hermit", "legacy", "mixed")),
    *((client, "h2", 6753) for client in ("db", "worker", "podman-inner", "podman-bridged")),
    ("mixed", "h1", METRICS),
    ("podman-bridged", "h2", METRICS),
    ("lan", "h1", API),
]
EXPOSED: list[Path] = [
    *WITH_DAEMONS,
    *(("loner", server, SERVICE) for server in ("h3", "lan")),
]


class Stage(NamedTuple):
    """``working``: paths that must be open. ``clients``: those that probe; empty for all. ``router``: the
    host through which the LAN routes."""

    name: str
    matrix: Matrix
    working: list[Path]
    clients: list[str]
    router: str


def _populate(site: Site, docker: Engine, podman: NewPodmanHost, gateway: Host) -> None:
    near = docker.host
    docker.docker("network", "create", "-d", "tulle", "--ipv6", "shop")
    docker.docker("network", "create", "-d", "tulle", "--internal", "quiet")
    docker.docker("network", "create", "local")
    for network in ("shop", "quiet"):
        wait_until(lambda network=network: podman.podman("network", "exists", network))
    near.tulle("gateway", "add", f"{INTERNET}/32", gateway.short, "--network", "shop")
    on_shop = [
        site.run(docker, "web", Kind.CONTAINER, "shop", published=8080),
        site.run(docker, "vault", Kind.CONTAINER, "shop", published=VAULT_PORT, allowed={"web"}),
        site.run(podman, "db", Kind.CONTAINER, "shop", allowed={"web"}),
        site.run(podman, "worker", Kind.CONTAINER, "shop", published=8100),
    ]
    for container in on_shop:
        container.egress_gateway = site.places[gateway.short]
    site.run(docker, "guest", Kind.CONTAINER, "tulle", published=8090)
    site.run(docker, "inner", Kind.INTERNAL, "quiet")
    site.run(podman, "podman-inner", Kind.INTERNAL, "quiet")
    site.run(docker, "legacy", Kind.BRIDGED, "bridge")
    site.run(podman, "podman-bridged", Kind.BRIDGED, "podman")
    site.run(docker, "mixed", Kind.BRIDGED, "local").networks.add("shop")
    docker.docker("network", "connect", "shop", "mixed")
    site.attach(near, "hermit", "shop")
    site.attach(gateway, "loner", "tulle")
    site.add_guest(near, "vm", "192.168.122", bridge="virbr0")
    site.add_guest(near, "vpn-client", "192.168.123")


def _link_over_ipv6(host: Host, other: Host) -> None:
    """Hosts accept tunnel packets only from the address of their link, so its IP version shapes the matrix.

    Between two joining hosts, timing decides that: a join may interrupt the first handshake, which uses IPv4.
    """
    host.tulle("host", "connect", f"[{other.addresses[1]}]")

    def accepts_only_ipv6(near: Host, far: Host) -> bool:
        sets = (near.run("nft", "list", "set", "inet", "tulle", f"peers{version}") for version in (4, 6))
        return [str(ip) in listed.stdout for ip, listed in zip(far.addresses, sets, strict=True)] == [
            False,
            True,
        ]

    wait_until(lambda: accepts_only_ipv6(host, other) and accepts_only_ipv6(other, host), 120, "IPv6 is used")


@contextmanager
def whole_site() -> Iterator[Iterator[Stage]]:
    """A lab, and its stages. Each stage lasts until the next one is requested."""
    with Lab(families="46", mode=Mode.VXLAN | Mode.ALWAYS_IPV6 | Mode.INSECURE_LISTENERS) as lab:
        docker = Engine(lab)
        hosts = near, podman, gateway = docker.host, lab.host(kind=NewPodmanHost), lab.host()
        site = Site(lab, hosts)
        docker.start()
        lab.form_cluster(hosts, *LISTENERS)
        _link_over_ipv6(podman, gateway)
        docker.wait_network()
        _populate(site, docker, podman, gateway)

        def with_each_router(name: str, working: list[Path]) -> Iterator[Stage]:
            site.route_lan_through(near)
            with site.matrix() as matrix:
                yield Stage(name, matrix, working, [], near.short)
                site.route_lan_through(podman)
                yield Stage(f"{name}, through {podman.short}", matrix, [], ["lan"], podman.short)

        def stages() -> Iterator[Stage]:
            yield from with_each_router("at first", WITH_DAEMONS)
            for host in hosts:
                site.expose(host)
            yield from with_each_router("exposed", EXPOSED)
            for host in hosts:
                host.stop()
            yield from with_each_router("without daemons", WITHOUT_DAEMONS)

        yield stages()
