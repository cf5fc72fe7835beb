"""The entry point of the command line.

Importing the other modules takes most of a command's start time. So they are imported inside ``main``, where
a Ctrl-C during the import is caught.
"""

import gc
import os
import sys

_STDERR = 2
_INTERRUPTED = 130


def main() -> None:
    """Run the command line of this process, and exit."""
    try:
        _fill_closed_descriptors()
        gc.disable()  # imports leave no garbage, but collections would take a sixth of the start time
        for stream in (sys.stdout, sys.stderr):
            if hasattr(stream, "reconfigure"):
                stream.reconfigure(errors="backslashreplace")
        from tulle.cli.plain_status import plain_status

        status = plain_status(sys.argv[0], sys.argv[1:])
        if status is None:
            from tulle.cli.command_line import run
            from tulle.cli.program_name import personality_of

            gc.freeze()
            gc.enable()
            status = run(personality_of(sys.argv[0]), sys.argv[1:])
    except KeyboardInterrupt:
        status = _INTERRUPTED
    sys.exit(status)


def _fill_closed_descriptors() -> None:
    """Open /dev/null in place of any closed standard stream, so that no socket gets descriptor 0, 1 or 2."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= _STDERR:
        pass
    os.close(descriptor)


if __name__ == "__main__":
    main()
