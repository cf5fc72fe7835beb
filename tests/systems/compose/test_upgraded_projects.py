"""Compose projects on hosts of the previous release have each case of the changelog's table. The hosts are
checked and upgraded as it says, one by one and under traffic, and then go back.
"""

import http.client
import json
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from e2e.port_clients import outside_client
from e2e.releases import ReleasedHost, unpack_release
from lab import Host, Lab, Mode, wait_until
from lab.container import PATIENCE
from lab.engines import IMAGE, Engine, EngineHost
from lab.namespace import CommandFailed, Namespace
from lab.reachability import ProcessNamespace
from systems.compose.compose_project import compose, program
from testlib.upgrade_table import (
    DATA,
    PORT_OWNER,
    RULES_FOR_PORTS,
    RULES_IN_PROJECT,
    losing_no_ping,
    roll,
    wait_healthy,
)

__all__ = ["program"]  # fixtures
pytestmark = [pytest.mark.wireguard, pytest.mark.mode(Mode.KERNEL_PATH), pytest.mark.timeout(1800)]

SITE_PORT, PUBLISHED_PORT = 8080, 8443


class ReleasedEngineHost(ReleasedHost, EngineHost):
    pass


def fetch(client: Namespace, address: object, port: int, timeout: float = 2) -> str:
    """The name of the server that responds, or else the error."""
    with closing(http.client.HTTPConnection("server")) as connection:
        connection.sock = client.socket(kind=socket.SOCK_STREAM)
        connection.sock.settimeout(timeout)
        try:
            connection.sock.connect((str(address), port))
            connection.request("GET", "/name")
            return connection.getresponse().read().decode().strip()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)


@contextmanager
def always_served(client: Namespace, host: Host, port: int, *servers: str) -> Iterator[None]:
    """One new connection after the other, each of which must get the response of one of these servers."""
    wait_until(lambda: fetch(client, host.address, port) in servers, what=f"port {port} is served")
    responses, ended = Counter[str](), threading.Event()

    def keep_fetching() -> None:
        while not ended.wait(0.1):
            responses[fetch(client, host.address, port, PATIENCE)] += 1

    thread = threading.Thread(target=keep_fetching)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
    assert responses
    assert responses.keys() <= {*servers}, responses


class Project:
    """A Compose file. Each of its services responds to HTTP with the names of the project and the service."""

    def __init__(
        self, program: str, name: str, network: dict[str, Any] | None = None, **services: dict[str, Any]
    ) -> None:
        self._program = program
        self.name, self.services, self._network = name, services, network or {"driver": "tulle"}

    def compose(self, engine: Engine, command: str) -> None:
        services = {name: self._server(name) | settings for name, settings in self.services.items()}
        file = {"services": services, "networks": {"default": self._network}}
        volumes = [each.partition(":")[0] for one in services.values() for each in one.get("volumes", ())]
        text = json.dumps(file | {"volumes": {name: {} for name in volumes}})
        compose(self._program, engine, self.name, text, *command.split())

    def container(self, engine: Engine, service: str) -> Namespace:
        return ProcessNamespace(service, engine.pid(f"{self.name}-{service}-1"))

    def address(self, engine: Engine, service: str) -> str:
        networks = engine.inspect(f"{self.name}-{service}-1")["NetworkSettings"]["Networks"]
        return str(networks[self._network.get("name", f"{self.name}_default")]["IPAddress"])

    def _server(self, service: str) -> dict[str, Any]:
        script = f"echo {self.name}-{service} >/tmp/name && exec httpd -f -h /tmp"
        return {"image": IMAGE, "command": ["sh", "-c", script], "stop_signal": "SIGKILL"}


