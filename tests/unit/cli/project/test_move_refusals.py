"""The refusals of ``project move`` that protect data, with real directories and a scripted Docker."""

import json
import os
import subprocess
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import create_autospec

import msgspec
import pytest

from tulle.api.client import Client
from tulle.cli.project import container_files, docker
from tulle.cli.project.move_host import MoveHost
from tulle.cli.project.move_steps import Move
from tulle.cli.project.remote import Side
from tulle.errors import UserError
from tulle.features.claims.subjects import mount_of
from tulle.host.containers.local_data import DataMount
from tulle.resources.containers.compose_spec import Group, Member, MountedData
from tulle.resources.containers.observations import Access
from tulle.resources.labels import PROJECT


class Shop:
    """h1 runs the service db and owns it. h2 has the same Compose file."""

    def __init__(self, root: Path) -> None:
        self.root, self.image = root, "application"
        self.owner, self.runs, self.has_profile = "h1", True, False
        self.commands: list[tuple[str, ...]] = []
        self.mounts: list[DataMount] = []
        self.data: list[MountedData] = []
        self.written: list[str] = []
        """The container's own files, and directories with a final slash."""
        self.networks: dict[str, object] = {}
        self.files: dict[str, dict[str, object]] = {"secrets": {}, "configs": {}}
        self.config: dict[str, object] = {}
        """Further fields of the container's ``Config``."""
        self.definition: dict[str, object] = {}
        """Further fields of the service in h2's Compose file."""
        self.on_stop: Callable[[], object] = lambda: None
        for host in ("h1", "h2"):
            (root / host).mkdir()

    def mount(self, name: str, target: str, *, read_only: bool = False, volume: str = "") -> Path:
        (path := self.root / "h1" / name).mkdir()
        self.mounts.append(mount := DataMount(str(path), volume, target, is_read_only=read_only))
        access = Access.READS if read_only else Access.WRITES
        found = mount_of(mount, access, "db", str(path.parent))
        self.data.append(MountedData.of(found.volume, found.source, access))
        return path

    def check(self) -> Move:
        move = Move(
            self.side("h1", [Member("id", "db", self.data)]), self.side("h2", []), "shop", "db", print
        )
        move.check(str(self.root / "h2"), "{}")
        return move

    def side(self, host: str, members: list[Member]) -> Side:
        group = Group(
            peer=host,
            host=host,
            is_ephemeral=False,
            connected=["h1", "h2"],
            members=members,
            owners={"db": self.owner},
        )
        client = create_autospec(Client, instance=True)
        client.get.return_value = msgspec.json.encode(group)
        client.post.side_effect = AssertionError("the claim has moved")
        return Side(MoveHost(client, str(self.root / host)))

    def docker(self, *words: str, **_options: object) -> subprocess.CompletedProcess[str]:
        self.commands.append(words)
        output = "GNU" if words[0] == "tar" else ""
        match words[1:3]:
            case "context", "inspect":
                output = "unix:///docker.sock"
            case "container", "inspect":
                output = json.dumps([self._container()])
            case "image", "inspect":
                output = '[{"Id": "image", "Config": {"Env": ["PGDATA=/data"], "Cmd": ["serve"]}}]'
            case "compose", "-p" if self.has_profile and words[-1] != "db":
                output = '{"name": "shop"}'
            case "compose", "-p":
                project = {"name": "shop", "services": {"db": self._service()}, "networks": self.networks}
                output = json.dumps(project | self.files)
            case "diff", _:
                paths = {each for path in map(Path, self.written) for each in (path, *path.parents[:-1])}
                output = "".join(f"A {path}\n" for path in paths)
            case "stop", _:
                self.on_stop()
        return subprocess.CompletedProcess(words, 0, output, "")

    def _container(self) -> dict[str, object]:
        labels = {PROJECT: "shop", f"{PROJECT}.working_dir": str(self.root / "h1")}
        labels[f"{PROJECT}.config_files"] = str(self.root / "h1/compose.yaml")
        return {
            "Id": "id",
            "Name": "/shop-db-1",
            "Image": "image",
            "State": {"Running": self.runs, "StartedAt": "2027-01-01"},
            "Config": {"Image": self.image, "Labels": labels, **self.config},
            "Mounts": [
                {
                    "Type": "volume" if each.volume else "bind",
                    "Name": each.volume,
                    "Source": each.path,
                    "Destination": each.target,
                    "RW": not each.is_read_only,
                }
                for each in self.mounts
            ],
        }

    def _service(self) -> dict[str, object]:
        volumes = [
            {
                "type": "bind",
                "source": str(self.root / "h2" / Path(each.path).name),
                "target": each.target,
                "read_only": each.is_read_only,
            }
            for each in self.mounts
            if not each.volume
        ]
        files = {kind: [{"source": name} for name in names] for kind, names in self.files.items()}
        basics = {"image": self.image, "volumes": volumes, "networks": dict.fromkeys(self.networks)}
        return {**basics, **files, **self.definition}


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    shop = Shop(tmp_path)
    monkeypatch.setattr(docker, "run", shop.docker)
    monkeypatch.setattr(docker, "compose_command", lambda: ("docker", "compose"))
    monkeypatch.setattr(container_files, "_has_content", lambda _, path: str(path) in shop.written)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("fcntl.flock", lambda descriptor, _operation: os.close(descriptor))
    return shop


