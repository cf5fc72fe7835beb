"""``tulle join`` moves a host that was launched alone to another cluster. Its containers stay connected."""

import time

import pytest

from lab import Lab, Mode, wait_until
from lab.host import Host
from lab.podman import NewPodmanHost, PodmanHost, missing


def connected(one: Host, two: Host) -> bool:
    """Whether both hosts share their addresses."""
    return one.owners() == {one.short, two.short}


@pytest.mark.parametrize("options", [(), ("--password", "secret")], ids=["open", "password"])
@pytest.mark.mode(Mode.UNAUTHENTICATED)  # unless the options have a password
def test_containers_stay_connected(lab: Lab, options: tuple[str, ...]) -> None:
    """Both networks have given their first addresses to containers."""
    one, two = lab.make_hosts(2)
    for host in (one, two):
        host.launch(*options)
    web, kept, client, shop, db = map(one.container, ("web", "kept", "client", "shop", "db"))
    other = two.container("other")
    taken = two.attach(other, "--hostname", "other")
    assert one.attach(web, "--hostname", "web", "--rewrite-hosts") == taken
    stays, also = one.attach(kept, "10.40.0.5/12"), one.attach(client, "10.40.0.6/12")
    one.tulle("network", "create", "shop")
    for container in (shop, db):
        one.attach(container, "--network", "shop", "--hostname", container.name.rpartition("-")[2])
    one.tulle("port", "add", "443", "web")
    two.tulle("port", "add", "443", "other")
    one.tulle("daemon", "expose")
    pings = client.ping_stream(stays.ip, lab.directory / "pings")
    watcher = two.container("watcher")
    two.attach(watcher)
    there = watcher.ping_stream(taken.ip, lab.directory / "there")

    said = one.tulle("join", two.address)
    for stream in (pings, there):
        sent, answered = stream.stop()
        assert sent - answered <= 1
    assert (kept.addresses(), client.addresses()) == ([stays], [also])
    (new,) = web.addresses()
    assert new != taken
    assert f"new address: web: {taken.ip} -> {new.ip}" in said
    assert f"{new.ip}\tweb.tulle.internal web" in web.run("cat", "/etc/hosts").stdout
    assert connected(one, two)
    assert "this host is in a cluster with" in str(one.refuses("join", two.address))
    assert other.addresses() == [taken]
    wait_until(lambda: other.resolve("web") == [new.ip], what="the name of the container has followed")
    assert other.pings("web")
    assert other.pings(stays.ip)
    assert shop.pings("db")
    wait_until(lambda: "shop" in two.tulle("network", "ls"), what="the other host knows the network")
    wait_until(lambda: [port["name"] for port in one.json("port", "ls")["ports"]] == ["other"])
    wait_until(lambda: "no problems" in one.view("status"), 60, "no address is used twice")
    one.stop()
    one.launch(*options)  # as before, without a peer
    wait_until(lambda: connected(one, two) and other.pings("web"), what="the host stays in its new network")


@pytest.mark.parametrize("delay", [0.5, 2.0])
def test_a_killed_daemon_is_in_one_of_the_two_clusters(lab: Lab, delay: float) -> None:
    one, two = lab.make_hosts(2)
    for host in (one, two):
        host.launch()
    web, client, other = one.container("web"), one.container("client"), two.container("other")
    two.attach(other)
    for container in (web, client):
        one.attach(container, "--hostname", container.name.rpartition("-")[2])
    command = one.start_tulle("join", two.address)
    time.sleep(delay)
    one.kill()
    command.kill()
    one.relaunch()
    wait_until(lambda: one.owners() == {"h1"} or connected(one, two), 60, "the host is in a network")
    wait_until(lambda: client.pings("web", wait=1), 60, "its containers are connected")
    if connected(one, two):
        wait_until(lambda: other.pings("web", wait=1), 60, "all have addresses of their own")
    else:
        assert web.addresses() != []
        one.tulle("join", two.address)
        wait_until(lambda: other.pings("web", wait=1), 60, "the host moves when it is asked again")


