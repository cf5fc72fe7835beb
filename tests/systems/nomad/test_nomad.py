"""Jobs of a real Nomad. Its host has no default route, and Nomad looks for neither clouds nor updates."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.plugin_host import PluginHost
from testlib.health import assert_healthy

CGROUPS = Path("/sys/fs/cgroup")
SETTINGS = """
data_dir = "%(directory)s"
bind_addr = "127.0.0.1"
disable_update_check = true
disable_anonymous_signature = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  servers = ["127.0.0.1:4647"]
  network_interface = "eth0"
  cpu_total_compute = 4000
  cni_path = "/opt/cni/bin:/usr/lib/cni"
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault" }
  chroot_env {
    "/usr/bin/busybox" = "/bin/busybox"
    "%(directory)s-resolv.conf" = "/etc/resolv.conf"
  }
}
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
"""


class Nomad:
    """An agent that is server and client."""

    def __init__(self, host: PluginHost) -> None:
        self.host = host
        self.jobs: list[tuple[str, str]] = []

    def __call__(self, *words: str, text: str | None = None, check: bool = True) -> str:
        executable = shutil.which("nomad")
        assert executable, "`.ci/run nomad` installs Nomad"
        return self.host.run(executable, *words, text=text, check=check, timeout=120).stdout

    def run(self, job: str, mode: str, groups: dict[str, str], namespace: str = "default") -> None:
        """Start a job whose groups each run a script with the driver exec."""
        described = {
            "ID": job,
            "Namespace": namespace,
            "Datacenters": ["*"],
            "TaskGroups": [_group(name, mode, script) for name, script in groups.items()],
        }
        self("job", "run", "-detach", "-json", "-", text=json.dumps({"Job": described}))
        self.jobs.append((namespace, job))

    def shell(self, job: str, group: str, script: str, namespace: str = "default") -> str:
        """What a script prints in the task of a group."""
        task = f"-namespace={namespace}", "-i=false", "-t=false", f"-group={group}", "-job", job
        return self("alloc", "exec", *task, "/bin/busybox", "sh", "-c", script, check=False)


def _group(name: str, mode: str, script: str) -> dict[str, Any]:
    task = {
        "Name": "main",
        "Driver": "exec",
        "Config": {"command": "/bin/busybox", "args": ["sh", "-c", script]},
        "Resources": {"CPU": 20, "MemoryMB": 32},
        "KillSignal": "SIGKILL",
    }
    return {"Name": name, "Networks": [{"Mode": mode}], "Tasks": [task], "EphemeralDisk": {"SizeMB": 110}}


def serving(text: str, address: str = "0.0.0.0") -> str:
    return f"echo {text} >/local/index.html; exec /bin/busybox httpd -f -p {address}:8080 -h /local"


@pytest.fixture(scope="module")
def _without_leftover_cgroups() -> Iterator[None]:
    """Nomad keeps its cgroups when it stops."""

    def cgroups() -> set[Path]:
        roots = [*CGROUPS.glob("nomad.slice"), *CGROUPS.glob("*/nomad")]
        return {directory.resolve() for root in roots for directory in root.glob("**/")}

    before = cgroups()
    yield
    for directory in sorted(cgroups() - before, reverse=True):
        directory.rmdir()


@pytest.fixture(scope="module")
def nomad(_without_leftover_cgroups: None) -> Iterator[Nomad]:
    with Lab() as lab:
        host = lab.host(kind=PluginHost)
        assert not host.run("ip", "route", "show", "default").stdout
        host.private("/opt/cni").joinpath("config").mkdir()
        host.launch()
        wait_until(host.private("/opt/cni").joinpath("config", "99-tulle.conflist").exists)
        settings = host.directory / "nomad.hcl"
        settings.write_text(SETTINGS % {"directory": host.directory / "nomad"})
        (host.directory / "nomad-resolv.conf").write_text("nameserver 10.99.0.53\n")
        nomad = Nomad(host)
        with (host.directory / "nomad.log").open("w") as log:
            agent = host.start(shutil.which("nomad"), "agent", f"-config={settings}", output=log)
        try:
            wait_until(lambda: "ready" in nomad("node", "status", check=False), 120, "Nomad is ready")
            yield nomad
        finally:  # tasks outlive their agent
            for namespace, job in nomad.jobs:
                nomad("job", "stop", "-detach", f"-namespace={namespace}", job)
            listing = "alloc", "status", "-namespace=*", "-t", "{{range .}}{{.ClientStatus}} {{end}}"
            wait_until(lambda: not {"running", "pending"} & set(nomad(*listing, check=False).split()), 120)
            agent.terminate()
            agent.wait()


@pytest.mark.parametrize("mode", ["bridge", "cni/tulle"])
def test_the_tasks_of_a_group_share_a_loopback(nomad: Nomad, mode: str) -> None:
    job = f"loopback-{mode.rpartition('/')[2]}"
    nomad.run(job, mode, {"cache": serving("local", "127.0.0.1")})
    wait_until(lambda: nomad.shell(job, "cache", "busybox wget -qO- 127.0.0.1:8080") == "local\n", 90)


def test_a_group_name_belongs_to_its_job_and_namespace(nomad: Nomad) -> None:
    nomad("namespace", "apply", "test")
    jobs = ("default", "shop"), ("default", "blog"), ("test", "shop")
    for namespace, job in jobs:
        groups = {"web": serving(f"{namespace}/{job}"), "proxy": "exec /bin/busybox sleep 999"}
        nomad.run(job, "cni/tulle", groups, namespace)
    wait_until(lambda: len(nomad.host.knows("web")) == len(jobs), 120, "all jobs run")
    requests = "for n in $(busybox seq 12); do busybox wget -qO- web:8080; done"

    def reaches_only_itself(namespace: str, job: str) -> bool:
        return nomad.shell(job, "proxy", requests, namespace).split() == [f"{namespace}/{job}"] * 12

    wait_until(lambda: all(reaches_only_itself(*job) for job in jobs), 60)
    assert nomad.shell("blog", "proxy", "busybox wget -qO- test-shop-web:8080") == "test/shop\n"
    assert_healthy(nomad.host)
