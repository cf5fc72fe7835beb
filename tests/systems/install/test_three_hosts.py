"""A stack goes from one host to three with ``tulle project up`` and ``move``, and its database moves back.

systemd, SSH, Compose, PostgreSQL, Redis, nginx and tulle's package are real. With `-s`, it prints the
session.
"""

import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.debian import Debian
from systems.install.two_hosts import can_log_in
from systems.stack import images
from systems.stack.cluster import cluster_with_images
from testlib import interrupted_move
from testlib.health import assert_healthy
from testlib.interrupted_move import AFTER_CLAIM, BEFORE_CLAIM, KILL

PSQL = "psql postgres://postgres:lab@db/postgres?connect_timeout=3 -Atc"
APPLICATION = {"image": "my-application", "restart": "unless-stopped", "stop_signal": "SIGKILL"}
IDLE = APPLICATION | {"command": "sleep infinity"}
MIGRATED = {"migrate": {"condition": "service_completed_successfully"}}
SERVICES: dict[str, dict[str, Any]] = {
    "db": {
        "image": "postgres:17",
        "restart": "unless-stopped",
        "stop_signal": "SIGINT",
        "environment": {"POSTGRES_PASSWORD": "lab"},
        "volumes": ["data:/var/lib/postgresql/data"],
        "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "2s", "start_period": "5m"},
    },
    "backup": IDLE | {"volumes": ["data:/data:ro", "./backups:/backups"]},
    "redis": {"image": "redis:8", "restart": "unless-stopped"},
    "migrate": {
        "image": "my-application",
        "command": f"{PSQL} 'create table if not exists orders (item int)'",
        "depends_on": {"db": {"condition": "service_healthy"}},
    },
    "web": APPLICATION | {"volumes": ["uploads:/www/uploads"], "depends_on": MIGRATED},
    "worker": IDLE | {"volumes": ["uploads:/uploads"], "depends_on": ["redis"]},
    "api": APPLICATION | {"depends_on": MIGRATED},
    "scheduler": IDLE,
    "proxy": {"image": "nginx", "volumes": ["./proxy.conf:/etc/nginx/conf.d/default.conf:ro"]},
}
PROXY = """server {
  listen 80; resolver 127.0.0.11 valid=1s; set $web web; location / { proxy_pass http://$web:8080; }
}"""
WRITER = f"""item=0; until [ -e /tmp/stop ]; do
  item=$((item + 1)); sleep 0.3
  ! {PSQL} "insert into orders values ($item)" || echo $item >>/tmp/acknowledged
done; touch /tmp/stopped"""


def enter(host: Debian, command: str, check: bool = True) -> int:
    done = host.sh(f"exec 2>&1; cd ~/shop; {command}", check=check, timeout=900)
    print(f"root@{host.host.short}# {command}\n{done.stdout}", end="")
    return done.returncode


def move_with_sudo(source: Debian, service: str, target: Debian) -> None:
    """On a terminal, as a user who is not root on either host. The target asks for a password."""
    target.sh("useradd -m bob; echo bob:secret | chpasswd; echo 'bob ALL=(ALL) ALL' >/etc/sudoers.d/bob")
    can_log_in(source, target, user="bob")
    source.sh("useradd -m alice; echo 'alice ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/alice")
    source.sh("cp -r ~/.ssh ~alice; chown -R alice ~alice")
    source.sh("echo 127.0.1.1 $(hostname) >>/etc/hosts")  # otherwise sudo's warning looks like a prompt
    command = f"runuser -u alice -- sudo tulle project move shop {service} bob@{target.address}"
    status, said = source.typed(command, ": ", "secret", "y", "y")
    print(said)
    assert status == 0
    assert "only in its container: /www/index.html" in said  # the application writes it at each start


def inside(host: Debian, service: str, script: str) -> str:
    return host.sh(f"docker exec shop-{service}-1 sh -c {shlex.quote(script)}").stdout.strip()


