"""Progress messages for slow commands: what a command is doing, and why it is still waiting."""

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress

from tulle.api.client import Client
from tulle.cli.session import note
from tulle.errors import UserError

TIMEOUT = 2.0


def show_step(text: str) -> None:
    """Tell the user what a slow command does next. Prints only on a terminal, to keep scripts' logs short."""
    if sys.stderr is not None and sys.stderr.isatty():
        note(f"{text}...")


@contextmanager
def explain_delay(client: Client, what: str, show: Callable[[str], None] = note) -> Generator[None]:
    """If the block takes longer than ``TIMEOUT`` seconds, print once that the command waits for ``what``.

    A thread asks the daemon why address requests are waiting, and adds that reason.
    """
    done = threading.Event()

    def explain() -> None:
        if done.wait(TIMEOUT):
            return
        reason = _reason(client)
        if not done.is_set():
            show(f"still waiting for {what}{reason}; `status` says more, Ctrl-C gives up")

    with suppress(RuntimeError):  # this host cannot start more threads
        threading.Thread(target=explain, daemon=True).start()
    try:
        yield
    finally:
        done.set()


def _reason(client: Client) -> str:
    import msgspec

    from tulle.report.problems import waiting_for
    from tulle.report.schema import Report

    try:
        reason = waiting_for(msgspec.json.decode(client.get("report"), type=Report))
    except UserError, msgspec.MsgspecError:
        return ""
    return f": {reason}" if reason else ""
