"""Runs shell scripts as root, here or on other hosts, over the ``ssh`` of the user who called the command.

The first connection to a host prompts for its host key and for passwords, as ``ssh`` normally does. Later
sessions are multiplexed over that connection, and never prompt.
"""

import getpass
import io
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import resources
from pathlib import Path
from subprocess import PIPE
from typing import IO, Any, NamedTuple

from tulle.errors import UserError
from tulle.host.system.users import find_user

MARK = "=== tulle ==="
"""Marks where a script's output begins, because the user's login shell may print something first."""
FUNCTIONS = (resources.files("tulle.deploy") / "on_host.sh").read_text()
"""The shell functions for all scripts. They are read at import, because an upgrade replaces the file."""
_AS_ROOT = (
    'exec sh -c \'if [ "$(id -u)" = 0 ]; then exec "$@";'
    ' else exec sudo {} env SSH_CONNECTION="$SSH_CONNECTION" "$@"; fi\' - '
)
"""The start of a remote command line. It runs the words that follow it as root: directly, or with ``sudo``.

``format`` replaces the braces with the options for ``sudo``. The final ``-`` is the ``$0`` of ``sh -c``, so
the following words become ``"$@"``. ``env`` restores ``SSH_CONNECTION``, which ``sudo`` would remove.
"""
_WITHOUT_PASSWORD = "-n"
"""With this option, ``sudo`` fails instead of asking for a password."""
_WITH_PASSWORD = "-k -S -p ''"
"""With these options, ``sudo`` always reads a password from the first line of its input."""
_DISK_FULL = "No space left on device"
_NO_REASON = ("sudo: unable to resolve host", "tar: Exiting", "tar: Error is not recoverable")
"""Prefixes of output lines that do not explain a failure."""
CONNECT_TIMEOUT = 20
"""Connection timeout in seconds. By default, ``ssh`` waits for minutes."""
MAX_PASSWORD_ATTEMPTS = 3
"""How often a password for ``sudo`` is asked for."""
_SUDO_FAILED, _SSH_FAILED = 1, 255
IDLE_TIMEOUT = 600
"""Seconds after which an unused connection ends, if this process cannot end it."""


_AGENT = "SSH_AUTH_SOCK"


class Failed(UserError):
    """A script failed. The text is the line of its standard error that best explains why."""


class Lost(Failed):
    """The connection broke."""


class Shell:
    """Runs scripts as root on this host.

    ``SshShell`` runs them elsewhere, by overriding ``_command_line``, ``_first_line``, ``_process_options``
    and ``_failure``.
    """

    name = "this host"

    def run(self, script: str) -> str:
        """Run a script, which may use the functions of ``on_host.sh``, and return its output.

        The script is not in the arguments of a process, so it may contain secrets. Raises Failed.
        """
        # ``sh`` reads the script from standard input. Its commands get /dev/null, so they cannot consume it.
        text = f"{FUNCTIONS}\nset -e\n{{\necho '{MARK}'\n{script}\n}} </dev/null\n"
        done = self._execute("sh", io.BytesIO(text.encode()))
        _, mark, output = done.stdout.decode(errors="replace").partition(f"{MARK}\n")
        if done.returncode or not mark:
            raise self._failure(done, started=bool(mark))
        return output

    def put(self, file: Path, target: str) -> None:
        """Copy a file to this path. Raises Failed."""
        with file.open("rb") as content:
            done = self._execute(f"env LC_ALL=C dd bs=64k of={target}", content)
        if done.returncode:
            raise self._failure(done, started=True)

    def _execute(self, command: str, data: IO[bytes]) -> subprocess.CompletedProcess[bytes]:
        """Run a command as root, with ``data`` on its standard input, and capture its output."""
        words = self._command_line(command)
        # In a session of its own, so that Ctrl-C does not interrupt a step in the middle.
        options: Any = {"start_new_session": True, **self._process_options()}
        with subprocess.Popen(words, stdin=PIPE, stdout=PIPE, stderr=PIPE, **options) as process:
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # it has exited, and its output says why
                process.stdin.write(self._first_line())
                shutil.copyfileobj(data, process.stdin)
            stdout, stderr = process.communicate()
        return subprocess.CompletedProcess(words, process.returncode, stdout, stderr)

    def _first_line(self) -> bytes:
        """What to write to standard input before the data: the password for ``sudo``, if it needs one."""
        return b""

    def _command_line(self, command: str) -> list[str]:
        return command.split()

    def _process_options(self) -> dict[str, Any]:
        return {}

    def _failure(self, done: subprocess.CompletedProcess[bytes], started: bool) -> Failed:
        """The error for a failed command. ``started`` is False if it failed before the script began."""
        stderr_lines = done.stderr.decode(errors="replace").strip().splitlines()
        lines = [line.strip() for line in stderr_lines if not line.startswith(_NO_REASON)]
        full = [line for line in lines if _DISK_FULL in line]  # a full disk explains all later errors
        if not lines:
            return Failed(f"a command exited with status {done.returncode}")
        return Failed(full[-1] if full else lines[-1])


