"""The Docker commands that `status` and `trace` print make the containers reach each other."""

import pytest

from lab import Lab, wait_until
from lab.engines import engines
from testlib.advice import followed, followed_trace
from tulle.problems import Code


@pytest.mark.long
def test_the_printed_docker_commands(lab: Lab) -> None:
    (first,) = lab.cluster(1)
    (engine,) = engines(lab, 1)
    engine.docker("network", "create", "shop")
    engine.host.launch("--invitation", first.invite(), first)
    engine.wait_network()
    first.attach(web := first.container("web"), "--hostname", "web")
    engine.run("db", options=["--network", "shop"])

    with followed_trace(first, "web", "db", "exists, but is not connected") as advice:
        advice.run(engine, "docker network connect")
    engine.docker("pause", "db")
    with followed_trace(first, "web", "db", "is paused") as advice:
        advice.run(engine, "docker unpause")
    in_db = "nsenter", f"--net=/proc/{engine.pid('db')}/ns/net"
    route = engine.host.run(*in_db, "ip", "route", "get", str(web.addresses()[0].ip)).stdout.split()
    engine.host.run(*in_db, "ip", "link", "set", route[route.index("dev") + 1], "down")
    with followed_trace(first, "web", "db", "is down") as advice:
        advice.run(engine, "docker restart")
    assert web.pings("db")

    first.tulle("network", "create", "blog")
    first.attach(first.container("posts"), "--network", "blog", "--hostname", "posts")
    engine.wait_network("blog")
    with followed_trace(first, "posts", "db", "networks are isolated") as advice:
        advice.run(engine, "docker network connect")

    first.tulle("network", "create", "shop")
    first.attach(cart := first.container("cart"), "--network", "shop")
    engine.wait_network("shop.tulle")
    with followed(Code.NETWORK_RENAMED, engine.host.report) as advice:
        advice.run(engine, "docker network", CONTAINER="db")
        wait_until(lambda: cart.pings("db"))
        # The warning lasts as long as the local network.
        engine.docker("rm", "--force", "db")
        engine.docker("network", "rm", "shop")


@pytest.mark.long
def test_a_container_that_docker_refuses_to_start(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host = engine.host
    host.launch()
    engine.wait_network()
    (volume := host.directory / "volume").mkdir()
    mount = f"type=bind,source={volume},target=/data"
    engine.run("db", options=["--network", "tulle", "--restart", "always", "--mount", mount])
    engine.docker("stop", "db")
    host.stop()
    assert engine.docker("start", "db", check=False).returncode
    volume.rmdir()
    host.relaunch()
    with followed(Code.DOCKER_NETWORK_REFUSED, host.report, "db cannot be started") as advice:
        volume.mkdir()
        advice.run(engine, "docker start")
    host.attach(web := host.container("web"))
    wait_until(lambda: web.pings("db"))
