"""API clients keep the ID that Docker returns for a new network, even if a host is unreachable."""

from plugin_containers import start, wait_reached

from lab import wait_until
from lab.address_space import wait_for_address_space
from lab.engines import IMAGE, Engine


def create(engine: Engine, name: str, **settings: object) -> str:
    status, created = engine.api("POST", "/networks/create", {"Name": name, "Driver": "tulle", **settings})
    assert status == 201, created
    return str(created["Id"])


def test_ids_last_in_a_partition_and_equal_networks_merge_afterwards(joined: list[Engine]) -> None:
    one, two = joined
    lab = one.host.lab
    wait_for_address_space(lab.hosts)
    lab.partition([one.host], [two.host])
    for engine, name in ((one, "db"), (two, "web")):
        create(engine, "shop")
        start(engine, name, "--network-alias", f"{name}-alias", network="shop")
    for engine, address in ((one, "10.77.0.10"), (two, "10.77.0.20")):
        create(engine, "fixed", IPAM={"Config": [{"Subnet": "10.77.0.0/24"}]})
        start(engine, "member", "--ip", address, network="fixed")
    by_option = "network", "create", "-d", "tulle", "-o", "com.docker.network.tulle.keep-id=true", "job"
    for creation in (lambda: create(one, "job"), lambda: one.docker(*by_option).stdout.strip()):
        ident = creation()
        one.docker("network", "connect", ident, "db")
        one.docker("network", "disconnect", ident, "db")
        one.docker("run", "--rm", "--network", ident, IMAGE, "true")
        one.docker("network", "rm", ident)
    pids = one.pid("db"), two.pid("web")
    lab.heal()
    lab.wait_connected(lab.hosts)
    wait_reached(one, "db", "web-alias")
    wait_reached(two, "web", "db-alias")
    wait_reached(one, "member", "10.77.0.20")
    wait_reached(two, "member", "10.77.0.10")
    assert (one.pid("db"), two.pid("web")) == pids
    wait_until(lambda: all(len(host.json("network", "ls")["networks"]) == 2 for host in lab.hosts))
    codes = {"addresses-unstable"}  # the winners keep Docker's allocator
    wait_until(lambda: {each["Code"] for host in lab.hosts for each in host.report()["Problems"]} <= codes)
