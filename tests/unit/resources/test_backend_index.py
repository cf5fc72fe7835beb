"""The index of backends equals a computation from scratch after any changes."""

import random

import pytest

from testlib.known_containers import KnownContainers, keys_of, ports_of, running
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry
from tulle.names.readiness import Reason
from tulle.resources.backend_index import BackendIndex
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.record import ContainerRecord
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import running_backends, services

HOSTS = [PeerName(number) for number in (1, 2, 3)]
SETTINGS = [
    PublishedPort("tcp", 80, "web", 82),
    PublishedPort("tcp", 443, "WEB", 80),
    PublishedPort("udp", 53, "web", 53, "shop"),
]


def random_record(rng: random.Random, host: PeerName) -> ContainerRecord:
    label = rng.choice(["", "80", "80:81", "80 90-98/udp"])
    return running(
        rng.choice(["Web", "web.shop", "api"]),
        f"10.32.0.{rng.randrange(1, 4)}",
        ports_of(label, rng.randrange(2)) if label else (),
        host,
        project=rng.choice(["", "shop", "blog"]),
        not_ready=rng.choice([None, None, Reason.HEALTH_CHECK]),
    )


@pytest.mark.parametrize("seed", range(5))
def test_random_changes(seed: int) -> None:
    """Records and names arrive and go independently."""
    rng, known = random.Random(seed), KnownContainers()
    records = {host: random_record(rng, host) for host in HOSTS}
    for record in records.values():
        known.add(record)
    directory, index, zones, settings, able = known.directory, BackendIndex(known.catalog), {}, [], HOSTS
    for _ in range(150):
        host, some_hosts = rng.choice(HOSTS), rng.sample(HOSTS, rng.randrange(4))
        match rng.randrange(20):
            case 0:
                directory.set_failed(frozenset(some_hosts))
            case 1:
                directory.set_drained(frozenset(some_hosts))
            case 2:
                able = some_hosts
            case 3:
                zones = rng.choice([{}, {"shop": False}, {"shop": True}])
            case 4 | 5:
                settings = [setting for setting in SETTINGS if rng.random() < 0.6]
            case 6 | 7 | 8 | 9:
                old, records[host] = records[host], random_record(rng, host)
                known.endpoints.replace(old, records[host])
            case 10 | 11 | 12:
                known.withdraw_names(f"10.32.0.{rng.randrange(1, 4)}")
            case _:
                directory.add(Entry(rng.choice(keys_of(records[host])), 0, 0))
        before = {*index.services.items()}
        changed = index.refresh(zones, settings, able.__contains__)
        arguments = known.catalog, zones, known.catalog.ports, settings
        assert index.services == services(*arguments, able.__contains__)
        assert index.running == running_backends(*arguments)
        assert changed >= {port for port, _ in before ^ {*index.services.items()}}


def test_only_the_ports_of_a_changed_container_are_computed(monkeypatch: pytest.MonkeyPatch) -> None:
    known = KnownContainers(*(running(f"web{n}", f"10.32.0.{n}", ports_of(f"{n}:80")) for n in range(1, 50)))
    index, looked_up = BackendIndex(known.catalog), []
    index.refresh({}, [], HOSTS.__contains__)
    requests = known.catalog.requests
    monkeypatch.setattr(known.catalog, "requests", lambda port: looked_up.append(port) or requests(port))
    known.add(running("web7", "10.32.0.100", ports_of("7:80"), HOSTS[1]))
    assert index.refresh({}, [], HOSTS.__contains__) == {Port("tcp", 7)} == set(looked_up)
