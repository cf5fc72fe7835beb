"""The changelog's table of what changes in an upgrade, and hosts that follow its checks and steps.

The lab's daemons have no systemd, so ``tulle host upgrade`` and the restart of ``tulle set`` are the lab's.
``tests/systems/release`` and ``tests/systems/install`` run those with real packages.
"""

import re
import shlex
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from e2e.releases import ReleasedHost
from lab import Host, Lab, wait_until
from lab.container import PingStream
from lab.host import tulle_program
from lab.namespace import Namespace

CHANGELOG = (Path(__file__).parents[2] / "CHANGELOG.md").read_text()


class Row(NamedTuple):
    """The cells of a row: what changes, how to check whether it applies, and what to do."""

    change: str
    check: str
    step: str

    def signs(self) -> set[str]:
        """What the check tells the reader to look for in a command's output."""
        return {*_code(self.check), *re.findall(r'"(.+?)"', self.check)} - {*_commands(self.check)}

    def checked(self, host: Host) -> str:
        """The output of the check's command."""
        (command,) = _commands(self.check)
        return _shown_settings(host) if command == "tulle set" else host.tulle(*command.split()[1:])

    def wait_applies(self, host: Host) -> None:
        def shows_all_signs() -> bool:
            output = self.checked(host)
            assert all(sign in output for sign in self.signs()), output
            return True

        assert self.signs()
        wait_until(shows_all_signs, 60, f"{host.short} shows {self.signs()}")

    def wait_ended(self, host: Host) -> None:
        def shows_no_sign() -> bool:
            output = self.checked(host)
            assert not any(sign in output for sign in self.signs()), output
            return True

        wait_until(shows_no_sign, 60, f"{host.short} no longer shows {self.signs()}")

    def words(self, beginning: str, **placeholders: object) -> str:
        """The code in the step that begins so, with values for its placeholders, such as PORT."""
        (code,) = [code for code in _code(self.step) if code.startswith(beginning)]
        return re.sub(r"\b[A-Z]+\b", lambda name: str(placeholders[name[0]]), code)

    def follow(self, host: Host, **placeholders: object) -> None:
        """Run the step's command."""
        match words := shlex.split(self.words("tulle ", **placeholders))[1:]:
            case ["set", switch]:
                assert switch in host.tulle("set", "--help")
                host.settings[f"TULLE_{switch[2:].replace('-', '_').upper()}"] = "1"
                host.stop()
                host.relaunch()
            case _:
                host.tulle(*words)


def table(heading: str) -> list[list[str]]:
    """The cells of the first table after the first heading that begins so."""
    section = CHANGELOG.partition(f"\n### {heading}")[2]
    lines = re.findall(r"(?:^\|.*\n)+", section, re.MULTILINE)[0].splitlines()[2:]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


ROWS = [Row(*cells) for cells in table("Upgrade from ")]


def row(words: str) -> Row:
    """The row that has these words in its first cell."""
    (found,) = [each for each in ROWS if words in each.change]
    return found


TESTED = (
    SKIPPED_RELEASE := row("cannot skip"),
    SPELLINGS := row("spellings"),
    DATA := row("local data"),
    RULES_FOR_PORTS := row("apply to `ports:`"),
    RULES_IN_PROJECT := row("its own project"),
    PORT_OWNER := row("published port"),
    LISTENERS := row("Listeners"),
    CREDENTIALS := row("needs a password"),
    ALLOWLISTS := row("allowlist"),
    IPV6 := row("IPv6"),
)


def roll(hosts: Sequence[ReleasedHost], upgraded: bool, check: Callable[[], None] = lambda: None) -> None:
    """Restart one daemon after the other with the current source, or with the previous release."""
    for host in hosts:
        host.stop()
        host.upgraded = upgraded
        host.relaunch()
        wait_for_kernel_paths(hosts)
        check()


def wait_for_kernel_paths(hosts: Sequence[Host]) -> None:
    hosts[0].lab.wait_connected(hosts, timeout=60)  # in this mode, it waits for WireGuard or VXLAN


@contextmanager
def losing_no_ping(client: Namespace, address: object, lab: Lab) -> Iterator[None]:
    wait_until(lambda: client.run("ping", "-c1", "-W1", str(address)), what="the first ping")
    stream = PingStream(client, address, lab.directory / "pings")
    yield
    sent, answered = stream.stop()
    assert answered == sent, stream.describe_losses()


def wait_healthy(host: Host) -> None:
    """A slow machine is no result of the steps."""
    ignored = "--ignore=host-overloaded", "--ignore=disk-slow"
    wait_until(lambda: host.tulle("status", "--check", *ignored), 60, f"{host.short} has no problem", 1)


def _code(cell: str) -> list[str]:
    return re.findall(r"`(.+?)`", cell)


def _commands(cell: str) -> list[str]:
    return [code for code in _code(cell) if code.startswith("tulle ")]


def _shown_settings(host: Host) -> str:
    """``tulle set`` reads only /etc/default/tulle, so it gets the host's settings in a mount namespace."""
    directory = host.directory / "etc-default"
    directory.mkdir(exist_ok=True)
    shutil.copy(host.directory / "service-settings", directory / "tulle")
    with_settings = "unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/default; exec "$@"', directory
    variables = host.environment()
    del variables["TULLE_SOCKET"], variables["TULLE_STATE_DIR"]  # the command is only for the service
    return host.run(*with_settings, *tulle_program(), "set", env=variables).stdout
