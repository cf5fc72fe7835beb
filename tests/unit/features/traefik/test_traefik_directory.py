"""What the directory for Traefik's file provider gets, and what is reported instead."""

import errno
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from testlib.stand_ins import raising
from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime
from tulle.features.traefik.file_backends import NETWORK, desired_backend, why_unserved
from tulle.features.traefik.files import Files, encode
from tulle.features.traefik.schema import Backend, Offer
from tulle.features.traefik.servers import served_configuration
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.network import Network
from tulle.resources.labels import Labels
from tulle.resources.policy import parse_rules
from tulle.resources.traefik import ENABLE, Labelled

PROXY, SHOP = Network(name="proxy", subnet="172.20.0.0/24"), Network(name="shop", subnet="172.21.0.0/24")
TRAEFIK = IPv4Address("172.20.0.2")
ROUTER = {"traefik.http.routers.shop.rule": "Host(`shop`)"}
ENABLED = ROUTER | {ENABLE: "true"}
HERE, THERE = PeerName(1), PeerName(2)


def web(labels: dict[str, str]) -> ContainerInfo:
    own, state = Labels.of(labels, ()), RunState.RUNNING
    return ContainerInfo(id="c", runtime=Runtime.DOCKER, name="web", labels=own, state=state, lowest_port=81)


def endpoint_on(network: Network) -> Any:
    return SimpleNamespace(network=network, addresses=[IPv4Interface(network.range[3])], lacks_network=False)


@pytest.mark.parametrize(
    ("labels", "networks", "rules", "is_routed", "reason"),
    [
        (ENABLED, [SHOP, PROXY], "traefik:81", True, ""),
        (ENABLED, [PROXY], "172.20.0.0/24", True, ""),
        (ENABLED | {NETWORK: "absent"}, [SHOP, PROXY], "traefik", True, ""),
        (ROUTER | {ENABLE: "false"}, [PROXY], "traefik", False, ""),
        (ROUTER, [PROXY], "traefik", False, "lacks traefik.enable=true"),
        (ROUTER | {ENABLE: "yes"}, [PROXY], "traefik", False, "is not true or false"),
        (ENABLED, [SHOP], "traefik", False, "shares no tulle network with web"),
        (ENABLED, [], "traefik", False, "shares no tulle network with web"),
        (ENABLED | {NETWORK: "shop"}, [SHOP, PROXY], "traefik", False, "is not on the network shop"),
        (ENABLED, [PROXY], "traefik:80, db, outside", True, "does not allow it at port 81"),
        ({ENABLE: "true"}, [PROXY], "traefik", True, "has no router for web"),
    ],
)
def test_a_container_is_served_or_reported(
    labels: dict[str, str], networks: list[Network], rules: str, is_routed: bool, reason: str
) -> None:
    endpoints, proxies = list(map(endpoint_on, networks)), [{PROXY.id: str(TRAEFIK)}]
    backend = desired_backend(web(labels), endpoints)
    assert (backend is not None and PROXY.id in backend.addresses) == is_routed

    def resolve(_: Network, name: str) -> set[int]:
        return {int(TRAEFIK)} if name == "traefik" else set()

    reported = why_unserved(web(labels), endpoints, proxies, lambda _: parse_rules(rules), resolve)
    assert reason in str(reported) if reason else reported is None


def test_saved_backends_are_the_last_resort_until_the_names_are_known() -> None:
    names = Nameserver(HERE, "tulle.internal")
    by_host = {host: [Labelled("web", f"10.32.0.{host}", ENABLED, port=81)] for host in (HERE, THERE)}

    def servers() -> list[str]:
        service = served_configuration(by_host, names.catalog, is_learning=True)["http"]["services"]["web"]
        return [server["url"] for server in service["loadbalancer"]["servers"]]

    assert served_configuration(by_host, names.catalog) == {}
    assert servers() == ["http://10.32.0.1:81", "http://10.32.0.2:81"]
    names.add("web", "web", IPv4Address("10.32.0.1"), Instant(0, 0))
    assert servers() == ["http://10.32.0.1:81"]


@given(st.text('{}\\"`$#: \n\N{PILE OF POO}'))
def test_labels_never_become_template_actions(text: str) -> None:
    data = encode({"http": {"rule": text}})
    assert b"{{" not in data
    assert yaml.safe_load(data) == {"http": {"rule": text}}


@pytest.mark.parametrize(("state_mode", "file_mode"), [(0o700, 0o644), (0o711, 0o600), (0o750, 0o600)])
def test_local_users_cannot_read_the_file(tmp_path: Path, state_mode: int, file_mode: int) -> None:
    tmp_path.chmod(state_mode)
    Files(str(tmp_path)).write({tmp_path / "traefik": b"hash"}, {})
    assert (tmp_path / "traefik/tulle.yml").stat().st_mode & 0o777 == file_mode


def test_files_change_only_when_they_must(tmp_path: Path) -> None:
    files, directory = Files(str(tmp_path)), tmp_path / "traefik"
    offers = {THERE: Offer(backends=(Backend(Labelled("web", "", ENABLED), {PROXY.id: "172.20.0.3"}),))}
    files.write({directory: b"routes"}, offers)
    inode = (directory / "tulle.yml").stat().st_ino
    files.write({directory: b"routes"}, offers)
    assert ((directory / "tulle.yml").stat().st_ino, files.read_offers()) == (inode, offers)
    (tmp_path / "traefik.json").write_text("")
    assert files.read_offers() == {}
    (directory / "own.yml").touch()
    files.remove()
    assert sorted(tmp_path.rglob("*")) == [directory, directory / "own.yml"]


def test_labels_of_the_image_are_reported_beside_own_ones() -> None:
    inherited = {"traefik.http.routers.shop.middlewares": "auth@file"}
    container = structs.replace(web({}), labels=Labels.of(ENABLED | inherited, inherited.items()))
    reported = why_unserved(container, [endpoint_on(PROXY)], [{PROXY.id: ""}], lambda _: (), lambda *_: set())
    assert "shop.middlewares" in str(reported)


def test_a_server_leaves_and_returns_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files, directory = Files(str(tmp_path)), tmp_path / "traefik"
    files.write({directory: b"[first, second]\n"}, {})
    monkeypatch.setattr("tempfile.mkstemp", raising(OSError(errno.ENOSPC, "No space")))
    for servers in (b"[first]\n", b"[first, second]\n"):
        files.write({directory: servers}, {})
        assert (directory / "tulle.yml").read_bytes().rstrip(b" ") == servers
    with pytest.raises(OSError, match="No space"):
        files.write({directory: b"[first, second, third]\n"}, {})
    assert (directory / "tulle.yml").read_bytes() == b"[first, second]\n"
