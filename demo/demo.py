"""A demonstration of tulle with three hosts on this machine.

Run it with ``make demo``. Hosts and containers are network namespaces; daemons and commands are the real
ones. The exit status is 0 only if all checks succeed. Everything is removed at the end, even after an
interruption. Without privileges, it runs in a user namespace, or else in the simulator.
"""

import asyncio
import os
import signal
import socket
import sys
import time
from ipaddress import IPv4Address
from pathlib import Path

import user_namespace
from presentation import SYSTEM, Demo, Stage, run_demo
from simulated_demo import run_simulation

from lab import Container, Host, Lab, receive_all
from lab.machine import has_link_kind, missing
from tulle.host import kernel_features

PROGRAMS = Path(__file__).with_name("programs")
GROUP = "239.1.2.3"
MESSAGES = 20
LAPTOP = "10.99.0.50"


class HostsDemo(Demo):
    """The demonstration without Docker."""

    def __init__(self, lab: Lab, stage: Stage) -> None:
        super().__init__(lab, stage, [lab.host(f"host{number}") for number in (1, 2, 3)])
        self.one, self.two, self.three = self.hosts
        self.containers: dict[str, tuple[Host, Container, IPv4Address]] = {}
        self.has_ebpf = not asyncio.run(kernel_features.missing())

    def steps(self) -> None:
        self.launch()
        self.addresses()
        self.names()
        self.load_balancing()
        self.multicast()
        self.partition()
        self.heal()
        if self.has_ebpf:
            self.kill()
            self.publish()
        else:
            self.fail_over()

    # --- helpers -------------------------------------------------------------------------------------------

    def attach(self, host: Host, short: str, name: str = "") -> IPv4Address:
        """Create a container and attach it."""
        container = self.lab.container(short)
        option = f"--hostname {name} " if name else ""
        printed = self.stage.type(host, f"tulle container attach {option}{container.reference}")
        address = IPv4Address(printed.split()[0].partition("/")[0])
        self.containers[short] = (host, container, address)
        return address

    def is_encrypted(self) -> bool:
        return all(host.view("connections").count("established encrypted") == 2 for host in self.hosts)

    def uses_kernel_path(self) -> bool:
        """Whether no host uses the sleeve, which stops with its daemon."""
        return all(" sleeve " not in host.view("connections") for host in self.lab.hosts)

    def container(self, short: str) -> Container:
        return self.containers[short][1]

    def address(self, short: str) -> IPv4Address:
        return self.containers[short][2]

    # --- steps ----------------------------------------------------------------------------------------------

    def launch(self) -> None:
        self.stage.section(
            "Three hosts, a daemon on each",
            "The first host starts an encrypted cluster, and invites the others. No other host can join.",
        )
        self.start_network()
        self.stage.claim("each host is connected to both others", self.all_connected, timeout=40)
        self.stage.claim("all connections are encrypted", self.is_encrypted)
        self.stage.type(self.three, "tulle host ls")

    def addresses(self) -> None:
        self.stage.section(
            "IP address management",
            "Each container gets a unique address. Each host allocates addresses from its own part of the"
            " range, without asking other hosts.",
        )
        for number, host in enumerate(self.hosts, 1):
            self.attach(host, f"web{number}", "web")
        self.attach(self.one, "client")
        found = {address for _, _, address in self.containers.values()}
        self.stage.claim("four containers, four addresses", lambda: len(found) == 4)
        self.stage.type(self.container("client"), f"ping -c 2 -i 0.2 {self.address('web3')}")
        self.stage.type(self.two, "tulle status ipam")

    def names(self) -> None:
        self.stage.section(
            "DNS service discovery",
            "Attaching a container registers its name. The DNS server of every host knows all names.",
        )
        host, client, _ = self.containers["client"]
        self.stage.claim("host3 knows the client on host1", lambda: self.known(self.three, client.name))
        self.stage.type(self.three, f"tulle dns lookup {client.name}")
        self.stage.type(self.container("web3"), f"ping -c 1 {client.name}")
        self.stage.type(host, "tulle dns ls")

    def known(self, host: Host, name: str) -> list[str]:
        return host.tulle("dns", "lookup", name).split()

    def load_balancing(self) -> None:
        self.stage.section(
            "Load balancing",
            "Three containers, one on each host, have the same name `web`. DNS answers contain all three"
            " addresses in random order.",
        )
        self.stage.claim("host1 knows all three", lambda: len(self.known(self.one, "web")) == 3)
        self.stage.does("starts a small service in each of them, which responds with its name")
        for short in ("web1", "web2", "web3"):
            self.container(short).start(sys.executable, PROGRAMS / "hello-server", short, "80")
        client = self.container("client")
        for short in ("web1", "web2", "web3"):
            self.stage.claim(f"{short} serves", lambda short=short: self.serves(client, self.address(short)))
        printed = self.stage.type(client, "ask web 80 60")
        self.stage.claim(
            "all three have responded", lambda: all(f"web{n} answered" in printed for n in (1, 2, 3))
        )

    def serves(self, client: Container, address: IPv4Address) -> bool:
        try:
            return bool(self.answer(client, address, 80))
        except OSError:
            return False

    def answer(self, client: Container, address: object, port: int) -> str:
        """What a service says. Raises OSError."""
        with client.socket(kind=socket.SOCK_STREAM) as connection:
            connection.settimeout(2)
            connection.connect((str(address), port))
            return connection.recv(100).decode()

    def multicast(self) -> None:
        self.stage.section(
            "Multicast",
            "A packet to a multicast group reaches every member on all hosts once. The underlay drops"
            " multicast here, as clouds do.",
        )
        self.lab.switch.rules("ether type ip ip daddr 224.0.0.0/4 drop")
        members = ["web2", "web3"]
        self.stage.does(f"lets {' and '.join(members)} join the group {GROUP}")
        receivers = [self.container(short).join(GROUP, 5000) for short in members]
        time.sleep(0.5)  # the bridges learn of the members from their IGMP reports
        self.stage.type(self.container("client"), f"group-send {GROUP} 5000 {MESSAGES}")
        heard = receive_all(receivers)
        wanted = sorted(b"message %d" % number for number in range(MESSAGES))
        for short, payloads in zip(members, heard, strict=True):
            text = f"{short} received all {MESSAGES}, each once"
            self.stage.claim(text, lambda got=payloads: sorted(got) == wanted)
        for receiver in receivers:
            receiver.close()
        self.lab.switch.rules()

    def partition(self) -> None:
        self.stage.section(
            "A network partition",
            "host3 is disconnected from the others. Both sides continue to attach containers, allocate"
            " addresses and resolve names.",
        )
        self.stage.does("drops everything between host3 and the other two")
        self.lab.partition([self.one, self.two], [self.three])
        self.stage.claim("host3 has no connections", self.three_is_alone, timeout=40)
        self.attach(self.one, "alice")
        self.attach(self.two, "bob")
        self.attach(self.three, "carol")
        self.attach(self.three, "dave")
        bob, dave = self.container("bob").name, self.container("dave").name
        self.stage.claim("host1 knows the new name on host2", lambda: self.known(self.one, bob))
        self.stage.type(self.container("alice"), f"ping -c 1 {bob}")
        self.stage.type(self.container("carol"), f"ping -c 1 {dave}")
        self.stage.claim("host1 cannot know the other side's names", lambda: not self.one.knows(dave))

    def three_is_alone(self) -> bool:
        return " established " not in self.three.view("connections")

    def heal(self) -> None:
        self.stage.section(
            "After the partition",
            "The hosts connect again and exchange their changes. There are no conflicts, because each part of"
            " the address range has only one owner.",
        )
        self.stage.does("removes the partition")
        self.lab.heal()
        self.stage.claim("the hosts are connected again", self.all_connected, timeout=60)
        found = [address for _, _, address in self.containers.values()]
        self.stage.claim(
            f"{len(found)} containers, {len(found)} addresses", lambda: len(set(found)) == len(found)
        )
        bob, dave = self.container("bob").name, self.container("dave").name
        self.stage.claim("host1 knows a name from the other side", lambda: self.known(self.one, dave))
        self.stage.claim("host3 does, too", lambda: self.known(self.three, bob))
        self.stage.type(self.container("alice"), f"ping -c 2 -i 0.2 {dave}")

    def kill(self) -> None:
        self.stage.section("A daemon is killed", "The next daemon takes over the running containers.")
        has_wireguard = has_link_kind("wireguard")
        if has_wireguard:
            self.stage.claim("the kernel forwards all traffic again", self.uses_kernel_path, timeout=30)
        else:
            self.stage.says("This kernel lacks WireGuard, so the daemon encrypts, and its traffic pauses.")
        client, address = self.container("client"), self.address("web3")
        self.stage.does(f"pings web3 on host3 from client on host1, twenty times a second: {address}")
        stream = client.ping_stream(address, self.lab.directory / "ping.log")
        self.stage.claim("replies arrive", lambda: stream.replies > 5)
        (pid,) = self.one.pids()
        self.stage.type(self.one, f"kill -9 {pid}")
        if has_wireguard:
            at_kill = stream.replies
            self.stage.claim("replies arrive without the daemon", lambda: stream.replies > at_kill + 40)
        self.stage.type(self.one, "tulle daemon run --resume")
        self.stage.claim("the hosts are connected again", self.all_connected, timeout=40)
        at_restart = stream.replies
        self.stage.claim("replies arrive with the new daemon", lambda: stream.replies > at_restart + 5)
        self.stage.type(self.one, "tulle container ls")
        sent, answered = stream.stop()
        if has_wireguard:
            self.stage.claim(f"{answered} of {sent} pings were answered", lambda: answered >= sent - 1)
        self.attach(self.one, "late")
        found = [address for _, _, address in self.containers.values()]
        self.stage.claim("the new daemon allocates an unused address", lambda: len(set(found)) == len(found))

    def publish(self) -> None:
        self.stage.section(
            "A published port (ingress)",
            "An external client reaches the containers called `web` through any host, even a host that runs"
            " none of them, and even while another host fails.",
        )
        self.stage.type(self.two, f"tulle container detach {self.container('web2').reference}")
        self.stage.type(self.one, "tulle port add 443 web:80")
        laptop = self.lab.container("laptop")
        self.lab.switch.plug(laptop, "eth0", "plaptop")
        laptop.ip(f"address add {LAPTOP}/24 dev eth0")
        self.stage.claim(
            "host2 forwards to the backends on host1 and host3",
            lambda: self.answering(laptop) == {"web1", "web3"},
            timeout=40,
        )
        ask = f"ask {self.two.address} 443 20"
        self.stage.type(laptop, ask)
        self.stage.type(self.two, f"tulle trace {LAPTOP} web:443")
        self.kill_first_host()
        self.stage.claim("host2 fails over to host3", lambda: self.answering(laptop) == {"web3"}, timeout=90)
        printed = self.stage.type(laptop, ask)
        self.stage.claim("every connection was answered", lambda: printed == "web3 answered 20 times")

    def fail_over(self) -> None:
        self.stage.section(
            "Failover",
            "A failed host's containers leave the DNS answers. With eBPF, which needs root, the demo also"
            " shows the restart of a daemon, and a port that is published on all hosts.",
        )
        self.kill_first_host()
        survivors = {str(self.address(short)) for short in ("web2", "web3")}
        self.stage.claim(
            "`web` fails over to host2 and host3",
            lambda: {*self.known(self.two, "web")} == survivors,
            timeout=90,
        )
        self.stage.type(self.container("bob"), "ask web 80 20")

    def kill_first_host(self) -> None:
        self.stage.does("kills host1: its daemon and its link")
        for pid in self.one.pids():
            os.kill(pid, signal.SIGKILL)
        self.lab.switch.unplug(self.one.switch_port)

    def answering(self, client: Container) -> set[str]:
        """Who answers twenty connections to the published port of host2; nobody if one gets no answer."""
        try:
            return {self.answer(client, self.two.address, 443) for _ in range(20)}
        except OSError:
            return set()


def main() -> int:
    os.environ["PATH"] += f":{SYSTEM}"  # only root has the sbin directories
    stage = Stage()
    if not missing():
        return run_demo(HostsDemo, stage, "")
    if obstacle := user_namespace.obstacle():
        return run_simulation(stage, obstacle)
    stage.says("Without root privileges, the demo runs real daemons in a user namespace.")
    return user_namespace.restart_inside()


if __name__ == "__main__":
    sys.exit(main())
