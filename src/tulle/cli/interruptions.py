"""Signal handling for commands with several steps, which must not die between two steps.

With these context managers, a command undoes or finishes its steps after Ctrl-C, SIGTERM or a closed terminal
(SIGHUP). SIGKILL cannot be handled, so a command must also order its steps so that stopping after any is
safe.
"""

import signal
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def interruptible() -> AbstractContextManager[None]:
    """In the block, SIGHUP and SIGTERM raise KeyboardInterrupt, like Ctrl-C.

    After the first signal, all three are ignored, so that the command can undo its steps undisturbed.
    """

    def interrupt(_number: int, _frame: object) -> None:
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    return _handled(_SIGNALS, interrupt)


def despite_hangup() -> AbstractContextManager[None]:
    """In the block, SIGHUP is ignored. This is for steps that cannot be undone."""
    return _handled((signal.SIGHUP,), signal.SIG_IGN)


@contextmanager
def _handled(
    numbers: tuple[signal.Signals, ...], handler: Callable[[int, object], None] | signal.Handlers
) -> Generator[None]:
    before = {number: signal.getsignal(number) for number in numbers}
    try:
        for number in numbers:
            if before[number] != signal.SIG_IGN:  # an ignored signal stays ignored, as under nohup
                signal.signal(number, handler)
        yield
    finally:
        for number, former in before.items():
            signal.signal(number, former)
