"""The names of interfaces on Docker networks, and the container's own line in /etc/hosts."""

import json

import pytest
from released_engines import use_released

from lab import Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, engines, joined_engines

VERSION_0_7 = "28c36038"


def interfaces(engine: Engine, container: str) -> dict[str, list[str]]:
    """The altnames of each interface but the loopback. Busybox does not show them."""
    listed = engine.host.run("nsenter", f"--net=/proc/{engine.pid(container)}/ns/net", "ip", "-json", "link")
    links = json.loads(listed.stdout)
    return {link["ifname"]: link.get("altnames", []) for link in links if link["ifname"] != "lo"}


def test_tulle0_is_the_altname_of_eth0(joined: list[Engine]) -> None:
    first, second = joined
    first.docker("network", "create", "-d", "tulle", "shop")
    second.wait_network("shop")
    for name in "web", "db":  # altnames must not collide when Docker takes the interfaces back
        second.run(name, options=["--network", "tulle"])
        second.docker("network", "connect", "shop", name)
    both = {"eth0": ["tulle0"], "eth1": ["tulle1"]}
    wait_until(lambda: interfaces(second, "web") == interfaces(second, "db") == both)
    second.docker("network", "disconnect", "shop", "web")
    assert interfaces(second, "web") == {"eth0": ["tulle0"]}
    second.docker("restart", "db")
    wait_until(lambda: sorted(interfaces(second, "db").values()) == [["tulle0"], ["tulle1"]])
    second.docker("rm", "--force", "web", "db")


def test_the_own_name_has_an_ipv4_address_from_the_start(joined: list[Engine]) -> None:
    """Docker 28 writes ``::ffff:10.32.0.1`` for an address that tulle chose."""
    script = "grep member /etc/hosts; ip -o -4 address show eth0"
    seen = joined[1].docker("run", "--rm", "--network", "tulle", "-h", "member", IMAGE, "sh", "-c", script)
    address, name, *interface = seen.stdout.split()
    assert name == "member"
    assert f"{address}/12" in interface


@pytest.mark.mode(Mode.ALWAYS_IPV6)  # the old version has no other
def test_existing_networks_keep_tulle0(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    (engine,) = engines(lab, 1)
    with monkeypatch.context() as before:
        use_released(engine.host, VERSION_0_7, before)
        engine.host.launch()
        engine.wait_network()
        engine.run("web", options=["--network", "tulle"])
        engine.host.stop()
    engine.host.relaunch()
    engine.docker("restart", "web")
    assert interfaces(engine, "web") == {"tulle0": []}
    engine.docker("network", "create", "-d", "tulle", "shop")
    engine.docker("network", "connect", "shop", "web")
    assert interfaces(engine, "web").keys() == {"tulle0", "eth0"}


def test_a_container_that_is_disconnected_without_a_daemon_loses_the_interface(lab: Lab) -> None:
    """The stopped container's interface is on the host, and has the altname of the disconnected one."""
    (engine,) = joined_engines(lab, 1)
    engine.docker("network", "create", "-d", "tulle", "front")
    for name in ("job", "app"):
        engine.run(name, options=["--network", "front"])
        wait_until(
            lambda name=name: engine.host.run(
                "nsenter", "-t", engine.pid(name), "-n", "ip", "link", "show", "tulle0"
            )
        )
    engine.host.stop()
    engine.docker("stop", "--time=0", "job")
    engine.docker("network", "disconnect", "front", "app")
    engine.host.relaunch()
    wait_until(lambda: engine.inside("app", "ls", "/sys/class/net").split() == ["lo"])
    engine.docker("network", "connect", "front", "app")
