"""The alert rules and the dashboard, with a real Prometheus and what real daemons tell it."""

import json
import re
import subprocess
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import yaml
from msgspec.structs import replace
from report.reports import recorded, troubled, with_problems

from e2e.releases import released_host
from lab import Host, Lab, wait_until
from tulle.problems import Code, Problem
from tulle.report.metrics import exposition

ROOT = Path(__file__).parents[3]
MONITORING = ROOT / "src" / "tulle" / "monitoring"
ADDRESS = "127.0.0.1:6782"
SETTINGS = {
    "global": {"scrape_interval": "1s"},
    "scrape_configs": [{"job_name": "tulle", "static_configs": [{"targets": [ADDRESS]}]}],
}
MINUTES = 60


@pytest.fixture(scope="module")
def programs() -> Path:
    """The directory of Debian's prometheus and promtool."""
    command = [ROOT / "scripts" / "unpack-debian", "bookworm", "prometheus", "prometheus"]
    return Path(subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip())


def scrape(host: Host) -> str:
    return host.run("curl", "-sf", f"http://{ADDRESS}/metrics").stdout


def test_metrics_follow_a_host_that_fails(lab: Lab, programs: Path) -> None:
    one, two = lab.cluster(2, "--metrics-addr", ADDRESS, "--no-fastdp")  # it loses probes on a busy machine
    web, db = one.container("web"), two.container("db")
    one.attach(web)
    stream = web.ping_stream(two.attach(db).ip, lab.directory / "pings")
    check_dashboard(one, programs, lab.directory)
    stream.stop()

    promtool, healthy = programs / "promtool", scrape(one)
    lint = subprocess.run(
        [promtool, "check", "metrics"], input=healthy, capture_output=True, text=True, check=False
    )
    complaints = [line.split()[0] for line in lint.stderr.splitlines()]
    assert complaints == ["weave_ipam_unreachable_count"], lint.stderr  # a name of Weave Net

    def fires_no_alert() -> bool:
        """An overload of this machine is reported for a minute."""
        check_alerts(promtool, scrape(one), set(), lab.directory)
        return True

    wait_until(fires_no_alert, 60, interval=2)

    lab.partition([one], [two])
    lost = re.compile(r"^tulle_connection_established\{.*\} 0.0$", re.MULTILINE)
    page = wait_until(lambda: next(filter(lost.search, [scrape(one)]), ""), what="the other host is lost")
    check_alerts(promtool, page, {"TulleHostUnreachable", "TulleProblems"}, lab.directory)


def test_prometheus_scrapes_every_host_through_one(lab: Lab, programs: Path) -> None:
    one, two, three = lab.host(), lab.host(), lab.host()
    old = released_host(lab)
    lab.form_cluster([one, two, three, old], "--metrics-addr", ADDRESS)
    two.attach(two.container("db"))
    manual = (ROOT / "docs/troubleshooting.md").read_text().partition("```yaml")[2].partition("```")[0]
    settings = yaml.safe_load(manual)
    start_prometheus(one, programs, {**SETTINGS, "scrape_configs": settings["scrape_configs"]}, lab.directory)

    def by_host(query: str) -> dict[str, str]:
        return {row["metric"]["instance"]: row["value"][1] for row in results(one, query)}

    wait_until(
        lambda: by_host("tulle_containers") == {"h1": "0", "h2": "1", "h3": "0", "h4": "0"}, 60, interval=1
    )
    lab.partition([one, two, old], [three])
    wait_until(lambda: by_host("up") == {"h1": "1", "h2": "1", "h3": "0", "h4": "1"}, 60, interval=1)

    def ask(target: str) -> tuple[int, str]:
        return one.http("GET", f"/metrics?{urlencode({'target': target})}")

    wait_until(
        lambda: 'nickname="h2"' in ask(str(two.address))[1].partition("\ntulle_info")[2].split("\n")[0]
    )
    for target in "", "localhost", ADDRESS, f"http://{ADDRESS}/report", f"{two.address}:6782":
        assert ask(target)[0] == 404, target
    wait_until(lambda: ask("h2")[0] == 429, what="a flood is refused", interval=0)


