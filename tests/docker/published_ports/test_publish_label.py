"""Containers of Docker publish ports on all hosts by their label."""

import http.client
import socket
import time
from collections.abc import Generator

import pytest

from lab import Host, Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.problem_codes import provoked
from tulle.problems import Code
from tulle.runtimes.docker.stopping import SURVIVAL_MARGIN

LABEL = "tulle.publish"


@pytest.fixture(scope="module")
def pair() -> Generator[list[Engine]]:
    with Lab() as made:
        yield joined_engines(made, 2)


def page(name: str) -> list[str]:
    """The command that serves a page with this name."""
    return ["sh", "-c", f"echo {name} >/index.html; exec httpd -f -p 8080 -h /"]


def serve(engine: Engine, name: str, *options: object, image: str = IMAGE) -> None:
    """A container whose page has its name."""
    engine.docker("run", "-d", "--name", name, "--network", "tulle", *options, image, *page(name))


def read(client: Host, host: Host, port: int) -> str:
    """The page at a port of a host; "" if there is none."""

    def ask() -> str:
        connection = http.client.HTTPConnection(str(host.address), port, timeout=10)
        try:
            connection.request("GET", "/index.html")
            return connection.getresponse().read().decode().strip()
        except OSError, http.client.HTTPException:
            return ""
        finally:
            connection.close()

    return client.inside(ask)


def test_a_label_opens_a_port_on_all_hosts(pair: list[Engine]) -> None:
    one, two = pair
    for name, options in (("attic", ["--internal"]), ("front", []), ("rear", [])):
        two.docker("network", "create", "-d", "tulle", *options, name)
    two.docker(
        "create", "--name", "web", "--network", "attic", "--label", f"{LABEL}=443:8080", IMAGE, *page("web")
    )
    two.docker("network", "connect", "front", "web")
    two.docker("network", "connect", "rear", "web")
    two.docker("start", "web")
    for host in (one.host, two.host):
        wait_until(lambda host=host: read(one.host, host, 443) == "web", what=f"the page at {host}")
    assert "443" not in one.host.view("status"), "no other name wants it"
    assert f"without the label {LABEL}" in one.host.refuses("port", "add", "443", "other").stderr
    two.docker("rm", "-f", "web")
    wait_until(lambda: not read(two.host, one.host, 443))


def test_only_healthy_containers_get_connections(pair: list[Engine]) -> None:
    one, two = pair
    check = ("--health-cmd", "test ! -e /ill", "--health-interval", "1s", "--health-retries", "1")
    for engine in pair:
        options = ("--name", "api", "--network", "tulle", "--label", f"{LABEL}=8100:8080", *check)
        engine.docker("run", "-d", *options, IMAGE, *page(f"api@{engine.host.number}"))
    listed = f"{one.inspect('api')['NetworkSettings']['Networks']['tulle']['IPAddress']}:8080"
    wait_until(lambda: listed in two.host.tulle("port", "ls"))
    one.docker("exec", "api", "touch", "/ill")
    wait_until(lambda: listed not in two.host.tulle("port", "ls"))
    wait_until(lambda: {read(one.host, each.host, 8100) for each in pair for _ in range(8)} == {"api@2"})


def test_the_label_of_an_image_opens_nothing(pair: list[Engine]) -> None:
    one, _ = pair
    one.docker("create", "--name", "base", IMAGE, "true")
    one.docker("commit", "--change", f"LABEL {LABEL}=8200:8080", "base", "greedy")
    serve(one, "greedy", image="greedy")
    serve(one, "modest", "--label", f"{LABEL}=8201:8080")
    wait_until(lambda: read(one.host, one.host, 8201) == "modest")
    wait_until(lambda: "it is inherited from the image" in one.host.log.read_text())
    assert "8200/tcp" not in one.host.tulle("port", "ls")


def test_an_invalid_label_is_reported(pair: list[Engine]) -> None:
    one, _ = pair
    serve(one, "odd", "--label", f"{LABEL}=https")
    wait_until(lambda: "'https' is not a port to publish" in one.host.log.read_text())


