"""The steps of the redirect of ``ports``, for each state of a container."""

from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace

from tulle.host.containers.port_redirect_plan import (
    ANY_LENGTH,
    Action,
    ChangeRoutes,
    Redirect,
    Sandbox,
    TulleInterface,
    Wanted,
    plan,
)
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.values import Route

ETH0, GWBRIDGE, GONE = 5, 6, 4
OWN, GATEWAY = IPv4Address("10.32.0.2"), IPv4Address("172.18.0.1")
REDIRECT = Redirect(ETH0, GWBRIDGE, (GATEWAY + 1).packed, GATEWAY.packed, ANY_LENGTH, bytes(6), 9)
WANTED = Wanted(REDIRECT, "02:00:00:00:00:01", hide=True, guard=True)
OLD_KERNEL = replace(WANTED, redirect=REDIRECT._replace(max_length=1390))
DOCKERS = Route(link=GWBRIDGE, gateway=str(GATEWAY), protocol=netlink.PROTO_BOOT)
STATIC = replace(DOCKERS, protocol=4)
NEW = Sandbox(
    [TulleInterface(ETH0, OWN)],
    default_routes=(DOCKERS,),
    gwbridge_routes=(DOCKERS,),
    mtu=1376,
    gwbridge_mtu=1500,
)
DONE = Sandbox(
    [TulleInterface(ETH0, OWN, True, True, REDIRECT)],
    REDIRECT,
    has_neighbour=True,
    has_arp_programs=True,
    has_dnat=True,
)
LOST = replace(DONE, current=REDIRECT._replace(tulle_if=GONE))

PROGRAMS = "ATTACH_REPLY_PROGRAMS ChangeRoutes ATTACH_REQUEST_PROGRAM"
GUARD = "UPDATE_GUARD RESTRICT_IPV6_ROUTE EXEMPT_REPLIES"
DNAT = "WRITE_DNAT FORGET_EARLY_CLIENTS"


def names(sandbox: Sandbox, wanted: Wanted) -> list[str]:
    return [step.name if isinstance(step, Action) else type(step).__name__ for step in plan(sandbox, wanted)]


ORDERS = {
    "replies work before requests arrive, ARP before the address goes, and a start skips conntrack": (
        NEW,
        replace(WANTED, is_starting=True),
        f"{PROGRAMS} ATTACH_ARP_PROGRAMS {GUARD} HIDE WRITE_DNAT",
    ),
    "a deleted default route stays deleted": (DONE, WANTED, f"{GUARD} HIDE"),
    "another network needs docker_gwbridge": (
        DONE,
        replace(WANTED, guard=False),
        "UPDATE_GUARD EXEMPT_REPLIES HIDE",
    ),
    "the link was down": (replace(DONE, has_neighbour=False), WANTED, f"ChangeRoutes {GUARD} HIDE"),
    "the link is down": (replace(DONE, has_neighbour=False, is_up=False), WANTED, f"{GUARD} HIDE"),
    "the rules were flushed": (replace(DONE, has_dnat=False), WANTED, f"{GUARD} HIDE {DNAT}"),
    "the ARP programs were removed": (
        replace(DONE, has_arp_programs=False),
        WANTED,
        f"ATTACH_ARP_PROGRAMS {GUARD} HIDE {DNAT}",
    ),
    "the reply program was removed": (
        replace(DONE, interfaces=NEW.interfaces),
        WANTED,
        f"ATTACH_REPLY_PROGRAMS ATTACH_REQUEST_PROGRAM {GUARD} HIDE",
    ),
    "the first network was disconnected": (LOST, WANTED, f"{PROGRAMS} {GUARD} HIDE {DNAT}"),
    "Docker restores the container": (DONE, replace(WANTED, hide=False), f"{GUARD} Reveal"),
}


@pytest.mark.parametrize("case", ORDERS)
def test_the_order_of_the_steps(case: str) -> None:
    sandbox, wanted, steps = ORDERS[case]
    assert names(sandbox, wanted) == ["LOOSEN_RP_FILTER", *steps.split(), "VERIFY_REPLIES"]


def test_no_second_default_route_is_added_while_docker_removes_an_interface() -> None:
    leaving = replace(LOST, default_routes=(Route(link=GONE, gateway="10.32.0.9"),))
    assert names(leaving, WANTED) == ["LOOSEN_RP_FILTER"]


@pytest.mark.parametrize(
    ("sandbox", "steps"),
    [(DONE, ["ChangeRoutes", "REMOVE_DNAT"]), (NEW, ["MarkAsSetUp", "REMOVE_DNAT"]), (Sandbox([]), [])],
)
def test_a_bridge_takes_the_ports(sandbox: Sandbox, steps: list[str]) -> None:
    assert names(sandbox, replace(WANTED, redirect=None)) == steps


@pytest.mark.parametrize(
    ("sandbox", "wanted", "steps"),
    [
        (NEW, OLD_KERNEL, {"LOOSEN_RP_FILTER", "Reveal"}),
        (replace(NEW, can_disable_rp_filter=True), OLD_KERNEL, {"DISABLE_RP_FILTER", "HIDE"}),
        (replace(NEW, is_up=False), WANTED, {"Reveal"}),
        (replace(NEW, gwbridge_routes=(DOCKERS, replace(DOCKERS, table=7))), WANTED, {"Reveal"}),
        (replace(NEW, default_routes=(STATIC,), gwbridge_routes=(STATIC,)), WANTED, {"Reveal"}),
    ],
)
def test_the_address_stays_while_something_needs_it(
    sandbox: Sandbox, wanted: Wanted, steps: set[str]
) -> None:
    assert steps <= set(names(sandbox, wanted))


@pytest.mark.parametrize(
    ("sandbox", "kinds", "has_mtu"),
    [
        (NEW, [netlink.DELROUTE, netlink.NEWROUTE], False),
        (replace(NEW, mtu=8900), [netlink.DELROUTE, netlink.NEWROUTE], True),
        (LOST, [netlink.NEWROUTE], False),
        (replace(NEW, default_routes=(Route(link=8, gateway="10.8.0.1"),)), [], False),  # a VPN client's
    ],
)
def test_only_dockers_default_route_moves(sandbox: Sandbox, kinds: list[int], has_mtu: bool) -> None:
    (requests,) = (step.requests for step in plan(sandbox, WANTED) if isinstance(step, ChangeRoutes))
    assert [request.kind for request in requests] == [netlink.NEWNEIGH, netlink.NEWROUTE, *kinds]
    assert ("RTA_METRICS" in dict(requests[-1].attributes)) == has_mtu
