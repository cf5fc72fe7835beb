"""docs/second-server.md as it stands, on Debian 13 with its Docker and Compose 2.26: `.ci/run packages`.

Traefik, PostgreSQL, Pebble (ACME), BIND, SSH and tulle's package are real. With `-s`, it prints the session.
"""

import json
import re
import shlex
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from lab import Lab, run, wait_until
from lab.certificates import make_certificates
from lab.debian import REPOSITORY, RebootableDebian
from systems.install.engine_packages import IN_THE_LAB, PACKAGES
from systems.install.two_hosts import can_log_in
from systems.stack import guide, images, name_server
from testlib.health import assert_healthy

ADDRESSES = {"h1": "192.0.2.1", "h2": "192.0.2.7"}
ROW = "first-order"
CURL = "curl", "-sS", "--fail-with-body", "--max-time", "60", "--noproxy", "*"


class Internet:
    """A lab host with a certificate authority and a visitor, and the site's name server."""

    def __init__(self, lab: Lab) -> None:
        self._host = host = lab.host("internet")
        host.ip("address add 192.0.2.100/24 dev eth0")
        make_certificates(host.directory, host.address)
        self.acme_server, self.acme_ca = f"{host.address}:14000", host.directory / "ca.pem"
        settings = {
            "listenAddress": self.acme_server,
            "managementListenAddress": f"{host.address}:15000",
            "certificate": str(host.directory / "server.pem"),
            "privateKey": str(host.directory / "server-key.pem"),
            "tlsPort": 443,
        }
        file = host.directory / "pebble.json"
        file.write_text(json.dumps({"pebble": settings}))
        self.dns = name_server.NameServer(lab)
        self.dns.point_site_at(ADDRESSES["h1"])
        unpacked = run([REPOSITORY / "scripts/unpack-debian", "bookworm", "pebble", "pebble"], timeout=300)
        pebble = f"{unpacked.stdout.strip()}/pebble", "-config", file, f"-dnsserver={name_server.ADDRESS}:53"
        host.start("env", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", *pebble)
        self._root, url = host.directory / "root.pem", f"https://{host.address}:15000/roots/0"
        wait_until(lambda: host.run(*CURL, "--cacert", self.acme_ca, "-o", self._root, url))

    def visit(self, at: Sequence[str] = ("h1",), with_database: bool = True) -> str:
        """The host name of the replica that responded with a valid certificate. The hosts ``at`` are the
        address records, in the order in which the visitor tries them."""
        records = ",".join(ADDRESSES[host] for host in at)
        url = f"https://{guide.SITE}/{'cgi-bin/orders' if with_database else ''}"
        site = "--cacert", self._root, "--resolve", f"{guide.SITE}:443:{records}", url
        replica, *rows = self._host.run(*CURL, *site, timeout=90).stdout.split()
        assert rows == ([ROW] if with_database else [])
        return replica

    def expect_replicas(self, count: int, at: str = "h1", with_database: bool = True) -> None:
        def replicas() -> set[str]:
            return {self.visit([at], with_database) for _ in range(8)}

        wait_until(lambda: len(replicas()) == count, 180, f"{count} replicas behind {at}", 1)

    @contextmanager
    def load(self) -> Iterator[None]:
        """No request may fail meanwhile."""
        done, replicas, failures = threading.Event(), [], []

        def repeat() -> None:
            while not done.wait(0.1):
                try:
                    replicas.append(self.visit())
                except AssertionError as error:
                    print("failed request:", error)
                    failures.append(error)

        visitor = threading.Thread(target=repeat)
        visitor.start()
        try:
            yield
        finally:
            done.set()
            visitor.join()
        print(f"{len(replicas)} requests succeeded, {len(failures)} failed")
        assert (len(set(replicas)), failures) == (2, [])


def normalized(line: str) -> str:
    """Without what differs between runs: alignment, addresses, and the order of lists."""
    return " ".join(sorted(re.sub(r"\d+(\.\d+){3}|,", "", line).split()))


class Servers:
    def __init__(self, lab: Lab) -> None:
        self.machines = {name: RebootableDebian(lab, "trixie", packages=PACKAGES) for name in ADDRESSES}
        self.first, self.second = self.machines.values()
        self.internet = internet = Internet(lab)
        archives = {
            "traefik:v3.7": images.traefik(lab.directory, internet.acme_server, internet.acme_ca.read_text()),
            "postgres:17": images.postgres(lab.directory),
            "my-application": images.application(lab.directory),
        }
        for name, machine in self.machines.items():
            machine.host.ip(f"address add {ADDRESSES[name]}/24 dev eth0")
            machine.sh(f"echo nameserver {name_server.ADDRESS} >/etc/resolv.conf")
            machine.sh(IN_THE_LAB["docker"])
            for image in archives:
                ports = "-c 'EXPOSE 8080'" if image == "my-application" else ""
                file = machine.put(archives[image])
                machine.sh(
                    f"docker import {shlex.join(images.IMPORT_OPTIONS)} {ports} {file} {image}; rm {file}"
                )
        can_log_in(self.first, self.second)

    def write(self, files: dict[str, str]) -> None:
        for project, text in files.items():
            self.first.sh(f"mkdir -p ~/{project}; printf %s {shlex.quote(text)} >~/{project}/compose.yaml")

    def enter(self, command: guide.Command) -> None:
        machine = self.machines[command.host]
        if command.line == "reboot":
            print(f"root@{command.host}# reboot")
            machine.sh("reboot", check=False)  # the shutdown may kill it
            machine.finish_reboot()
            return

        def has_its_output() -> bool:
            output = machine.sh(f"exec 2>&1; cd; {command.line}", timeout=900).stdout
            print(f"root@{command.host}# {command.line}\n{output}", end="")
            return set(map(normalized, command.output)) <= set(map(normalized, output.splitlines()))

        if command.line.startswith(("tulle status", "tulle container ls")):
            wait_until(has_its_output, 30, command.line, interval=5)
        else:
            assert has_its_output(), command

    def databases(self) -> list[str]:
        """The hosts with a database container, running or not."""
        listing = "docker ps --all --quiet --filter ancestor=postgres:17"
        return [name for name, machine in self.machines.items() for _ in machine.sh(listing).stdout.split()]


def run_sql(statement: str) -> str:
    script = f'psql "$DATABASE_URL" -Atc "{statement}"'
    return f"cd ~/shop; docker compose run --rm --no-deps web sh -c {shlex.quote(script)} </dev/null"


@pytest.mark.timeout(3600)
def test_the_guide(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    servers = Servers(lab)
    first, internet = servers.first, servers.internet
    sections = {heading: commands for heading, commands in guide.COMMANDS.items() if commands}

    def follow(*headings: str) -> None:
        for heading in headings:
            for command in sections.pop(heading):
                servers.enter(command)

    servers.write(guide.BEFORE)
    first.sh("docker network create proxy; printf DB_PASSWORD=lab >~/shop/.env")
    first.sh("for project in proxy shop; do cd ~/$project; docker compose up -d --wait; done")
    first.sh(run_sql(f"create table orders as select '{ROW}' as item"))
    internet.expect_replicas(1)
    certificates = "docker exec proxy-traefik-1 sha256sum /acme/acme.json"
    issued = first.sh(certificates).stdout

    package, later = map(first.put, debian_packages)
    first.sh(f"apt-get install -y {package}; mv {later} ~/tulle_VERSION_amd64.deb")
    follow("Connect the servers", "Change the files")
    internet.visit()
    servers.write(guide.AFTER)
    follow("Replace the network", "Start both servers")
    internet.expect_replicas(2)
    assert servers.second.sh(run_sql("select item from orders")).stdout.strip() == ROW
    servers.second.sh("cd ~/shop; tulle project up --wait")
    assert_healthy(*servers.machines.values())
    refused = first.sh("runuser -u nobody cat /var/lib/tulle/traefik/tulle.yml", check=False)
    assert "Permission denied" in refused.stderr

    with internet.load():
        for command, replicas in zip(sections.pop("Maintain the stack"), (1, 2, 1, 1, 2, 2), strict=True):
            servers.enter(command)
            internet.expect_replicas(replicas)

    # Traefik's own host boots with tulle first, as packaged, and then with Docker first.
    for action in ("enable", "disable"):
        first.sh(f"systemctl {action} tulle")
        servers.enter(guide.Command("h1", "reboot", []))
        first.sh("docker ps; systemctl enable --now tulle")
        internet.expect_replicas(2)
    assert servers.databases() == ["h1"]

    servers.write(guide.WITH_TWO_PROXIES)
    first.sh(f"printf %s {shlex.quote(internet.dns.credentials)} >~/proxy/dns.env")
    follow("Let either server fail")
    internet.expect_replicas(2, "h2")
    internet.dns.point_site_at(*ADDRESSES.values())
    for dead, survivor in (("h2", "h1"), ("h1", "h2")):
        has_database = survivor == "h1"
        servers.machines[dead].cut_power()
        internet.expect_replicas(1, survivor, has_database)
        internet.visit([dead, survivor], has_database)
        servers.machines[dead].finish_reboot()
        for host in ADDRESSES:
            internet.expect_replicas(2, host)
    assert servers.databases() == ["h1"]
    assert_healthy(*servers.machines.values())

    internet.dns.point_site_at(ADDRESSES["h1"])
    follow("Go back")
    internet.expect_replicas(1)
    assert (servers.databases(), first.sh(certificates).stdout, sections) == (["h1"], issued, {})
    assert_healthy(*servers.machines.values())
