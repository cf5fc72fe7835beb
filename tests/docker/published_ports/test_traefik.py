"""docs/reverse-proxy.md: Traefik's HTTP provider serves the containers of all hosts, by their labels.

If ``TRAEFIK`` names the executable, or it is installed, the test runs it, too.
"""

import json
import os
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab import Host, Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.health import assert_healthy

PAGE = (
    (Path(__file__).resolve().parents[3] / "docs/reverse-proxy.md").read_text().split("### HTTP provider")[1]
)
PROGRAM = os.environ.get("TRAEFIK") or shutil.which("traefik")
SITE = "shop.example.org"
LABELS = dict(re.findall(r"^ +(traefik\.\S+): (.*)$", PAGE, re.MULTILINE)) | {
    "traefik.http.routers.shop.middlewares": "short, marked",
    "traefik.http.middlewares.short.stripprefix.prefixes": "/other,/older",
    "traefik.http.middlewares.marked.headers.customresponseheaders.X-Shop": "a, b",
    "traefik.http.routers.secure.rule": f"Host(`{SITE}`)",
    "traefik.http.routers.secure.tls": "true",
    "traefik.tcp.routers.raw.rule": "HostSNI(`raw.example.org`)",
    "traefik.tcp.routers.raw.tls": "true",
    "traefik.tcp.routers.raw.tls.domains[0].main": "raw.example.org",
    "traefik.tcp.services.raw.loadbalancer.server.port": "8080",
}
CHECK = "--health-cmd", "test ! -e /ill", "--health-interval", "1s", "--health-retries", "1"


def serve(engine: Engine) -> str:
    """Start a container whose page names its host. Returns its URL."""
    command = f"echo {engine.host.short} >/index.html; exec httpd -f -p 8080 -h /"
    labels = [word for label in LABELS.items() for word in ("--label", "=".join(label))]
    engine.docker(
        "run", "-d", "--name", "web", "--network", "tulle", *labels, *CHECK, IMAGE, "sh", "-c", command
    )
    return f"http://{engine.inspect('web')['NetworkSettings']['Networks']['tulle']['IPAddress']}:8080"


def beside(engine: Engine, name: str, *labels: str) -> None:
    """Start a container that only has labels."""
    options = [word for label in labels for word in ("--label", label)]
    engine.docker("run", "-d", "--name", name, "--network", "tulle", *options, IMAGE, "sleep", "100000")


def curl(host: Host, *words: str) -> str:
    return host.run("curl", "-sk", "--http1.1", "-m", "8", *words, check=False).stdout.strip()


def configuration(host: Host) -> Any:
    return json.loads(host.run("curl", "-sf", "http://127.0.0.1:6780/proxy/traefik").stdout)


def expect(host: Host, servers: dict[str, str]) -> None:
    """Wait until the site has exactly these servers: the URL of each, by its page."""

    def listed() -> set[str]:
        service = configuration(host).get("http", {}).get("services", {}).get("shop", {})
        return {one["url"] for one in service.get("loadbalancer", {}).get("servers", ())}

    def pages(url: str) -> set[str]:
        return {curl(host, "--connect-to", "::127.0.0.1:80", url) for _ in range(4)}

    wait_until(lambda: listed() == set(servers.values()), 60, f"the servers {servers}")
    for page, url in servers.items():
        wait_until(lambda page=page, url=url: curl(host, url) == page, what="the host reaches the server")
    for url in (f"http://{SITE}/older/", f"https://{SITE}/", "https://raw.example.org/") if PROGRAM else ():
        wanted = set(servers) or {"" if "raw" in url else "no available server"}
        wait_until(lambda url=url, wanted=wanted: pages(url) == wanted, 60, f"Traefik serves {url}")


@pytest.mark.smoke("traefik")
def test_sites_follow_their_containers() -> None:
    with Lab(mode=Mode.KERNEL_PATH) as lab:  # traffic must flow while a daemon is down
        one, two = joined_engines(lab, 2, "--status-addr", "0.0.0.0:6780")
        host = one.host
        if PROGRAM:
            (command,) = re.findall(r"^traefik (.*)$", PAGE, re.MULTILINE)
            quiet = "--global.checknewversion=false", "--providers.http.pollinterval=1s"
            with (lab.directory / "traefik.log").open("w") as log:
                host.start(PROGRAM, *shlex.split(command), *quiet, output=log)
        first, second = serve(one), serve(two)
        beside(two, "typo", "traefik.http.routers.typo.entrypoint=web")
        for project in ("blog", "wiki"):
            compose = "com.docker.compose.service=app", f"com.docker.compose.project={project}"
            beside(two, project, f"traefik.http.routers.{project}.rule=Host(`{project}`)", *compose)
        services = {"shop", "app-blog", "app-wiki"}
        wait_until(lambda: configuration(host).get("http", {}).get("services", {}).keys() == services)
        wait_until(lambda: configuration(host) and "none of the labels of typo" in two.host.log.read_text())
        expect(host, {"h1": first, "h2": second})
        two.host.tulle("drain")
        expect(host, {"h1": first})
        two.host.tulle("drain", "--undo")
        expect(host, {"h1": first, "h2": second})
        outside = two.host.run("curl", "-s", f"http://{host.address}:6780/proxy/traefik").stdout
        assert "ask on the host itself" in outside
        router = configuration(host)["http"]["routers"]["shop"]
        assert (router["service"], router["middlewares"]) == ("shop", ["short", "marked"])
        two.host.kill()
        wait_until(lambda: "does not run" in host.view("status"))
        one.docker("exec", "web", "touch", "/ill")
        expect(host, {"h2": second})
        two.host.relaunch()
        two.docker("rm", "-f", "web", "typo", "blog", "wiki")
        expect(host, {})
        one.docker("rm", "-f", "web")
        wait_until(lambda: configuration(host) == {})
        assert_healthy(host, two.host)


