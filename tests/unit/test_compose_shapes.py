"""What `make test-compose-files` keeps of somebody else's file, which it runs as root."""

from pathlib import Path

import pytest

from systems.compose_files.comparison import SHAPES
from systems.compose_files.document import Section, load
from systems.compose_files.refusals import refusals
from systems.compose_files.shape import OUTSIDE, halves, reduce, signature


def shape_of(directory: Path, text: str) -> Section:
    file = directory / "compose.yaml"
    file.write_text(text)
    return reduce(load(file))


def test_only_the_networking_and_the_mounts_stay_and_point_to_the_lab(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("WEB_PORT=8080 # public\n")
    text = """
    services:
      web:
        image: shop
        command: serve
        privileged: true
        volumes: [/srv:/srv]
        dns: 198.51.100.53
        extra_hosts: [nas=198.51.100.2]
        ports:
          - 22:22
          - ${WEB_PORT:-80}:${UNSET:-${UNSET_TOO:-3000}}
    """
    assert shape_of(tmp_path, text)["services"]["web"] == {
        "volumes": [
            {
                "type": "bind",
                "source": "../outside/_srv",
                "target": "/srv",
                "read_only": False,
                "bind": {"create_host_path": True},
            }
        ],
        "networks": {"default": {}},
        "dns": [OUTSIDE],
        "extra_hosts": [f"nas:{OUTSIDE}"],
        "ports": ["22:22/tcp", "8080:3000/tcp"],
        "depends_on": {},
    }


def test_other_drivers_are_not_compared(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="macvlan"):
        shape_of(tmp_path, "{services: {web: {}}, networks: {default: {driver: macvlan}}}")


def test_names_and_numbers_make_no_new_shape(tmp_path: Path) -> None:
    services = "web: {ports: [80]}", "db: {ports: [5432]}", "web: {ports: [80/udp]}"
    web, db, udp = (signature(shape_of(tmp_path, f"services: {{{service}}}")) for service in services)
    assert web == db != udp


def test_a_split_keeps_a_namespace_together_and_starts_dependencies_first(tmp_path: Path) -> None:
    shape = shape_of(
        tmp_path, "services: {vpn: {depends_on: [db]}, app: {network_mode: 'service:vpn'}, db: {}}"
    )
    assert halves(shape["services"]) == (["db"], ["vpn", "app"])


def test_mounts_stay_in_the_lab_and_on_one_host() -> None:
    document = load(SHAPES / "mounts.yaml")
    services = reduce(document)["services"]
    sources = {mount["source"] for service in services.values() for mount in service["volumes"]}
    assert sources == {
        "",
        "data",
        "./init",
        "./logs",
        "./uploads",
        "./uploads/images",
        "../outside/_srv_backups",
    }
    assert halves(services) == (["db", "backup"], ["web", "worker"])
    assert all(refusals(document).values())
