"""A Docker host works with a full state directory, and catches up when it has space again."""

import itertools
from pathlib import Path

from lab import Host, Lab, wait_until
from lab.engines import IMAGE, engines
from lab.mode import PASSWORD


def mount_small_disk(host: Host) -> None:
    """The mount hides the password file that the lab writes, so ``launch`` needs ``--password``."""
    host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=4m,mode=700", "state", host.state)


def fill_disk(host: Host) -> Path:
    filler, numbers = host.state / "filler", itertools.count()
    host.run("cp", "/dev/zero", filler, check=False)
    wait_until(
        lambda: host.http("POST", f"/ip/filler{next(numbers)}")[0] != 200, what="the database is full too"
    )
    return filler


def test_a_network_that_was_refused_on_a_full_disk_appears_afterwards(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host, other = engine.host, lab.host()
    mount_small_disk(host)
    host.launch("--password", PASSWORD)
    other.launch("--password", PASSWORD, host)
    lab.wait_connected([host, other])
    engine.wait_network()

    filler = fill_disk(host)
    other.tulle("network", "create", "shop")
    wait_until(lambda: "cannot use tulle's network shop" in str(host.report()["Problems"]))

    host.run("rm", filler)
    wait_until(lambda: engine.api("GET", "/networks/shop")[0] == 200, 30, "the engine has the network")
    engine.run("web", options=["--network", "shop"])


def test_the_daemon_starts_on_a_full_disk_after_containers_have_stopped(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host = engine.host
    mount_small_disk(host)
    host.launch("--password", PASSWORD)
    engine.wait_network()
    engine.docker("network", "create", "--driver", "tulle", "shop")
    for name, network in (("web", "shop"), ("db", "shop"), ("job", "shop"), ("dynamic", "tulle")):
        engine.run(name, options=["--network", network])
    engine.run("fixed", options=["--network", "tulle", "--ip", "10.32.5.5"])
    attached = host.container("attached")
    host.attach(attached)
    host.tulle("daemon", "expose")
    wait_until(lambda: host.knows("fixed"))

    filler = fill_disk(host)
    engine.docker("kill", "job", "dynamic", "fixed")
    host.kill()
    host.relaunch()
    wait_until(lambda: engine.inside("web", "ping", "-c1", "-W1", "db"))
    wait_until(lambda: not host.knows("fixed"))
    wait_until(lambda: "the disk is full" in host.view("status"))
    refusal = engine.docker("run", "--network", "shop", IMAGE, "true", check=False).stderr
    assert "the disk is full" in refusal
    assert "other hosts" not in refusal

    host.run("rm", filler)
    wait_until(lambda: engine.docker("start", "fixed", "job"))
    wait_until(lambda: host.knows("fixed"))


def test_a_container_that_could_not_restart_on_a_full_disk_starts_afterwards(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    mount_small_disk(engine.host)
    engine.host.launch("--password", PASSWORD)
    engine.wait_network()
    engine.run("web", options=["--network", "tulle", "--restart", "always"])

    filler = fill_disk(engine.host)
    engine.stop()
    engine.start()
    wait_until(lambda: "web cannot be started" in str(engine.host.report()["Problems"]))

    engine.host.run("rm", filler)
    wait_until(lambda: engine.pid("web"), 90, "web runs again")
