import json
from pathlib import Path

from tulle.runtimes.podman.names import PodmanNames


def store(place: Path, **names: tuple[str, str]) -> None:
    """What Podman writes: for each container, the name with which it was created and the present one."""
    file = place / "vfs-containers/containers.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    described = [
        {"id": ident, "names": [present], "metadata": json.dumps({"name": created, "image-name": "x"})}
        for ident, (created, present) in names.items()
    ]
    described += [{"id": "other", "names": ["b"], "metadata": ""}, {"id": "nameless", "names": None}]
    file.with_suffix(".new").write_text(json.dumps(described))
    file.with_suffix(".new").replace(file)


def test_only_renamed_containers_are_found(tmp_path: Path) -> None:
    names = PodmanNames(tmp_path)
    assert names.read() == {}
    place = tmp_path / "var/lib/containers/storage"
    store(place, a=("web", "web"), b=("db", "db"))
    assert names.read() == {}
    store(place, a=("web", "shop"), b=("db", "db"))
    assert names.read() == {"a": "shop"}
    store(place, a=("web", "web"), b=("db", "db"))
    assert names.read() == {"a": "web"}, "it was renamed back"
    (place / "vfs-containers/containers.json").write_text("[")
    assert names.read() == {"a": "web"}, "while the file is written"


def test_another_place(tmp_path: Path) -> None:
    (tmp_path / "etc/containers").mkdir(parents=True)
    (tmp_path / "etc/containers/storage.conf").write_text('[storage]\n  graphroot = "/srv/podman"\n')
    store(tmp_path / "srv/podman", a=("web", "shop"))
    assert PodmanNames(tmp_path).read() == {"a": "shop"}