def test_two_names_compete_for_a_port(pair: list[Engine]) -> None:
    one, two = pair
    serve(one, "tock", "--label", f"{LABEL}=8300:8080")
    wait_until(lambda: read(two.host, two.host, 8300) == "tock")
    serve(two, "tick", "--label", f"{LABEL}=8300:8080")
    for engine in pair:
        wait_until(
            lambda engine=engine: (
                "forwards to tock, but tick published it"
                in provoked(Code.PORT_CONFLICT, engine.host.report())
            )
        )
        wait_until(lambda engine=engine: read(engine.host, one.host, 8300) == "tock")
    one.docker("rm", "-f", "tock")
    wait_until(lambda: read(one.host, one.host, 8300) == "tick")


def test_a_plain_port_waits_behind_one_with_affinity(pair: list[Engine]) -> None:
    one, two = pair
    serve(one, "sticky", "--label", f"{LABEL}=8301:8080/affinity")
    wait_until(lambda: read(two.host, two.host, 8301) == "sticky")
    serve(two, "later", "--label", f"{LABEL}=8301:8080")
    conflict = "port 8301/tcp of later is not open, because port 8301/tcp/affinity of sticky"
    for engine in pair:
        wait_until(lambda engine=engine: conflict in provoked(Code.PORT_CONFLICT, engine.host.report()))
        assert read(engine.host, engine.host, 8301) == "sticky"
    one.docker("rm", "-f", "sticky")
    wait_until(lambda: read(one.host, one.host, 8301) == "later")


def test_the_port_of_an_attached_container_follows_its_health_and_name(pair: list[Engine]) -> None:
    one, two = pair
    check = ("--health-cmd", "test ! -e /ill", "--health-interval", "1s", "--health-retries", "1")
    one.docker("run", "-d", "--name", "old", "--label", f"{LABEL}=8400:8080", *check, IMAGE, *page("mine"))
    listed = f"{one.host.tulle('container', 'attach', 'old').strip()}:8080"
    wait_until(lambda: read(two.host, two.host, 8400) == "mine")
    one.docker("exec", "old", "touch", "/ill")
    wait_until(lambda: listed not in two.host.tulle("port", "ls"))
    one.docker("rename", "old", "new")
    one.docker("exec", "new", "rm", "/ill")
    wait_until(lambda: listed in two.host.tulle("port", "ls") and "old" not in two.host.view("dns"))
    wait_until(lambda: read(two.host, two.host, 8400) == "mine")


def test_an_unhealthy_container_keeps_its_connections_through_each_host(pair: list[Engine]) -> None:
    """On an isolated network, and as the last container behind its port."""
    one, two = pair
    check = ("--health-cmd", "test ! -e /ill", "--health-interval", "1s", "--health-retries", "1")
    one.docker("network", "create", "-d", "tulle", "chat")
    options = ("--name", "chat", "--network", "chat", "--label", f"{LABEL}=8500:80", *check)
    one.docker("run", "-d", *options, IMAGE, "nc", "-ll", "-p", "80", "-e", "cat")
    ends = [two.host.socket(kind=socket.SOCK_STREAM) for _ in pair]
    for end, engine in zip(ends, pair, strict=True):
        wait_until(lambda end=end, host=engine.host: end.connect_ex((str(host.address), 8500)) == 0)
    one.docker("exec", "chat", "touch", "/ill")
    for engine in pair:
        wait_until(lambda host=engine.host: "dport 8500" not in host.run("nft", "list", "ruleset").stdout)
    for end in ends:
        with end:
            end.settimeout(20)
            end.sendall(b"?")
            assert end.recv(1) == b"?"


def backends(host: Host, port: int) -> int:
    return sum(
        len(row["containers"]) for row in host.json("port", "ls")["ports"] if row["port"] == f"{port}/tcp"
    )


def reaches(engine: Engine, client: str, server: str) -> bool:
    ask = f"timeout 3 wget -qO- http://{server}:8080/"
    return engine.inside(client, "sh", "-c", ask, check=False) == server


def compose_labels(service: str, one_off: bool = False) -> list[str]:
    labels = f"service={service}", "project=shop", f"oneoff={one_off}"
    return [f"--label=com.docker.compose.{label}" for label in labels]


