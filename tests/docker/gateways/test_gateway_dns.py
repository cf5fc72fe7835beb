"""With an internet gateway, the DNS servers of a container's own host do not see its queries."""

import pytest

from lab import Lab, wait_until
from lab.engine_image import DNSMASQ
from lab.engines import Engine
from lab.lookups import EXTERNAL_ADDRESS, EXTERNAL_NAME, NAME_SERVER, add_name_server, use_name_server
from lab.namespace import Namespace
from lab.reachability import ProcessNamespace

AT_GATEWAY = "192.0.2.81"
"""The address of ``EXTERNAL_NAME`` according to the gateway's DNS server."""
DOCKER, TULLE = "127.0.0.11", "169.254.53.53"


def resolve(box: Namespace, *options: str, name: str = EXTERNAL_NAME, server: str = DOCKER) -> str:
    found = box.run("dig", "+short", "+tries=1", "+time=9", *options, f"@{server}", name, check=False)
    return "" if found.returncode else found.stdout.strip()


def start(engine: Engine, name: str, *options: str) -> Namespace:
    engine.run(name, options=["--stop-timeout", "0", *options])
    return ProcessNamespace(name, engine.pid(name))


@pytest.mark.gate
def test_external_names_resolve_only_at_the_gateway(lab: Lab) -> None:
    add_name_server(lab)
    engine, gateway = Engine(lab), lab.host()
    host = engine.host
    use_name_server(host)
    gateway.ip(f"route add default via {NAME_SERVER}")
    gateway.resolv_conf.write_text("nameserver 127.0.0.5\n")
    options = "--conf-file=/dev/null", "--no-hosts", "--pid-file", "--local=/#/", "--bind-interfaces"
    gateway.start(
        *DNSMASQ, *options, "--listen-address=127.0.0.5", f"--host-record={EXTERNAL_NAME},{AT_GATEWAY}"
    )
    engine.start()
    host.launch()
    gateway.launch(host)
    lab.wait_connected([host, gateway])
    engine.wait_network()
    engine.docker("network", "create", "--driver", "tulle", "shop")
    engine.docker("network", "create", "--internal", "private")
    box, other = start(engine, "box", "--network", "shop"), start(engine, "other", "--network", "tulle")
    chosen = start(engine, "chosen", "--network", "shop", "--dns", NAME_SERVER)
    start(engine, "db", "--network", "private")
    engine.docker("network", "connect", "private", "box")
    wait_until(lambda: resolve(box) == EXTERNAL_ADDRESS)

    host.tulle("gateway", "add", "--internet", gateway.short, "--network", "shop")
    wait_until(lambda: resolve(box) == AT_GATEWAY)
    assert resolve(box, "+tcp") == resolve(box, server=TULLE) == AT_GATEWAY
    assert all(resolve(box) == AT_GATEWAY for _ in range(50)), "more than other requests may have"
    assert resolve(start(engine, "new", "--network", "shop")) == AT_GATEWAY
    assert resolve(other) == resolve(chosen) == EXTERNAL_ADDRESS
    assert all(resolve(box, name=name) for name in ("chosen", "db", "db.private"))

    gateway.stop()
    assert not resolve(box) + resolve(box, "+tcp") + resolve(box, server=TULLE)
    gateway.relaunch()
    wait_until(lambda: resolve(box) == AT_GATEWAY)

    host.stop()
    for client in (box, other):  # as when the lease has ended
        client.nft("flush set inet tulle-dns alive; flush set inet tulle-dns grace")
    assert not resolve(box) + resolve(box, "+tcp")
    assert resolve(box, name="db")
    assert resolve(other) == EXTERNAL_ADDRESS
    host.relaunch()
    wait_until(lambda: resolve(box) == AT_GATEWAY)

    host.tulle("gateway", "rm", "--internet", "--network", "shop")
    wait_until(lambda: resolve(box) == EXTERNAL_ADDRESS)
    wait_until(
        lambda: "zone set" in box.run("nft", "list", "chain", "inet", "tulle-dns", "passthrough").stdout
    )
