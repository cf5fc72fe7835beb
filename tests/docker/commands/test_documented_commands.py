"""Every shell command of the README and of getting-started, as typed, on hosts with Docker."""

import re
import shlex
import shutil
import socket
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from lab import CommandFailed, Host, Lab, wait_until
from lab.engine_image import DNSMASQ, image_archive
from lab.engines import Engine, EngineHost, engines
from lab.host import tulle_program
from testlib.health import CHECK

ROOT = Path(__file__).parents[3]
OWN = (
    "/run/netns",
    "/run/systemd",
    "/etc/netns",
    "/etc/tulle",
    "/etc/cni",
    "/opt/cni",
    "/run/tulle",
    "/var/lib/tulle",
    "/usr/local/bin",
)
"""Folders that the commands write to; each host gets empty ones."""
STAND_INS = {
    "scp": "true",
    "mkdir": "true",
    "cd": "true",
    "tulle project up": "docker compose up -d --no-deps",  # it needs Compose 2, as in tests/systems
}
"""What begins with these needs a whole system, SSH or a home."""
IMAGES = {"nginx": 80, "alpine": 80, "postgres:17": 5432, "adminer": 8080}
"""With the port on which the stand-in listens."""
REFUSED = "tulle trace web db:22"
OWN_SERVICES = """services:
  db: {image: "postgres:17", volumes: ["./data:/data"]}
  web: {image: adminer, depends_on: [db]}
"""
"""The project of the README's reader, who adds only the network."""


def commands(page: str) -> Iterator[tuple[int, str]]:
    """Each with the index of its host, which is the first unless a prompt says otherwise."""
    text = (ROOT / page).read_text()
    for block in re.findall(r"^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        yield from ((0, line) for line in block.splitlines() if line)
    for number, line in re.findall(r"^root@h(\d)# (.*)", text, re.MULTILINE):
        yield int(number) - 1, line


def write_project(page: str, folder: Path) -> None:
    """The compose file of a page, if it has one. Compose 1 refuses `name:`, and uses the directory's."""
    found = re.findall(r"^```yaml\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    folder.mkdir()
    for text in found:
        project = text if "services:" in text else OWN_SERVICES + text
        folder.joinpath("docker-compose.yaml").write_text(project.removeprefix(f"name: {folder.name}\n"))


def normalized(trace: str) -> list[list[str]]:
    """Without what differs between runs and kernels. On a busy machine, an overdue reply counts as loss."""
    varying = r"\d+(\.\d+){3}|(wireguard|sleeve), .* loss"
    trace = trace.replace("_", "-")  # Compose 1 calls a container shop_web_1
    return [re.sub(varying, "", line).split() for line in trace.strip().splitlines()]


def add(hosts: Sequence[EngineHost]) -> None:
    """What `tulle host add` does, which needs SSH: ``tests/systems/install`` has that."""
    printed = hosts[0].run(*tulle_program(), "host", "invite", env=named(hosts[0])).stdout
    words = shlex.split(printed)[2:]
    run(hosts[1], shlex.join(["tulle", "daemon", "run", *words]), ROOT)


def prepare(host: EngineHost, number: int) -> None:
    """Give a host the address of the documentation, and directories of its own."""
    host.ip(f"address add 192.0.2.{number}/24 dev eth0")
    for place in OWN:
        host.run("sh", "-c", f"mkdir -p {place} && mount -t tmpfs tmpfs {place}")
    host.run("ln", "-s", str(ROOT / ".venv/bin/tulle"), "/usr/local/bin/tulle")


def give_images(engine: Engine) -> None:
    """Busybox under the names that the pages use, since there is no registry here."""
    for name, port in IMAGES.items():
        with image_archive().open("rb") as archive:
            engine.docker("import", "--change", f"CMD httpd -f -p {port} -h /etc", "-", name, stdin=archive)


def named(host: EngineHost) -> dict[str, str]:
    """The environment of somebody who types `tulle`."""
    kept = {name: value for name, value in host.environment().items() if not name.startswith("TULLE_")}
    return kept | {"PATH": f"/usr/local/bin:{kept['PATH']}"}


def run(host: EngineHost, command: str, folder: Path) -> None:
    environment = named(host)
    line = ["sh", "-c", f"cd {folder} && {command}"]
    if command == REFUSED:
        assert "accepts only web:5432" in host.run(*line, env=environment, check=False).stdout
    elif "ping" in command or "trace" in command:  # people type slower than news travels
        wait_until(lambda: host.run(*line, env=environment, check=False).returncode == 0, 30, command)
    else:
        host.run(*line, env=environment, timeout=120)


def accepts(client: Host, address: str) -> bool:
    with client.socket(kind=socket.SOCK_STREAM) as connection:
        return connection.connect_ex((address, 8080)) == 0


@pytest.mark.parametrize("page", ["README.md", "docs/getting-started.md"])
def test_every_command_works_as_typed(
    lab: Lab, page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # So the mount points that `prepare` creates stay off the machine.
    monkeypatch.setattr(EngineHost, "shadowed", ("/etc", "/opt", "/var/lib"))
    made = engines(lab, 2)
    hosts = [engine.host for engine in made]
    external = lab.host()
    external.start(*DNSMASQ, "--local=/#/")  # otherwise `trace` reports the hosts' DNS server
    for number, host in enumerate(hosts, 1):
        host.resolv_conf.write_text(f"nameserver {external.address}\n")
        prepare(host, number)
        write_project(page, host.directory / "shop")
    for engine in made:
        give_images(engine)
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for number, typed in commands(page):
        first = next((one for one in STAND_INS if typed.startswith(one)), "")
        command = STAND_INS.get(first, "") + typed.removeprefix(first)
        command = command.replace("docker compose", "docker-compose")
        if command.startswith("tulle host add"):
            add(hosts)
        elif command.startswith("make "):
            assert command.split()[1] in targets  # tests/systems/fresh runs them
        else:
            if "--network tulle" in command:
                made[number].wait_network()
            run(hosts[number], command, hosts[number].directory / "shop")
            if "DB_PASSWORD=" in command:  # the reader copies it
                shutil.copy(hosts[0].directory / "shop/.env", hosts[1].directory / "shop")
    services = [engine.docker("ps", "--all", "--format={{.Image}}").stdout.split() for engine in made]
    assert list(map(sorted, services)) == [["adminer"] * (page == "README.md") + ["postgres:17"], ["adminer"]]
    if page == "README.md":
        query = "wget", "-qO-", "http://db:5432/hostname"
        db_name = made[0].inspect("shop_db_1")["Config"]["Hostname"]
        assert wait_until(lambda: made[1].inside("shop_web_1", *query)) == db_name
        ((trace, shown),) = re.findall(r"# (tulle trace .*?)\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
        printed = hosts[1].run("sh", "-c", trace, env=named(hosts[1])).stdout
        assert normalized(printed) == normalized(shown), printed
        with pytest.raises(CommandFailed, match="has its data on"):
            run(hosts[1], "docker-compose up -d", hosts[1].directory / "shop")
    else:
        for host in hosts:
            wait_until(partial(accepts, host, "127.0.0.1"), what="the console is open on the loopback")
            assert not accepts(external, str(host.address))
    for host in hosts:
        wait_until(partial(host.run, "sh", "-c", CHECK, env=named(host)), 60, CHECK, interval=1)
    for host in hosts:
        run(host, "tulle daemon stop || true", tmp_path)
