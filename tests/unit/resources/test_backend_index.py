"""The index of backends equals a computation from scratch after any changes."""

import random

import pytest

from tulle.mesh.peername import PeerName
from tulle.names.catalog import Kind, encode_name
from tulle.names.directory import Directory
from tulle.names.entry import Entry, Key
from tulle.names.hostname import UNHEALTHY
from tulle.resources.backend_index import BackendIndex
from tulle.resources.channel import PublishedPort
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import running_backends, services

DOMAIN = "tulle.internal."
HOSTS = [PeerName(number) for number in (1, 2, 3)]
NAMES = "Web", "web.shop", "_80-80._tcp.web", "_80-81-1._tcp.api", "_range-9._90-90._udp.web.shop"
KEYS = [
    Key(f"{state}{name}.{DOMAIN}", host, "container", 1000 + host)
    for state in ("", f"{UNHEALTHY}.")
    for name in NAMES
    for host in HOSTS
] + [Key(encode_name(f"p{host}.{DOMAIN}", Kind.PROJECT), host, "container", 1000 + host) for host in HOSTS]
SETTINGS = [
    PublishedPort("tcp", 80, "web", 82),
    PublishedPort("tcp", 443, "WEB", 80),
    PublishedPort("udp", 53, "web", 53, "shop"),
]


@pytest.mark.parametrize("seed", range(5))
def test_random_changes(seed: int) -> None:
    rng, directory = random.Random(seed), Directory(DOMAIN)
    directory.add(Entry(KEYS[6], 0, 0))
    index, zones, settings, able = BackendIndex(directory, DOMAIN), {}, [], HOSTS
    for _ in range(150):
        for key in rng.sample(KEYS, rng.randrange(3)):
            directory.discard(key)
            if rng.random() < 0.3:
                directory.add(Entry(key, 0, 0))
        some_hosts = rng.sample(HOSTS, rng.randrange(4))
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
        before = {*index.services.items()}
        changed = index.refresh(zones, settings, able.__contains__)
        arguments = directory, DOMAIN, zones, directory.services, settings
        assert index.services == services(*arguments, able.__contains__)
        assert index.running == running_backends(*arguments)
        assert changed >= {port for port, _ in before ^ {*index.services.items()}}


def test_only_the_ports_of_a_changed_name_are_computed(monkeypatch: pytest.MonkeyPatch) -> None:
    directory = Directory(DOMAIN)
    for number in range(1, 50):
        directory.add(Entry(Key(f"_{number}-80._tcp.web{number}.{DOMAIN}", HOSTS[0], "old", number), 0, 0))
    index, looked_up = BackendIndex(directory, DOMAIN), []
    index.refresh({}, [], HOSTS.__contains__)
    named = directory.named
    monkeypatch.setattr(directory, "named", lambda name: looked_up.append(name) or named(name))
    directory.add(Entry(Key(f"_7-80._tcp.web7.{DOMAIN}", HOSTS[1], "new", 100), 0, 0))
    assert index.refresh({}, [], HOSTS.__contains__) == {Port("tcp", 7)}
    assert looked_up
    assert all(b"web7" in name for name in looked_up)
