"""The story of ``demo.py`` in the simulator, for machines that cannot run real daemons."""

from collections.abc import Callable
from ipaddress import IPv4Address

from presentation import Stage, StepFailed

from tulle.sim.dns_client import resolve
from tulle.sim.forwarding_walk import Walk, flood_problem, route_problem
from tulle.sim.operations import Crash, Heal, Launch, Partition, Start
from tulle.sim.settings import Settings
from tulle.sim.world import World

_STEP, _TIMEOUT = 0.1, 120.0
"""Simulated seconds."""


class SimulatedDemo:
    """Three hosts with the daemon's own protocol code, and simulated kernels, links and clocks."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.world = World(
            Settings(hosts=3, password=b"demo", frames=True, sleeve=True, wireguard=True), "demo"
        )
        self.machines = list(self.world.machines.values())
        self.addresses: dict[str, IPv4Address] = {}

    def steps(self) -> None:
        self.launch()
        self.names()
        self.partition()
        self.heal()
        self.kill()
        self.fail_over()

    def claim(self, text: str, holds: Callable[[], object]) -> None:
        """Advance the simulated clock until a condition is true, and print it."""
        clock = self.world.clock
        began = clock.mono
        while not holds() and clock.mono < began + _TIMEOUT:
            clock.run_until(clock.mono + _STEP)
        if not holds():
            raise StepFailed(text)
        waited = clock.mono - began
        self.stage.claim(f"{text} (after {waited:.1f} simulated s)" if waited > 0.5 else text, holds)

    def wait(self, seconds: float) -> None:
        self.stage.does(f"lets {seconds:g} simulated seconds pass")
        self.world.clock.run_until(self.world.clock.mono + seconds)

    def attach(self, host: int, container: str, name: str = "") -> None:
        containers = self.world.machines[host].containers
        Launch(host, container, name or container).apply(self.world)
        self.claim(f"host{host} starts {container}", lambda: container in containers)
        (interface,) = containers[container].addresses
        self.addresses[container] = interface.ip
        self.stage.says(f"{container} has the address {interface.ip}")

    def claim_answer(self, host: int, name: str, *containers: str) -> None:
        expected = {self.addresses[container] for container in containers}
        resolver = self.world.machines[host].daemon.resolver
        listed = ", ".join(map(str, sorted(expected))) or "no address"
        self.claim(
            f"host{host} resolves {name} to {listed}",
            lambda: set(map(IPv4Address, resolve(resolver, name))) == expected,
        )

    def claim_unique_addresses(self) -> None:
        count = len(self.addresses)
        self.claim(f"{count} containers, {count} addresses", lambda: len({*self.addresses.values()}) == count)

    def all_connected(self) -> bool:
        return not route_problem(self.machines)

    def reaches(self, source: int, target: int) -> bool:
        return Walk(self.machines).arrives(self.world.machines[source], self.world.machines[target])

    def launch(self) -> None:
        self.stage.section("Three simulated hosts", "They form an encrypted cluster without a control plane.")
        for host in self.world.machines:
            Start(host).apply(self.world)
        self.claim("each host reaches both others", self.all_connected)
        self.claim("a broadcast reaches every host once", lambda: not flood_problem(self.machines))

    def names(self) -> None:
        self.stage.section(
            "Addresses and DNS service discovery",
            "Each host allocates addresses from its own part of the range. Three containers share the name"
            " `web`, so DNS balances the load.",
        )
        for host in self.world.machines:
            self.attach(host, f"web{host}", "web")
        self.claim_unique_addresses()
        self.claim_answer(1, "web", "web1", "web2", "web3")

    def partition(self) -> None:
        self.stage.section(
            "A network partition", "Both sides continue to start containers and resolve names."
        )
        self.stage.does("drops everything between host3 and the other two")
        Partition(((3,),)).apply(self.world)
        self.claim_answer(3, "web", "web3")
        self.attach(2, "bob")
        self.attach(3, "carol")
        self.claim_answer(1, "bob", "bob")
        self.claim_answer(3, "carol", "carol")
        self.claim_answer(1, "carol")

    def heal(self) -> None:
        self.stage.section("After the partition", "The hosts exchange their changes, which cannot conflict.")
        self.stage.does("removes the partition")
        Heal().apply(self.world)
        self.claim("the hosts are connected again", self.all_connected)
        self.claim_answer(1, "carol", "carol")
        self.claim_answer(3, "bob", "bob")
        self.claim_unique_addresses()
        self.wait(30)

    def kill(self) -> None:
        self.stage.section("A daemon is killed", "Traffic continues, because the kernel forwards it.")
        self.stage.does("kills the daemon of host1")
        Crash(1).apply(self.world)
        self.wait(10)
        self.claim("host1 and host3 still exchange frames", lambda: self.reaches(1, 3) and self.reaches(3, 1))
        self.stage.does("starts the daemon again")
        Start(1).apply(self.world)
        self.attach(1, "late")
        self.claim_unique_addresses()
        self.wait(30)

    def fail_over(self) -> None:
        self.stage.section("Failover", "A host that loses power leaves the DNS answers of the others.")
        self.claim_answer(2, "web", "web1", "web2", "web3")
        self.stage.does("cuts the power of host1")
        Crash(1, power=True).apply(self.world)
        self.claim_answer(2, "web", "web2", "web3")


def run_simulation(stage: Stage, obstacle: str) -> int:
    """Returns the exit status. ``obstacle``: why real daemons cannot run."""
    stage.says(f"This is a SIMULATION: no packet is sent. Real daemons cannot run here ({obstacle}).")
    try:
        SimulatedDemo(stage).steps()
    except StepFailed as error:
        stage.failed(str(error))
        return 1
    stage.done(f"All {stage.claims} checks of the simulation succeeded.")
    stage.says(
        "The real demo needs root (`sudo make demo`, or a container with --privileged), or else user"
        " namespaces, access to /dev/net/tun, and the programs ip, nft and ping."
    )
    return 0
