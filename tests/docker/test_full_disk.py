"""A Docker host catches up when its state directory has space again."""

import itertools

from lab import Lab, wait_until
from lab.engines import engines
from lab.mode import PASSWORD


def test_a_network_that_was_refused_on_a_full_disk_appears_afterwards(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host, other = engine.host, lab.host()
    host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=4m,mode=700", "state", host.state)
    host.launch("--password", PASSWORD)
    other.launch("--password", PASSWORD, host)
    lab.wait_connected([host, other])
    engine.wait_network()

    filler, numbers = host.state / "filler", itertools.count()
    host.run("cp", "/dev/zero", filler, check=False)
    wait_until(
        lambda: host.http("POST", f"/ip/filler{next(numbers)}")[0] != 200, what="the database is full too"
    )
    other.tulle("network", "create", "shop")
    wait_until(lambda: "cannot use tulle's network shop" in str(host.report()["Problems"]))

    host.run("rm", filler)
    wait_until(lambda: engine.api("GET", "/networks/shop")[0] == 200, 30, "the engine has the network")
    engine.run("web", options=["--network", "shop"])
