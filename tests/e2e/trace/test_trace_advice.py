"""The commands that `tulle trace` prints make the traced path work."""

import pytest

from e2e.weave_host import WeaveHost
from lab import Lab, Mode, wait_until
from lab.reach import ANSWERED, Echo, attempt
from lab.vpn_client import GatewayHost, VpnClient
from testlib.advice import Advice, enter, followed_trace


@pytest.mark.long
def test_a_stopped_weave_host(lab: Lab) -> None:
    """Its ``weave`` is tulle's executable of that name."""
    one, two = (WeaveHost(host) for host in lab.make_hosts(2))
    two("launch")
    lab.at_end(lambda: two.tried("stop"))
    one(f"launch --nickname h1 {two.host.address}")
    lab.at_end(lambda: one.tried("stop"))
    web = one.host.container("web")
    source, target = one(f"attach {web.reference}"), two(f"attach {two.host.container('db').reference}")
    wait_until(lambda: web.pings(target))
    two("stop")
    with followed_trace(one.host, source, target, "no daemon runs") as advice:
        advice.run(lambda line: two(line.removeprefix("weave ")), "weave launch")
    assert web.pings(target)


@pytest.mark.long
def test_between_containers(lab: Lab) -> None:
    one, two = lab.cluster(2)
    web, db = one.container("web"), two.container("db")
    one.attach(web, "--hostname", "web")
    with followed_trace(two, "web", db.reference, "exists, but is not connected") as advice:
        advice.run(two, "tulle container attach")
    address = two.attach(db, "--hostname", "db")
    for damage, verdict in (
        (["link set tulle0 down"], "is down"),
        ([f"address delete {address} dev tulle0"], "does not have the address"),
        (["link set tulle0 down", "link set tulle0 name other", "link set other up"], "was renamed"),
    ):
        db.ip(*damage)
        with followed_trace(one, "web", "db", verdict) as advice:
            advice.run(two, "tulle container attach")
    web.ip(f"neighbour replace {address.ip} dev tulle0 lladdr 02:00:00:00:00:99 nud permanent")
    with followed_trace(one, "web", "db", "to the MAC address") as advice:
        advice.run(web, "ip neighbour del")
    one.tulle("drain", "h2")
    with followed_trace(one, "web", "db", "its host is drained") as advice:
        advice.run(one, "tulle drain --undo")
    with followed_trace(one, "web", "h2", "not connected to the container network") as advice:
        advice.run(two, "tulle daemon expose")
    assert web.pings("db")

    one.tulle("network", "create", "shop")
    cart = one.container("cart")
    one.attach(cart, "--network", "shop", "--hostname", "cart")
    with followed_trace(one, "cart", "db", "networks are isolated") as advice:
        advice.run(two, "tulle container attach --network")
    assert cart.pings("db")


@pytest.mark.long
@pytest.mark.parametrize("network", [(), ("--network", "shop")], ids=["shared", "isolated"])
def test_policies_and_published_ports(lab: Lab, network: tuple[str, ...]) -> None:
    one, two = lab.cluster(2)
    client, web, db = lab.host(), one.container("web"), two.container("db")
    two.tulle("network", "create", "shop")
    address = two.attach(db, *network, "--hostname", "db", "--allow", "backup").ip
    wait_until(lambda: one.attach(web, *network, "--hostname", "web"))
    with Echo(db, 80):
        with followed_trace(one, "web", "db", "accepts only", port=80) as advice:
            advice.run(two, "tulle policy add")
        with followed_trace(one, client.address, "db", "only through a published port", port=80) as advice:
            advice.run(one, "tulle port add")
            with followed_trace(one, client.address, "db", "accepts only", port=80) as second:
                second.run(two, "tulle policy add")
        wait_until(lambda: attempt(client, one.address, 80) == ANSWERED)
        wait_until(lambda: attempt(web, address, 80) == ANSWERED)
    if network:
        two.attach(api := two.container("api"), *network, "--hostname", "api")
        wait_until(lambda: one.knows("api.shop"))
        with Echo(api, 8081):
            Advice(one.refuses("trace", "h1", "api:8081").stdout).run(one, "tulle port add")
            wait_until(lambda: attempt(one, one.address, 8081) == ANSWERED)


@pytest.mark.long
def test_a_host_that_is_alone_or_revoked_and_a_full_range(lab: Lab) -> None:
    one, two = hosts = lab.make_hosts(2)
    for host in hosts:  # as after `tulle init` on both
        host.launch("--password", f"the password of {host.short}", "--ipalloc-range", "10.50.0.0/29")
    web, db = one.container("web"), two.container("db")
    one.attach(web, "--hostname", "web")
    two.attach(db, "--hostname", "db")
    with followed_trace(two, "db", "web", "is the only host") as advice:
        enter(two, advice.run(one, "tulle host invite"))

    *fillers, last = (one.container(f"more{number}") for number in range(5))
    for container in fillers:
        one.attach(container)
    with followed_trace(one, "web", last.reference, "all addresses of the network are in use") as advice:
        for container in fillers:
            advice.run(one, "tulle container detach", CONTAINER=container.reference)
        one.attach(last)

    one.tulle("host", "revoke", "h2")
    with followed_trace(one, "web", "db", "was expelled") as advice:
        advice.run(two, "tulle cluster leave")
        enter(two, one.tulle("host", "invite"))
        two.attach(db, "--hostname", "db")
    assert web.pings("db")


@pytest.mark.long
def test_an_unauthenticated_host_that_is_alone(lab: Lab) -> None:
    lab.mode = Mode.UNAUTHENTICATED
    one, two = lab.make_hosts(2)
    for host, name in (one, "web"), (two, "db"):
        host.launch()
        host.attach(host.container(name), "--hostname", name)
    with followed_trace(two, "db", "web", "is the only host") as advice:
        advice.run(two, "tulle join", ADDRESS=one.address)


@pytest.mark.long
def test_a_vpn_client_on_another_network(lab: Lab) -> None:
    host, client = lab.host(kind=GatewayHost), VpnClient(lab)
    host.launch()
    host.tulle("network", "create", "shop")
    web = host.attach(host.container("web")).ip
    db = host.attach(host.container("db"), "--network", "shop", "--hostname", "db").ip
    client.turn_on(host.tulle("client", "add", "anna"))
    assert client.pings(web)
    text = wait_until(lambda: "client add" in (said := host.refuses("trace", "anna", "db").stdout) and said)
    client.turn_off()
    client.turn_on(Advice(text).run(host, "tulle client add", NAME="anna-shop"))
    assert client.pings(db)