class Projects:
    """Two hosts with the previous release, and with projects that have the table's cases."""

    def __init__(self, lab: Lab, program: str) -> None:
        self.lab, self.client = lab, outside_client(lab)
        self.engines = self.one, self.two = [Engine(lab, kind=ReleasedEngineHost) for _ in range(2)]
        self.hosts: list[Any] = [engine.host for engine in self.engines]
        for engine in self.engines:
            unpack_release(engine.host)
            engine.start()
        lab.form_cluster(self.hosts)
        self.shop = Project(
            program,
            "shop",
            db={"labels": {"tulle.allow": "web"}},
            web={"labels": {"tulle.allow": "db"}, "ports": [f"{SITE_PORT}:80"]},
            cache={"volumes": ["cache:/data"]},
            queue={"volumes": ["queue:/data"]},
        )
        self.reports = Project(program, "reports", {"name": "shop_default", "external": True}, web={})
        self.blue, self.green = (
            Project(program, colour, app={"labels": {"tulle.publish": f"{PUBLISHED_PORT}:80"}})
            for colour in ("blue", "green")
        )
        self.one.wait_network()
        self.shop.compose(self.one, "up -d db cache queue")
        self.blue.compose(self.one, "up -d")
        self.two.wait_network("shop_default")
        self.shop.compose(self.two, "up -d web cache")
        self.reports.compose(self.two, "up -d")

    @contextmanager
    def traffic(self, *published_by: str) -> Iterator[None]:
        """Between the hosts, to ``ports:``, and to the published port of each host."""
        web, db = self.shop.container(self.two, "web"), self.shop.address(self.one, "db")
        with (
            losing_no_ping(web, db, self.lab),
            always_served(self.client, self.two.host, SITE_PORT, "shop-web"),
            always_served(self.client, self.one.host, PUBLISHED_PORT, *published_by),
            always_served(self.client, self.two.host, PUBLISHED_PORT, *published_by),
        ):
            yield

    def check_names_and_rules(self) -> None:
        """Both caches resolve, the database admits the report's client, and it refuses others."""
        caches = {self.shop.address(engine, "cache") for engine in self.engines}
        for engine in self.engines:
            lookup = "shop-cache-1", "nslookup", "-type=a", "cache."
            wait_until(lambda: caches <= {*engine.inside(*lookup).split()}, what="both caches resolve")  # noqa: B023
        wait_until(self.reports_reach_db, what="the other project reaches the database")
        cache = self.shop.container(self.two, "cache")
        assert fetch(cache, self.shop.address(self.one, "db"), 80, timeout=1) != "shop-db"

    def reports_reach_db(self) -> bool:
        (service,) = self.reports.services
        client = self.reports.container(self.two, service)
        return fetch(client, self.shop.address(self.one, "db"), 80) == "shop-db"

    def follow_steps_for_data(self) -> None:
        for engine in self.engines:  # each host keeps its cache
            self.shop.compose(engine, "up -d --force-recreate cache")
        self.shop.services["cache"]["labels"] = [DATA.words("tulle.")]
        for engine in self.engines:
            self.shop.compose(engine, "up -d cache")
        with pytest.raises(CommandFailed, match="has its data on h1"):
            self.shop.compose(self.two, "up -d queue")
        self.shop.compose(self.one, "rm --stop --force queue")
        DATA.follow(self.two.host, PROJECT="shop", SERVICE="queue")
        self.shop.compose(self.two, "up -d queue")

    def follow_step_for_ports(self) -> None:
        self.shop.compose(self.two, "up -d --force-recreate web")
        assert fetch(self.client, self.two.host.address, SITE_PORT) != "shop-web"
        self.shop.services["web"]["labels"]["tulle.allow"] += "," + RULES_FOR_PORTS.words("outside", PORT=80)
        self.shop.compose(self.two, "up -d web")
        RULES_FOR_PORTS.wait_ended(self.two.host)

    def follow_step_for_rules(self) -> None:
        self.shop.compose(self.one, "up -d --force-recreate db")
        wait_until(lambda: not self.reports_reach_db(), what="the rule admits only its own project")
        self.reports.services = {"job": {}}
        self.reports.compose(self.two, "up -d --remove-orphans")
        self.shop.services["db"]["labels"]["tulle.allow"] += ",job"
        self.shop.compose(self.one, "up -d db")
        RULES_IN_PROJECT.wait_ended(self.one.host)

    def follow_step_for_published_port(self) -> None:
        with always_served(self.client, self.one.host, PUBLISHED_PORT, "blue-app", "green-app"):
            PORT_OWNER.follow(self.two.host, PROJECT="green", PORT=PUBLISHED_PORT)
            self.green.compose(self.two, "up -d")
            for host in self.hosts:
                wait_until(lambda: fetch(self.client, host.address, PUBLISHED_PORT) == "green-app")  # noqa: B023
            self.blue.compose(self.one, "down")


def test_projects_follow_the_steps_and_go_back(lab: Lab, program: str) -> None:
    site = Projects(lab, program)
    RULES_FOR_PORTS.wait_applies(site.two.host)
    RULES_IN_PROJECT.wait_applies(site.one.host)
    site.check_names_and_rules()
    with site.traffic("blue-app"):
        roll(site.hosts, upgraded=True, check=site.check_names_and_rules)

    site.follow_steps_for_data()
    site.follow_step_for_ports()
    site.follow_step_for_rules()
    site.follow_step_for_published_port()
    site.check_names_and_rules()
    for host in site.hosts:
        wait_healthy(host)

    with site.traffic("green-app"):
        roll(site.hosts, upgraded=False, check=site.check_names_and_rules)
    site.shop.compose(site.two, "up -d --force-recreate web cache queue")
    wait_until(lambda: fetch(site.client, site.two.host.address, SITE_PORT) == "shop-web")