class SshShell(Shell):
    """Runs scripts as root on another host. ``control``: the path for ssh's ControlMaster socket."""

    def __init__(self, name: str, control: str, caller: Caller) -> None:
        self.name = name
        self._control = control
        self._caller = caller
        self._sudo_options = _WITHOUT_PASSWORD
        self._password = ""

    def open(self) -> None:
        """Connect. ``ssh`` and ``sudo`` may ask for passwords on the terminal. Raises Failed."""
        options = ["-oControlMaster=yes", f"-oControlPersist={IDLE_TIMEOUT}"]
        try:
            status = self._exit_status([*self._ssh(), *options, "--", self.name, "true"])
        except FileNotFoundError:
            raise UserError("the program ssh is missing here: install openssh-client") from None
        if status:
            raise Failed(f"`ssh {self.name}` does not work")
        # Try to become root without a password.
        root_status = self._exit_status(self._command_line("true"), stderr=subprocess.DEVNULL)
        if root_status == _SUDO_FAILED and sys.stdin is not None and sys.stdin.isatty():
            self._ask_password()

    def _ask_password(self) -> None:
        """Ask for the password that ``sudo`` wants there. If all are wrong, the next step fails."""
        self._sudo_options = _WITH_PASSWORD
        for _ in range(MAX_PASSWORD_ATTEMPTS):
            self._password = getpass.getpass(f"Password of {self.name} for sudo: ")
            if not self._execute("true", io.BytesIO()).returncode:
                return

    def _exit_status(self, words: Sequence[str], **options: Any) -> int:
        """Run a command that needs no input; returns its exit status."""
        options |= self._process_options()
        return subprocess.run(words, stdin=subprocess.DEVNULL, check=False, **options).returncode

    def close(self) -> None:
        words = [*self._ssh(), "-Oexit", "--", self.name]
        subprocess.run(words, capture_output=True, check=False, **self._process_options())

    def _command_line(self, command: str) -> list[str]:
        # If the connection broke, this may make a new connection, but it never prompts.
        return [
            *self._ssh(),
            "-oBatchMode=yes",
            "--",
            self.name,
            _AS_ROOT.format(self._sudo_options) + command,
        ]

    def _first_line(self) -> bytes:
        return f"{self._password}\n".encode() if self._sudo_options == _WITH_PASSWORD else b""

    def _process_options(self) -> dict[str, Any]:
        return self._caller.process()

    def _ssh(self) -> list[str]:
        # Override settings for interactive use that the user's configuration may have.
        options = ["ClearAllForwardings=yes", "RemoteCommand=none", f"ConnectTimeout={CONNECT_TIMEOUT}"]
        options += ["ServerAliveInterval=15", "ServerAliveCountMax=3"]
        return ["ssh", "-T", f"-S{self._control}", *(f"-o{option}" for option in options)]

    def _failure(self, done: subprocess.CompletedProcess[bytes], started: bool) -> Failed:
        failed = super()._failure(done, started)
        if done.returncode == _SSH_FAILED:
            return Lost(f"the connection broke ({failed})")
        if started:
            return failed
        return Failed(
            f"only root can install tulle there, and `sudo` did not work ({failed}): use root@HOST, run this"
            " command in a terminal to be asked for the password, or add NOPASSWD to the rule of this user in"
            " /etc/sudoers for the time being"
        )


class Caller(NamedTuple):
    """The user as whom ``ssh`` runs, so that it has that user's keys and configuration.

    After ``sudo tulle``, it is the user who typed the command. Otherwise it is the current user, and ``name``
    is None.
    """

    name: str | None
    uid: int = 0
    gid: int = 0
    home: str = ""
    groups: tuple[int, ...] = ()
    agent: str = ""
    """The socket of the agent that has this user's keys. ``sudo`` removes it from the environment."""

    @classmethod
    def find(cls, environment: Mapping[str, str] = os.environ) -> Caller:
        """The caller of this process. In a root shell that sudo has started, that is root itself."""
        agent = environment.get(_AGENT) or _inherited_agent(os.getppid())
        name = environment.get("SUDO_USER", "root")
        command = environment.get("SUDO_COMMAND", "").split(" ")[0]
        is_tulle = os.path.basename(command) == os.path.basename(sys.argv[0])
        is_own_python = os.path.abspath(command) == sys.executable  # as for an unpacked package
        sudo_started_tulle = is_tulle or is_own_python  # and not a root shell
        if os.geteuid() != 0 or name == "root" or not sudo_started_tulle:
            return cls(None, agent=agent)
        user = find_user(name)
        return cls(name, user.uid, user.gid, user.home, user.groups, agent)

    def process(self) -> dict[str, Any]:
        """The arguments with which ``subprocess`` starts a process of this user."""
        environment = dict(os.environ) | ({_AGENT: self.agent} if self.agent else {})
        if self.name is None:
            return {"env": environment}
        environment |= {"HOME": self.home, "USER": self.name, "LOGNAME": self.name}
        return {"user": self.uid, "group": self.gid, "extra_groups": self.groups, "env": environment}

    def own(self, directory: str) -> None:
        """Let this user use a directory of this process."""
        if self.name is not None:
            os.chown(directory, self.uid, self.gid)


def _inherited_agent(pid: int) -> str:
    """The SSH agent of the process ``pid``, or of its nearest ancestor that has one; "" if there is none."""
    while pid > 1:
        try:
            variables = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
            fields_after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            pid = int(fields_after_name[1])  # its parent
        except OSError:  # it belongs to another user
            return ""
        for variable in variables:
            name, _, value = variable.partition(b"=")
            if name == _AGENT.encode() and value:
                return os.fsdecode(value)
    return ""
