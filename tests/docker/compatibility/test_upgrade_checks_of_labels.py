"""The upgrade checks list exactly the Docker containers that lose clients in the upgrade."""

from released_engines import ReleasedEngineHost

from e2e.releases import ReleasedHost, unpack_release
from lab import Lab, wait_until
from lab.engines import Engine
from testlib.upgrade_checks import begin_with_0_15, losses, to_previous_release, upgrade


def released_engine(lab: Lab) -> tuple[Engine, ReleasedHost]:
    engine = Engine(lab, kind=ReleasedEngineHost)
    assert isinstance(engine.host, ReleasedHost)
    unpack_release(engine.host)
    engine.start()
    return engine, engine.host


def run(engine: Engine, name: str, *options: str, network: str = "tulle") -> None:
    engine.run(name, options=["--network", network, *options])


def accepted(host: ReleasedHost) -> dict[str, list[str] | None]:
    return {row["Name"]: row["Allow"] for row in host.report()["Containers"]}


def test_containers_from_before_0_16(lab: Lab) -> None:
    engine, host = released_engine(lab)
    begin_with_0_15(host)
    host.launch()
    engine.wait_network()
    run(engine, "site", "--label=tulle.allow=proxy", "-p", "8080:80")
    run(engine, "public", "--label=tulle.allow=outside:80", "-p", "8081:80")
    run(engine, "admin", "--label=tulle.publish=127.0.0.1:8082,8443")
    run(engine, "pod")
    run(engine, "sidecar", "--label=tulle.allow=proxy", network="container:pod")
    run(engine, "plain")
    wait_until(lambda: accepted(host).get("site") and "8443" in host.tulle("port", "ls"))
    to_previous_release(host)

    def listed() -> set[str]:
        words = " ".join(losses(host)).replace(",", " ").split()
        return {"site", "public", "admin", "pod", "plain"}.intersection(words)

    wait_until(lambda: listed() == {"site", "admin", "pod"}, 60, interval=1)
    assert accepted(host)["pod"] is None
    host.tulle("policy", "add", "site", "outside:80")
    wait_until(lambda: listed() == {"admin", "pod"}, 60, interval=1)
    upgrade(host)
    wait_until(lambda: accepted(host)["pod"] == [] and "8443/tcp" not in host.tulle("port", "ls"))
    assert accepted(host)["plain"] is None