@pytest.mark.gate
def test_constraints_select_sites_and_only_root_reads_passwords(lab: Lab) -> None:
    one, two = joined_engines(lab, 2, "--status-addr", "127.0.0.1:6780")
    host, url = one.host, "http://127.0.0.1:6780/proxy/traefik"
    for site, zone in (("shop", "public"), ("admin", "internal")):
        beside(
            two,
            site,
            "traefik.enable=true",
            f"traefik.http.routers.{site}.rule=Path(`/{site}`)",
            f"zone={zone}",
        )
    traefiks = {
        "label": (["--label", "tulle.constraints=!Label(`zone`, `internal`)"], [], {"shop"}),
        "flag": ([], ["--providers.docker.constraints=Label(`zone`,`internal`)"], {"admin"}),
        "plain": ([], [], {"shop", "admin"}),
        "typo": (["--label", "tulle.constraints=zone=public"], [], set()),
    }
    for name, (options, flags, _) in traefiks.items():
        mount = "--network", "tulle", "--volume", f"{host.state}/traefik-{name}:/tulle:ro"
        one.run(name, "sh", "-c", "exec sleep 1000", "sh", *flags, options=[*mount, *options])

    def routers(name: str) -> set[str]:
        file = host.state / f"traefik-{name}/tulle.yml"
        assert file.exists()  # the daemon writes it after the container's start, so `wait_until` tries again
        written = yaml.safe_load(file.read_text())
        return set(written.get("http", {}).get("routers", ()))

    for name, (_, _, sites) in traefiks.items():
        wait_until(lambda name=name, sites=sites: routers(name) == sites, what=f"{name} has {sites}")
    assert "Traefik in typo gets no routes" in host.view("status")
    selected = curl(host, "--get", "--data-urlencode", "constraints=Label(`zone`,`public`)", url)
    assert json.loads(selected)["http"]["routers"].keys() == {"shop"}

    def as_nobody() -> str:
        return host.run("setpriv", "--reuid=65534", "curl", "-s", "--noproxy", "*", url).stdout

    assert "/admin" in as_nobody()
    beside(two, "login", "traefik.http.middlewares.auth.basicauth.users=admin:$apr1$salt$hash")
    wait_until(lambda: "$apr1$" in curl(host, url))
    assert "the labels contain passwords" in as_nobody()
    assert "it polls as an ordinary user" in host.view("status")


@pytest.mark.gate
def test_constraints_in_a_static_configuration_need_the_label(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host = engine.host
    beside(
        engine, "admin", "traefik.enable=true", "traefik.http.routers.admin.rule=Path(`/`)", "zone=internal"
    )
    setting = "constraints: Label(`zone`, `public`)"
    traefiks = {
        "limited": (setting, []),
        "labelled": (setting, ["--label", "tulle.constraints="]),
        "plain": (f"# {setting}", []),
    }
    for name, (line, options) in traefiks.items():
        (file := lab.directory / f"{name}.yml").write_text(f"providers:\n  docker:\n    {line}\n")
        mounts = f"-v{host.state}/traefik-{name}:/tulle:ro", f"-v{file}:/etc/traefik/traefik.yml:ro"
        engine.run(name, options=["--network=tulle", "--restart=unless-stopped", *mounts, *options])

    def served() -> set[str]:
        return {
            file.parent.name for file in host.state.glob("traefik-*/tulle.yml") if "admin" in file.read_text()
        }

    def is_reported() -> bool:
        problem = "Traefik in limited gets no routes, because its /etc/traefik/traefik.yml has constraints"
        return problem in " ".join(host.view("status").split())

    wait_until(lambda: is_reported() and served() == {"traefik-labelled", "traefik-plain"})
    # A new daemon has not seen the stopped ones run.
    engine.docker("stop", "-t0", "limited", "plain")
    host.stop()
    host.relaunch()
    beside(engine, "shop", "traefik.enable=true", "traefik.http.routers.shop.rule=Path(`/shop`)")
    wait_until(lambda: "/shop" in (host.state / "traefik-plain/tulle.yml").read_text())
    assert served() == {"traefik-labelled", "traefik-plain"}
