"""Containers as an engine's plugin connects them, over the HTTP API."""

import json
from ipaddress import IPv4Interface

import pytest

from lab import Container, Host, Lab, wait_until


def attach(host: Host, box: Container, **options: object) -> IPv4Interface:
    """As a plugin does, with the file of the namespace."""
    body = {"container": f"/run/netns/{box.name}", **options}
    status, text = host.http("POST", "/attach", body)
    assert status == 200, text
    return IPv4Interface(json.loads(text)["addresses"][0])


def names(box: Container) -> set[str]:
    lines = box.run("ip", "-o", "link").stdout.splitlines()
    return {line.split(": ")[1].partition("@")[0] for line in lines}


def test_an_engine_names_the_interface(lab: Lab) -> None:
    """And everything works with this name: more addresses, other networks, a restart, another name."""
    one, two = lab.cluster(2)
    box, far = one.container("box"), two.container("far")
    two.attach(far)
    first = attach(one, box, interface="eth0")
    assert names(box) == {"lo", "eth0"}
    assert box.addresses() == [first]
    second = attach(one, box, addresses=["net:10.40.7.0/24"])
    one.kill()
    one.relaunch()
    box.ip("link set eth0 down", "link set eth0 name net1")
    third = attach(one, box, addresses=["net:10.40.8.0/24"])
    assert names(box) == {"lo", "net1"}
    assert box.addresses() == [first, second, third]
    one.tulle("network", "create", "shop")
    attach(one, box, network="shop", interface="eth0")
    assert names(box) == {"lo", "net1", "eth0"}
    wait_until(lambda: box.resolve(far.name), what="the name of the other container is known")
    assert box.pings(far.name)
    box.delete()
    wait_until(lambda: one.json("ps") == [], what="the end of the container is noticed")
    assert json.loads(one.http("GET", "/ip")[1])["owned"] == []


@pytest.mark.parametrize("name", ["", "a/b", "..", "a name", "more-than-15-chars"])
def test_a_name_that_no_interface_can_have_is_refused(lab: Lab, name: str) -> None:
    (one,) = lab.cluster(1)
    body = {"container": one.container("box").reference, "interface": name}
    assert one.http("POST", "/attach", body)[0] == 400


def test_without_allocation_containers_are_attached_and_detached(lab: Lab) -> None:
    one = lab.host()
    one.launch("--ipalloc-range", "")
    box = one.container("box")
    address = attach(one, box, addresses=["10.2.1.1/24"])
    assert box.addresses() == [address]
    assert one.tulle("container", "detach", "10.2.1.1/24", box.reference) == "10.2.1.1"
    assert names(box) == {"lo"}
