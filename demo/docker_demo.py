"""A demonstration of tulle with three Docker engines on this machine.

Run it with ``make demo-docker``. Engines, daemons and commands are the real ones; hosts are network
namespaces. The exit status is 0 only if all checks succeed. Everything is removed at the end, even after an
interruption.

With ``--firewalls``, one host has ufw, one firewalld and one systemd-networkd.
"""

import sys
from ipaddress import IPv4Address
from pathlib import Path

from presentation import Demo, Stage, run_demo

from lab import Lab, firewalls, run
from lab.engines import CLIENT, IMAGE, Engine, missing

COMPOSE = Path(__file__).with_name("compose")
ASKED = 40
NETWORK = "app_default"


class DockerDemo(Demo):
    """The demonstration with Docker."""

    def __init__(self, lab: Lab, stage: Stage) -> None:
        self.engines = [Engine(lab, f"host{number}") for number in (1, 2, 3)]
        super().__init__(lab, stage, [engine.host for engine in self.engines])
        self.one, self.two, self.three = self.hosts
        has_plugin = run([CLIENT, "compose", "version"], check=False).returncode == 0
        self.compose_command = "docker compose" if has_plugin else "docker-compose"

    def steps(self) -> None:
        self.launch()
        self.plain()
        self.compose()
        self.kill()
        self.proxy()
        self.partition()
        self.heal()

    # --- helpers -------------------------------------------------------------------------------------------

    def known(self, number: int, name: str) -> set[IPv4Address]:
        """The addresses of a name, as that host knows them."""
        return self.hosts[number - 1].knows(name)

    def replicas(self, count: int, *numbers: int) -> bool:
        """Whether these hosts know that many addresses of the name web."""
        return all(len(self.known(number, f"web.{NETWORK}")) == count for number in numbers)

    def container(self, number: int, service: str, index: int = 1) -> str:
        """The name of a service's container on a host: app-web-1, or app_web_1 with Debian 12's Compose."""
        named = f"--filter=name=^app.{service}.{index}$"
        return self.engines[number - 1].docker("ps", "--all", named, "--format={{.Names}}").stdout.strip()

    def ask(self, number: int) -> set[str]:
        """Let the client on a host ask for ``web`` many times, and show it: who answered."""
        client = self.container(number, "client")
        printed = self.stage.type(self.hosts[number - 1], f"docker exec {client} ask web 80 {ASKED}")
        return {line.split()[1] for line in printed.splitlines()}

    def replica(self, number: int, index: int = 1) -> str:
        """What a replica on a host answers: its host name, which is its short id."""
        ident = self.engines[number - 1].inspect(self.container(number, "web", index))["Id"]
        return str(ident)[:12]

    # --- steps ----------------------------------------------------------------------------------------------

    def launch(self) -> None:
        self.stage.section(
            "Three hosts with Docker",
            "The engines do not know each other: there is no swarm and no key-value store. tulle finds the"
            " engine of its host.",
        )
        self.stage.does("starts three Docker engines, each with the image busybox:lab")
        for engine in self.engines:
            engine.begin_start()
        for engine in self.engines:
            engine.wait_ready()
        if "--firewalls" in sys.argv:
            self.stage.does("starts ufw on host1, firewalld on host2 and systemd-networkd on host3")
            programs = firewalls.unpack()
            firewalls.start_ufw(self.engines[0].host, programs)
            firewalls.start_firewalld(self.engines[1].host, programs)
            firewalls.start_networkd(self.engines[2].host)
        self.start_network()
        self.stage.claim("each host is connected to both others", self.all_connected, timeout=60)
        for engine in self.engines:
            self.stage.claim(
                f"the engine of {engine.host.short} has the network tulle",
                lambda engine=engine: engine.api("GET", "/networks/tulle")[0] == 200,
            )
        self.stage.type(self.one, "docker network ls")

    def plain(self) -> None:
        self.stage.section(
            "Plain docker run",
            "Each container on this network gets a unique address, and a name that all hosts know.",
        )
        self.stage.type(self.one, f"docker run -d --init --name hello --network tulle {IMAGE} sleep infinity")
        self.stage.claim("host3 knows hello", lambda: self.known(3, "hello"))
        self.stage.type(self.three, f"docker run --rm --network tulle {IMAGE} ping -c 2 hello")

    def compose(self) -> None:
        self.stage.section(
            "A Compose application across three hosts",
            "Each host has the same file. With `driver: tulle`, the project's network spans the hosts, and"
            " the name of a service resolves to all its replicas.",
        )
        self.stage.type(self.one, "tail -n 2 docker-compose.yml")
        for host in self.hosts:
            self.stage.type(host, f"{self.compose_command} -p app up -d")
        self.stage.claim("every host knows three replicas", lambda: self.replicas(3, 1, 2, 3))
        answered = self.ask(1)
        replicas = {self.replica(number) for number in (1, 2, 3)}
        self.stage.claim("all three responded to the client on host1", lambda: answered == replicas)

    def kill(self) -> None:
        self.stage.section(
            "A replica is killed",
            "Its address is removed from DNS on all hosts, so clients use the other replicas.",
        )
        dead, name = self.replica(2), self.container(2, "web")
        self.stage.type(self.two, f"docker kill {name}")
        self.stage.claim("every host knows two replicas", lambda: self.replicas(2, 1, 2, 3))
        answered = self.ask(3)
        self.stage.claim(
            "only the other replicas respond, and no request fails",
            lambda: dead not in answered and "nobody" not in answered,
        )
        self.stage.type(self.two, f"docker start {name}")
        self.stage.claim("after its restart, every host knows it", lambda: self.replicas(3, 1, 2, 3))

    def proxy(self) -> None:
        self.stage.section(
            "Without a network option",
            "The API proxy attaches containers before their command runs.",
        )
        printed = self.stage.type(
            self.two, f'eval "$(tulle proxy env)"; docker run --rm --name guest {IMAGE} ping -c 2 hello'
        )
        self.stage.claim("the guest on host2 reached hello on host1", lambda: "2 packets received" in printed)

    def partition(self) -> None:
        self.stage.section(
            "A network partition",
            "host3 is disconnected. On both sides, new containers get addresses and names, and can reach each"
            " other.",
        )
        self.stage.does("drops everything between host3 and the other two")
        self.lab.partition([self.one, self.two], [self.three])
        self.stage.claim("host1 finds its side's two replicas", lambda: self.replicas(2, 1, 2), timeout=90)
        self.stage.claim("host3 finds its own", lambda: self.replicas(1, 3), timeout=90)
        self.stage.type(self.two, f"docker run -d --init --name left --network tulle {IMAGE} sleep infinity")
        self.stage.type(self.three, f"{self.compose_command} -p app up -d --scale web=2")
        self.stage.claim("host3 finds the new replica", lambda: self.replicas(2, 3))
        self.stage.type(self.one, f"docker run --rm --network tulle {IMAGE} ping -c 1 left")
        answered = self.ask(3)
        mine = {self.replica(3), self.replica(3, 2)}
        self.stage.claim("both replicas on host3 responded to its client", lambda: answered == mine)

    def heal(self) -> None:
        self.stage.section("After the partition", "The hosts connect again and exchange their changes.")
        self.stage.does("removes the partition")
        self.lab.heal()
        self.stage.claim("the hosts are connected again", self.all_connected, timeout=90)
        self.stage.claim("every host knows all four replicas", lambda: self.replicas(4, 1, 2, 3), timeout=60)
        self.stage.type(self.three, f"docker run --rm --network tulle {IMAGE} ping -c 1 left")
        self.stage.type(self.three, "tulle dns ls")
        found = [address for engine in self.engines for address in self.addresses(engine)]
        self.stage.claim(
            f"{len(found)} containers, {len(found)} addresses", lambda: len(set(found)) == len(found)
        )

    @staticmethod
    def addresses(engine: Engine) -> list[str]:
        """The addresses of an engine's containers on both tulle networks."""
        networks = [engine.api("GET", f"/networks/{name}")[1] for name in ("tulle", NETWORK)]
        return [
            endpoint["IPv4Address"] for network in networks for endpoint in network["Containers"].values()
        ]


if __name__ == "__main__":
    sys.exit(run_demo(DockerDemo, Stage(COMPOSE), missing()))
