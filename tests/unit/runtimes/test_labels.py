"""Labels count only if whoever starts a container has set them."""

import json
import sqlite3
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import pytest

from tulle.errors import UserError
from tulle.resources.ingress import LABEL
from tulle.runtimes.labels import Labels
from tulle.runtimes.podman.labels import read_labels

BUILT = {"com.docker.compose.service": "web", "com.docker.compose.project": "shop"}


def stored(root: Path, labels: dict[str, str], image: str) -> Labels:
    """What is read of a container of Podman with these labels, and this configuration of its image."""
    storage = root / "var/lib/containers/storage"
    file = storage / "vfs-images/12" / f"={b64encode(b'sha256:12').decode()}"
    file.parent.mkdir(parents=True)
    file.write_text(image)
    with closing(sqlite3.connect(storage / "db.sql")) as database, database:
        database.execute("CREATE TABLE ContainerConfig (ID, JSON)")
        container = json.dumps({"labels": labels, "rootfsImageID": "12"})
        database.execute("INSERT INTO ContainerConfig VALUES ('c', ?)", [container])
    return read_labels("c", LABEL, root)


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
    assert stored(tmp_path, {LABEL: "443"}, image).published_names("web") == []


def test_another_value_than_in_the_image_counts(tmp_path: Path) -> None:
    labels = stored(tmp_path, {LABEL: "80"}, '{"config": {"Labels": {"tulle.publish": "443"}}}')
    assert labels.published_names("web") == ["_80-80._tcp.web"]


@pytest.mark.parametrize("image", ["{", "[" * 100_000], ids=["cut off", "too deep"])
def test_an_image_that_cannot_be_read(tmp_path: Path, image: str) -> None:
    with pytest.raises(UserError, match="cannot be read"):
        stored(tmp_path, {LABEL: "443"}, image)


def test_an_image_does_not_choose_the_service_whose_clients_it_gets() -> None:
    by_hand = Labels.of(BUILT | {LABEL: "443"}, BUILT.items(), LABEL)
    assert (by_hand.published_names("test"), by_hand.project) == (["_443-443._tcp.test"], "")
    by_compose = Labels.of(BUILT | {LABEL: "443", "com.docker.compose.oneoff": "False"}, BUILT.items(), LABEL)
    assert (by_compose.published_names("shop-web-1"), by_compose.project) == (["_443-443._tcp.web"], "shop")
