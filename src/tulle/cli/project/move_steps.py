"""The order of the steps of ``project move``, which keeps the data safe from a kill at any point.

1. Check both hosts, stop the services, and take a *stamp* of the source's data, which any later use changes.
2. Copy into new directories on the target, verify them, and rename them into place.
3. Store both hosts' stamps in a *journal* on the source. Move the claim if the source's stamp is unchanged.
4. Once the source knows of the claim, and so refuses starts, compare its stamp again. If a container has used
   the data meanwhile, give the claim back and begin again. Otherwise mark the journal as *settled*.
5. Start the services on the target, and remove the source's containers and the journal. If the target cannot
   start any of them, give the claim back, so that the source can run them again.

The claim alone says which copy is the real one. While the source has it, a repeated command begins at step 1.
When the target has it, the command continues at step 4. Without a journal, the target's claim is not from a
move, and the command refuses.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from tulle.cli.project import move_checks
from tulle.cli.project.move_checks import megabytes
from tulle.cli.project.move_host import MoveHost
from tulle.cli.project.move_values import Item, Journal
from tulle.cli.project.remote import Side
from tulle.control_characters import shell_word
from tulle.errors import UserError
from tulle.text import some_of

MAX_COPIES = 3
"""The limit for the attempts to copy data that is used again during each attempt."""
GOSSIP_TIMEOUT = 60.0
"""Seconds to wait until one host knows of the other's claim."""
PROGRESS_INTERVAL = 2.0


class Undecided(UserError):
    """Only a user can say which host has the right data."""


def container_files_refusal(files: dict[str, list[str]]) -> UserError:
    name, paths = min(files.items())
    return UserError(
        f"{name} has files that are only in its container, and would not move: {some_of(paths)}. If they are"
        " data, copy them into a named volume first; otherwise, add --leave-container-files"
    )


