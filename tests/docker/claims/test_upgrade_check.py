"""The upgrade checks list the containers whose data is on another host too. The tests then upgrade."""

import pytest
from released_engines import ReleasedEngineHost
from shop_services import REFUSED, create_network, labels, start_db, start_web, try_service, wait_owners

from e2e.releases import ReleasedHost, unpack_release
from lab import Lab, podman, wait_until
from lab.engines import IMAGE, Engine
from testlib.upgrade_checks import losses, upgrade
from tulle.problems import Code


class ReleasedPodmanHost(ReleasedHost, podman.NewPodmanHost):
    pass


def released_engines(lab: Lab) -> tuple[list[Engine], list[ReleasedHost]]:
    both = [Engine(lab, kind=ReleasedEngineHost) for _ in range(2)]
    for engine in both:
        unpack_release(engine.host)
        engine.start()
    return both, [engine.host for engine in both if isinstance(engine.host, ReleasedHost)]


def wait_listed(host: ReleasedHost, *containers: str) -> None:
    def are_listed() -> bool:
        assert sorted(loss.partition(" ")[0] for loss in losses(host)) == sorted(containers)
        return True

    wait_until(are_listed, 30, interval=2)


def owners_of_redis(host: ReleasedHost) -> set[str]:
    return {row["host"] for row in host.json("project", "ls")["claims"] if row["service"] == "redis"}


def test_readers_data_stores_and_accessories_are_listed(lab: Lab) -> None:
    both, hosts = released_engines(lab)
    owner, other = both
    lab.form_cluster(hosts)
    create_network("shop", owner, other)

    def service(engine: Engine, name: str, *options: str) -> None:
        directory = f"/var/lib/docker/shop-of-{engine.host.short}"  # the other host cannot see it
        options = tuple(option.replace("=./", f"={directory}/") for option in options)
        started = try_service(engine, "shop", name, *options, directory=directory)
        assert started.returncode == 0, started.stderr

    def run(engine: Engine, name: str, image: str, *options: str) -> str:
        """Replace a container. Returns the refusal, if any."""
        engine.docker("rm", "--force", name, check=False)
        how = "--detach", "--name", name, "--network=shop", "--stop-signal=KILL"
        return engine.docker("run", *how, *options, image, "sleep", "infinity", check=False).stderr

    service(owner, "db", "--volume=shop_data:/data", "--volume=shop_logs:/var/log")
    service(owner, "app", "--volume=./uploads:/uploads")
    wait_owners(both, "shop", owner, owner)
    service(other, "backup", "--volume=shop_data:/data:ro")
    service(other, "nginx", "--volume=./uploads/images:/images:ro")
    service(other, "web", "--volume=./static:/static:ro", "--volume=shop_logs:/var/log")
    assert REFUSED in try_service(other, "shop", "db", "--volume=shop_data:/data").stderr
    redis = "redis", "--expose=6379", *labels("shop", "redis")
    accessory = IMAGE, "--label=service=blog-db", "--volume=blog_db:/data"
    for engine in both:
        engine.docker("tag", IMAGE, "redis")
        assert not run(engine, "shop-redis-1", *redis)
        assert not run(engine, "blog-db", *accessory)
        assert not run(engine, "agent", IMAGE, "--volume=agent:/data")
        replicated = "--label=tulle.replicated=true", "--expose=6379", *labels("shop", "cache")
        assert not run(engine, "shop-cache-1", "redis", *replicated)

    twins = ["blog-db", "shop-redis-1"]
    wait_listed(hosts[0], *twins)
    wait_listed(hosts[1], *twins, "shop-backup-1", "shop-nginx-1")
    for host in reversed(hosts):  # the readers' host first, which only then learns the claimed directories
        upgrade(host)
        lab.wait_connected(hosts)
        wait_until(lambda host=host: host.short in owners_of_redis(host), 30)
    wait_until(lambda: hosts[1].view("status").count(f"[{Code.STALE_VOLUME}]") == 2, 30, "both readers")
    assert str(Code.SECOND_COPY) not in hosts[1].view("status")
    wait_until(lambda: owners_of_redis(hosts[1]) == {host.short for host in hosts}, 30)
    other.docker("rm", "--force", "shop-redis-1")
    wait_until(lambda: owners_of_redis(hosts[1]) == {owner.host.short}, 30)
    assert REFUSED in run(other, "shop-redis-1", *redis)
    assert REFUSED in try_service(other, "shop", "dump", "--volume=shop_data:/data:ro").stderr
    service(other, "web", "--volume=./static:/static:ro", "--volume=shop_logs:/var/log")


@pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())
def test_a_reader_under_podman_is_listed(lab: Lab) -> None:
    owner, other = hosts = [lab.host(kind=ReleasedPodmanHost) for _ in range(2)]
    for host in hosts:
        unpack_release(host)
    lab.form_cluster(hosts)
    owner.start_container("db", "--network=tulle", "--volume=shop_data:/data", *labels("shop", "db"))
    other.start_container("dump", "--network=tulle", "--volume=shop_data:/data:ro", *labels("shop", "dump"))
    (loss,) = wait_until(lambda: losses(other), 60, interval=2)
    assert f"because db on {owner.short} writes to the volume shop_data" in loss
    assert losses(owner) == []


def test_a_name_that_only_a_created_container_reserves_is_listed(lab: Lab) -> None:
    (first, second), hosts = released_engines(lab)
    lab.form_cluster(hosts)
    for engine in (first, second):
        engine.wait_network()
    for project, service in (("shop", "web"), ("blog", "db")):
        first.run(f"{project}-{service}-1", options=["--network=tulle", *labels(project, service)])
    for service in ("db", "queue"):
        created = "create", f"--name=shop-{service}-1", "--network=tulle", *labels("shop", service)
        second.docker(*created, IMAGE, "sleep", "infinity")
    (loss,) = wait_until(lambda: losses(hosts[1]), 60, interval=2)
    assert "the name db would mean blog-db-1 for shop" in loss
    second.docker("start", "shop-db-1")
    wait_until(lambda: losses(hosts[1]) == [], 60, interval=2)


def test_a_copy_on_an_ephemeral_host_is_listed(lab: Lab) -> None:
    both, hosts = released_engines(lab)
    owner, worker = both
    owner.host.launch()
    invited = wait_until(lambda: owner.host.json("host", "invite", "--reusable", "--ephemeral"), 60)
    worker.host.begin_launch(owner.host, token=invited["invitation"])
    worker.host.wait_ready()
    create_network("shop", owner, worker)
    start_db(owner, "shop")
    wait_owners(both, "shop", owner)
    start_web(worker, "shop")
    start_db(worker, "shop")
    (loss,) = wait_until(lambda: losses(hosts[1]), 60, interval=1)
    assert loss.startswith(
        f"shop-db-1 would be cut off, because the data of its service is on {owner.host.short}"
    )
    assert losses(hosts[0]) == []
