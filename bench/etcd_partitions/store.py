"""A network that keeps addresses and names in etcd, reduced to the requests that it makes of the store.

The way of the networks that need one: a pool of addresses is one record, changed by compare-and-swap; an
endpoint's name is a record that whoever resolves it reads. Reads are linearizable, etcd's default, as a stale
one could hand an address out twice.
"""

import base64
import http.client
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from bench.etcd_partitions.network import TIMEOUT, Unavailable
from bench.rivals import use_newest_etcd
from lab.host import Host
from lab.wait import wait_until

_TRY = 0.5
_POOL = "pool"
_FIRST = IPv4Address("10.40.0.1")


@contextmanager
def members(hosts: list[Host]) -> Iterator[None]:
    """An etcd cluster with a member on each of these hosts."""
    use_newest_etcd()
    cluster = ",".join(f"{one.short}=http://{one.address}:2380" for one in hosts)
    processes = [_start(host, cluster) for host in hosts]
    try:
        hosts[0].inside(StoreClient(hosts[0], hosts).wait_ready)
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


def _start(host: Host, cluster: str) -> subprocess.Popen[str]:
    return host.start(
        "etcd", "--name", host.short, "--data-dir", str(Path(host.directory) / "etcd"),
        "--listen-client-urls", f"http://{host.address}:2379",
        "--advertise-client-urls", f"http://{host.address}:2379",
        "--listen-peer-urls", f"http://{host.address}:2380",
        "--initial-advertise-peer-urls", f"http://{host.address}:2380",
        "--initial-cluster", cluster, "--log-level", "error",
    )  # fmt: skip


class StoreClient:
    """What the network's agent on one host does. It keeps its connections, and asks a near member first."""

    def __init__(self, host: Host, members: list[Host]) -> None:
        near = sorted(members, key=lambda one: one is not host)
        self._members = [http.client.HTTPConnection(str(one.address), 2379) for one in near]
        self._pool = (0, 0)
        """How many addresses were given out, and the revision of the record that says so."""

    def wait_ready(self) -> None:
        """Until the store answers."""
        wait_until(self._answers, 30, "etcd answers")

    def allocate(self, ident: str) -> str:
        """A free address for a container."""
        until = time.monotonic() + TIMEOUT
        while True:
            count, revision = self._pool
            answer = self._ask("txn", {
                "compare": [{"key": _b64(_POOL), "target": "MOD", "mod_revision": revision}],
                "success": [_put(_POOL, str(count + 1)), _put(f"address/{ident}", str(_FIRST + count))],
                "failure": [{"request_range": {"key": _b64(_POOL)}}],
            }, until)  # fmt: skip
            if answer.get("succeeded"):
                self._pool = (count + 1, int(answer["header"]["revision"]))
                return str(_FIRST + count)
            used, revision = _first(answer["responses"][0]["response_range"])
            self._pool = (int(used or 0), revision)

    def release(self, ident: str) -> None:
        """Give a container's address back."""
        self._ask("deleterange", {"key": _b64(f"address/{ident}")}, time.monotonic() + TIMEOUT)

    def register(self, ident: str, name: str, address: str) -> None:
        """Make a name known."""
        put = {"key": _b64(f"name/{name}"), "value": _b64(address)}
        self._ask("put", put, time.monotonic() + TIMEOUT)

    def resolve(self, name: str) -> str | None:
        """The address of a name; None if nobody is called so."""
        return _first(self._ask("range", {"key": _b64(f"name/{name}")}, time.monotonic() + TIMEOUT))[0]

    def _answers(self) -> bool:
        try:
            self.resolve("anybody")
        except Unavailable:
            return False
        return True

    def _ask(self, what: str, body: dict[str, Any], until: float) -> dict[str, Any]:
        """Ask one member after the other until one answers."""
        while True:
            for member in self._members:
                left = min(_TRY, until - time.monotonic())
                if left <= 0:
                    raise Unavailable(what)
                try:
                    return _post(member, f"/v3/kv/{what}", json.dumps(body), left)
                except OSError, http.client.HTTPException:
                    member.close()
                    time.sleep(min(0.05, max(0.0, until - time.monotonic())))


def _post(member: http.client.HTTPConnection, path: str, body: str, timeout: float) -> dict[str, Any]:
    """Raises OSError if the member cannot answer now; it says so itself when it has no leader."""
    member.timeout = timeout
    if member.sock is not None:
        member.sock.settimeout(timeout)
    member.request("POST", path, body, {"Content-Type": "application/json"})
    answer = member.getresponse()
    text = answer.read()
    if answer.status >= 500 or answer.status == http.client.REQUEST_TIMEOUT:
        raise OSError(text)
    assert answer.status == http.client.OK, f"etcd: {path}: {answer.status} {text!r}"
    result: dict[str, Any] = json.loads(text)
    return result


def _put(key: str, value: str) -> dict[str, Any]:
    return {"request_put": {"key": _b64(key), "value": _b64(value)}}


def _first(found: dict[str, Any]) -> tuple[str | None, int]:
    """The record that was asked for and its revision."""
    if not (records := found.get("kvs")):
        return None, 0
    return base64.b64decode(records[0]["value"]).decode(), int(records[0]["mod_revision"])


def _b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
