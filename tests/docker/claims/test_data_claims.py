"""A Compose service with local data runs on one host, and an empty copy never locks out the real one."""

import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from shop_services import (
    REFUSED,
    create_network,
    databases_of_web,
    owners,
    start_db,
    start_web,
    try_db,
    try_service,
    wait_owners,
    wait_served_by,
)

from lab import Lab, wait_until
from lab.engines import Engine, engines, joined_engines
from lab.wait import freeze
from testlib.advice import followed
from testlib.health import assert_healthy
from testlib.problem_codes import provoked
from tulle.problems import Code


@pytest.mark.smoke("claims")
def test_a_second_start_is_refused_while_the_owner_keeps_the_data(joined: list[Engine]) -> None:
    first, second = joined
    create_network("shop", first, second)
    start_db(first, "shop")
    wait_owners(joined, "shop", first)
    refusal = try_db(second, "shop").stderr
    remedies = "-p NAME", "tulle.replicated=true", "tulle project claim shop db"
    for part in (f"{REFUSED} {first.host.short} (the volume shop_data)", *remedies):
        assert part in refusal
    start_web(second, "shop")
    wait_served_by([second], "shop", first)

    first.docker("rm", "--force", "shop-db-1")
    assert REFUSED in second.docker("start", "shop-db-1", check=False).stderr
    first.docker("volume", "rm", "shop_data")
    wait_owners(joined, "shop")  # the refused container has claimed nothing
    second.docker("start", "shop-db-1")
    wait_owners(joined, "shop", second)
    assert REFUSED in try_db(first, "shop").stderr


def test_what_is_meant_to_run_on_several_hosts_starts(joined: list[Engine], tmp_path: Path) -> None:
    first, second = joined
    create_network("many", first, second)
    (tmp_path / "settings").touch()
    directory = "--volume", f"{tmp_path}:/data"
    assert try_service(first, "many", "db", *directory).returncode == 0
    wait_owners(joined, "many", first)
    assert f"the directory {tmp_path}" in try_service(second, "many", "db", *directory).stderr
    for options in (
        (*directory, "--label=tulle.replicated=true"),
        ("--volume", f"{tmp_path}:/app/logs"),
        ("--volume", f"{tmp_path}:/data:ro"),
        ("--volume", f"{tmp_path}/settings:/settings", "--volume", "/var/log:/logs"),
    ):
        assert try_service(second, "many", "db", *options).returncode == 0, options
    assert owners(second, "many") == [first.host.short]
    for option in ("--hostname=db2", "--label=com.docker.compose.oneoff=True"):
        assert REFUSED in try_service(second, "many", "db", *directory, option).stderr, option


def test_a_busy_daemon_refuses_a_second_copy_with_a_hostname(joined: list[Engine]) -> None:
    """This start comes before the daemon's first inspection."""
    first, second = joined
    create_network("busy", first, second)
    start_db(first, "busy", "--hostname=db")
    wait_owners(joined, "busy", first)
    daemon = second.host.process
    assert daemon is not None

    def is_starting() -> bool:
        """Docker blocks ``inspect`` while it waits for the driver."""
        try:
            second.docker("inspect", "busy-db-1", check=False, timeout=3)
        except subprocess.TimeoutExpired:
            return True
        return False

    with ThreadPoolExecutor() as thread:
        freeze(daemon)
        try:
            started = thread.submit(try_db, second, "busy", "--hostname=db")
            wait_until(is_starting, what="the container is starting")
        finally:
            daemon.send_signal(signal.SIGCONT)
    assert REFUSED in started.result().stderr


def test_a_move_needs_no_owner_and_cuts_off_its_copy(lab: Lab) -> None:
    old, new = both = joined_engines(lab, 2)
    create_network("shop", old, new)
    start_db(old, "shop", "--publish=5432:5432")
    for engine in both:
        start_web(engine, "shop")
    wait_owners(both, "shop", old)
    assert "specify the services of shop" in new.host.refuses("project", "claim", "shop").stderr
    assert "no host has data of bd" in new.host.refuses("project", "claim", "shop", "bd").stderr
    lab.partition([old.host], [new.host])
    new.host.stop()
    new.host.relaunch()  # only its disk has the claim now
    assert REFUSED in try_db(new, "shop").stderr
    new.host.tulle("project", "claim", "shop", "db")
    start_db(new, "shop")
    start_db(old, "shop", "--publish=5432:5432")  # an owner's start waits for no other host

    def connect() -> socket.socket:
        client = socket.create_connection((str(old.host.address), 5432), timeout=5)
        client.sendall(b"row\n")
        assert client.recv(100)
        return client

    with wait_until(lambda: old.host.inside(connect)) as pooled:
        lab.heal()
        assert "shop-db-1 is a second copy" in wait_until(
            lambda: provoked(Code.SECOND_COPY, old.host.report())
        )
        wait_served_by(both, "shop", new)
        assert "shares its clients" not in old.host.view("status")
        pooled.sendall(b"row\n")
        with pytest.raises(ConnectionResetError):
            pooled.recv(100)
    with pytest.raises(ConnectionRefusedError):
        old.host.inside(connect)
    web = old.inside("shop-web-1", "hostname", "-i").split()[0]
    assert not old.inside("shop-db-1", "sh", "-c", f"echo job | timeout 2 nc {web} 5432", check=False)
    old.host.stop()
    assert databases_of_web(old, "shop") <= {new.host.short, "none"}, "Docker's resolver knows the local copy"

    old.host.relaunch()
    lab.wait_connected(lab.hosts)
    with followed(Code.SECOND_COPY, old.host.report) as advice:
        advice.run(old.host, "tulle project claim")
    wait_served_by(both, "shop", old)
    assert REFUSED in try_db(new, "shop").stderr
    assert_healthy(old.host, new.host)


