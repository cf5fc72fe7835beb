"""The state of every release opens whole. e2e/compatibility/record_state.py makes the recordings."""

import json
from collections.abc import Callable
from contextlib import closing
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from random import Random

import pytest
from names.builders import OTHER, START, THIRD, nameserver

from testlib.released_states import VERSIONS, write_state
from testlib.stand_ins import UNUSED
from tulle.core.containers.attachments import Attachments
from tulle.daemon.state.identity import saved_name
from tulle.daemon.state.migration import migrate
from tulle.daemon.state.records import load_records
from tulle.features.policy.store import PolicyStore
from tulle.host.state.store import Record, Store
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import Consensus, IpamConfig
from tulle.mesh.peername import format_name
from tulle.names import snapshot
from tulle.names.nameserver import Nameserver
from tulle.resources.channel import SettingsChannel
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords

Open = Callable[..., list[Record]]
ADDRESS = IPv4Address("10.32.0.1")


@pytest.fixture
def opened(tmp_path: Path) -> Open:
    """The records of a release's state file, with further ones, as a starting daemon gets them."""

    def load(version: str, *further: Record) -> list[Record]:
        with closing(Store(write_state(version, tmp_path))) as store:
            store.commit(further)
            records = load_records(store)
            assert (store.notes, store.load()) == ([], records)
        return records

    return load


@pytest.mark.parametrize("version", VERSIONS)
def test_the_migration_is_done_once(opened: Open, version: str) -> None:
    assert migrate(opened(version)) == []


def test_the_state_of_0_1_opens_whole(opened: Open) -> None:
    records = opened("0.1")
    name = saved_name(records)
    assert name is not None
    assert format_name(name) == "92:bc:2f:42:1b:57"
    config = IpamConfig(name, 1, IPv4Network("10.32.0.0/12"), IPv4Network("10.32.0.0/16"), Consensus(1))
    held = Allocator(config, Random(1), records).held()
    assert sorted(str(one) for interfaces in held.values() for one in interfaces) == [
        "10.32.0.1/16",
        "10.32.0.2/16",
        "10.32.0.3/16",
        "10.32.9.9/16",
        "10.40.1.1/24",
    ]
    names = Nameserver(name, "tulle.internal", records)
    assert names.lookup("legacy.tulle.internal.") == (IPv4Address("192.0.2.80"),)
    assert len(names.entries()) == 5
    networks = NetworkRecords(UNUSED, records, None).all()
    assert {str(network.subnet) for network in networks} == {"10.32.0.0/16", "10.40.1.0/24"}
    (record,) = Attachments(records)
    assert record.names == ("byhand.tulle.internal.",)


@pytest.mark.parametrize("version", ["0.6", "0.8"])
def test_containers_rules_and_settings_stay(opened: Open, version: str) -> None:
    records = opened(version)
    assert {record.hostname or record.names[0] for record in Attachments(records)} == {"web", "db"}
    assert [policy.text for policy in PolicyStore(records, UNUSED).all().values()] == ["db:80"]
    assert len(SettingsChannel(records).all()) == 2  # a published port and a gateway
    assert len(NetworkRecords(UNUSED, records, None).all()) == (version == "0.8")


@pytest.mark.parametrize("version", ["0.3", "0.5", "0.10", "0.12", "0.15", "0.16"])
def test_docker_containers_and_the_names_of_other_hosts_stay(opened: Open, version: str) -> None:
    """e2e/compatibility/test_stored_state.py starts a daemon on these states, and checks the rest."""
    records = opened(version)
    (attached,) = (record for record in Attachments(records) if record.engine == "docker")
    assert (attached.hostname, list(map(str, attached.addresses))) == ("attached", ["10.32.0.2/12"])
    assert "10.77.0.0/24" in {network.subnet_text for network in NetworkRecords(UNUSED, records, None).all()}
    hosts = snapshot.decode(record for record in records if record.kind == snapshot.KIND)
    assert "db-h2.tulle.internal." in {row[0] for host in hosts.values() for row in host.names}
    rules = [policy.text for policy in PolicyStore(records, UNUSED).all().values()]
    assert rules == ([] if version in ("0.3", "0.5") else ["web:80"])


def name_list(kind: str, name: str, age: float) -> Record:
    rows = [[f"{name}.tulle.internal.", OTHER, "c1", int(ADDRESS), 0]]
    return Record(kind, "all", json.dumps([START.wall - age, rows]).encode())


@pytest.mark.parametrize(
    ("earlier", "later"), [("names-snapshot", "other-names"), ("other-names", "names-snapshot")]
)
def test_the_newest_list_of_names_replaces_all_others(opened: Open, earlier: str, later: str) -> None:
    records = opened(
        "0.1",
        Record("host-names", str(THIRD), b'{"names":[["stale.tulle.internal.","c",7,0]]}'),
        name_list(earlier, "stale", 9),
        name_list(later, "remote", 2),
        Record("other-names-ipv6", "all", json.dumps([[OTHER, [int(ADDRESS)]]]).encode()),
    )
    server = nameserver(restored=[record for record in records if record.kind == snapshot.KIND])
    server.known_peers(frozenset())
    server.tick(START)
    assert bool(server.lookup("remote")) == (later == "other-names"), "only after a clean stop"
    for peer in (OTHER, THIRD):
        server.host_alive(peer, START)
    assert (server.lookup("remote"), server.lookup("stale")) == ((ADDRESS,), ())
    assert server.has_ipv6(ADDRESS)


def test_the_ports_of_ended_containers_are_deleted(opened: Open) -> None:
    ports = Record("published-ports", "tl1", b'[{"container_port":80,"host_port":8080}]')
    assert ports not in opened("0.1", ports)
