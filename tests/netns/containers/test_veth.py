"""Containers joined to the bridge: what they get, what is refused, and what is left behind."""

import errno
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Interface

import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.namespace import Namespace
from lab.namespace import run as command
from netns.support import MAC, Run, has_filter_hooks, link, setting, shown
from tulle.errors import UserError
from tulle.host.containers import veth
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.existing_veths import list_endpoints
from tulle.host.containers.netns_lookup import exists, find_container
from tulle.host.containers.veth import VethConfig, Wiring, attach
from tulle.networks.endpoints import Container

ONE, TWO, OTHER = (IPv4Interface(text) for text in ("10.32.0.1/12", "10.32.0.2/12", "10.99.0.1/24"))


@pytest.fixture
def target(run: Run, container: Space) -> Container:
    return run(find_container(container.reference))


def ports(host: Namespace) -> list[str]:
    return [seen["ifname"] for seen in shown(host, "link") if seen.get("master") == "tulle"]


def routes(container: Space) -> set[str]:
    return {route["dst"] for route in shown(container, "route")}


def test_the_container_gets_its_interface(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], wiring))
    inner, outer = link(container, "tulle0"), link(host, made.veth)
    assert made.addresses == (ONE,)
    assert container.addresses() == [ONE]
    assert inner["address"] == made.mac
    assert inner["mtu"] == outer["mtu"] == 1376
    assert inner["operstate"] == outer["operstate"] == "UP"
    assert outer["ifindex"] == made.index
    assert outer["master"] == "tulle"
    assert container.pings("169.254.53.53")


def test_a_port_has_the_hooks_of_programs_before_it_is_up(
    host: Namespace, run: Run, target: Container, wiring: VethConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given to a link that carries frames already, they would cost some of these."""
    up: list[bool] = []
    make = veth.netlink.early_filter_hooks

    def made(index: int) -> veth.Request:
        up.append("UP" in link(host, veth.veth_name(target.namespace, "tulle0"))["flags"])
        return make(index)

    monkeypatch.setattr(veth.netlink, "early_filter_hooks", made)
    for _ in range(2):
        attached = run(attach(target, [ONE], wiring))
    assert has_filter_hooks(host, attached.veth)
    assert up == [False]


def test_two_containers_reach_each_other(
    run: Run, make_container: Callable[[], Space], wiring: VethConfig
) -> None:
    one, two = make_container(), make_container()
    for space, address in ((one, ONE), (two, TWO)):
        run(attach(run(find_container(space.reference)), [address], wiring))
    assert one.pings(TWO.ip)


STRICT = ("rp_filter=1", "arp_ignore=2", "drop_gratuitous_arp=1")
"""As security guides recommend."""


def test_the_resolver_answers_any_subnet_of_hosts_with_strict_settings(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    """Even where the host has another route to the container's subnet."""
    host.ip("link add elsewhere type veth peer name far", "link set elsewhere up", "link set far up")
    host.ip("addr add 172.16.0.1/24 dev elsewhere", "route add 10.99.0.0/16 via 172.16.0.2")
    for space in (host, container):
        space.run(
            "sysctl", "-qw", *(f"net.ipv4.conf.{link}.{one}" for link in ("all", "default") for one in STRICT)
        )
    run(attach(target, [OTHER], wiring))
    assert container.pings("169.254.53.53")
    assert setting(container, "ipv4/conf/all/drop_gratuitous_arp") == "0"


def test_the_resolver_has_a_permanent_neighbour_entry(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    run(attach(target, [ONE], wiring))
    assert [(seen["dst"], seen["lladdr"], seen["state"]) for seen in shown(container, "-4", "neigh")] == [
        ("169.254.53.53", MAC, ["PERMANENT"])
    ]


def test_router_advertisements_are_ignored(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], wiring))
    assert setting(container, "ipv6/conf/tulle0/accept_ra") == "0"
    assert setting(container, "ipv6/conf/tulle0/accept_redirects") == "0"
    assert setting(container, "ipv4/conf/all/accept_redirects") == "0"
    assert [setting(container, f"ipv{version}/route/mtu_expires") for version in (4, 6)] == ["10", "10"]
    assert setting(host, f"ipv6/conf/{made.veth}/accept_ra") == "0"
    assert setting(host, f"ipv6/conf/{made.veth}/disable_ipv6") == "1"