def test_existing_data_beats_an_empty_copy_that_started_earlier(lab: Lab) -> None:
    empty, real = both = sorted(
        joined_engines(lab, 2), key=lambda engine: engine.host.report()["Router"]["Name"]
    )
    create_network("shop", real, empty)
    real.run("import", "sh", "-c", "echo row >/data/rows; sleep 2", options=["--volume", "shop_data:/data"])
    for engine in both:
        start_web(engine, "shop")
    real.docker("wait", "import")
    lab.partition([real.host], [empty.host])
    for engine in both:
        start_db(engine, "shop")
        wait_owners([engine], "shop", engine)
    lab.heal()
    wait_owners(both, "shop", real)
    wait_served_by(both, "shop", real)


def test_a_host_with_data_that_starts_too_late_is_told_to_claim_it(joined: list[Engine]) -> None:
    empty, real = joined
    create_network("late", real, empty)
    real.run("import", "sh", "-c", "echo row >/data/rows; sleep 2", options=["--volume", "late_data:/data"])
    start_db(empty, "late")
    wait_owners(joined, "late", empty)
    real.docker("wait", "import")
    refusal = try_db(real, "late").stderr
    assert "There are files in the volume late_data here too" in refusal
    assert "copy" not in refusal


def test_a_claim_outlasts_the_peer_id_and_the_removal_of_its_host(lab: Lab) -> None:
    other, owner = both = joined_engines(lab, 2)
    create_network("shop", other, owner)
    start_web(other, "shop")
    start_db(owner, "shop")
    wait_owners(both, "shop", owner)
    owner.docker("rm", "--force", "shop-db-1")
    previous_id = owner.host.report()["Router"]["Name"]
    owner.host.kill()
    owner.host.forget_state()
    owner.host.begin_launch("--name", "02:00:00:00:00:99", other.host, token=other.host.invite())
    owner.host.wait_ready()
    wait_until(
        lambda: other.host.json("project", "ls")["claims"][0]["reachable"], what="the claim is inherited"
    )
    wait_until(lambda: other.host.tulle("host", "rm", "--force", previous_id))
    assert REFUSED in try_db(other, "shop").stderr
    wait_until(lambda: try_db(owner, "shop").returncode == 0, what="the owner starts")
    wait_served_by([other], "shop", owner)

    lab.partition([other.host], [owner.host])
    wait_until(lambda: other.host.tulle("host", "rm", "--force", owner.host.short), 60)
    assert "which has left the cluster" in try_db(other, "shop").stderr
    with followed(Code.DATA_LOST, other.host.report) as advice:
        advice.run(other.host, "tulle project release")
    start_db(other, "shop")
    lab.heal()
    owner.host.stop()
    owner.host.begin_launch("--name", "02:00:00:00:00:99", other.host, token=other.host.invite())
    owner.host.wait_ready()
    wait_until(lambda: provoked(Code.SECOND_COPY, owner.host.report()), 60)
    wait_owners(both, "shop", other)


def test_a_joining_host_loses_to_an_existing_claim(lab: Lab) -> None:
    joining, member = both = engines(lab, 2)
    joining.run(
        "import", "sh", "-c", "echo row >/data/rows; sleep 2", options=["--volume", "shop_data:/data"]
    )
    for engine in both:
        engine.host.launch()
        engine.wait_network()
    joining.docker("wait", "import")
    for engine in both:
        create_network("shop", engine)
        start_db(engine, "shop")
        wait_owners([engine], "shop", engine)
    create_network("blog", joining)
    start_db(joining, "blog")
    joining.docker("stop", "blog-db-1")
    joining.host.tulle("join", member.host.address, timeout=120)
    wait_until(lambda: provoked(Code.SECOND_COPY, joining.host.report()))
    wait_owners(both, "shop", member)
    wait_owners(both, "blog", joining)


def test_a_generic_name_at_another_path_needs_a_confirmation(joined: list[Engine], tmp_path: Path) -> None:
    first, second = joined
    shop, wiki = (tmp_path / name / "docker" for name in ("shop", "wiki"))
    for directory in (shop, wiki):
        directory.mkdir(parents=True)
    create_network("docker", first, second)
    assert try_service(first, "docker", "api", directory=str(shop)).returncode == 0
    wait_owners(joined, "docker", first)
    refusal = try_service(second, "docker", "api", directory=str(wiki)).stderr
    assert f"like the project in {shop} on {first.host.short}" in refusal
    second.host.tulle(*refusal.partition("`tulle ")[2].partition("`")[0].split())
    for engine, directory in ((second, wiki), (first, shop)):
        assert try_service(engine, "docker", "api", directory=str(directory)).returncode == 0