def listed_as(host: Host, name: str) -> list[tuple[list[str], str, str]]:
    """The DNS names, state and reason of the containers with this name, on all hosts."""
    rows = host.json("container", "ls", "--all-hosts")["containers"]
    return [(sorted(row["dns_names"]), row["state"], row["reason"]) for row in rows if row["name"] == name]


def test_one_off_and_stopping_containers_are_clients_but_no_backends(pair: list[Engine]) -> None:
    one, two = pair
    serve(two, "store", "--label", "tulle.allow=app:8080")
    publish = "--label", f"{LABEL}=8550:8080"
    serve(one, "task", *publish, *compose_labels("app", one_off=True))
    for name, timeout in (("shop-app-1", 600), ("shop-app-2", 15)):  # as process 1, it ignores signals
        serve(one, name, *publish, *compose_labels("app"), "--network-alias=app", f"--stop-timeout={timeout}")
    wait_until(lambda: reaches(one, "task", "store"), what="the one-off container counts as its service")
    wait_until(lambda: backends(two.host, 8550) == 2)
    wait_until(lambda: len(two.host.knows("app")) == 2)

    serve(one, "shell", *compose_labels("app", one_off=True), "--network-alias=app")
    wait_until(lambda: listed_as(two.host, "shell") == [(["app", "shell"], "not ready", "one-off")])

    one.docker("kill", "--signal", "HUP", "shop-app-2")
    one.docker("kill", "--signal", "TERM", "shop-app-1")
    wait_until(lambda: {read(two.host, two.host, 8550) for _ in range(12)} == {"shop-app-2"})
    wait_until(lambda: len(two.host.knows("app")) == 1)
    wait_until(lambda: reaches(one, "shop-app-1", "store"), what="the stopping container is still a client")
    one.docker("kill", "--signal", "TERM", "shop-app-2")
    wait_until(lambda: not read(two.host, two.host, 8550), what="both are stopping")
    wait_until(lambda: read(two.host, two.host, 8550) == "shop-app-2", what="it has survived")
    one.docker("rm", "-f", "task", "shell", "shop-app-1", "shop-app-2")


def test_a_rule_names_a_container_behind_a_sidecar(pair: list[Engine]) -> None:
    one, two = pair
    serve(two, "vault", "--label", "tulle.allow=teller:8080")
    serve(one, "tunnel")
    one.run("shop-teller-1", options=["--network", "container:tunnel", *compose_labels("teller")])
    wait_until(lambda: reaches(one, "shop-teller-1", "vault"), what="the rule allows the guest")
    assert "teller" not in two.host.tulle("dns", "ls"), "as on a bridge, the guest has no DNS name"
    one.docker("rm", "-f", "shop-teller-1")
    wait_until(lambda: not reaches(one, "tunnel", "vault"), what="the sidecar alone is refused")
    one.docker("rm", "-f", "tunnel")
    two.docker("rm", "-f", "vault")


def test_a_port_belongs_to_backends_that_listen(pair: list[Engine]) -> None:
    one, two = pair
    options = "--label", f"{LABEL}=8570:8080", "--stop-timeout=0", *compose_labels("site")
    server = (
        'echo first >/index.html; httpd -f -p 8080 -h / & trap "kill $!" TERM; while :; do sleep 0.2; done'
    )
    one.docker("run", "-d", "--name", "first", "--network", "tulle", *options, IMAGE, "sh", "-c", server)
    wait_until(lambda: read(two.host, two.host, 8570) == "first")

    def states() -> set[tuple[str, str, str]]:
        records = two.host.json("dns", "ls")["records"]
        return {
            (row["container_name"], row["state"], row["reason"]) for row in records if row["name"] == "first"
        }

    one.docker("kill", "--signal", "TERM", "first")
    wait_until(lambda: states() == {("first", "not ready", "stopping")})
    time.sleep(SURVIVAL_MARGIN + 1)
    wait_until(lambda: states() == {("first", "not ready", "stopping")}, what="it stays out")
    one.docker("exec", "first", "httpd", "-p", "8080", "-h", "/")
    wait_until(lambda: states() == {("first", "ready", "")}, what="it listens again")
    one.docker("rm", "-f", "first")


