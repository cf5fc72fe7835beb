"""What ``project move`` does on one of its two hosts. It runs as root, locally or over SSH."""

import fcntl
import glob
import os
import secrets
import shlex
import shutil
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from tulle.api.client import Client
from tulle.cli.project import container_files, docker, file_tree, move_checks
from tulle.cli.project.move_values import Item, Journal, Location, Source, Target
from tulle.errors import UserError
from tulle.host.containers.local_data import has_files
from tulle.host.system.paths import path_exists
from tulle.resources.containers.compose_spec import Group

_INCOMING = ".tulle-incoming-"
"""In the name of a copy until it is verified. Such a directory is all that a move ever deletes."""


class MoveHost:
    """The steps of a move on the source or on the target. ``move_steps.Move`` calls them in their order.

    Call ``enter`` first, and then ``survey_source`` or ``survey_target``, which find the *items*: the volumes
    and directories to copy. After the checks, a move without interruptions calls mainly these methods, from
    top to bottom. The repeated stamps show whether the source's data was used meanwhile.

        source                              target
                                            prepare
        stop, stamp, check_stopped
        send, digests                       receive, staged_digests
                                            install, stamp
        write_journal, stamp
                                            claim
        stamp, write_journal
                                            start
        remove_containers

    All methods raise UserError or OSError.
    """

    def __init__(self, client: Client, state_dir: str) -> None:
        self._client, self._moves = client, Path(state_dir, "moves")
        self._project = self._service = ""
        self._location = Location(project="", directory="")
        self._items: list[Item] = []
        self._services: list[str] = []  # all that move together, including ``_service``
        self._paths: list[str] = []
        """Where this host has each item."""
        self._staged: list[str] = []
        """On the target: the temporary directory into which each item is copied."""
        self._images: list[str] = []
        """On the source: the images that keep the files of the removed containers."""

    def enter(self, project: str, service: str) -> Group:
        """Check this host's tools, exclude other moves of the project until this process exits, and return
        the ``group``."""
        if os.geteuid():
            raise UserError("only root can read and write volumes; run this command as root")
        docker.require_local_engine()
        if "GNU" not in docker.run("tar", "--version").stdout:
            raise UserError("only GNU tar keeps all attributes of files; install it")
        self._project, self._service = project, service
        group = self.group()
        self._moves.mkdir(mode=0o700, exist_ok=True)
        try:
            lock = os.open(self._moves / f"{project}.lock", os.O_CREAT, 0o600)  # stays open until the exit
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UserError(f"another move of {project} is in progress; wait until it has finished") from None
        return group

    def group(self) -> Group:
        """Ask the daemon for this host's containers that move with the service, and who owns their data."""
        response = self._client.get("services", "group", project=self._project, service=self._service)
        return msgspec.json.decode(response, type=Group)

    # -- before the move -------------------------------------------------------------------------------------

    def survey_source(self) -> Source:
        source = move_checks.survey_source(self._project, self.group().members)
        self._use(source.location, source)
        return source

    def survey_target(self, source: Source, directory: str) -> Target:
        """``directory``: where the project is; "" to take it from its containers here, or from the source."""
        target = move_checks.survey_target(source, directory)
        self._use(target.location, source)
        return target

    def _use(self, location: Location, source: Source) -> None:
        """Remember what moves from the ``source``, and where this host has it: in ``location``."""
        self._location, self._items, self._services = location, source.items, list(source.services)
        self._paths = move_checks.paths_of(source.items, location)

    def check_destinations(self, source: Source) -> None:
        self.discard()  # an earlier, incomplete copy may take the space that is needed
        move_checks.check_destinations(source, self._location, self._paths)

    def contents(self, paths: list[str]) -> list[str]:
        """For each path, a text to compare between the hosts: a file's checksum, "files" for a directory with
        files, and "" for anything else. The paths may be relative to the project."""
        return [_content(os.path.join(self._location.directory, path)) for path in paths]

    def missing(self, paths: list[str]) -> list[str]:
        return [path for path in paths if not os.path.exists(os.path.join(self._location.directory, path))]

    # -- containers ------------------------------------------------------------------------------------------

    def _containers(self) -> list[docker.Container]:
        return docker.inspect("container", [each.id for each in self.group().members], docker.Container)

    def container_files(self, accepted: dict[str, list[str]]) -> dict[str, list[str]]:
        """By container name, the paths outside its mounts that may have data, except the accepted ones."""
        found = {
            each.shown: container_files.possible_data(each, accepted.get(each.shown, ()))
            for each in self._containers()
        }
        return {name: paths for name, paths in found.items() if paths}

    def running(self) -> list[str]:
        """The IDs of the moving services' running containers, the most recently started one first."""
        found = sorted(self._containers(), key=lambda each: each.state.started_at, reverse=True)
        return [each.id for each in found if each.state.running]

    def stop(self) -> None:
        """Stop the containers in the reverse order of their starts, so that dependents stop first.

        This does not use Compose, because 2.26's ``stop`` fails if a dependency has moved away before.
        """
        for container in self.running():
            docker.run("docker", "stop", container)

    def check_stopped(self) -> None:
        """Check the anonymous volumes again, because Redis may write its first snapshot only when it
        stops."""
        move_checks.check_anonymous_volumes(self.group().members)

    def start_again(self, containers: list[str]) -> None:
        """Undo ``stop``. Docker continues an interrupted stop, and ignores a start meanwhile, so this first
        finishes the stop."""
        found = docker.inspect("container", containers, docker.Container)
        found.sort(key=lambda each: each.state.started_at)
        for container in reversed(found):
            docker.run("docker", "stop", container.id)
        for container in found:
            docker.run("docker", "start", container.id)

    def start(self, inactive: list[str]) -> None:
        """Start the services on the target. The ``inactive`` services get a container, but do not start."""
        up = *move_checks.compose_words(self._location), "up", "--no-deps", "--no-build", "--pull", "never"
        active = [name for name in self._services if name not in inactive]
        for option, services in (("-d", active), ("--no-start", inactive)):
            if services:
                docker.run(*up, option, *services, directory=self._location.directory)

    def remove_containers(self) -> None:
        """Remove the source's containers, which a restart policy could start with the outdated copy. Their
        volumes stay, and their other files are saved in images."""
        if containers := self._containers():
            self._images = list(filter(None, map(container_files.preserve, containers)))
            docker.run("docker", "rm", *(container.id for container in containers))

    def stamp(self) -> str:
        """A text that changes whenever a container starts with the data, or any process writes to it. It is
        empty while the data is in use."""
        users = move_checks.users_of(self._paths)
        if any(container.state.running for container in users):
            return ""
        try:
            files = file_tree.stamp(self._paths)
        except FileNotFoundError:  # a file was deleted during the scan
            return ""
        last_start = max((each.state.started_at for each in users if each.state.has_run), default="")
        return f"{files} {last_start}"

    def users(self) -> list[str]:
        """The names of the running containers that mount the data."""
        return [each.shown for each in move_checks.users_of(self._paths) if each.state.running]

    # -- the copy --------------------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Create the missing volumes as Compose would, and a directory for each item's copy."""
        self.discard()
        for item, path in zip(self._items, self._paths, strict=True):
            if item.volume and not os.path.isdir(os.path.dirname(path)):
                labels = (f"--label={key}={value}" for key, value in item.labels.items())
                docker.run("docker", "volume", "create", *labels, "--", item.volume)
            # A new name, because the tar of a killed move may still be writing.
            self._staged.append(f"{path}{_INCOMING}{secrets.token_hex(4)}")
            os.makedirs(self._staged[-1], mode=0o700)

    def discard(self) -> None:
        """Delete the incomplete copies of this move and of earlier ones."""
        self._staged = []
        for path in self._paths:
            for incomplete in glob.glob(f"{glob.escape(path)}{_INCOMING}{'[0-9a-f]' * 8}"):
                shutil.rmtree(incomplete)

    def discard_own(self) -> None:
        """Clean up after a failure. A host that has not prepared a copy may not even have the lock."""
        if self._staged:
            self.discard()

    def send(self, index: int) -> Iterator[bytes]:
        return file_tree.pack(self._paths[index])

    def receive(self, index: int, archive: Iterable[bytes]) -> None:
        file_tree.unpack(self._staged[index], archive)

    def digests(self) -> list[str]:
        """The digest of each item on the source. Empty if a file is deleted during the scan."""
        try:
            return list(map(file_tree.digest, self._paths))
        except FileNotFoundError:
            return []

    def staged_digests(self) -> list[str]:
        """The digest of each copy on the target. It also waits until the copies are on the disk."""
        with ThreadPoolExecutor() as pool:
            synced = pool.map(file_tree.sync, self._staged)
            digests = list(map(file_tree.digest, self._staged))
            list(synced)  # raises the error of a failed sync
        return digests

    def install(self) -> list[str]:
        """Put the verified copies in place. Returns a line for each old copy that was set aside."""
        if users := self.users():
            raise UserError(f"{users[0]} uses the data that would be replaced; stop that container")
        self.write_journal(None)  # a killed move away from this host may have left one
        lines = []
        for item, path, staged in zip(self._items, self._paths, self._staged, strict=True):
            if os.path.isdir(path) and os.listdir(path):
                lines.append(_set_aside(item, path))
            os.rename(staged, path)  # fails unless the path is missing or an empty directory
            file_tree.sync(path)
        return lines

    # -- the claim -------------------------------------------------------------------------------------------

    def claim(self, services: list[str]) -> None:
        self._client.post("claims", body={"project": self._project, "services": services})

    def journal(self) -> Journal | None:
        file = self._journal_file()
        return msgspec.json.decode(file.read_bytes(), type=Journal) if path_exists(file) else None

    def write_journal(self, journal: Journal | None) -> None:
        """Durably store the journal, from which an interrupted move continues. None deletes it."""
        file = self._journal_file()
        if journal is None:
            file.unlink(missing_ok=True)
        else:
            with (new := file.with_suffix(".new")).open("wb") as output:
                output.write(msgspec.json.encode(journal))
                output.flush()
                os.fsync(output.fileno())
            new.rename(file)
        descriptor = os.open(self._moves, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)

    def _journal_file(self) -> Path:
        # Named after the group's first service, so the name does not depend on which one the user specified.
        return self._moves / f"{self._project}.{min(self._services)}.json"

    def deletions(self) -> list[str]:
        """The commands that delete this host's copy."""
        items = [_deletion(item.volume, path) for item, path in zip(self._items, self._paths, strict=True)]
        return items + [f"docker image rm {image}" for image in self._images]


def _content(path: str) -> str:
    if os.path.isfile(path):
        return str(file_tree.checksum(path))
    return "files" if os.path.isdir(path) and has_files(path) else ""


def _set_aside(item: Item, path: str) -> str:
    """Rename the target's old files, and return a line that says how to delete them.

    A volume's old files move into a new volume. In a directory beside its ``_data``, Docker would delete them
    together with the volume.
    """
    suffix = f".old-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}"
    volume = item.volume + suffix if item.volume else ""
    aside = path + suffix
    if volume:
        docker.run("docker", "volume", "create", "--", volume)
        aside = docker.inspect("volume", [volume], docker.DockerVolume)[0].mountpoint
    os.rename(path, aside)
    return f"the old files in {item.shown} were set aside; `{_deletion(volume, aside)}` deletes them"


def _deletion(volume: str, path: str) -> str:
    return shlex.join(("docker", "volume", "rm", volume) if volume else ("rm", "-r", path))
