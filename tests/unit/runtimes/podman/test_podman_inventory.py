"""Only a container's own labels apply; labels inherited from the image are ignored."""

import json
import sqlite3
from base64 import b64encode
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from testlib.problem_codes import provoked
from tulle.problems import Code
from tulle.resources.labels import Labels
from tulle.resources.port_forms import LABEL
from tulle.runtimes.podman import storage
from tulle.runtimes.podman.database import Database
from tulle.runtimes.podman.inventory import PodmanInventory, read_labels

BUILT = {"com.docker.compose.service": "web", "com.docker.compose.project": "shop"}


def stored(root: Path, labels: dict[str, str], image: str) -> Labels:
    """What is read of a container of Podman with these labels, and this configuration of its image."""
    directory = root / "var/lib/containers/storage"
    file = directory / "vfs-images/12" / f"={b64encode(b'sha256:12').decode()}"
    file.parent.mkdir(parents=True)
    file.write_text(image)
    with closing(sqlite3.connect(directory / "db.sql")) as database, database:
        database.execute("CREATE TABLE ContainerConfig (ID, JSON)")
        container = json.dumps({"labels": labels, "rootfsImageID": "12"})
        database.execute("INSERT INTO ContainerConfig VALUES ('c', ?)", [container])
    podman = Database(storage.configured(root))
    config = podman.config("c")
    assert config is not None
    return read_labels(podman, config)


@pytest.mark.parametrize(
    "image",
    [
        '{"config": {"Labels": {"tulle.publish": "443"}}}',
        '{"config": {"labels": {"tulle.publish": "443"}}}',
        '{"Config": {"Labels": {"tulle.publish": "443"}}}',
        '{"config": {"Labels": {"tulle.publish": "443"}, "Labels": {}}}',
    ],
)
def test_a_label_of_the_image_in_any_form_that_podman_reads(tmp_path: Path, image: str) -> None:
    assert stored(tmp_path, {LABEL: "443"}, image) == Labels(inherited={LABEL: "443"})


def test_a_value_that_differs_from_the_images_applies(tmp_path: Path) -> None:
    labels = stored(tmp_path, {LABEL: "80"}, '{"config": {"Labels": {"tulle.publish": "443"}}}')
    assert labels == Labels(own={LABEL: "80"})


@pytest.mark.parametrize("image", ["{", "[" * 100_000], ids=["cut off", "too deep"])
def test_an_image_that_cannot_be_read(tmp_path: Path, image: str) -> None:
    labels = stored(tmp_path, {LABEL: "443"}, image)
    assert (labels.own, labels.undecided) == ({}, {LABEL: "443"})
    assert "cannot be read" in labels.error


def test_an_image_does_not_choose_the_service_whose_clients_it_gets() -> None:
    by_hand = Labels.of(BUILT | {LABEL: "443"}, BUILT.items())
    assert (by_hand.service, by_hand.project) == ("", "")
    by_compose = Labels.of(BUILT | {LABEL: "443", "com.docker.compose.oneoff": "False"}, BUILT.items())
    assert (by_compose.service, by_compose.project, by_compose.one_off) == ("web", "shop", False)


def test_the_storage_follows_files_variables_and_flags(tmp_path: Path) -> None:
    def write(path: str, text: str) -> None:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    write("usr/share/containers/storage.conf", '[storage]\ngraphroot = "/packaged"')
    assert storage.configured(tmp_path).graph_root == tmp_path / "packaged"
    write("etc/containers/storage.conf", '[storage]\nrunroot="/r"\noptions.additionalimagestores=["/more"]')
    write("etc/containers/containers.conf.d/db.conf", '[engine]\nstatic_dir = "/static"')
    found = storage.configured(tmp_path)
    assert found.images == (tmp_path / "var/lib/containers/storage", tmp_path / "more")
    assert {tmp_path / "static", tmp_path / "r"} <= set(found.databases)
    write("own.conf", '[storage]\ngraphroot = "/own"')
    variables = {"CONTAINERS_STORAGE_CONF": "/own.conf"}
    assert storage.configured(tmp_path, [], variables).graph_root == tmp_path / "own"
    for flags in (["--root", "/flag"], ["--root=/flag"]):
        assert storage.configured(tmp_path, flags, variables).graph_root == tmp_path / "flag"


async def test_a_database_that_stays_unreadable_is_a_problem(tmp_path: Path) -> None:
    stored(tmp_path, {}, "{}")
    inventory = PodmanInventory(MagicMock(), tmp_path)
    inventory._databases["c"] = Database(storage.configured(tmp_path))
    (tmp_path / "var/lib/containers/storage/db.sql").write_text("damaged" * 100)
    for _ in range(2):
        assert inventory.problems() == []
        with pytest.raises(sqlite3.DatabaseError):
            await inventory._poll()
    assert "podman ps --all" in provoked(Code.PODMAN_UNREADABLE, inventory.problems())


def test_drop_in_files_change_the_storage(tmp_path: Path) -> None:
    for file, graph_root, expected in (
        ("etc/containers/storage.conf", "main", "main"),
        ("usr/share/containers/storage.conf.d/50.conf", "vendor", "vendor"),
        ("etc/containers/storage.conf.d/10.conf", "earlier", "vendor"),
        ("etc/containers/storage.rootless.conf.d/90.conf", "rootless", "vendor"),
        ("etc/containers/storage.rootful.conf.d/50.conf", "rootful", "rootful"),
    ):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(f'[storage]\ngraphroot = "/{graph_root}"')
        assert storage.configured(tmp_path).graph_root == tmp_path / expected
