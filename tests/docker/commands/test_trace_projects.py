"""Which containers a trace means among two Compose projects with the same services."""

from lab import Lab, wait_until
from lab.engines import Engine, joined_engines
from testlib.advice import followed_trace


def run_service(engine: Engine, project: str, service: str) -> None:
    labels = {"project": project, "service": service, "container-number": 1, "oneoff": False}
    options = [f"--label=com.docker.compose.{key}={value}" for key, value in labels.items()]
    engine.wait_network(project)
    engine.run(f"{project}-{service}-1", options=["--network", project, "--network-alias", service, *options])


def test_a_stopped_database_an_underlay_address_and_a_cut_off_host(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    for project in "shop", "staging":
        first.host.tulle("network", "create", project)
    run_service(first, "shop", "web")
    run_service(first, "staging", "db")
    run_service(second, "shop", "db")
    run_service(second, "staging", "web")

    def trace(engine: Engine, *ends: object) -> str:
        done = engine.host.try_tulle("trace", *ends)
        return done.stdout + done.stderr

    def says(engine: Engine, text: str, *ends: object) -> str:
        def check() -> str:
            output = trace(engine, *ends)
            assert text in output, output
            return output

        return wait_until(check, 90, text, interval=1)

    says(first, "Tested from shop-web-1 on h1 to shop-db-1 on h2.\ndb is reachable", "web", "db")
    says(second, "Tested from staging-web-1 on h2 to staging-db-1 on h1.", "web", "db")
    says(second, "not shop-web-1 on the network shop", "web", "db")

    second.docker("kill", "shop-db-1")
    assert "staging" not in says(first, "shop-db-1 does not run (on h2)", "shop-web-1", "db")
    with followed_trace(first.host, "shop-web-1", "db", "does not run") as advice:
        advice.run(second, "docker start")

    underlay = says(first, "is the ordinary address of h2", "shop-web-1", f"{second.host.address}:9100")
    assert "It is unknown whether" in underlay
    assert "expose" not in underlay

    address = second.inspect("shop-db-1")["NetworkSettings"]["Networks"]["shop"]["IPAddress"]
    says(first, "is reachable", address, "shop-web-1")
    lab.partition([first.host], [second.host])
    wait_until(lambda: len(first.host.report()["Router"]["Peers"]) == 1, 90)
    for ends in (address, "shop-web-1"), ("shop-web-1", address), ("shop-web-1", "db"):
        cut_off = says(first, "h1 gets no answer from h2", *ends)
        assert f"{address} on h2" in cut_off or "trace failed at h1 → h2" in cut_off
        assert "port add" not in cut_off
        assert "network connect" not in cut_off