def test_replicas_keep_their_port_on_further_networks_and_lose_it_while_paused(pair: list[Engine]) -> None:
    one, two = pair
    for engine in pair:
        options = "--label", f"{LABEL}=8560:8080", *compose_labels("cart"), "--network-alias=cart"
        serve(engine, f"shop-cart-{engine.host.number}", *options, "--stop-signal=KILL")
    both = {"shop-cart-1", "shop-cart-2"}

    def served() -> set[str]:
        return {read(two.host, two.host, 8560) for _ in range(16)}

    wait_until(lambda: served() == both)
    one.docker("network", "create", "-d", "tulle", "aisle")
    for change in (("network", "connect", "aisle"), ("restart",)):
        one.docker(*change, "shop-cart-1")
        wait_until(lambda: "shop-cart-1.aisle" in two.host.view("dns"), what="its new network is known")
        wait_until(lambda: served() == both, what="both are backends")
        assert "_tcp.cart.aisle" not in one.host.view("dns")

    one.docker("pause", "shop-cart-1")
    wait_until(lambda: backends(two.host, 8560) == 1 and len(two.host.knows("cart")) == 1)
    wait_until(lambda: served() == {"shop-cart-2"})
    names = ["cart", "shop-cart-1", "shop-cart-1.aisle"]
    wait_until(lambda: listed_as(two.host, "shop-cart-1") == [(names, "not ready", "paused")])
    records = [row for row in two.host.json("dns", "ls")["records"] if row["container_name"] == "shop-cart-1"]
    assert [(row["name"], row["reason"]) for row in records] == [(name, "paused") for name in names]
    one.docker("unpause", "shop-cart-1")
    wait_until(lambda: served() == both)

    one.docker("rm", "-f", "shop-cart-1")
    options = "--network=aisle", "--label", f"{LABEL}=8560:8080", *compose_labels("cart")
    one.docker("run", "-d", "--name", "shop-cart-1", *options, IMAGE, *page("shop-cart-1"))
    wait_until(lambda: "_tcp.cart.aisle" in one.host.view("dns"), what="it waits for the port")
    one.docker("network", "connect", "tulle", "shop-cart-1")
    wait_until(lambda: served() == both, what="it joins the other replica")
    for engine in pair:
        engine.docker("rm", "-f", f"shop-cart-{engine.host.number}")


@pytest.mark.smoke("labels")
def test_labels_without_effect_are_reported(pair: list[Engine]) -> None:
    one, two = pair
    serve(one, "slip", "--label", "tulle.alow=web", "--label", f"{LABEL}=22")
    one.run("lonely", options=["--label", f"{LABEL}=8600"])
    one.host.tulle("port", "add", "8601", "ghost")
    for engine in pair:
        serve(engine, "ledger", *compose_labels("ledger"))
    expected = [
        "the label tulle.alow of slip is unknown; write tulle.allow",
        "the rules of slip allow nobody",
        "the label tulle.publish of slip names 22/tcp, which this host does not open",
        "the label tulle.publish of lonely has no effect, because it is on no tulle network",
        "port 8601/tcp has no backend, because no running container is called ghost on the shared network",
        f"the service ledger of shop also runs on {two.host.report()['Router']['NickName']}",
    ]
    for text in expected:
        wait_until(lambda text=text: any(text in line for line in one.host.report()["Warnings"]), what=text)
    subjects = {item["subject"] for item in one.host.json("port", "ls")["unapplied"]}
    assert subjects >= {"the label tulle.publish of slip", "port 8601/tcp"}
    one.docker("rm", "-f", "slip", "lonely", "ledger")
    one.host.tulle("port", "rm", "8601")
    wait_until(lambda: not any(text in line for text in expected for line in one.host.report()["Warnings"]))


def test_a_container_that_stops_is_not_reported(pair: list[Engine]) -> None:
    """Docker takes its networks away before it reports that the container has exited."""
    one = pair[0]
    serve(one, "brief", "--label", f"{LABEL}=8610:8080", "--stop-signal=KILL")
    for _ in range(3):
        wait_until(lambda: read(one.host, one.host, 8610) == "brief")
        with one.start_docker("stop", "brief") as stop:
            while stop.poll() is None:
                assert "is on no tulle network" not in one.host.http("GET", "/report")[1]
        one.docker("start", "brief")
    one.docker("rm", "-f", "brief")
