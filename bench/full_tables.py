"""The daemon's CPU time with full tables, against a new host; the suite ``age`` fails above ``MAX_RATIO``.

Of the census's bounded tables, it leaves out former pods and empty notes, which a daemon does not store.
"""

import errno
import socket
import sys
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from statistics import median

import msgspec

from lab import Host, Lab, wait_until
from lab.engines import Engine, engines
from stress.census.counting import open_ids
from tulle.events import Save
from tulle.host.bpf.loader import maps_of_programs
from tulle.host.bpf.map import RawMap
from tulle.host.maps.connections import TRACKED
from tulle.host.maps.policy import REFUSALS
from tulle.host.state.store import Store
from tulle.host.userspace.switch import MAX_MACS
from tulle.instant import Instant
from tulle.ipam.released import MAX_RELEASED
from tulle.ipam.stored_addresses import RELEASED, released_record
from tulle.mesh.peername import PeerName
from tulle.names import stored_names
from tulle.names.entry import Entry, Key
from tulle.names.tombstones import KEPT_FOR
from tulle.networks.channel import MAX_REMOVED, NetworkChannel
from tulle.networks.mac_address import SHARED_PREFIX
from tulle.networks.network import SHARED, Network
from tulle.networks.stored_networks import network_record
from tulle.runtimes.docker.plugin.addresses.former_addresses import KIND, MAX_REMEMBERED, Holder

MAX_RATIO = 2.0
REMOVED_NAMES = int(KEPT_FOR)
"""Their tombstones expire, so the rate is the bound: one name a second."""
_FLOW_MAPS = TRACKED, "exchanges", REFUSALS.name, "ipv6_users"
_EXPERIMENTAL_ETHERTYPE = b"\x88\xb5"


def run() -> dict[str, tuple[float, float]]:
    """Seconds for each operation: on a new host, and with full tables."""
    with Lab() as lab:
        (engine,) = engines(lab, 1)
        host = engine.host
        host.launch()
        engine.wait_network()
        for number in range(3):
            engine.run(f"web{number}", options=["--network", "tulle"])
        host.stop()
        new = _measure(engine)
        _fill_macs(host)
        _fill_flows(host)
        host.stop()
        store = Store(host.state / "tulle.db")
        store.commit(_full_records())
        store.close()
        full = _measure(engine)
    return {operation: (new[operation], full[operation]) for operation in new}


def _measure(engine: Engine) -> dict[str, float]:
    host = engine.host
    host.launch(wait=False)
    wait_until(partial(_is_ready, host), 90, "the daemon is ready")
    assert host.process is not None
    tasks = Path(f"/proc/{host.process.pid}/task")

    def cpu_seconds() -> float:
        return sum(int(task.read_text().split()[0]) for task in tasks.glob("*/schedstat")) / 1e9

    def cost(operation: Callable[[], object]) -> float:
        before = cpu_seconds()
        operation()
        return cpu_seconds() - before

    seconds = {"daemon start": cpu_seconds()}
    operations = {
        "container start": partial(engine.docker, "run", "--rm", "--network", "tulle", engine.image, "true"),
        "/metrics": partial(host.http, "GET", "/metrics"),
        "/status": partial(host.http, "GET", "/status"),
    }
    return seconds | {
        name: median(cost(operation) for _ in range(5)) for name, operation in operations.items()
    }


def _is_ready(host: Host) -> bool:
    """Unlike the lab's check, it does not have all MAC addresses listed."""
    try:
        return host.http("GET", "/status")[0] == 200
    except OSError:
        return False


def _fill_macs(host: Host) -> None:
    """A broadcast from each address fills the MAC table and the pair counters."""
    with host.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        host.inside(lambda: raw.bind(("tulle", 0)))
        for number in range(MAX_MACS):
            raw.send(b"\xff" * 6 + SHARED_PREFIX + number.to_bytes(4) + _EXPERIMENTAL_ETHERTYPE + bytes(46))
    assert len(host.report()["Router"]["MACs"]) > 0.9 * MAX_MACS


def _fill_flows(host: Host) -> None:
    assert host.process is not None
    with maps_of_programs(open_ids(host, host.process.pid, "prog_id")) as maps:
        for name in _FLOW_MAPS:
            table, shape = RawMap(maps[name].fd), maps[name].shape
            try:
                for number in range(shape.max_entries):
                    table.set_raw(number.to_bytes(shape.key_size, "little"), bytes(shape.value_size))
            except OSError as error:
                if error.errno != errno.E2BIG:  # real flows have the remaining entries
                    raise


def _full_records() -> Iterator[Save]:
    first, now, networks = IPv4Address("10.32.0.20"), Instant(0, 0), NetworkChannel(PeerName(1))
    for number in range(MAX_RELEASED):
        yield Save(RELEASED, str(first + number), released_record(number))
    for number in range(MAX_REMEMBERED):
        holder = Holder(
            address=int(first + number),
            network_id=SHARED.id,
            container_id=f"{number:064x}",
            name=f"job{number}",
        )
        yield Save(KIND, holder.key, msgspec.json.encode(holder))
    for number in range(REMOVED_NAMES):
        key = Key(f"job{number}.tulle.internal.", PeerName(1), f"{number:064x}", int(first + number))
        yield stored_names.save(Entry(key, version=1, tombstone=1))
    for number in range(MAX_REMOVED):
        networks.remove(networks.create(Network(name=f"ci{number}", subnet="172.30.0.0/24"), now), now)
    for ident, entry in networks.collect().items():
        yield network_record(ident, entry)


def main() -> int:
    results = run()
    for operation, (new, full) in results.items():
        print(f"{operation}: {1000 * new:.1f} ms, when full {1000 * full:.1f} ms ({full / new:.2f} times)")
    return int(any(full > MAX_RATIO * new for new, full in results.values()))


if __name__ == "__main__":
    sys.exit(main())
