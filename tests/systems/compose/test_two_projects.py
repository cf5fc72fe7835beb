"""docs/docker.md: a service of one Compose project uses a service of another, on another host."""

import json
import re

import yaml

from lab import Lab, run, wait_until
from lab.debian import REPOSITORY
from lab.engines import IMAGE, Engine, joined_engines
from testlib.health import assert_healthy

PAGE = (REPOSITORY / "docs" / "docker.md").read_text().partition("### Connect two projects")[2]
SERVICE = {"image": IMAGE, "command": "nc -ll -p 5432 -e echo hello", "stop_signal": "SIGKILL"}


def up(engine: Engine, project: dict[str, object]) -> None:
    host, file = engine.host, engine.host.directory / f"{project['name']}.yaml"
    file.write_text(json.dumps(project))
    compose = run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip()
    host.run(compose, "-f", file, "up", "-d", env=host.environment(), timeout=180)


def reaches_db(engine: Engine, container: str) -> bool:
    return "hello" in engine.inside(container, "nc", "-w", "2", "db", "5432", check=False)


def rule_problems(engine: Engine) -> str:
    texts = (problem["Text"] for problem in engine.host.report()["Problems"])
    return "\n".join(text for text in texts if "the rule" in text)


def test_the_guide_and_a_service_name_that_both_projects_have(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    shop = {"name": "shop", "networks": {"default": {"driver": "tulle"}}}
    db = SERVICE | {"labels": {"tulle.allow": "web:5432, job:5432"}}
    up(first, shop | {"services": {"db": db, "web": SERVICE}})
    second.wait_network("shop_default")
    up(second, shop | {"services": {"web": SERVICE | {"container_name": "prod-web-02"}}})
    reports = yaml.safe_load(re.findall(r"^```yaml\n(.*?)^```", PAGE, re.M | re.S)[0])
    services = reports["services"]
    services["job"] |= SERVICE
    services["web"] = SERVICE | {"container_name": "dashboard"}
    up(second, reports)
    wait_until(lambda: reaches_db(second, "reports-job-1") and reaches_db(second, "prod-web-02"))
    wait_until(lambda: not rule_problems(first), what="a replica with any name is in the project")

    trace = second.host.refuses("trace", "dashboard", "db").stdout
    assert "shop-db-1 belongs to another project" in " ".join(trace.split())
    services["web"] |= {"networks": services["job"]["networks"]}
    up(second, reports)
    address = second.inspect("dashboard")["NetworkSettings"]["Networks"]["shop_default"]["IPAddress"]
    wait_until(lambda: address in first.host.tulle("dns", "ls"), what="its name has arrived")
    assert not reaches_db(second, "dashboard"), "the rule web means the project's own service"
    assert reaches_db(second, "prod-web-02")
    mixed = "web on the network shop_default resolves to containers of the projects reports, shop"
    wait_until(lambda: any(mixed in each["Text"] for each in first.host.report()["Problems"]), what=mixed)
    second.docker("rm", "--force", "dashboard")
    assert_healthy(*lab.hosts)


def test_containers_whose_names_are_too_long_for_dns_are_in_their_project(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    first.docker("network", "create", "--driver", "tulle", "common")
    second.wait_network("common")
    name = "customer-portal-preview-of-the-branch-with-the-new-checkout-page"
    project = {"name": name, "networks": {"default": {"name": "common", "external": True}}}
    up(first, project | {"services": {"db": SERVICE | {"labels": {"tulle.allow": "web:5432"}}}})
    up(second, project | {"services": {"web": SERVICE}})
    wait_until(lambda: reaches_db(second, f"{name}-web-1"))
    wait_until(lambda: not rule_problems(first))
