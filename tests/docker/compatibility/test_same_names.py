"""Containers get exactly the DNS records that the previous release gives them, and that its hosts read."""

import pytest
from released_engines import use_released

from e2e.releases import PREVIOUS_RELEASE
from lab import Host, Lab, wait_until
from lab.engines import IMAGE, engines

SICK = ["--health-cmd", "false", "--health-interval", "1h"]


def service(project: str, name: str, *labels: str) -> list[str]:
    compose = f"com.docker.compose.project={project}", f"com.docker.compose.service={name}"
    return [f"--label={label}" for label in (*compose, *labels)]


CONTAINERS = {
    "Plain.1": ["--network=tulle", "--hostname=db", "--domainname=tulle.internal"],
    "shop-web-1": [
        *("--network=shop", "--network-alias=web", "--network-alias=v1.www"),
        *service("shop", "web", "tulle.publish=8443:443, 127.0.0.1:9000-9001/udp/affinity"),
    ],
    "shop-api-1": ["--network=shop", *SICK, *service("shop", "api", "tulle.publish=8080")],
    "shop-admin-1": ["--network=shop", *service("shop", "admin", "tulle.publish=8443:80")],
    "shop-db-1": ["--network=shop", "--network-alias=db", *service("shop", "db")],
    "shop-web-run": ["--network=shop", *service("shop", "web", "com.docker.compose.oneoff=True")],
    "sidecar": ["--network=container:shop-db-1"],
}


def records(host: Host) -> list[dict[str, object]]:
    return [entry for entry in host.report()["DNS"]["Entries"] if not entry["Tombstone"]]


def names(host: Host) -> list[str]:
    return sorted(str(entry["Hostname"]) for entry in records(host))


def test_an_upgrade_and_new_starts_give_the_same_records(monkeypatch: pytest.MonkeyPatch) -> None:
    with Lab() as lab:
        (engine,) = engines(lab, 1)
        host = engine.host

        def start_all() -> None:
            for name in CONTAINERS:  # one by one, because the order decides the places in a port's queue
                engine.docker("start", name)
                wait_until(lambda name=name: any(name in each for each in names(host)), what=name)

        with monkeypatch.context() as before:
            use_released(host, PREVIOUS_RELEASE, before)
            host.launch()
            engine.wait_network()
            engine.docker("network", "create", "--driver", "tulle", "shop")
            host.tulle("port", "add", "5432", "db", "--network", "shop")
            for name, options in CONTAINERS.items():
                engine.docker("create", "--name", name, "--stop-signal=KILL", *options, IMAGE, "sleep", "999")
            engine.docker("network", "connect", "tulle", "shop-web-1")
            start_all()
            # Each kind of record is there. The plain name stands in for the container that is not ready.
            for kind in (
                "_oneoff.web.",
                "_project.",
                "_8443-80-1.",
                "_range-2.",
                "_unhealthy.",
                "shop-api-1.",
            ):
                wait_until(lambda kind=kind: any(name.startswith(kind) for name in names(host)), what=kind)
            expected_records, expected_names = records(host), names(host)
            host.stop()
        host.relaunch()
        engine.run("later", options=["--network=tulle"])  # the daemon has described the others by then
        wait_until(lambda: "later.tulle.internal." in names(host))
        engine.docker("rm", "--force", "later")
        wait_until(lambda: records(host) == expected_records, what="the same records, with the same versions")
        engine.docker("stop", *CONTAINERS)
        wait_until(lambda: not names(host), what="stopped containers have no names")
        start_all()
        wait_until(lambda: names(host) == expected_names, what="the same names after new starts")
