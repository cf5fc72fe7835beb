"""The list of endpoints: every look-up finds exactly what a search through all of them would find."""

from dataclasses import replace
from ipaddress import IPv4Interface
from random import Random

from tulle.networks.endpoints import Change, Container, Endpoint, Endpoints
from tulle.networks.network import SHARED, Network

NETWORKS = [SHARED, *(Network(name=name, subnet="10.9.0.0/24") for name in ("shop", "blog"))]


def some_endpoint(rng: Random, number: int) -> Endpoint:
    box = rng.randrange(4)
    container = Container(f"c{box}", f"ns{box}" if rng.random() < 0.8 else "", f"netns:{box}")
    address = IPv4Interface((rng.randrange(1 << 24, 1 << 31), 16))
    port = f"tl{rng.randrange(12)}"
    return Endpoint(container, rng.choice(NETWORKS), (address,), "", "tulle0", port, number)


def test_look_ups_agree_with_the_list_after_any_changes() -> None:
    rng, endpoints = Random(5), Endpoints()
    there: dict[str, Endpoint] = {}
    for number in range(1, 600):
        port = f"tl{rng.randrange(12)}"
        if rng.random() < 0.4:
            assert endpoints.remove(port) == Change(there.pop(port, None), None)
        else:
            made = some_endpoint(rng, number)
            assert endpoints.put(made) == Change(there.get(made.veth), made)
            there[made.veth] = made
        every = list(there.values())
        assert sorted(endpoints, key=str) == sorted(every, key=str)
        assert len(endpoints) == len(there)
        for box in range(4):
            ours = [one for one in every if one.container.id == f"c{box}"]
            assert sorted(endpoints.of(f"c{box}"), key=str) == sorted(ours, key=str)
            beside = [one for one in every if one.container.reference == f"netns:{box}"]
            here = Container("another id", f"ns{box}", f"netns:{box}")
            assert sorted(endpoints.beside(here), key=str) == sorted(beside, key=str)
        for network in NETWORKS:
            assert endpoints.is_used(network.id) == any(one.network == network for one in every)
            assert len(endpoints.on(network)) == sum(one.network == network for one in every)
        assert {one.id for one in endpoints.networks()} == {
            one.network.id for one in every if one.network.isolated
        }
        for one in every:
            assert endpoints.with_index(one.index) == one
            assert endpoints.at(one.veth) == one


def test_a_container_whose_namespace_is_not_known_is_like_no_other() -> None:
    endpoints, nobody = Endpoints(), Container("", "", "")
    one = Endpoint(nobody, SHARED, (), "", "", "te1", 1)
    endpoints.put(one)
    endpoints.put(replace(one, veth="te2", index=2))
    assert endpoints.beside(nobody) == []


def test_a_new_container_with_a_reused_name_shares_no_endpoints_with_the_old_one() -> None:
    endpoints, former = Endpoints(), Container("netns:web", "boot-1", "netns:web")
    endpoints.put(Endpoint(former, SHARED, (), "", "tulle0", "tl1", 1))
    assert endpoints.beside(replace(former, namespace="boot-2")) == []
    assert endpoints.beside(replace(former, namespace="", id="")) == endpoints.beside(former) != []
