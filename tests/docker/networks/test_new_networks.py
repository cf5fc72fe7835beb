"""No command misses a new network, although tulle replaces it to choose its addresses."""

import time
from concurrent.futures import ThreadPoolExecutor

from plugin_containers import address, ipam_driver, start

from lab import wait_until
from lab.engines import IMAGE, Engine

CREATE = "network", "create", "-d", "tulle"
FROM_COMPOSE = {"Driver": "tulle", "Labels": {"com.docker.compose.project": "site"}}


def test_a_network_keeps_its_id_until_a_container_starts_on_it(joined: list[Engine]) -> None:
    first, second = joined
    ident = first.docker(*CREATE, "shop").stdout.strip()
    second.wait_network("shop")
    start(second, "proxy", network="shop")
    start(first, "web")
    waiting = first.docker("create", "--network", "shop", IMAGE, "sleep", "infinity").stdout.strip()
    end = time.monotonic() + 3
    while time.monotonic() < end:
        assert first.api("GET", f"/networks/{ident}")[0] == 200
        assert first.api("GET", "/containers/json")[0] == 200  # reads the images, as a creation does
    first.docker("network", "connect", ident, "web")
    first.docker("start", waiting)
    assert first.api("GET", "/networks/shop")[1]["Id"] == ident


def test_containers_can_refer_to_a_new_network_by_its_id(joined: list[Engine]) -> None:
    first, _ = joined
    ident = first.docker(*CREATE, "blog").stdout.strip()
    first.docker("create", "--name", "by-id", "--network", ident[:12], IMAGE, "true")
    first.docker("run", "--rm", "--network", "blog", IMAGE, "true")
    first.docker("run", "--rm", "--network", ident, IMAGE, "true")
    first.docker("start", "--attach", "by-id")
    first.docker("rm", "by-id")
    first.docker("network", "rm", ident)


def test_the_first_containers_get_their_addresses_from_tulle(joined: list[Engine]) -> None:
    """Their image is newer than the network."""
    first, _ = joined
    first.docker(*CREATE, "wiki")
    first.docker("create", "--name", "template", IMAGE, "true")
    first.docker("commit", "template", "newer")
    names = [f"wiki{number}" for number in range(4)]

    def run(name: str) -> None:
        first.docker("run", "--detach", "--name", name, "--network", "wiki", "newer", "sleep", "infinity")

    with ThreadPoolExecutor() as pool:
        list(pool.map(run, names))
    assert len({address(first, name, "wiki") for name in names}) == len(names)
    assert ipam_driver(first, "wiki") == "tulle"


def test_composes_networks_get_tulles_allocator_before_its_first_container(joined: list[Engine]) -> None:
    first, second = joined
    names = [f"site_{number}" for number in range(3)]
    for name in names:
        assert first.api("POST", "/networks/create", {"Name": name, **FROM_COMPOSE})[0] == 201
    first.docker("create", "--network", names[0], IMAGE, "true")
    assert [ipam_driver(first, name) for name in names] == ["tulle"] * len(names)
    for name in names:
        second.wait_network(name)


def test_an_up_that_has_seen_the_network_survives_another_hosts_down(joined: list[Engine]) -> None:
    """Compose finds the copy before tulle removes it, and so only creates and starts its containers."""
    first, second = joined
    assert first.api("POST", "/networks/create", {"Name": "moved", **FROM_COMPOSE})[0] == 201
    first.docker("run", "--rm", "--network", "moved", IMAGE, "true")
    second.wait_network("moved")
    first.docker("network", "rm", "moved")
    wait_until(lambda: second.api("GET", "/networks/moved")[0] == 404)
    start(second, "arrived", network="moved")
    first.wait_network("moved")