def test_ipv6_is_there_unless_the_container_has_turned_it_off(
    run: Run, make_container: Callable[[], Space], wiring: VethConfig
) -> None:
    willing, unwilling = make_container(), make_container()
    unwilling.run("sysctl", "-qw", "net.ipv6.conf.default.disable_ipv6=1")
    for space, address in ((willing, ONE), (unwilling, TWO)):
        run(attach(run(find_container(space.reference)), [address], wiring))
    assert "fe80:" in willing.run("ip", "-6", "address", "show", "dev", "tulle0").stdout
    assert unwilling.run("ip", "-6", "address", "show", "dev", "tulle0").stdout == ""


def test_multicast_has_a_route_by_default(
    run: Run, make_container: Callable[[], Space], wiring: VethConfig
) -> None:
    with_route, without = make_container(), make_container()
    run(attach(run(find_container(with_route.reference)), [ONE], wiring))
    silent = Wiring(multicast_route=False)
    run(attach(run(find_container(without.reference)), [TWO], wiring, silent))
    assert "224.0.0.0/4" in routes(with_route)
    assert "224.0.0.0/4" not in routes(without)


def test_a_multicast_route_of_the_containers_own_comes_first(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    container.ip("link add own type veth peer name own2", "link set own up")
    container.ip("route add 224.0.0.0/4 dev own")
    run(attach(target, [ONE], wiring))
    kept = [route["dev"] for route in shown(container, "route") if route["dst"] == "224.0.0.0/4"]
    assert kept == ["own", "tulle0"]


def test_attaching_again_adds_and_keeps(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    first = run(attach(target, [ONE], wiring))
    again = run(attach(target, [ONE, OTHER], wiring))
    assert again == replace(first, addresses=(ONE, OTHER))
    assert container.addresses() == [ONE, OTHER]
    assert run(attach(target, [], wiring)) == again
    assert len(ports(host)) == 1


def test_attaching_again_repairs(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], wiring))
    host.ip(f"link set {made.veth} nomaster down")
    container.ip("link set tulle0 down", "addr flush dev tulle0", "neigh flush dev tulle0 nud permanent")
    run(attach(target, [ONE], wiring))
    assert container.pings("169.254.53.53")


def test_attaching_again_brings_another_mtu(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    run(attach(target, [ONE], wiring))
    made = run(attach(target, [ONE], replace(wiring, mtu=1300)))
    assert link(container, "tulle0")["mtu"] == link(host, made.veth)["mtu"] == 1300


def test_removing_an_address_keeps_the_others(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    """Even when the first goes, whose removal would take the rest of its subnet along."""
    made = run(attach(target, [ONE, TWO], wiring))
    assert run(veth.remove_addresses(made, [ONE, OTHER], "tulle")) == replace(made, addresses=(TWO,))
    assert container.addresses() == [TWO]


def test_removing_a_pair_removes_both_ends(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], wiring))
    for _ in range(2):  # one that is gone is no error
        run(veth.remove(made.veth))
    assert ports(host) == []
    assert [seen["ifname"] for seen in shown(container, "link")] == ["lo"]


def test_a_foreign_interface_of_the_same_name_is_left_alone(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    container.ip("link add tulle0 type veth peer name other")
    with pytest.raises(UserError, match="interface tulle0 that was not made here") as refused:
        run(attach(target, [ONE], wiring, Wiring(interface="tulle0")))
    assert refused.value.status == 409
    assert ports(host) == []
    assert container.addresses() == []


def test_attaching_again_finds_a_renamed_interface(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], wiring))
    container.ip("link set tulle0 down", "link set tulle0 name eth0")
    again = run(attach(target, [TWO], wiring))
    assert again == replace(made, addresses=(ONE, TWO), interface="eth0")
    assert container.pings("169.254.53.53")


