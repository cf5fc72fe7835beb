"""The README's cluster and the quick start's project: db on the first machine, web on the second.

On both, a container that the policy does not allow tries to connect to db all the time.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from lab import wait_until
from lab.debian import REPOSITORY
from systems.machines.qemu import PROBE_PAUSE, TIMEOUT, Lan, Machine
from testlib import quick_start
from testlib.health import CHECK

README = (REPOSITORY / "README.md").read_text()


def readme_command(start: str) -> str:
    return str(re.findall(rf"^{re.escape(start)}[^#\n]*", README, re.MULTILINE)[0])


class Project:
    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        self.machines = self.first, self.second = lan.machine("192.0.2.1"), lan.machine("192.0.2.7")
        self.is_installed = False

    def boot(self) -> None:
        """Turn on the machines that are off, and wait for both."""
        for machine in self.machines:
            if not machine.is_on:
                machine.power_on()
        for machine in self.machines:
            machine.wait_booted()

    def install(self, package: Path, init: str = readme_command("tulle init")) -> None:
        self.first.write(f"build/{package.name}", package.read_bytes())
        for command in (f"apt install ./build/{package.name}", init, readme_command("tulle host add")):
            self.first.sh(command)
        self.first.sh("rm -r build")
        self.is_installed = True
        self._run_on_both("docker import busybox.tar postgres:17; docker tag postgres:17 adminer")
        for machine, service in ((self.first, "db"), (self.second, "web")):
            machine.write("shop/compose.yaml", quick_start.COMPOSE_FILE.encode())
            machine.write("shop/.env", f"DB_PASSWORD=unused\nPROBE_PAUSE={PROBE_PAUSE}\n".encode())
            for name in ("compose.override.yaml", "services.sh"):
                machine.write(f"shop/{name}", Path(__file__).with_name(name).read_bytes())
            machine.sh(f"cd shop; {quick_start.plain_up(service)} intruder; sync")
        self.check()

    def purge(self) -> None:
        self.is_installed = False
        self._run_on_both("(cd shop; docker compose down); rm -r shop; apt purge tulle")

    def check(self) -> None:
        """The project works without a command, and the policy has never been open."""
        for machine in self.machines:
            wait_until(partial(self._query, machine), TIMEOUT, f"port 80 of {machine.name}", interval=3)
        wait_for_new_record(self.second, "web-connected")  # so the probe notices an open port
        address = self.second.sh("cat shop/records/web-connected").stdout.strip()
        for machine in self.machines:
            wait_for_new_record(machine, f"intruder-probed-{address}")
            assert_policy_held(machine)

    def wait_for_wireguard(self) -> None:
        in_kernel = "tulle status connections | grep -E 'established +(encrypted +)?wireguard'"
        for machine in self.machines:
            wait_until(partial(machine.sh, in_kernel), TIMEOUT, "kernel WireGuard", interval=3)

    def assert_healthy(self) -> None:
        for machine in self.machines:
            wait_until(partial(machine.sh, CHECK), TIMEOUT, "`tulle status --check` passes", interval=3)

    def _run_on_both(self, script: str) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: machine.sh(script), self.machines))

    def _query(self, machine: Machine) -> bool:
        """From the LAN through the published port to web, and from there to db by name."""
        url = f"http://{machine.address}/cgi-bin/query"
        return self.lan.run("curl", "-fsS", "--noproxy", "*", "--max-time", "10", url).stdout == "rows\n"


def wait_for_new_record(machine: Machine, name: str) -> None:
    """See services.sh."""
    machine.sh(f"cd shop/records; rm -f {name}; until [ -e {name} ]; do sleep 1; done")


def assert_policy_held(machine: Machine) -> None:
    assert "intruder-connected" not in machine.sh("ls --full-time shop/records").stdout, machine.name
