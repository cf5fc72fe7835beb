"""How long users wait until a container is connected and disconnected, against ``ip -batch`` doing the same.

Run as root: ``python bench/attach.py [FEW MANY ROUNDS]``. Measured are the HTTP request and the command, on
one host with few and with many containers. All ways take turns, so that the load of the machine affects them
alike.

The daemon announces a new address to all containers after its answer, which ``ip`` does not do at all. That
is not in the time of ``attach``, and a part of it is in that of the ``detach`` that follows.
"""

import http.client
import json
import socket
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

if __name__ == "__main__":
    sys.path[:0] = [str(Path(__file__).parents[1]), str(Path(__file__).parents[1] / "tests")]

from lab.container import Container
from lab.host import Host
from lab.lab import Lab
from tulle.host.containers.bridge import DEFAULT_RESOLVER

MAC = "02:00:00:00:00:01"
PORT = "vbench"
FIRST = IPv4Address("10.47.0.1")
"""For containers that ``ip`` connects."""


def run(few: int = 100, many: int = 900, rounds: int = 50) -> dict[str, float]:
    """Milliseconds (medians), and their ratios; those to ``ip -batch`` are the medians of all rounds.

    ``growth`` and ``detach_growth``: the time with ``many`` containers on the host by that with ``few``, each
    relative to ``ip -batch`` at the same moment.
    """
    with Lab() as lab:
        host = lab.host()
        host.launch()
        ratios: dict[int, dict[str, float]] = {}
        connected = 0
        for size in (few, many):
            for number in range(connected, size):
                request(host, "attach", host.container(f"c{number}"))
            connected = size
            times = _measure(host, size, rounds)
            ratios[size] = {
                name: statistics.median(a / b for a, b in zip(values, times[f"ip_{name}"], strict=True))
                for name, values in times.items()
                if name in ("attach", "detach")
            }
    result = {name: statistics.median(values) * 1000 for name, values in times.items()}
    return result | {
        "few": few,
        "many": many,
        "ratio": ratios[many]["attach"],
        "detach_ratio": ratios[many]["detach"],
        "growth": ratios[many]["attach"] / ratios[few]["attach"],
        "detach_growth": ratios[many]["detach"] / ratios[few]["detach"],
    }


def _measure(host: Host, size: int, rounds: int) -> dict[str, list[float]]:
    """Seconds of each way to connect and disconnect a container; ``ip`` has containers of its own."""
    times: dict[str, list[float]] = defaultdict(list)

    def timed(name: str, work: Callable[[], object]) -> None:
        start = time.perf_counter()
        work()
        times[name].append(time.perf_counter() - start)

    for number in range(rounds):
        container, plain = (host.container(f"{kind}{size}n{number}") for kind in "pq")
        address = IPv4Interface((FIRST + number, 12))
        timed("attach", lambda one=container: request(host, "attach", one))
        timed("detach", lambda one=container: request(host, "detach", one))
        timed("ip_attach", lambda one=plain, at=address: _attach_by_ip(host, one, at))
        timed("ip_detach", lambda one=container: _ip(host, f"link delete {PORT}"))
        if number < rounds // 5:
            timed("attach_command", lambda one=container: host.tulle("attach", one.reference))
            timed("detach_command", lambda one=container: host.tulle("detach", one.reference))
    return times


def request(host: Host, what: str, container: Container) -> None:
    """``attach`` or ``detach`` over the API, which is much quicker than the command."""
    connection = http.client.HTTPConnection("localhost", timeout=120)
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(host.socket_path))
    body = json.dumps({"container": container.reference})
    connection.request("POST", f"/{what}", body, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    if answer.status != 200:
        raise RuntimeError(f"{what} of {container.name}: {text}")


def _attach_by_ip(host: Host, container: Container, address: IPv4Interface) -> None:
    """The same links, addresses, routes and rules as tulle's. It also has port checks and rules for DNS."""
    _ip(
        host,
        f"link add {PORT} mtu 1376 type veth peer name tulle0 mtu 1376 netns {container.name}",
        f"link set {PORT} master tulle alias {container.name} up",
    )
    _ip(
        container,
        f"address add {address} brd + dev tulle0",
        "link set tulle0 up",
        "route add 224.0.0.0/4 dev tulle0",
        f"route add {DEFAULT_RESOLVER}/32 dev tulle0 scope link",
        f"neigh replace {DEFAULT_RESOLVER} lladdr {MAC} dev tulle0",
        "route add default dev tulle0 table 6783",
        "rule add ipproto udp dport 53 table 6783 pref 32769",
        "rule add ipproto tcp dport 53 table 6783 pref 32769",
    )


def _ip(space: Host | Container, *commands: str) -> None:
    text = "".join(f"{command}\n" for command in commands)
    subprocess.run(["ip", "-n", space.name, "-batch", "-"], input=text, text=True, check=True)


def main() -> None:
    result = run(*map(int, sys.argv[1:4]))
    for name, value in result.items():
        print(f"{name:16} {value:8.2f}")


if __name__ == "__main__":
    main()