def test_an_interface_moved_elsewhere_is_reported(
    run: Run, make_container: Callable[[], Space], wiring: VethConfig
) -> None:
    one, other = make_container(), make_container()
    target = run(find_container(one.reference))
    run(attach(target, [ONE], wiring))
    one.ip(f"link set tulle0 netns {other.name}")
    with pytest.raises(UserError, match="removed or moved"):
        run(attach(target, [TWO], wiring))


def test_the_caller_names_the_interface(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    made = run(attach(target, [ONE], replace(wiring, interface="eth0")))
    assert link(container, "eth0")["address"] == made.mac
    assert run(attach(target, [TWO], wiring, known=made)) == replace(made, addresses=(ONE, TWO))


def test_a_container_that_is_gone_leaves_nothing(
    host: Namespace, run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    container.delete()
    with pytest.raises(UserError) as refused:
        run(attach(target, [ONE], wiring))
    assert refused.value.status == 404
    assert ports(host) == []


def test_a_new_container_of_the_same_name_is_not_mistaken_for_the_old(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    container.delete()
    container.create()
    with pytest.raises(UserError, match="replaced by another container") as refused:
        run(attach(target, [ONE], wiring))
    assert refused.value.status == 404
    assert container.addresses() == []


def test_a_container_that_vanishes_midway_leaves_nothing(
    host: Namespace,
    run: Run,
    container: Space,
    target: Container,
    wiring: VethConfig,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write = veth.sysctl.write

    def vanish(settings: dict[str, str]) -> None:
        container.delete()
        write(settings)

    monkeypatch.setattr(veth.sysctl, "write", vanish)
    with pytest.raises(UserError, match="has exited"):
        run(attach(target, [ONE], wiring))
    assert ports(host) == []


def test_a_refusal_by_the_kernel_leaves_nothing(
    host: Namespace, run: Run, target: Container, wiring: VethConfig
) -> None:
    """An MTU too small for IPv4: the pair can be made, but takes no address."""
    with pytest.raises(UserError, match="the kernel says"):
        run(attach(target, [ONE], replace(wiring, mtu=60)))
    assert ports(host) == []


def test_without_a_bridge_nothing_is_attached(run: Run, target: Container) -> None:
    with pytest.raises(UserError, match="there is no bridge tulle") as refused:
        run(attach(target, [ONE], VethConfig("tulle")))
    assert refused.value.status == 503


def test_the_kernels_list_of_attachments(
    host: Namespace, run: Run, make_container: Callable[[], Space], wiring: VethConfig, bridge: Bridge
) -> None:
    """As a daemon finds it after a restart: with ident, reference and addresses; foreign ports left out."""
    host.ip("link add stranger type veth peer name far", "link set stranger master tulle")
    made = []
    for number, space in enumerate((make_container(), make_container())):
        target = run(find_container(space.reference, container_id=f"ident{number}" if number else None))
        made.append(run(attach(target, [ONE, OTHER] if number else [TWO], wiring)))
    assert run(list_endpoints(bridge.name)) == made
    assert made[1].container.id == "ident1"


def test_the_list_survives_the_loss_of_the_name(
    run: Run, container: Space, target: Container, wiring: VethConfig
) -> None:
    """A namespace lives on in a process after its file is gone; its attachment is still known in full."""
    made = run(attach(target, [ONE], wiring))
    process = container.start("sleep", "60")
    wait_until(lambda: process.pid in container.pids())
    try:
        command(["ip", "netns", "delete", container.name])
        assert run(list_endpoints("tulle")) == [made]
        assert not run(exists(target))
    finally:
        process.kill()
        process.wait()


def test_names_of_ports_are_stable_and_distinct() -> None:
    names = {veth.veth_name(one, name) for one in ("boot-1", "boot-10") for name in ("tulle0", "ethwe")}
    assert len(names) == 4
    assert all(len(name) <= 15 for name in names)
    assert veth.veth_name("boot-1", "tulle0") in names


def test_a_refusal_has_a_subject_if_the_container_is_not_known_yet() -> None:
    """Docker asks for an interface before it tells for which container."""
    assert str(veth.refused(Container("", "", ""), OSError(errno.EXFULL, ""))).startswith("the container ")