def test_a_kill_while_addresses_are_changed(lab: Lab) -> None:
    """Addresses that others use are also replaced after a restart."""
    one, two, three = lab.make_hosts(3)
    two.launch()
    two.tulle("daemon", "wait")
    three.launch(two)
    lab.wait_connected([two, three])
    web, other, client = one.container("web"), three.container("other"), two.container("client")
    taken = three.attach(other)
    two.attach(client)
    one.launch()
    one.attach(web, taken, "--hostname", "web")
    three.freeze()  # so it does not say whether the address is free
    command = one.start_tulle("join", two.address)
    wait_until(lambda: "is in the cluster of" in one.log.read_text(), 60, "the host has arrived")
    one.kill()
    command.kill()
    three.thaw()
    one.relaunch()
    wait_until(lambda: web.addresses() not in ([], [taken]), 60, "it has another address")
    wait_until(lambda: client.pings("web", wait=1), what="a ping by name")
    assert other.addresses() == [taken]


def test_a_network_that_both_sides_have_becomes_one(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    containers = {}
    for host in (one, two):
        host.launch()
        host.tulle("network", "create", "shop")
        for number in range(3):
            name = f"c{number}-{host.short}"
            containers[name] = host.container(name)
            host.attach(containers[name], "--network", "shop", "--hostname", name)
    said = one.tulle("join", two.address)
    assert "new address: c0-h1 on shop: " in said
    addresses = {str(address.ip) for container in containers.values() for address in container.addresses()}
    assert len(addresses) == len(containers)
    for name in containers:
        wait_until(lambda name=name: containers["c0-h1"].pings(name, wait=1), what=f"h1 reaches {name}")
        wait_until(lambda name=name: containers["c0-h2"].pings(name, wait=1), what=f"h2 reaches {name}")


def test_a_join_token_replaces_another_password(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--password", "first")
    two.launch("--password", "second")
    web, other = one.container("web"), two.container("other")
    one.attach(web, "--hostname", "web")
    two.attach(other)
    invitation = two.json("host", "invite")["invitation"]
    one.tulle("join", "--invitation", invitation, two.address)
    wait_until(lambda: other.pings("web", wait=1), what="a ping to the host that has moved")
    one.stop()
    one.relaunch()  # with the former password, as a service does if nobody changes its settings
    wait_until(lambda: connected(one, two) and other.pings("web", wait=1), what="a ping after a restart")
    assert "established" in one.view("connections")


@pytest.mark.mode(Mode.UNAUTHENTICATED)
def test_nothing_changes_if_the_other_cluster_is_unreachable(lab: Lab) -> None:
    one, two, three = lab.make_hosts(3)
    one.launch()
    two.launch("--password", "secret")
    web = one.container("web")
    address = one.attach(web)
    refused = str(one.refuses("join", two.address, timeout=120))
    assert "nothing has changed" in refused
    assert "password" in refused
    assert one.owners() == {"h1"}
    assert one.attach(one.container("new")).network == address.network
    three.launch(two.address, "--password", "secret")
    lab.wait_connected([two, three])
    assert "this host is in a cluster with" in str(three.refuses("join", one.address))


@pytest.mark.skipif(bool(missing()), reason=missing())
@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost], ids=["cni", "netavark"])
def test_containers_of_podman_move_with_their_host(lab: Lab, kind: type[PodmanHost]) -> None:
    one, two = lab.host(kind=kind), lab.host()
    far = two.container("far")
    for host in (one, two):
        host.launch()
    two.attach(far)
    one.start_container("web", "--network", "tulle", "-p", "8080:80")
    said = one.tulle("join", two.address)
    assert "new address: web: " in said
    wait_until(lambda: far.pings("web", wait=1), what="the container has moved")
    if kind is PodmanHost:  # there, the plugin portmap publishes ports
        assert "restart it if it publishes ports" in said
        one.podman("restart", "--time", "0", "web")
    one.podman("exec", "-d", "web", "sh", "-c", "while true; do echo answer | nc -l -p 80; done")
    ask = "timeout", "5", "bash", "-c", f"exec 3<>/dev/tcp/{one.address}/8080; cat <&3"
    wait_until(lambda: "answer" in two.run(*ask, check=False).stdout, what="its port")
    assert far.pings("web")
