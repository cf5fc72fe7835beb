"""The kernel repeats the answers to the containers of Docker and Podman, while they hold."""

import pytest

from lab import Lab, podman, wait_until
from lab.engines import Engine


def addresses(nslookup: str) -> set[str]:
    return {line.split()[-1] for line in nslookup.splitlines()[2:] if line.startswith("Address")}


def test_a_link_is_cached_and_follows_its_target(lab: Lab) -> None:
    engine = Engine(lab)
    engine.start()
    engine.host.launch()
    engine.wait_network()
    engine.docker("network", "create", "-d", "tulle", "shop")
    engine.run("db", options=["--network", "shop"])
    engine.run("app", options=["--network", "shop", "--link", "db:database"])
    address = engine.inspect("db")["NetworkSettings"]["Networks"]["shop"]["IPAddress"]

    def look_up() -> set[str]:
        return addresses(engine.inside("app", "nslookup", "-type=a", "database.", check=False))

    wait_until(
        lambda: look_up() == {address} and engine.host.report()["Router"]["Counters"]["dns_cache_hits"]
    )
    engine.host.freeze()
    assert look_up() == {address}
    engine.host.thaw()
    engine.docker("network", "disconnect", "shop", "db")
    wait_until(lambda: not engine.host.knows("db.shop"))
    assert look_up() == set()


@pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())
def test_a_podman_container_resolves_a_known_name_while_the_daemon_hangs(lab: Lab) -> None:
    host = lab.host(kind=podman.NewPodmanHost)
    host.launch()
    for name in ("db", "app"):
        host.start_container(name, "--network", "tulle")
    (address,) = map(str, wait_until(lambda: host.knows("db"), what="its name"))

    def look_up() -> set[str]:
        return addresses(host.in_container("app", "nslookup", "-type=a", "db."))

    wait_until(lambda: look_up() == {address} and host.report()["Router"]["Counters"]["dns_cache_hits"])
    host.freeze()
    assert look_up() == {address}
    host.thaw()
