"""The command ``project move``, and the helper that it starts on the other host.

``Move`` has the steps, and this module talks to the user. A ``Side`` calls the methods of a ``MoveHost``,
either in this process or in the helper, over SSH.

The command continues an interrupted move. ``Move.has_moved`` means that the target owns the data, or may own
it. ``Move.is_done`` means that an earlier command has finished the whole move.
"""

import os
import re
import shlex
import sys
from contextlib import nullcontext

import click

from tulle.cli.interruptions import interruptible
from tulle.cli.project.move_checks import megabytes
from tulle.cli.project.move_host import MoveHost
from tulle.cli.project.move_steps import Move, Undecided, container_files_refusal
from tulle.cli.project.remote import Connection, Side, serve
from tulle.cli.session import Session, inform, json_option, note, pass_session, say_result, text_output
from tulle.errors import UserError

_PROJECT_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")


@click.command()
@click.argument("project")
@click.argument("service")
@click.argument("ssh_target")
@click.option("--from", "pull", is_flag=True, help="Move the service from SSH_TARGET to this host instead.")
@click.option(
    "--directory",
    metavar="PATH",
    default="",
    help="The project's directory on the target.  [default: that of its containers there, or of the source]",
)
@click.option(
    "--leave-container-files",
    is_flag=True,
    help="Move even if the containers have files outside their volumes. An image on the source keeps them.",
)
@click.option(
    "--allow-other-settings",
    is_flag=True,
    help="Move even if the target's files give a service other variables or another command.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@json_option()
@pass_session
def move(
    session: Session,
    project: str,
    service: str,
    ssh_target: str,
    pull: bool,
    directory: str,
    leave_container_files: bool,
    allow_other_settings: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Move a SERVICE of a Compose PROJECT to another host, with its data and the services that share it.

    SSH_TARGET is what you give to `ssh`: root, or a user who may use `sudo`. The target needs the project's
    files and the same images. The services are down while their data is copied and verified.

    No data is deleted: the source's copy stays as outdated, and an old copy on the target is set aside. If
    the command is interrupted, run it again.
    """
    if not _PROJECT_NAME.fullmatch(project):
        raise click.UsageError(
            f"{project[:80]!r} is not the name of a Compose project; see `tulle project ls`"
        )
    if directory and not os.path.isabs(directory):
        raise click.UsageError("--directory needs an absolute path")
    local = MoveHost(session.client, session.state_dir)
    here, ssh = Side(local), shlex.join(("ssh", ssh_target))
    # The command that an error recommends if the target lacks an image; "{}" stands for the image's name.
    copy_image = f"{ssh} docker save {{}} | docker load" if pull else f"docker save {{}} | {ssh} docker load"
    with Connection.to(ssh_target) as connection, connection.helper() as there, text_output(as_json):
        from_side, to_side = (there, here) if pull else (here, there)
        steps = Move(from_side, to_side, project, service, show=inform, leaves_files=leave_container_files)
        source, target = steps.source.name, steps.target.name
        if steps.is_done:
            inform(f"{service} of {project} is on {target} already")
        else:
            if warnings := steps.check(directory, copy_image, allow_other_settings):
                note(f"Compose on {target}: {warnings}")
            if not steps.has_moved:
                _confirm(steps, yes)
            with interruptible():  # around the recovery too: a closed terminal can send SIGHUP twice
                try:
                    steps.run()
                except Undecided:  # only the user can say which host has the right data, so start nothing
                    raise
                except (UserError, KeyboardInterrupt) as error:
                    state = _recover(steps, local, to_source=connection if pull else None)
                    raise UserError(f"{str(error) or 'interrupted'}. {state}") from None
            inform(f"moved {', '.join(steps.services)} of {project} to {target}")
            for command in steps.source.call(MoveHost.deletions):
                inform(f"{source} keeps an outdated copy, which `{command}` there deletes")
    if as_json:
        fields = {
            "services": steps.services,
            "source": source,
            "target": target,
            "set_aside": steps.set_aside,
        }
        say_result(not steps.is_done, fields)


def _confirm(steps: Move, yes: bool) -> None:
    """Show what will happen, and raise UserError unless the user agrees.

    ``yes`` does not cover leaving behind the files that are only in containers (``container_files``).
    """
    inform(f"{steps.source.name} will stop {', '.join(steps.leaving.containers)}")
    for item in steps.leaving.items:
        inform(f"{steps.target.name} will get {item.shown} ({megabytes(item.size)})")
    for port in steps.leaving.ports:
        inform(f"port {port} will close on {steps.source.name}, because `ports:` follows its service")
    can_ask = not yes and sys.stdin is not None and sys.stdin.isatty()
    if steps.container_files and not (can_ask and _may_leave(steps)):
        raise container_files_refusal(steps.container_files)
    if yes:
        return
    if not can_ask:
        raise UserError("nothing was changed; add --yes to move without a question")
    if not click.confirm("continue?", err=True):
        raise UserError("nothing was changed")


def _may_leave(steps: Move) -> bool:
    for name, paths in steps.container_files.items():
        note(f"{name} has files that are only in its container: {', '.join(paths)}")
    question = f"start without these files, and keep them in an image on {steps.source.name}?"
    return click.confirm(question, err=True)


def _recover(steps: Move, local: MoveHost, to_source: Connection | None) -> str:
    """Start the source's containers again if it certainly owns the data. Returns what the user must know.

    ``to_source``: the connection to the source; None if the source is this host.
    """
    source = steps.source.name
    if steps.has_moved:
        return "Both hosts have the data; run the same command again to finish the move"
    try:
        # A new helper, because the first may be in the middle of an archive.
        with nullcontext(steps.source) if to_source is None else to_source.helper() as side:
            side.call(MoveHost.start_again, steps.stopped)
        local.discard_own()  # if this host is the target, delete its incomplete copies
    except UserError as error:
        return (
            f"{source} still owns the data, but did not start again ({error}); run `tulle project up` there"
        )
    return f"{source} still owns the data{', and runs the services again' if steps.stopped else ''}"


@click.command()
@pass_session
def helper(session: Session) -> None:
    """Carry out the steps of a `project move` that another host runs."""
    serve(MoveHost(session.client, session.state_dir), sys.stdin.buffer, sys.stdout.buffer)
