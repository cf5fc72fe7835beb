"""Hosts of both releases agree on ports and projects: the previous one reads DNS names, this one records."""

import pytest
from released_engines import use_released

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, engines


def create(engine: Engine, project: str, service: str, *options: str) -> str:
    name = f"{project}-{service}-1"
    labels = (f"--label=com.docker.compose.{each}" for each in (f"project={project}", f"service={service}"))
    on_network = "--network=common", f"--network-alias={service}", "--stop-signal=KILL"
    engine.docker("create", "--name", name, *on_network, *labels, *options, IMAGE, "sleep", "999")
    return name


def start(engine: Engine, project: str, service: str, *options: str) -> str:
    """Returns the container's address."""
    engine.docker("start", name := create(engine, project, service, *options))
    return str(engine.inspect(name)["NetworkSettings"]["Networks"]["common"]["IPAddress"])


def finds(engine: Engine, name: str) -> set[str]:
    """The addresses that the project "shop" gets on a host."""
    lines = engine.inside("shop-web-1", "nslookup", "-type=a", f"{name}.", check=False).splitlines()
    return {line.split()[-1] for line in lines[2:] if line.startswith("Address")}


def backends(engine: Engine) -> set[str]:
    words = engine.host.tulle("port", "ls").replace(",", " ").split()
    return {word.removesuffix(":8080") for word in words if word.endswith(":8080")}


def test_both_releases_choose_the_same_containers(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = both = engines(lab, 2)
    with monkeypatch.context() as before:
        use_released(old.host, PREVIOUS_RELEASE, before)
        old.host.launch()
        new.host.launch(old.host)
        lab.wait_connected(lab.hosts)
        new.wait_network()
        new.docker("network", "create", "--driver", "tulle", "common")
        old.wait_network("common")
        replicas = {start(engine, "shop", "web", "--label=tulle.publish=8443:8080") for engine in both}
        expected = {}
        for engine, other, service in ((old, new, "db"), (new, old, "cache")):
            aliased = f"--network-alias=my-{service}"
            expected[service] = expected[f"my-{service}"] = {start(engine, "shop", service, aliased)}
            start(other, "blog", service, aliased)
        create(new, "shop", "queue")  # it reserves its name, although it has never run
        start(old, "blog", "queue")
        expected["queue"] = set()

        def check() -> None:
            for engine in both:
                wait_until(lambda engine=engine: backends(engine) == replicas, what="both backends")
                wait_until(lambda engine=engine: finds(engine, "queue.common"), what="the last name")
                wait_until(
                    lambda engine=engine: {name: finds(engine, name) for name in expected} == expected,
                    what="only the project's own containers",
                )

        check()
        old.host.stop()
    old.host.relaunch()
    lab.wait_connected(lab.hosts)
    check()
