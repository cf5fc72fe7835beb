"""How long clients of a published port, a DNS name and an egress gateway fail after an event on one host.

Of three hosts, h2 has one of two backends and is the first gateway. Each kind of client begins 20 attempts a
second.
"""

import random
import select
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from bench.effort import effort
from bench.requirements import FAILURES
from lab import Container, Host, Lab, Mode, wait_until
from lab.namespace import Namespace
from lab.reach import Echo

HARMLESS = "daemon", "cut", "loss", "stall"
EVENTS = *FAILURES * effort(4, 1), *HARMLESS
WATCH, PACE, PATIENCE = 5.0, 0.05, 0.9
"""Seconds: of watching after an event, between attempts, and for the result of one."""
FAR, RESOLVER = "198.51.100.1", "169.254.53.53"
QUERY = b"\0\1\1\0\0\1\0\0\0\0\0\0\3web\5tulle\10internal\0\0\1\0\1"

Seconds = dict[str, dict[str, list[float]]]
"""Of each round, by event and client: see ``Cluster.measure``."""


class Attempts:
    """Connects, or sends ``request`` over UDP, again and again. ``judge`` names the result; "": none came."""

    def __init__(
        self, client: Namespace, target: tuple[str, int], request: bytes, judge: Callable[[bytes], str]
    ) -> None:
        self._target, self._request, self._judge = target, request, judge
        self._results: list[tuple[float, str]] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=client.inside, args=(self._run,), daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def since(self, start: float) -> list[tuple[float, str]]:
        """How many seconds after ``start`` each attempt began, and its result."""
        return [(began - start, result) for began, result in self._results if began >= start]

    def _run(self) -> None:
        waiting: dict[socket.socket, float] = {}
        due = 0.0
        while not self._stopped.is_set():
            now = time.monotonic()
            if now >= due:
                due = now + PACE
                waiting[self._begin()] = now
            readers, writers = (waiting, {}) if self._request else ({}, waiting)
            readable, connected, _ = select.select(readers, writers, [], due - now)
            for end, began in list(waiting.items()):
                is_ready = end in readable or end in connected
                if is_ready or now > began + PATIENCE:
                    self._results.append((began, self._result(end) if is_ready else ""))
                    del waiting[end]
                    end.close()
        for end in waiting:
            end.close()

    def _begin(self) -> socket.socket:
        end = socket.socket(socket.AF_INET, socket.SOCK_DGRAM if self._request else socket.SOCK_STREAM)
        end.setblocking(False)
        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end.connect_ex(self._target)
        if self._request:
            end.send(self._request)
        return end

    def _result(self, end: socket.socket) -> str:
        try:
            end.getpeername()
            return self._judge(end.recv(512) if self._request else b"")
        except OSError:
            return ""


class Cluster:
    """The hosts, with their clients running until ``cleanup`` ends them."""

    def __init__(self, lab: Lab, hosts: Sequence[Host], cleanup: ExitStack) -> None:
        self.lab = lab
        self.observer, self.victim, self.other = hosts
        client = self.observer.container("client")
        self.observer.attach(client)
        client.ip(f"route add default via {RESOLVER} dev tulle0 onlink")
        addresses = {}
        for host in (self.victim, self.other):
            backend = host.container("web")
            addresses[host] = host.attach(backend, "--hostname", "web").ip.packed
            cleanup.enter_context(Echo(backend, 80))
            _serve_name(_site_behind(host), host.short, cleanup)
        self.observer.tulle("port", "add", "80", "web")
        on_victim = addresses[self.victim]
        self.clients = {
            "port": Attempts(lab.host(), (str(self.observer.address), 80), b"", lambda _: "h2 or h3"),
            "dns": Attempts(
                client, (RESOLVER, 53), QUERY, lambda reply: "h2" if on_victim in reply else "h3"
            ),
            "gateway": Attempts(client, (FAR, 7), b"?", bytes.decode),
        }
        for attempts in self.clients.values():
            cleanup.callback(attempts.stop)

    def measure(self, event: str) -> dict[str, float]:
        """For a failure, the seconds until each client avoided h2. Else, for how long it did so wrongly."""
        self._make_steady()
        time.sleep(random.random())  # any moment between two probes
        with ExitStack() as undo:
            start = self._cause(event, undo)
            time.sleep(WATCH + PATIENCE)
            results = {name: attempts.since(start) for name, attempts in self.clients.items()}
        if event in HARMLESS:
            return {name: PACE * sum(got == "h3" for _, got in results[name]) for name in ("dns", "gateway")}
        return {
            name: max((began + PACE for began, got in attempts if got in ("", "h2")), default=0.0)
            for name, attempts in results.items()
        }

    def _make_steady(self) -> None:
        """A gateway that is set anew does not wait for its failback."""
        self.lab.wait_connected([self.observer, self.victim, self.other])
        for hosts in (["h2"], ["h2", "h3"]):
            self.observer.tulle("gateway", "add", "--internet", *hosts)

        def is_steady() -> bool:
            recent = (attempts.since(time.monotonic() - 3) for attempts in self.clients.values())
            return [{got for _, got in results} for results in recent] == [{"h2 or h3"}, {"h2"}, {"h2"}]

        wait_until(is_steady, 60, "all clients use h2")

    def _cause(self, event: str, undo: ExitStack) -> float:
        """Returns when the event began."""
        lab, victim = self.lab, self.victim
        if event in ("power", "cut"):
            lab.partition([victim], [self.observer, self.other])
        elif event == "udp":
            lab.switch.rules(
                *(f"ip {end} {victim.address} ip protocol udp drop" for end in ("saddr", "daddr"))
            )
        elif event == "loss":
            lab.switch.lose(10)
        start = time.monotonic()
        if event in ("power", "daemon", "stall"):
            victim.kill()
            undo.callback(victim.relaunch)
        if event == "cut":
            time.sleep(1)
            lab.heal()
        elif event == "stall":
            time.sleep(1)
            self.observer.freeze()
            time.sleep(3)
            self.observer.thaw()
        undo.callback(lab.heal)
        undo.callback(lab.switch.rules)
        return start


def _site_behind(host: Host) -> Container:
    site = host.container("site")
    host.ip(
        f"link add site up type veth peer name eth0 netns {site.name}", "address add 192.168.8.1/24 dev site"
    )
    site.ip("address add 192.168.8.7/24 dev eth0", f"address add {FAR}/32 dev lo", "link set eth0 up")
    host.ip("route add default via 192.168.8.7")
    return site


def _serve_name(site: Container, name: str, cleanup: ExitStack) -> None:
    """Reply to each datagram with this name."""
    server, stopped = cleanup.enter_context(site.socket()), threading.Event()
    server.bind((FAR, 7))
    server.settimeout(0.1)

    def serve() -> None:
        while not stopped.is_set():
            with suppress(TimeoutError):
                server.sendto(name.encode(), server.recvfrom(8)[1])

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    cleanup.callback(thread.join)
    cleanup.callback(stopped.set)


def run() -> Seconds:
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        return measure_events(lab, lab.cluster(3), EVENTS)


def measure_events(lab: Lab, hosts: Sequence[Host], events: Sequence[str]) -> Seconds:
    found: Seconds = {}
    with ExitStack() as cleanup:
        cluster = Cluster(lab, hosts, cleanup)
        for event in events:
            for client, seconds in cluster.measure(event).items():
                found.setdefault(event, {}).setdefault(client, []).append(round(seconds, 2))
    return found
