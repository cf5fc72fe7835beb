"""The upgrade checks list exactly the Docker containers that lose clients in the upgrade."""

import json

from released_engines import ReleasedEngineHost

from e2e.releases import ReleasedHost, unpack_release
from e2e.user_space_hosts import WITHOUT_BPF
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


def test_ambiguous_labels_and_a_shared_bridge(lab: Lab) -> None:
    engine, host = released_engine(lab)
    host.launch()
    engine.wait_network()
    engine.docker("network", "create", "proxy")
    run(engine, "clear", "--label=tulle.allow=web, backup:5432")
    run(engine, "ambiguous", "--label=tulle.allow=web,backup:5432")
    run(engine, "stopped", "--label=tulle.allow=outside:80 from 198.51.100.0/24")
    engine.docker("kill", "stopped")
    run(engine, "db", "--label=tulle.allow=shop:80, outside:80")
    engine.docker("network", "connect", "proxy", "db")
    for name in ("shop", "blog"):
        run(engine, name, network="proxy")
    address = engine.inspect("db")["NetworkSettings"]["Networks"]["proxy"]["IPAddress"]

    def reaching_db() -> set[str]:
        ping = f"ping -c1 -W2 {address} >/dev/null && echo reached || true"
        return {name for name in ("shop", "blog") if "reached" in engine.inside(name, "sh", "-c", ping)}

    wait_until(lambda: len(losses(host)) == 3, 60, interval=1)
    ambiguous, stopped, bridge = sorted(losses(host))
    assert ambiguous.startswith("ambiguous accepts web, backup:5432 now")
    assert "write 'web:5432, backup:5432'" in ambiguous
    assert stopped.startswith("if stopped is connected again")
    assert bridge.startswith("on the network proxy, db would refuse blog;")
    assert reaching_db() == {"shop", "blog"}
    upgrade(host)
    wait_until(lambda: reaching_db() == {"shop"}, 60)
    assert accepted(host)["ambiguous"] == ["web:5432", "backup:5432"]


def test_a_site_with_an_option_of_traefik_3_8(lab: Lab) -> None:
    engine, host = released_engine(lab)
    host.launch("--status-addr", "127.0.0.1:6780")
    engine.wait_network()
    options = {"photos": "respondingtimeouts.readtimeout=600s", "misspelt": "priorty=1", "shop": "priority=1"}
    for name, option in options.items():
        labels = (f"--label=traefik.http.routers.{name}.{each}" for each in (f"rule=Host(`{name}`)", option))
        run(engine, name, "--label=traefik.enable=true", "--expose=80", *labels)

    def sites() -> set[str]:
        polled = host.run("curl", "-sf", "http://127.0.0.1:6780/proxy/traefik").stdout
        return set(json.loads(polled).get("http", {}).get("routers", ()))

    wait_until(lambda: sites() == {"shop"})
    (loss,) = losses(host)
    assert loss.startswith("Traefik would serve photos,")
    upgrade(host)
    wait_until(lambda: sites() == {"shop", "photos"})


def test_old_containers_on_a_host_without_ebpf(lab: Lab) -> None:
    engine, host = released_engine(lab)
    host.daemon_wrapper = WITHOUT_BPF
    begin_with_0_15(host)
    host.launch()
    engine.wait_network()
    run(engine, "db", "--label=tulle.allow=web")
    run(engine, "plain")
    wait_until(lambda: {"db", "plain"} <= accepted(host).keys())
    to_previous_release(host)
    (loss,) = (loss for loss in losses(host) if "would not start again" in loss)
    assert loss.startswith("db would not start again, because this host needs eBPF for its allow rules")
    upgrade(host)
    engine.docker("restart", "--time=0", "plain")
    assert "cannot enforce rules" in engine.docker("restart", "--time=0", "db", check=False).stderr