def running(host: Debian) -> list[str]:
    return sorted(host.sh("""docker ps --format '{{.Label "com.docker.compose.service"}}'""").stdout.split())


def write(host: Debian, services: dict[str, dict[str, Any]], **rest: object) -> None:
    file = json.dumps({"services": services, "volumes": {"data": {}, "uploads": {}}, **rest})
    for name, text in (("compose.yaml", file), ("proxy.conf", PROXY)):
        host.sh(f"mkdir -p ~/shop; printf %s {shlex.quote(text)} >~/shop/{name}")


@pytest.mark.timeout(3600)
def test_a_stack_spreads_to_three_hosts_and_loses_no_row(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    options = shlex.join(images.IMPORT_OPTIONS)
    archives = {
        "postgres:17": (images.postgres(lab.directory), f"{options} -c 'EXPOSE 5432'"),
        "redis:8": (images.redis(lab.directory), f"{options} -c 'EXPOSE 6379'"),
        "nginx": (images.nginx(lab.directory), options),
        "my-application": (images.application(lab.directory), options),
    }
    first, second, third = hosts = cluster_with_images(lab, 3, debian_packages[0], archives)
    write(first, SERVICES)
    enter(first, "docker compose up -d")
    inside(first, "worker", "echo picture >/uploads/one")
    enter(first, "docker compose down")

    pinned = SERVICES["api"] | {"labels": {"tulle.hosts": "h1, h2"}}
    write(first, SERVICES | {"api": pinned}, networks={"default": {"driver": "tulle"}})
    enter(first, "tulle project up")
    for other in (second, third):
        enter(first, f"ssh {other.address} mkdir shop; scp -q compose.yaml proxy.conf {other.address}:shop")
    enter(first, f"tulle project move shop db root@{second.address} --yes")
    move_with_sudo(first, "web", third)
    wait_until(lambda: inside(first, "api", f"{PSQL} 'select 1'"), 120, "the database is back")
    for host in (third, second, first):
        enter(host, "tulle project up")
    enter(first, "tulle project ls")
    placed = [["api", "proxy", "redis", "scheduler"], ["api", "backup", "db"], ["web", "worker"]]
    wait_until(lambda: list(map(running, hosts)) == placed, 60, "each service is on its hosts")
    assert wait_until(lambda: inside(second, "api", "wget -qO- http://proxy/uploads/one")) == "picture"
    assert inside(third, "worker", "(echo PING; sleep 1) | nc redis 6379") == "+PONG"
    assert_healthy(*hosts)

    def wait_for_a_write() -> None:
        before = inside(first, "api", "cat /tmp/acknowledged")
        wait_until(lambda: inside(first, "api", "cat /tmp/acknowledged") != before, 120, "another row")

    inside(first, "api", "touch /tmp/acknowledged")
    first.sh(f"docker exec -d shop-api-1 sh -c {shlex.quote(WRITER)}")
    back = f"shop db root@{second.address} --from --yes"
    killed = f"/usr/lib/tulle/bin/python3 {first.put(Path(interrupted_move.__file__))}"
    for step in BEFORE_CLAIM:
        wait_for_a_write()
        assert enter(first, f"{killed} {step} {shlex.quote(KILL)} {back}", check=False) in (-9, 137)
        enter(second, "tulle project up")
    wait_for_a_write()
    for step in AFTER_CLAIM:
        assert enter(first, f"{killed} {step} {shlex.quote(KILL)} {back}", check=False) in (-9, 137)
    enter(first, f"tulle project move {back}")
    wait_for_a_write()
    inside(first, "api", "touch /tmp/stop; until [ -e /tmp/stopped ]; do sleep 0.2; done")
    rows = inside(first, "api", f"{PSQL} 'select item from orders'").split()
    assert set(inside(first, "api", "cat /tmp/acknowledged").split()) <= set(rows)
    assert ("db" in running(first), running(second)) == (True, ["api"])
    assert_healthy(*hosts)
