"""``tulle project up``, the label ``tulle.hosts`` and services in ``status``, with the current Compose."""

from collections.abc import Callable
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.engines import joined_engines
from systems.compose.placed_project import PlacedProject
from testlib.advice import followed
from testlib.health import assert_healthy
from testlib.problem_codes import provoked
from tulle.problems import Code

SERVICES: dict[str, dict[str, Any]] = {
    "db": {"volumes": ["data:/data"]},
    "backup": {"volumes": ["data:/data:ro"]},
    "migrate": {"command": "true"},
    "scheduler": {"command": "sh -c 'until rm /tmp/crash; do sleep 0.2; done 2>/dev/null; exit 3'"},
    "web": {
        "labels": {"tulle.hosts": "*"},
        "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
    },
    "debug": {"profiles": ["debug"]},
}
OPTIONAL = {"condition": "service_started", "required": False}


def reported(lines: Callable[[], str], text: str) -> None:
    wait_until(lambda: text in lines(), 60, f"status says {text!r}")


@pytest.mark.timeout(900)
def test_the_same_command_starts_on_each_host_what_belongs_there(lab: Lab) -> None:
    first, second = engines = joined_engines(lab, 2)
    shop = PlacedProject(engines)
    shop.write(SERVICES)
    placed = {name: ["h1"] for name in ("backup", "db", "migrate", "scheduler")} | {"web": ["h1", "h2"]}
    assert shop.up(first) == placed
    shop.wait_known("db", first)
    preview = shop.sh(second, "tulle project up --dry-run -p shop --build").stdout
    assert preview.endswith("compose -p shop up -d --no-deps --build web\n")
    assert "does not wait for migrate on h1" in preview
    assert shop.running(second) == []

    refused = shop.sh(second, "docker-compose up -d db", check=False)
    assert "To start what belongs here, run `tulle project up -p shop -f /" in refused.stderr
    assert shop.up(second, "--wait") == placed
    assert shop.up(second, "debug") == {"debug": ["h2"]}
    assert (shop.running(first), shop.running(second)) == (
        ["backup", "db", "scheduler", "web"],
        ["debug", "web"],
    )
    assert shop.sh(second, "tulle project up --no-such-option", check=False).returncode != 0
    assert_healthy(first.host, second.host)
    states = {name: (row["state"], row["ready"], row["owners"]) for name, row in shop.rows(second).items()}
    assert (states["db"], states["migrate"]) == (("running", 1, ["h1"]), ("stopped", 0, []))
    assert "the volume shop_data on h1" in second.host.tulle("project", "ls")

    # A label that contradicts the data changes nothing.
    shop.write(SERVICES | {"db": SERVICES["db"] | {"labels": {"tulle.hosts": "h2"}}})
    assert (
        "`tulle project move shop db SSH_TARGET` on h1" in shop.sh(second, "tulle project up", False).stderr
    )

    # The last replica stays until another host has one. Plain Compose obeys the label then.
    shop.write(SERVICES | {"scheduler": SERVICES["scheduler"] | {"labels": {"tulle.hosts": "h2"}}})
    shop.up(first)
    assert "scheduler" in shop.running(first)
    shop.sh(first, "docker-compose up -d scheduler")
    reported(
        lambda: provoked(Code.SETTING_UNAPPLIED, first.host.report()),
        "tulle.hosts of shop-scheduler-1 does not list this host",
    )
    shop.up(second)
    shop.wait_known("scheduler", first, second)
    shop.up(first)
    assert "scheduler" not in shop.running(first)
    refused = shop.sh(first, "docker-compose up -d scheduler", check=False)
    assert "runs on h2, and its label tulle.hosts does not list this host" in refused.stderr

    second.inside("shop-scheduler-1", "touch", "/tmp/crash")
    reported(
        lambda: provoked(Code.SERVICE_DOWN, second.host.report()), "shop-scheduler-1 has exited with an error"
    )
    shop.up(second)
    shop.sh(second, "docker-compose stop scheduler")
    assert_healthy(first.host, second.host)
    shop.sh(first, "docker-compose rm -sf db")
    no_container = "db of shop runs nowhere: this host has its data, but no"
    with followed(Code.SERVICE_DOWN, first.host.report, no_container) as advice:
        advice.run(lambda command: shop.sh(first, command), "tulle project up")
    shop.wait_known("db", first)

    # In a partition, each side keeps its services, and starts the new one.
    lab.partition([first.host], [second.host])
    reported(
        lambda: provoked(Code.SERVICE_DOWN, second.host.report()),
        "db of shop runs nowhere: its host h1 is unreachable",
    )
    reported(
        lambda: provoked(Code.HOST_UNREACHABLE, second.host.report()), "which ran backup of shop, db of shop"
    )
    reported(lambda: provoked(Code.HOST_UNREACHABLE, first.host.report()), "h2")
    shop.write({name: SERVICES[name] for name in ("db", "backup")} | {"mailer": {}})
    for engine in engines:
        assert shop.up(engine) == {"backup": ["h1"], "db": ["h1"], "mailer": [engine.host.short]}
    lab.heal()
    with followed(Code.SERVICE_DUPLICATED, first.host.report, "of shop was started on h1, h2") as advice:
        # The lab has Compose as an executable, not as Docker's plugin.
        advice.run(lambda command: shop.sh(second, command.replace(" ", "-", 1)), "docker compose")
    assert_healthy(first.host, second.host)


