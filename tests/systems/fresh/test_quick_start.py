"""Two fresh systemd hosts with Docker follow the README's quick start word for word, with PostgreSQL."""

import re
import shlex
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import RebootableDebian
from systems.fresh.checkout import clone, code_blocks
from systems.install.engine_packages import IN_THE_LAB, PACKAGES
from systems.install.two_hosts import can_log_in
from systems.stack import images, name_server
from testlib.health import assert_healthy

ADDRESSES = {"h1": "192.0.2.1", "h2": "192.0.2.7"}
PROJECT = """services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: lab}
    volumes: ["data:/var/lib/postgresql/data"]
  web:
    image: my-application
    environment: {DATABASE_URL: "postgres://postgres:lab@db/postgres"}
    depends_on: [db]
volumes:
  data:
"""
"""The reader's project before tulle."""
PSQL = """cd ~/shop; docker compose exec -T web sh -c 'psql "$DATABASE_URL" -Atc "{}"'"""


def fresh_hosts(lab: Lab) -> dict[str, RebootableDebian]:
    machines = {name: RebootableDebian(lab, "trixie", packages=(*PACKAGES, "make")) for name in ADDRESSES}
    name_server.NameServer(lab)
    archives = {
        "postgres:17": images.postgres(lab.directory),
        "my-application": images.application(lab.directory),
    }
    for name, machine in machines.items():
        machine.host.ip(f"address add {ADDRESSES[name]}/24 dev eth0")
        machine.sh(f"echo nameserver {name_server.ADDRESS} >/etc/resolv.conf; {IN_THE_LAB['docker']}")
        for image, archive in archives.items():
            machine.sh(f"docker import {shlex.join(images.IMPORT_OPTIONS)} {machine.put(archive)} {image}")
    can_log_in(*machines.values())
    return machines


@pytest.mark.timeout(3000)
def test_web_reads_the_rows_that_it_wrote_before_tulle(lab: Lab, tmp_path: Path) -> None:
    machines = fresh_hosts(lab)
    first, second = machines.values()
    first.sh(f"mkdir ~/shop; cd ~/shop; echo {shlex.quote(PROJECT)} >compose.yaml; docker compose up -d")
    wait_until(lambda: first.sh(PSQL.format("create table orders as select 42 as item")), 60, "PostgreSQL")

    checkout = first.put(clone(tmp_path / "tulle"))
    (setup,) = (block for block in code_blocks("sh") if "tulle init" in block)
    for line in setup.splitlines():
        run = first.sh_with_downloads if line.startswith("make ") else first.sh
        print(line, run(f"exec 2>&1; cd {checkout}; {line}", timeout=1800).stdout, sep="\n")

    first.sh("cd ~/shop; docker compose down")
    (addition,) = code_blocks("yaml")
    for machine in machines.values():
        machine.sh(f"mkdir -p ~/shop; echo {shlex.quote(PROJECT + addition)} >~/shop/compose.yaml")
    (session,) = code_blocks("console")
    for host, line in re.findall(r"^root@(h\d)# (.*)", session, re.MULTILINE):
        printed = machines[host].sh(f"exec 2>&1; cd ~/shop; {line}").stdout
        print(line, printed, sep="\n")
    assert printed.splitlines()[-1] == session.splitlines()[-1]
    assert second.sh(PSQL.format("select item from orders")).stdout == "42\n"
    assert_healthy(first, second)

    # The second time needs no downloads, and replaces a running daemon.
    print(first.sh(f"exec 2>&1; cd {checkout}; make install", timeout=1800).stdout)
    assert second.sh(PSQL.format("select item from orders")).stdout == "42\n"
    assert_healthy(first, second)
