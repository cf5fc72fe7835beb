"""docs/docker.md: a service of one Compose project uses a service of another, on another host."""

import json
import re

import yaml

from lab import Lab, run, wait_until
from lab.debian import REPOSITORY
from lab.engines import IMAGE, Engine, joined_engines
from testlib.problem_codes import provoked
from tulle.problems import Code

PAGE = (REPOSITORY / "docs" / "docker.md").read_text().partition("### Connect two projects")[2]
SERVICE = {"image": IMAGE, "command": "nc -ll -p 5432 -e echo hello", "stop_signal": "SIGKILL"}


def up(engine: Engine, project: dict[str, object]) -> None:
    host, file = engine.host, engine.host.directory / f"{project['name']}.yaml"
    file.write_text(json.dumps(project))
    compose = run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip()
    host.run(compose, "-f", file, "up", "-d", env=host.environment(), timeout=180)


def shop(allow: str, *web_aliases: str) -> dict[str, object]:
    db = SERVICE | {"labels": {"tulle.allow": allow}}
    web = SERVICE | {"networks": {"default": {"aliases": web_aliases}}}
    return {"name": "shop", "services": {"db": db, "web": web}, "networks": {"default": {"driver": "tulle"}}}


def reaches_db(engine: Engine, container: str) -> bool:
    return "hello" in engine.inside(container, "nc", "-w", "2", "db", "5432", check=False)


def unapplied(engine: Engine) -> list[str]:
    problems = engine.host.report()["Problems"]
    return [problem["Text"] for problem in problems if problem["Code"] == str(Code.SETTING_UNAPPLIED)]


def test_the_guide_and_a_service_name_that_both_projects_have(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    reports = yaml.safe_load(re.findall(r"^```yaml\n(.*?)^```", PAGE, re.M | re.S)[0])
    reports["services"]["job"] |= SERVICE
    reports["services"]["web"] = SERVICE
    up(first, shop("web:5432, job:5432"))
    second.wait_network("shop_default")
    up(second, reports)
    wait_until(lambda: reaches_db(second, "reports-job-1"))
    assert not unapplied(first)

    trace = second.host.refuses("trace", "reports-web-1", "db").stdout
    assert "add the network shop_default to its service as an external network" in " ".join(trace.split())
    reports["services"]["web"] = reports["services"]["job"]
    up(second, reports)
    wait_until(lambda: reaches_db(second, "reports-web-1"))

    facts = "the rule web of shop-db-1 allows containers of the projects reports, shop"
    wait_until(lambda: facts in provoked(Code.SETTING_UNAPPLIED, first.host.report()))
    up(first, shop("shop-web:5432, job:5432", "shop-web"))
    wait_until(lambda: reaches_db(first, "shop-web-1") and reaches_db(second, "reports-job-1"))
    assert not reaches_db(second, "reports-web-1")
    assert not any("the rule" in text for text in unapplied(first))