@pytest.mark.timeout(900)
def test_a_project_whose_own_network_gets_the_driver_late(lab: Lab) -> None:
    first, second = engines = joined_engines(lab, 2)
    shop = PlacedProject(engines)
    services: dict[str, dict[str, Any]] = {
        "db": {"volumes": ["data:/data"], "networks": ["back"]},
        "web": {"depends_on": ["db"], "networks": ["back"]},
        "agent": {"networks": ["back"], "depends_on": {"db": OPTIONAL}},
        "sidecar": {"network_mode": "service:agent"},
    }

    def ids() -> dict[str, str]:
        return {name: first.inspect(f"shop-{name}-1")["Id"] for name in services}

    # The driver is only on the default network, which no service uses.
    shop.write(services, networks={"back": {}})
    shop.up(first, "--force-recreate", "sidecar")  # before it has a namespace to join
    shop.up(first)
    first.inside("shop-db-1", "sh", "-c", "echo row >/data/rows")
    wait_until(
        lambda: "db does not start here" in shop.sh(second, "tulle project up --dry-run db").stdout, 90
    )
    refused = shop.sh(second, "tulle project up web", check=False)
    assert "web cannot reach db on h1, because their network back is a bridge" in refused.stderr
    assert (refused.returncode, shop.running(second)) == (1, [])
    assert "warning: agent cannot reach db" in shop.sh(second, "tulle project up --dry-run agent").stderr

    # Without `down`, Compose reconnects the containers, and drops their service names.
    shop.write(services, networks={"back": {"driver": "tulle"}})
    writers = "shop-agent-1", "shop-sidecar-1"
    for name in writers:
        first.inside(name, "sh", "-c", "mkdir /store; echo row >/store/rows")
    refusal = shop.sh(first, "tulle project up", False).stderr
    assert "again with `--force-recreate agent db web`, which deletes the files of" in refusal
    assert all(f"of {name} in /store/rows" in refusal for name in writers)
    wait_until(lambda: "the name db does not exist" in first.host.refuses("trace", "shop-web-1", "db").stdout)
    for name in writers:
        first.inside(name, "rm", "-r", "/store")
    shop.up(first, "--wait")
    shop.wait_known("db", first)
    assert shop.sh(second, "tulle project up web").stderr.count("warning") == 0
    wait_until(lambda: second.inside("shop-web-1", "ping", "-c1", "db"))
    assert first.inside("shop-db-1", "cat", "/data/rows") == "row"

    before = ids()
    shop.up(first, "--force-recreate", "--wait", "web")
    assert [name for name, found in ids().items() if found != before[name]] == ["web"]
    assert shop.running(first) == sorted(services)

    # Compose 5 treats a network without a hash as 2.26 treats every network: it keeps it.
    labels = "--label=com.docker.compose.project=shop", "--label=com.docker.compose.network=old"
    first.docker("network", "create", *labels, "shop_old")
    networks = {name: {"driver": "tulle"} for name in ("back", "old")}
    shop.write(services | {"late": {"networks": ["old"]}}, networks=networks)
    assert "would keep the old bridge shop_old" in shop.sh(first, "tulle project up late", False).stderr
    assert shop.running(first) == sorted(services)
    assert_healthy(first.host, second.host)
