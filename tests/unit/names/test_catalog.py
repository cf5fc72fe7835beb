"""The catalog's encoding, and which containers get new connections."""

import ast
from ipaddress import IPv4Address
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import tulle
from tulle.features.traefik.servers import served_configuration
from tulle.mesh.peername import PeerName
from tulle.names.catalog import (
    Catalog,
    HolderKind,
    Kind,
    decode,
    decode_name,
    encode_name,
    holder_kind,
    resolvable,
)
from tulle.names.directory import Directory
from tulle.names.entry import Entry, Key
from tulle.names.hostname import wire_form
from tulle.names.visible import View, VisibleNames
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.endpoint_index import EndpointIndex
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_claims import claim_name, claims_for
from tulle.resources.published_ports import services
from tulle.resources.traefik import Labelled

DOMAIN = "tulle.internal."
WEB = f"web.{DOMAIN}"
HOSTS = st.integers(1, 4).map(PeerName)
NAMES = st.lists(st.sampled_from(["web", "Db-1", "a_b", "unhealthy", "_sip"]), min_size=1, max_size=3)


@settings(max_examples=100, derandomize=True)
@given(
    NAMES.map(".".join),
    st.sampled_from([kind for kind in Kind if kind is not Kind.TRUNCATED_ID]),
    st.booleans(),
)
def test_a_name_is_decoded_as_it_was_encoded(name: str, kind: Kind, ready: bool) -> None:
    if kind is Kind.PUBLISHED_PORT:
        (name,) = map(claim_name, claims_for("127.0.0.1:80-81:90-91/udp/affinity", name))
    full = f"{name}.{DOMAIN}"
    assert decode_name(encode_name(full, kind, ready)) == (full, kind, ready)


def test_the_encoding_is_that_of_released_versions() -> None:
    assert encode_name("web", Kind.IDENTITY, ready=False) == "_unhealthy._oneoff.web"
    assert resolvable(["_unhealthy.web", "web", "_oneoff.app", "_unhealthy._443-80._tcp.web"]) == ["web"]


@pytest.mark.parametrize(
    ("container", "owner"),
    [
        ("weave:expose", HolderKind.HOST),
        ("weave:extern", HolderKind.EXTERNAL),
        ("tulle:client:00ff", HolderKind.VPN_CLIENT),
        ("docker:00ff", HolderKind.CONTAINER),
    ],
)
def test_the_owner_of_an_entry_is_decoded(container: str, owner: HolderKind) -> None:
    assert holder_kind(container) is owner


@settings(max_examples=100, derandomize=True)
@given(st.lists(st.tuples(HOSTS, st.booleans()), min_size=1, max_size=4), *[st.frozensets(HOSTS)] * 2)
def test_dns_published_ports_and_traefik_choose_the_same_replicas(
    replicas: list[tuple[PeerName, bool]], failed: frozenset[PeerName], drained: frozenset[PeerName]
) -> None:
    directory, told, ranks = Directory(DOMAIN), dict[PeerName, list[Labelled]](), {}
    directory.set_failed(failed)
    directory.set_drained(drained)
    has_stand_ins = not any(ready for _, ready in replicas)
    for number, (host, ready) in enumerate(replicas, 1):
        address = IPv4Address("10.32.0.0") + number
        for name in {encode_name(WEB, ready=ready), encode_name(WEB, ready=ready or has_stand_ins)}:
            directory.add(Entry(Key(name, host, f"c{number}", int(address)), 0, 0))
        told.setdefault(host, []).append(Labelled("web", str(address), {"traefik.http.routers.a.rule": "x"}))
        if ready:
            ranks[address] = 2 if host in failed else int(host in drained)
    expected = {address for address, rank in ranks.items() if rank == min(ranks.values())}

    catalog = Catalog(directory)
    assert len(catalog.named(WEB)) == len(replicas)
    assert {record.ip for record in catalog.serving(catalog.named(WEB))} == expected
    ports = PortCatalog(directory, EndpointIndex(), DOMAIN)
    (port,) = services(ports, {}, (), [PublishedPort("tcp", 80, "web", 80)], bool).values()
    assert {backend.address for backend in port.targets} == expected
    servers = served_configuration(told, catalog)["http"]["services"]["web"]["loadbalancer"]["servers"]
    assert {server["url"] for server in servers} == {f"http://{address}:80" for address in expected}
    answer = set(VisibleNames(directory, wire_form(DOMAIN), View(), ()).addresses(wire_form(WEB)))
    assert answer == expected if expected else answer, "without a ready replica, DNS returns the others"


def test_only_the_package_names_knows_the_encoding() -> None:
    source = Path(tulle.__file__).parent
    outside = (path for path in source.rglob("*.py") if path.parent != source / "names")
    texts = {path: text for path in outside if "UNHEALTHY" in (text := path.read_text()) or "ONE_OFF" in text}
    importers = [
        path.name
        for path, text in texts.items()
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.alias) and node.name in ("UNHEALTHY", "ONE_OFF")
    ]
    assert importers == []


def test_a_short_id_is_recognized_by_its_container_and_left_out_of_lists() -> None:
    name, other = f"0123456789ab.{DOMAIN}", f"web.{DOMAIN}"
    keys = [Key(name, PeerName(1), container, 1) for container in ("docker:1", "weave:extern")]
    assert [record.kind for record in decode(keys)] == [Kind.TRUNCATED_ID, Kind.NAME]
    assert (resolvable([name, other]), resolvable([name])) == ([other], [name])