@pytest.mark.parametrize(
    ("written", "reported"),
    [
        ("/var/lib/store/a/1 /var/lib/store/b/2 /app.db", "/app.db /var/lib/store"),
        ("/tmp/kafka-logs/0.log", "/tmp/kafka-logs/0.log"),
        ("/run/app/pid /tmp/lock /var/log/app/1 /app/__pycache__/a.pyc /data/rows /empty/", ""),
    ],
)
def test_files_outside_the_mounts_are_found_whatever_the_image(
    shop: Shop, written: str, reported: str
) -> None:
    shop.mount("data", "/data")
    shop.written = written.split()
    assert shop.check().container_files.get("shop-db-1", []) == reported.split()


def test_only_the_files_that_the_user_has_seen_stay_behind(shop: Shop) -> None:
    shop.written = ["/srv/.history"]
    shop.on_stop = lambda: shop.written.append("/store/snapshot")
    move = shop.check()
    with pytest.raises(UserError, match=r"would not move: /store/snapshot\. "):
        move.run()
    assert (move.has_moved, move.stopped) == (False, ["id"])


def test_an_external_network_must_exist_on_the_target(shop: Shop) -> None:
    shop.networks = {"proxy": {"name": "traefik", "external": True}}
    with pytest.raises(UserError, match="db needs the external network traefik"):
        shop.check()


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_the_file_of_a_secret_or_config_must_exist_on_the_target(shop: Shop, kind: str) -> None:
    file = shop.root / "h2/password.txt"
    shop.files[kind] = {"password": {"file": str(file)}, "token": {"environment": "TOKEN"}}
    with pytest.raises(UserError, match=r"^password.txt is missing on h2"):
        shop.check()
    file.touch()
    shop.check()


def test_the_source_starts_again_only_after_an_interrupted_stop_has_finished(shop: Shop) -> None:
    shop.side("h1", []).call(MoveHost.start_again, ["id"])
    assert [words[1] for words in shop.commands if words[1] in ("stop", "start")] == ["stop", "start"]


def test_the_variable_pwd_is_the_directory_in_which_compose_runs(tmp_path: Path) -> None:
    assert docker.run("printenv", "PWD", directory=str(tmp_path)).stdout == f"{tmp_path}\n"


@pytest.mark.parametrize(("runs", "option"), [(True, "-d"), (False, "--no-start")])
def test_a_finished_job_in_a_profile_does_not_run_again(shop: Shop, runs: bool, option: str) -> None:
    shop.runs, shop.has_profile = runs, True
    move = shop.check()
    move.target.call(MoveHost.start, move.inactive)
    assert [words[-2:] for words in shop.commands if "up" in words] == [(option, "db")]


def test_an_override_file_that_the_source_leaves_out_stays_out(shop: Shop) -> None:
    (shop.root / "h1/compose.yaml").touch()
    assert shop.check().leaving.location.files == []
    (shop.root / "h1/compose.override.yaml").touch()
    assert shop.check().leaving.location.files == ["compose.yaml"]


def test_a_refused_container_on_the_target_is_not_a_finished_move(shop: Shop) -> None:
    shop.owner = "h3"
    with pytest.raises(UserError, match="h1 has no container of the service db"):
        Move(shop.side("h1", []), shop.side("h2", [Member("id", "db", [])]), "shop", "db", print)


def test_a_snapshot_that_the_stop_writes_to_an_anonymous_volume_is_not_left_behind(shop: Shop) -> None:
    shop.on_stop = (shop.mount("anonymous", "/data", volume="a" * 64) / "dump.rdb").touch
    move = shop.check()
    with pytest.raises(UserError, match="db has data that is only in its container"):
        move.run()
    assert (move.has_moved, move.stopped) == (False, ["id"])  # so the command starts it again


def test_a_stale_copy_does_not_replace_data_that_another_host_owns(shop: Shop) -> None:
    shop.mount("jobs", "/jobs")
    shop.mount("uploads", "/uploads")
    shop.data[1] = msgspec.structs.replace(shop.data[1], is_foreign=True)
    with pytest.raises(UserError, match=r"db writes to .*/uploads, but another host owns that data"):
        shop.check()


def test_a_read_only_directory_with_files_must_not_be_empty_on_the_target(shop: Shop) -> None:
    original = shop.mount("media", "/media", read_only=True)
    (copy := shop.root / "h2/media").mkdir()
    shop.check()
    (original / "logo").touch()
    with pytest.raises(UserError, match="media has no files on h2"):
        shop.check()
    (copy / "logo").touch()
    shop.check()


@pytest.mark.parametrize(
    ("definition", "different"),
    [
        ({"environment": {"KEY": "a$$b", "UNSET": None}}, ""),
        ({"environment": {"KEY": "a$$b", "PGDATA": "/data"}, "command": ["serve"]}, ""),
        ({"environment": {"KEY": "default"}}, "KEY"),
        ({"environment": {"PGDATA": "/other"}}, "KEY, PGDATA"),
        ({"environment": {"KEY": "a$$b"}, "command": ["serve", "--no-password"]}, "its command"),
    ],
)
def test_a_service_must_keep_its_variables_and_command(
    shop: Shop, definition: dict[str, object], different: str
) -> None:
    shop.config = {"Env": ["KEY=a$b", "PGDATA=/data", "HTTP_PROXY=http://proxy"], "Cmd": ["serve"]}
    shop.definition = definition
    with (
        pytest.raises(UserError, match=rf"other settings on h2: {different}\. ")
        if different
        else nullcontext()
    ):
        shop.check()