def test_each_failure_raises_its_alert(programs: Path, tmp_path: Path) -> None:
    """All of them fire, if there is also no answer, much to repair, much loss, and hardly an address left."""
    report = troubled()
    links = [
        replace(link, attrs=replace(link.attrs, loss=0.02)) if link.state == "established" else link
        for link in report.router.connections
    ]
    report = replace(report, repairs={"link": 3}, router=replace(report.router, connections=links))
    page = exposition(report).decode()
    page = re.sub(r"^weave_ips.*", 'weave_ips{state="local-used"} 250', page, flags=re.MULTILINE)
    names = set(re.findall(r"alert: (\w+)", (MONITORING / "alerts.yml").read_text()))
    assert len(names) > 5
    check_alerts(programs / "promtool", f"{page}up 0\n", names, tmp_path)
    silenced = {
        "TulleHostUnreachable": Code.HOST_UNREACHABLE,
        "TulleSlowPath": Code.TRANSPORT_DEGRADED,
        "TullePacketLoss": Code.PACKET_LOSS,
        "TulleWaitingForAddresses": Code.ADDRESSES_EXHAUSTED,
    }
    matcher = f'code!~"{"|".join(map(str, silenced.values()))}"'
    check_alerts(programs / "promtool", f"{page}up 0\n", names - silenced.keys(), tmp_path, matcher)


def test_a_drain_raises_no_alert_and_hides_none(programs: Path, tmp_path: Path) -> None:
    def page(*codes: Code) -> str:
        report = with_problems(recorded("three-peers"), *(Problem(code, "facts") for code in codes))
        return exposition(report).decode()

    promtool = programs / "promtool"
    check_alerts(promtool, page(Code.HOST_DRAINED, Code.GATEWAY_DRAINED), set(), tmp_path)
    mixed = page(Code.HOST_DRAINED, Code.DOCKER_HUNG, Code.PORT_CONFLICT)
    check_alerts(promtool, mixed, {"TulleProblems"}, tmp_path)


def start_prometheus(host: Host, programs: Path, settings: object, directory: Path) -> None:
    (directory / "prometheus.yml").write_text(json.dumps(settings))
    host.start(
        programs / "prometheus",
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'metrics'}",
        "--web.listen-address=127.0.0.1:9090",
    )


def results(host: Host, query: str) -> Any:
    ask = ["curl", "-sfG", "http://127.0.0.1:9090/api/v1/query", "--data-urlencode", f"query={query}"]
    return json.loads(host.run(*ask).stdout)["data"]["result"]


def check_dashboard(host: Host, programs: Path, directory: Path) -> None:
    """Each query of the dashboard finds something in a Prometheus that reads this host's metrics."""
    start_prometheus(host, programs, SETTINGS, directory)
    dashboard = json.loads((MONITORING / "grafana.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    assert len(queries) > 10
    for query in queries:
        filled = query.replace("$__rate_interval", "10s").replace("$host", ".*")
        wait_until(partial(results, host, filled), what=f"a result of {filled}")


def check_alerts(promtool: Path, page: str, expected: set[str], directory: Path, matcher: str = "") -> None:
    """Check which alerts fire if a host has these metrics for an hour. ``matcher`` selects among them."""
    samples = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", page, re.MULTILINE)
    series = [
        {
            "series": f'{name}{{{labels}{"," if labels else ""}instance="h1:6782",job="tulle"}}',
            "values": f"{float(value):f}+{int(name == 'tulle_repairs_total' and value != '0.0')}x{MINUTES}",
        }
        for name, labels, value in samples
    ]
    firing = {
        "expr": f'group by (alertname) (ALERTS{{alertstate="firing",{matcher}}})',
        "eval_time": f"{MINUTES}m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(expected)],
    }
    rules = {
        "rule_files": [str(MONITORING / "alerts.yml")],
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}],
    }
    (directory / "rules.json").write_text(json.dumps(rules))
    command = [promtool, "test", "rules", directory / "rules.json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