class Move:
    """One move of a service and its *group*: the services that share its data or namespaces.

    The constructor and ``check`` only examine the hosts; ``run`` moves. ``check`` sets ``leaving``, the
    source's services and *items* (volumes and directories to copy), and ``inactive``, the services that get a
    container on the target but do not start.

    ``side.call(MoveHost.stop)`` runs that method on one of the two hosts. Each ``MoveHost`` remembers the
    group and the items, so later calls do not pass them.

    ``show`` prints a line about the progress. ``leaves_files``: the services may move even if that leaves
    files behind that are only in their containers.
    """

    def __init__(
        self,
        source: Side,
        target: Side,
        project: str,
        service: str,
        show: Callable[[str], None],
        leaves_files: bool = False,
    ) -> None:
        self.source, self.target, self._show, self._leaves_files = source, target, show, leaves_files
        # The group as the source (``ours``) and the target (``theirs``) see it: ``members`` are that host's
        # containers, and ``owners`` has the peer ID of the owner of each service with data.
        ours = source.call(MoveHost.enter, project, service)
        source.name = ours.host
        theirs = target.call(MoveHost.enter, project, service)
        target.name = theirs.host
        self._peers = {source: ours.peer, target: theirs.peer}
        if theirs.peer not in ours.connected or ours.peer not in theirs.connected:
            raise UserError(f"{source.name} and {target.name} are not connected; `tulle status` says why")
        if theirs.is_ephemeral:
            raise UserError(
                f"{target.name} is an ephemeral host, and cannot own data; choose a permanent host"
            )
        self.services = sorted({member.service for member in ours.members})
        self._claimed = [name for name in self.services if name in ours.owners]  # the services with data
        if ours.members:  # the source still has containers to move
            is_done = False
        elif service in ours.owners:
            is_done = ours.owners[service] == theirs.peer and bool(theirs.members)
        else:  # without data, no claim shows where the service belongs
            is_done = bool(target.call(MoveHost.running))
        self.is_done = is_done
        """Whether an earlier command has finished the move."""
        if not ours.members and not self.is_done:
            raise UserError(
                f"{source.name} has no container of the service {service} of {project}; `tulle project ls`"
                " lists the hosts, and `tulle project up` creates the container"
            )
        if any(ours.owners.get(name) != theirs.owners.get(name) for name in self.services):
            raise UserError(
                f"{source.name} and {target.name} do not agree yet on who owns the data; try again"
            )
        self._owners = {ours.owners[name] for name in self._claimed}
        if self._owners - {ours.peer, theirs.peer} or len(self._owners) > 1:
            raise UserError(
                f"{source.name} does not own all data of {', '.join(self.services)}; `tulle project ls` lists"
                " the owners"
            )
        self._claim_command = f"tulle project claim {project} {' '.join(map(shell_word, self._claimed))}"
        self.has_moved = self._owners == {theirs.peer}
        """Whether the target has the claim. It is set before the request to claim, which may take effect even
        if it seems to fail."""
        if not self.has_moved:
            move_checks.check_ownership(ours.members)
        self.container_files: dict[str, list[str]] = {}
        """The files that ``check`` has found in each container. ``run`` leaves them, but refuses others."""
        self.set_aside: list[str] = []
        """A line for the user about each old copy on the target that was renamed."""
        self.stopped: list[str] = []
        """The containers that this command has stopped."""

    def check(self, directory: str, copy_image: str, allows_other_settings: bool = False) -> str:
        """Raise UserError if the move would fail or lose data. Returns Compose's warnings on the target.

        ``directory``: the project's path on the target, or "". ``copy_image``: the command to recommend for
        a missing image, with braces for the image's name. ``allows_other_settings``: the services may get
        other variables or commands on the target.
        """
        self.leaving = leaving = self.source.call(MoveHost.survey_source)
        if leaving.items and not self._claimed:
            raise UserError(
                f"no host owns the data of {self.services[0]}; start it on {self.source.name} with a tulle"
                " network first"
            )
        arriving = self.target.call(MoveHost.survey_target, leaving, directory)
        # A job in a Compose profile, such as a restore, must not run again over the copy.
        self.inactive = [
            name
            for name, service in leaving.services.items()
            if not (service.is_active or arriving.services[name].is_active)
        ]
        if not self.has_moved:
            move_checks.compare(leaving, arriving, self.target.name, copy_image)
            if not allows_other_settings:
                move_checks.compare_settings(leaving, arriving, self.target.name)
            self.target.call(MoveHost.check_destinations, leaving)
            needed = move_checks.uncopied_paths(leaving, arriving.services, read_only=True)
            if missing := self.target.call(MoveHost.missing, needed):
                raise UserError(
                    f"{missing[0]} is missing on {self.target.name}; it is only read, so copy it there first"
                )
            for path, on_source, on_target in self._contents(needed):
                if on_source and not on_target:  # Docker creates an empty directory for a missing path
                    raise UserError(
                        f"{path} has no files on {self.target.name}; it is only read, so copy it there first"
                    )
            self._compare_files()
            self.container_files = self._new_container_files()
        return arriving.warnings

    def _contents(self, paths: list[str]) -> Iterator[tuple[str, str, str]]:
        """Each path with what the source and the target have there: a file's checksum, "files" for a
        directory with files, and "" for anything else."""
        on_source, on_target = (side.call(MoveHost.contents, paths) for side in (self.source, self.target))
        return zip(paths, on_source, on_target, strict=True)

    def _new_container_files(self) -> dict[str, list[str]]:
        """The files that are only in the source's containers, except the known ``container_files``."""
        return {} if self._leaves_files else self.source.call(MoveHost.container_files, self.container_files)

    def _compare_files(self) -> None:
        """Refuse if a writable mount that is not copied differs on the target. A single file, or a system
        directory such as /etc/letsencrypt, is not claimed, but may still be data."""
        paths = move_checks.uncopied_paths(self.leaving, self.leaving.services, read_only=False)
        for path, on_source, on_target in self._contents(paths):
            if on_source and on_source != on_target:
                raise UserError(
                    f"{path} is mounted writable, is not the same on {self.target.name}, and cannot be moved;"
                    " stop its service and copy it first, or mount it with :ro"
                )

    def run(self) -> None:
        copies = 0
        while not (self.has_moved and self._is_settled()):
            copies += 1
            if copies > MAX_COPIES:
                users = ", ".join(self.source.call(MoveHost.users)) or "a process"
                raise UserError(f"{users} keeps using the data on {self.source.name}; stop that first")
            if copies > 1:
                self._show(f"the data on {self.source.name} was used meanwhile, so it is copied again")
            if (journal := self._copy()) is not None:
                self._hand_over(journal)
        for name in self.inactive:
            self._show(f"{name} is in a profile and was not running; `tulle project up {name}` starts it")
        if active := [name for name in self.services if name not in self.inactive]:
            self._show(f"starting {', '.join(active)} on {self.target.name}")
        try:
            self.target.call(MoveHost.start, self.inactive)
        except UserError:
            with suppress(UserError):  # the start's error is reported, and a repeated command continues
                if self.stopped and self._is_unused_since_copy():
                    self._give_back()
            raise
        self.source.call(MoveHost.stop)  # in case a container runs again, which `docker rm` would refuse
        self.source.call(MoveHost.remove_containers)
        self.source.call(MoveHost.write_journal, None)  # deletes it

    def _copy(self) -> Journal | None:
        """Steps 1 and 2. None if the source's data was used meanwhile."""
        source, target = self.source, self.target
        target.call(MoveHost.prepare)
        self._show(f"stopping {', '.join(self.services)} on {source.name}")
        self.stopped = sorted({*self.stopped, *source.call(MoveHost.running)})
        source.call(MoveHost.stop)
        stamp = source.call(MoveHost.stamp)
        if not stamp:  # the data is still in use
            return None
        source.call(MoveHost.check_stopped)
        if files := self._new_container_files():
            raise container_files_refusal(files)
        self._compare_files()
        for index, item in enumerate(self.leaving.items):
            target.receive(index, self._with_progress(item, source.send(index)))
        self._show("verifying the copy")
        with ThreadPoolExecutor(1) as pool:
            copied = pool.submit(target.call, MoveHost.staged_digests)
            is_equal = source.call(MoveHost.digests) == copied.result()
        if not is_equal:
            if source.call(MoveHost.stamp) != stamp:
                return None
            raise UserError(
                f"the copy on {target.name} differs from the original; check that its file system keeps"
                " owners and extended attributes, and that its disk works"
            )
        for line in target.call(MoveHost.install):
            self.set_aside.append(line)
            self._show(f"on {target.name}, {line}")
        return Journal(stamp, target.call(MoveHost.stamp))

    def _with_progress(self, item: Item, archive: Iterable[bytes]) -> Iterator[bytes]:
        self._show(f"copying {item.shown} ({megabytes(item.size)})")
        sent, shown_at = 0, time.monotonic()
        for block in archive:
            yield block
            sent += len(block)
            if (now := time.monotonic()) >= shown_at + PROGRESS_INTERVAL:
                self._show(f"  {megabytes(sent)} of {megabytes(max(sent, item.size))}")
                shown_at = now

    def _hand_over(self, journal: Journal) -> None:
        """Step 3: store the journal, and move the claim unless the source's data was used."""
        self.source.call(MoveHost.write_journal, journal)
        if self.source.call(MoveHost.stamp) == journal.source:
            self.has_moved = True
            if self._claimed:
                self._show(f"moving the claim to {self.target.name}")
            self._claim(owner=self.target, other=self.source)

    def _is_settled(self) -> bool:
        """Step 4: confirm that the target has the latest data, and mark the journal as settled.

        If the source's data was used since the copy, this gives the claim back instead, and returns False.
        """
        source, target = self.source, self.target
        if (journal := source.call(MoveHost.journal)) is None:
            raise Undecided(
                f"{target.name} owns the data already, but not by a move. To keep its data, run `tulle"
                f" project up` there; to move {source.name}'s, run `{self._claim_command}` on {source.name}"
                " first"
            )
        if journal.is_settled:
            return True
        if source.call(MoveHost.stamp) != journal.source:
            if target.call(MoveHost.stamp) != journal.target:
                raise Undecided(
                    f"the data was used on both {source.name} and {target.name} since it was copied. To keep"
                    f" {target.name}'s, run `tulle project up` there; to keep {source.name}'s, run"
                    f" `{self._claim_command}` there"
                )
            self._give_back()
            return False
        source.call(MoveHost.write_journal, Journal(journal.source, journal.target, is_settled=True))
        return True

    def _is_unused_since_copy(self) -> bool:
        """Whether the target runs none of the services, and both hosts still have the same data."""
        journal = self.source.call(MoveHost.journal)
        if journal is None or self.target.call(MoveHost.running):
            return False
        stamps = self.source.call(MoveHost.stamp), self.target.call(MoveHost.stamp)
        return stamps == (journal.source, journal.target)

    def _give_back(self) -> None:
        """Return the claim to the source. The target must not have used its copy."""
        self._claim(owner=self.source, other=self.target)
        self.has_moved = False
        self.source.call(MoveHost.write_journal, None)  # deletes it

    def _claim(self, owner: Side, other: Side) -> None:
        """Give the data to one host, and wait until the other host knows that."""
        if not self._claimed:
            return

        def other_knows() -> bool:
            owners = other.call(MoveHost.group).owners
            return all(owners.get(service) == self._peers[owner] for service in self._claimed)

        owner.call(MoveHost.claim, self._claimed)
        deadline = time.monotonic() + GOSSIP_TIMEOUT
        while not other_knows():
            if time.monotonic() > deadline:
                raise UserError(
                    f"{other.name} has not heard that {owner.name} owns the data; see `tulle status`"
                )
            time.sleep(0.05)
