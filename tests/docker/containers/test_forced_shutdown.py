"""Docker deletes an endpoint from its store before it tells the drivers, and may exit in between."""

import pytest

from lab import wait_until
from lab.engines import Engine


@pytest.mark.parametrize(
    ("network", "options"),
    [("shop", []), ("blog", []), ("tulle", ["--ip", "10.32.9.9", "--mac-address", "02:00:00:00:09:09"])],
    ids=["dockers-ipam", "tulles-ipam", "static"],
)
def test_a_container_returns_despite_its_former_endpoint(
    joined: list[Engine], network: str, options: list[str]
) -> None:
    one, two = joined
    server, client = f"db-{network}", f"web-{network}"
    if network != "tulle":
        keep_id = ["-o", "com.docker.network.tulle.keep-id=true"] if network == "shop" else []
        one.docker("network", "create", "--driver", "tulle", *keep_id, network)
        two.wait_network(network)
    one.run(server, options=["--network", network, "--restart", "always", *options])
    two.run(client, options=["--network", network])
    former = one.inspect(server)["NetworkSettings"]["Networks"][network]
    one.stop()

    # The moment is too short to hit with a signal, so this restores the endpoint that Docker would leave.
    endpoint = {key: former[key] for key in ("NetworkID", "EndpointID")}
    interface = {
        "Address": f"{former['IPAddress']}/{former['IPPrefixLen']}",
        "MacAddress": former["MacAddress"],
    }
    if network == "blog":  # the address is still allocated too
        (found,) = (each for each in one.host.json("network", "ls")["networks"] if each["name"] == network)
        pool = f"{found['subnet']} {found['subnet']} {found['id']}"
        one.call_driver("IpamDriver.RequestAddress", PoolID=pool)
    one.call_driver("NetworkDriver.CreateEndpoint", **endpoint, Interface=interface)
    one.start()
    state = one.inspect(server)["State"]
    assert state["Running"], state["Error"]
    ping = "ping", "-c", "1", "-W", "1", server
    assert former["IPAddress"] in wait_until(lambda: two.inside(client, *ping))
    assert one.inside(server, "cat", "/sys/class/net/eth0/address") == former["MacAddress"]
    assert f"finds the name {client}" in one.host.tulle("trace", server, client)

    one.call_driver("NetworkDriver.DeleteEndpoint", **endpoint)  # as the garbage collection does later
    assert " 0% packet loss" in two.inside(client, "ping", "-c", "2", server)
