"""Prints the demonstration: sections, commands with their output, and checks."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from lab import Container, Host, Lab, wait_until
from lab.namespace import NETNS_DIRECTORY

PATHS = (Path(sys.executable).parent, Path(__file__).with_name("programs"))
"""The directories of tulle and of the programs that run in containers."""

SYSTEM = "/usr/sbin:/usr/bin:/sbin:/bin"
"""Programs of Debian are used before others with the same names."""

WIDTH = 100
SHOWN_LINES = 14
_NO_SUPERVISOR = "nothing starts it at boot"
"""The demo's hosts have no systemd, and never reboot."""


class StepFailed(Exception):
    """A step failed. The text is printed."""


class Stage:
    """Prints the steps, in colour on a terminal. All methods raise StepFailed."""

    def __init__(self, directory: Path = Path("/")) -> None:
        """``directory``: the working directory of commands on hosts."""
        self._directory = directory
        self._colours = sys.stdout.isatty() and "NO_COLOR" not in os.environ
        self._began = time.monotonic()
        self._section = 0
        self._shown_notes: set[str] = set()
        self.claims = 0

    def section(self, title: str, explanation: str) -> None:
        self._section += 1
        elapsed = f"{time.monotonic() - self._began:.0f} s"
        rule = "─" * max(2, WIDTH - len(title) - len(elapsed) - 8)
        self._line()
        self._line(self._paint(f"── {self._section}. {title} {rule} {elapsed}", "1;34"))
        self.says(explanation)
        self._line()

    def type(self, where: Host | Container, command: str, shown: int = SHOWN_LINES) -> str:
        """Run a command on a host or in a container, and print it with its output."""
        self._line(f"{self._prompt(where)} {self._paint(command, '1')}")
        done = subprocess.run(
            self._shell(where, command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=self._environment(where),
            text=True,
            timeout=60,
            check=False,
        )
        lines = [
            line
            for line in done.stdout.splitlines()
            if _NO_SUPERVISOR not in line and line not in self._shown_notes
        ]
        # All hosts share one kernel, and so would repeat the same notes.
        self._shown_notes.update(line for line in lines if line.startswith("note:"))
        for line in lines[:shown]:
            self._line(self._paint(f"    {line}", "2"))
        if len(lines) > shown:
            self._line(self._paint(f"    ... {len(lines) - shown} more lines", "2"))
        if done.returncode != 0:
            raise StepFailed(f"`{command}` on {_short(where)} exited with status {done.returncode}")
        return done.stdout.strip()

    def says(self, text: str) -> None:
        for line in textwrap.wrap(text, WIDTH - 3):
            self._line(f"   {line}")

    def does(self, what: str) -> None:
        """Print what the demonstration itself does, without a command."""
        self._line(self._paint(f"(the demo) {what}", "33"))

    def claim(self, text: str, holds: Callable[[], object], timeout: float = 20) -> None:
        """Wait until a condition is true, and print it."""
        began = time.monotonic()
        try:
            wait_until(holds, timeout, text)
        except AssertionError as error:
            raise StepFailed(str(error)) from error
        took = time.monotonic() - began
        after = f" (after {took:.1f} s)" if took > 0.5 else ""
        self.claims += 1
        self._line(f"{self._paint('  ✓', '1;32')} {text}{after}")

    def failed(self, text: str) -> None:
        self._line(f"{self._paint('  ✗ FAILED:', '1;31')} {text}")

    def done(self, text: str) -> None:
        self._line()
        self._line(self._paint(text, "1;32"))

    def _line(self, text: str = "") -> None:
        print(text, flush=True)

    def _paint(self, text: str, colour: str) -> str:
        return f"\033[{colour}m{text}\033[0m" if self._colours else text

    def _prompt(self, where: Host | Container) -> str:
        return self._paint(f"{_short(where)}#", "36" if isinstance(where, Host) else "35")

    def _shell(self, where: Host | Container, command: str) -> list[str]:
        if isinstance(where, Container):
            return ["ip", "netns", "exec", where.name, "sh", "-c", command]
        named = f'hostname {where.short} && cd "$2" && exec sh -c "$1"'
        return [*where._enter(), "unshare", "--uts", "sh", "-c", named, "sh", command, str(self._directory)]

    @staticmethod
    def _environment(where: Host | Container) -> Mapping[str, str]:
        path = ":".join((*map(str, PATHS), SYSTEM, os.environ.get("PATH", "")))
        known = where.environment() if isinstance(where, Host) else os.environ
        return {**known, "PATH": path, "COLUMNS": str(WIDTH), "NO_COLOR": "1"}


class Demo(ABC):
    """A demonstration on some hosts."""

    def __init__(self, lab: Lab, stage: Stage, hosts: Sequence[Host]) -> None:
        self.lab = lab
        self.stage = stage
        self.hosts = hosts

    @abstractmethod
    def steps(self) -> None:
        """Run all steps. Raises StepFailed."""

    def start_network(self, options: Mapping[Host, str] | None = None) -> None:
        """Start the README's encrypted cluster on the first host, and invite the others."""
        first, *others = self.hosts
        self.stage.type(first, "tulle init")
        for host in others:
            printed = self.stage.type(first, "tulle host invite").splitlines()
            if options and host in options:  # `join` takes only the options that all hosts share
                printed = [
                    line.replace("tulle join ", f"tulle daemon run {options[host]} ") for line in printed
                ]
            self.stage.type(host, next(line for line in printed if line.startswith("tulle ")))

    def all_connected(self) -> bool:
        """Whether every host is connected to every other."""
        self.lab.wait_connected(self.hosts, timeout=1)
        return True


def run_demo(demo: Callable[[Lab, Stage], Demo], stage: Stage, lacking: str) -> int:
    """Run a demonstration, and remove everything that it created. Returns the exit status.

    ``lacking``: what this machine lacks for it; "" if nothing.
    """
    if lacking:
        stage.failed(f"the demo {lacking}")
        return 1
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    lab = Lab(_free_prefix())
    try:
        demo(lab, stage).steps()
        stage.done(f"All {stage.claims} checks succeeded. Removing the hosts and containers.")
        return 0
    except StepFailed as error:
        stage.failed(str(error))
        print(lab.logs())
        return 1
    except KeyboardInterrupt:
        stage.failed("interrupted; removing the hosts and containers")
        return 130
    finally:
        lab.close()


def _free_prefix() -> str:
    """A short prefix for the namespaces, so that the commands read well; nobody else's."""
    taken = any(NETNS_DIRECTORY.glob("demo-*"))
    return f"demo{os.getpid()}-" if taken else "demo-"


def _short(where: Host | Container) -> str:
    return where.short if isinstance(where, Host) else where.name
