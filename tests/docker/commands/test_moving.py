"""``tulle join`` on a host with Docker: its containers stay connected, by their names."""

from lab import Lab, wait_until
from lab.engines import Engine, engines


def pings(engine: Engine, name: str) -> bool:
    return "1 packets received" in engine.inside("other", "ping", "-c", "1", name, check=False)


def test_containers_of_docker_move_with_their_host(lab: Lab) -> None:
    """Both hosts were launched alone, so both have given the first addresses to containers."""
    one, two = engines(lab, 2)
    for engine in (one, two):
        engine.host.launch()
        engine.wait_network()
        engine.run("other" if engine is two else "web", options=["--network", "tulle"])
    one.run("attached")
    one.host.tulle("container", "attach", "--rewrite-hosts", "attached")
    one.run("alias", options=["--network", "tulle", "--network-alias", "db"])
    one.host.tulle("daemon", "expose")
    two.run("more", options=["--network", "tulle"])
    before = one.inside("web", "hostname", "-i")
    assert before == two.inside("other", "hostname", "-i")
    pids = [one.pid(name) for name in ("web", "attached", "alias")]

    said = one.host.tulle("join", two.host.address, timeout=120)
    assert f"new address: web: {before} -> " in said
    for name in ("web", "attached", "alias", "db"):
        wait_until(lambda name=name: pings(two, name), what=f"a ping to {name}")
    assert two.inside("other", "hostname", "-i") == before
    (new,) = one.host.knows("attached")
    assert f"{new}\tattached" in one.inside("attached", "cat", "/etc/hosts")
    assert [one.pid(name) for name in ("web", "attached", "alias")] == pids
    wait_until(lambda: "no problems" in one.host.view("status"), 60, "no address is used twice")
    one.docker("restart", "--time", "0", "attached", "web")
    for name in ("web", "attached"):
        wait_until(lambda name=name: pings(two, name), what=f"a ping to {name} after its restart")
