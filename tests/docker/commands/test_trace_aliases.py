"""Traces between aliases, such as Compose's service names, which Docker's commands do not accept."""

import re

from lab import wait_until
from lab.engines import Engine


def test_the_advice_for_aliases_works(joined: list[Engine]) -> None:
    one, two = joined
    for engine, network, alias in ((one, "shop", "web"), (two, "store", "db")):
        engine.docker("network", "create", "--driver", "tulle", network)
        engine.run(f"{network}-{alias}-1", options=["--network", network, "--network-alias", alias])
    one.wait_network("store")
    wait_until(lambda: "store-db-1" in two.host.view("dns"), what="Docker has reported the container")

    def advised_command(end: str) -> list[str]:
        def commands() -> list[str]:
            return re.findall(r"run `docker (.*?)`", two.host.refuses("trace", "web", end).stdout)

        return wait_until(commands, what="a Docker command")[0].split()

    one.docker(*advised_command("store-db-1"))  # on its new network, the container has no alias
    for engine in joined:
        assert "finds the name db" in wait_until(lambda host=engine.host: host.tulle("trace", "web", "db"))


def test_a_short_name_is_not_taken_for_an_id_prefix(joined: list[Engine]) -> None:
    """Docker takes `cafe` for a container whose ID begins so."""
    one, two = joined
    one.run("client", options=["--network", "tulle"])
    name = one.inspect("client")["Id"][:4]
    two.run("server", options=["--network", "tulle", "--network-alias", name])
    wait_until(lambda: one.host.knows(name), what="the name")
    address = two.inspect("server")["NetworkSettings"]["Networks"]["tulle"]["IPAddress"]
    wait_until(lambda: address in one.host.tulle("trace", "client", name), 20, "a trace to the other host")
