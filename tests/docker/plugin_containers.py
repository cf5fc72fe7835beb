"""Starts containers on the plugin's networks, and checks what they reach and resolve."""

from ipaddress import IPv4Address

from lab import wait_until
from lab.engines import Engine


def start(engine: Engine, name: str, *options: object, network: str = "tulle") -> IPv4Address:
    """A container that sleeps, and can be stopped immediately, on a network: its address there."""
    engine.run(name, options=["--network", network, "--stop-timeout", "0", *options])
    return address(engine, name, network)


def address(engine: Engine, name: str, network: str = "tulle") -> IPv4Address:
    return IPv4Address(engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"])


def refusal(engine: Engine, *words: object) -> str:
    """What Docker says to a command that must fail."""
    done = engine.docker(*words, check=False)
    assert done.returncode != 0
    return done.stderr


def resolved(engine: Engine, container: str, name: str) -> set[str]:
    """The addresses of a name, as a container finds them by the resolver that Docker gave it."""
    lines = engine.inside(container, "nslookup", "-type=a", name, check=False).splitlines()
    return {line.split()[-1] for line in lines[2:] if line.startswith("Address")}


def wait_resolved(engine: Engine, container: str, name: str, *addresses: object) -> None:
    wanted = set(map(str, addresses))
    wait_until(lambda: resolved(engine, container, name) == wanted, what=f"{name} is {wanted}")


def pings(engine: Engine, container: str, target: object) -> bool:
    return "1 packets received" in engine.inside(container, "ping", "-c1", "-W2", str(target), check=False)


def wait_reached(engine: Engine, container: str, target: object) -> None:
    wait_until(lambda: pings(engine, container, target), what=f"{container} reaches {target}")


def ipam_driver(engine: Engine, network: str) -> str:
    return str(engine.api("GET", f"/networks/{network}")[1].get("IPAM", {}).get("Driver"))
