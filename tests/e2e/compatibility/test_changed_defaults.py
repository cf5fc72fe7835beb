"""Clusters that 0.15 created with a default which has changed keep their mesh in later upgrades."""

import shlex
import socket
from collections.abc import Callable, Sequence

import pytest

from e2e.releases import PASSWORD, VERSION_0_15, ReleasedHost, released_host, unpack_release
from e2e.weave_lab import THEIR_CONTAINER, dialled, weave_peer
from lab import Host, Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

API_PORT = 7003


class OldCluster:
    """Two hosts that began with 0.15, and now run the previous release, with a container each. The lab adds
    no option to their commands."""

    def __init__(self, lab: Lab, *options: str) -> None:
        self.options = options
        self.hosts = first, second = [released_host(lab, VERSION_0_15) for _ in range(2)]
        first.tulle("daemon", "run", *options)
        second.tulle("daemon", "run", *options, first.address)
        self.boxes = [host.container("box") for host in self.hosts]
        self.addresses = [host.attach(box).ip for host, box in zip(self.hosts, self.boxes, strict=True)]
        self.wait_for_mesh()
        for host in self.hosts:
            unpack_release(host)
            self._restart(host)

    def wait_for_mesh(self) -> None:
        for host in self.hosts:
            wait_until(lambda host=host: is_connected(host), what="the hosts are connected")
        wait_until(lambda: self.boxes[0].pings(self.addresses[1]), what="their containers reach each other")

    def upgrade(self, after_each: Callable[[ReleasedHost], None] = lambda _: None) -> None:
        """Restart one host after the other, with the same command as before."""
        for host in self.hosts:
            host.upgraded = True
            self._restart(host)
            assert str(Code.OPTIONS_DIFFER) not in codes(host)
            after_each(host)

    def _restart(self, host: ReleasedHost) -> None:
        first = self.hosts[0]
        host.tulle("daemon", "stop")
        host.tulle("daemon", "run", *self.options, *([] if host is first else [first.address]))
        self.wait_for_mesh()


def is_connected(host: Host) -> bool:
    connections = host.report()["Router"]["Connections"] or ()
    return any(connection["State"] == "established" for connection in connections)


def codes(host: Host) -> set[str]:
    return {problem["Code"] for problem in host.report()["Problems"] or ()}


def has_ipv6(host: Host) -> bool:
    box = host.container("new")
    host.attach(box)
    return "fd74:" in box.run("ip", "-6", "address").stdout


def test_an_unauthenticated_cluster_with_the_default_ipv6(lab: Lab) -> None:
    cluster = OldCluster(lab, "--mtu", "1300")
    cluster.upgrade()
    new = lab.host()
    new.tulle("join", "--unauthenticated", cluster.hosts[0].address)
    for host in (*cluster.hosts, new):
        assert has_ipv6(host)
        assert not host.report()["Router"]["Encryption"]


@pytest.mark.parametrize("password", ["${CLUSTER_PASSWORD}", "$(cat /etc/secret)"])
def test_a_password_that_is_a_reference_keeps_its_bytes(lab: Lab, password: str) -> None:
    cluster = OldCluster(lab, "--password", password)
    cluster.upgrade()
    first, new = cluster.hosts[0], lab.host()
    assert "`tulle cluster rotate`" in provoked(Code.PASSWORD_IS_COMMENT, first.report())
    assert "join token" in new.refuses("daemon", "run", "--password", password, first.address).stderr
    new.tulle(*shlex.split(first.tulle("host", "invite"))[1:])
    first.tulle("cluster", "rotate")
    assert str(Code.PASSWORD_IS_COMMENT) not in codes(first)


def test_open_listeners_close_and_are_reported(lab: Lab) -> None:
    cluster = OldCluster(lab, "--password", PASSWORD, "--http-addr", f"0.0.0.0:{API_PORT}")

    def listens(host: Host) -> bool:
        with host.socket(kind=socket.SOCK_STREAM) as client:
            return not client.connect_ex((str(host.address), API_PORT))

    cluster.upgrade()
    for host in cluster.hosts:
        assert not listens(host)
        assert "--insecure-listeners" in provoked(Code.LISTENER_CLOSED, host.report())
    cluster.options += ("--insecure-listeners",)
    cluster.upgrade()
    assert all(listens(host) and str(Code.LISTENER_CLOSED) not in codes(host) for host in cluster.hosts)


def test_a_weave_net_peer_still_connects(lab: Lab) -> None:
    cluster, theirs = OldCluster(lab, "--password", PASSWORD), lab.host()

    def connect(host: Host) -> None:
        with weave_peer(theirs, PASSWORD) as peer:
            dialled(peer, theirs, host)
            wait_until(lambda: cluster.boxes[0].pings(THEIR_CONTAINER), what="its container answers")

    cluster.upgrade(after_each=connect)
    new = lab.host()
    new.tulle(*shlex.split(cluster.hosts[0].tulle("host", "invite"))[1:])
    connect(new)


@pytest.mark.parametrize("order", [1, -1], ids=["new joins old", "old joins new"])
@pytest.mark.parametrize("mode", ["always", "on-request"])
def test_join_works_between_the_releases(lab: Lab, order: int, mode: str) -> None:
    hosts: Sequence[Host] = [released_host(lab), lab.host()][::order]
    first, second = hosts
    first.tulle("init", *(["--container-ipv6", mode] if mode == "always" else []))
    second.tulle(*shlex.split(first.tulle("host", "invite"))[1:])
    box, address = first.container("box"), second.attach(second.container("box")).ip
    first.attach(box)
    wait_until(lambda: box.pings(address), what="their containers reach each other")
    for host in hosts:
        assert host.report()["ContainerIPv6"] == mode
        assert str(Code.OPTIONS_DIFFER) not in codes(host)
