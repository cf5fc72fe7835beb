"""A host of the lab: a namespace with a link to the switch, and a real daemon in it when it is launched."""

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv6Address
from pathlib import Path
from typing import TYPE_CHECKING, Any

from lab import service
from lab.container import Container
from lab.forking import Fork, ForkedProcess
from lab.mode import PASSWORD, Mode
from lab.namespace import CommandFailed, Namespace
from lab.wait import freeze, wait_until

if TYPE_CHECKING:
    from lab.lab import Lab

ABSENT_NAME_SERVER = "10.254.0.53"
"""In each host's resolv.conf, until a test writes another server there."""

_CREDENTIAL_FLAGS = {"--password", "--password-file", "--invitation"}

READY = 90
"""Seconds that a daemon may take to answer on a busy machine; the bench measures the real figure."""


def tulle_program() -> list[str]:
    """The command that starts tulle: the installed script, or the source tree when it is not installed."""
    installed = Path(sys.executable).with_name("tulle")
    if installed.exists():
        return [str(installed)]
    return [sys.executable, "-c", "import sys; from tulle.cli.main import main; sys.exit(main())"]


class Host(Namespace):
    """A machine. ``address`` is where the others reach it, ``port`` its plug in the switch."""

    def __init__(
        self, lab: Lab, short: str, number: int, address: IPv4Address | IPv6Address, directory: Path
    ) -> None:
        super().__init__(lab.prefix + short)
        self.lab = lab
        self.short = short
        self.number = number
        self.address = address
        self.directory = directory
        self.state = directory / "state"
        self.socket_path = directory / "tulle.sock"
        self.log = directory / "daemon.log"
        self.resolv_conf = directory / "resolv.conf"
        self.resolv_conf.write_text(f"nameserver {ABSENT_NAME_SERVER}\n")
        self.process: subprocess.Popen[str] | ForkedProcess | None = None
        self._arguments: tuple[object, ...] = ()
        self.daemon_wrapper: Sequence[str] = ()
        """A command that executes the daemon, such as ``unshare``."""
        self.settings: dict[str, str] = {}
        """Further variables of the service's settings, as ``tulle set`` stores them."""
        self.further_addresses: list[IPv4Address | IPv6Address] = []

    @property
    def addresses(self) -> list[IPv4Address | IPv6Address]:
        """All addresses at which the others reach it."""
        return [self.address, *self.further_addresses]

    @property
    def mode(self) -> Mode:
        return self.lab.mode

    @property
    def should_use_wireguard(self) -> bool:
        """False if the test has turned the kernel's data path off, or confines the daemon."""
        is_off = "--no-fastdp" in self._arguments or Mode.NO_WIREGUARD in self.mode
        return not is_off and not self.daemon_wrapper

    @property
    def switch_port(self) -> str:
        return f"p{self.number}"

    def container(self, short: str) -> Container:
        """A new container on this host, not attached to anything yet."""
        made = Container(f"{self.name}-{short}")
        self.lab.adopt(made)
        return made

    # --- commands -----------------------------------------------------------------------------------------

    def environment(self) -> dict[str, str]:
        """The environment of a user on this host: the machine's, with this host's socket, state and Docker.

        The machine's own Docker is none of a host's business; most hosts have none where theirs would be.
        """
        others = ("TULLE_", "WEAVE_", "DOCKER_", "ORIG_DOCKER_")
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith(others)},
            "TULLE_SOCKET": str(self.socket_path),
            "TULLE_STATE_DIR": str(self.state),
            "TULLE_RESOLV_CONF": str(self.resolv_conf),
            "DOCKER_HOST": f"unix://{self.docker_socket}",
            **self.mode.environment(),
        }

    @property
    def docker_socket(self) -> Path:
        """Where this host's engine listens, if it has one: the same path inside and outside of the host."""
        return self.directory / "docker.sock"

    def tulle(self, *arguments: object, timeout: float = 60) -> str:
        """Run a tulle command as a user of this host would; what it printed. CommandFailed if it fails."""
        done = self.try_tulle(*arguments, timeout=timeout)
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout.strip()

    def try_tulle(self, *arguments: object, timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a tulle command that may fail."""
        words = [str(word) for word in arguments]
        if fork := self._fork():
            return fork.run(words, timeout)
        return self.run(*tulle_program(), *words, env=self.environment(), timeout=timeout, check=False)

    def _fork(self) -> Fork | None:
        fork = Fork(self.number, self._enter(), self.environment())
        return fork if self.lab.forks and fork.is_possible else None

    def _fork_for_daemon(self) -> Fork | None:
        return None if self.daemon_wrapper else self._fork()

    def refuses(self, *arguments: object, timeout: float = 60) -> CommandFailed:
        """Run a command that must fail, politely: what it said, and its exit status."""
        done = self.try_tulle(*arguments, timeout=timeout)
        failed = CommandFailed(done)
        assert done.returncode != 0, f"should have failed: {failed}"
        assert "Traceback" not in done.stderr + done.stdout, f"a traceback reached the user: {failed}"
        return failed

    def start_tulle(self, *arguments: object) -> subprocess.Popen[str]:
        """Start a command that may block; what it prints can be read from the process."""
        command = [*tulle_program(), *map(str, arguments)]
        return self.start(*command, output=subprocess.PIPE, env=self.environment())

    # --- the daemon -----------------------------------------------------------------------------------------

    def launch(self, *arguments: object, wait: bool = True) -> None:
        """Start the daemon; arguments as for ``tulle daemon run``, host objects count as their addresses.

        It runs in the foreground of a process of ours, so that it can be killed by its pid. The host name is
        the host's short name. The arguments take precedence over the lab's mode.
        """
        self.begin_launch(*arguments)
        if wait:
            self.wait_ready()

    def begin_launch(self, *arguments: object, token: str | None = None) -> None:
        """A join token is for this start only: ``tulle join`` also removes it from the unit's settings."""
        assert self.process is None or self.process.poll() is not None, f"{self.short} has a daemon: stop it"
        self._arguments = tuple(word.address if isinstance(word, Host) else word for word in arguments)
        if not token and self.needs_credentials(arguments):
            self._provide_password()
        settings = service.settings(["--nickname", self.short, *self._arguments], self.mode, token)
        settings |= self.settings
        command, variables = service.prepare_start(self.directory / "service-settings", settings)
        environment = self.environment() | variables
        with self.log.open("a") as output:
            if fork := self._fork_for_daemon():
                self.process = replace(fork, environment=environment).start(command, output, output)
                self._started.append(self.process)
            else:
                program = [*self.daemon_wrapper, *tulle_program()]
                self.process = self.start(*program, *command, output=output, env=environment)

    def needs_credentials(self, arguments: Sequence[object]) -> bool:
        """Whether the lab has to add a password or a join token to these arguments of ``launch``."""
        flags = {str(word).partition("=")[0] for word in arguments}
        return Mode.UNAUTHENTICATED not in self.mode and not flags & _CREDENTIAL_FLAGS

    def invite(self) -> str:
        """A join token for one host."""
        self.wait_ready()
        return str(self.json("host", "invite")["invitation"])

    def _provide_password(self) -> None:
        """Before the first start, as ``tulle init`` and ``tulle join --password-file`` do."""
        if (self.state / "tulle.db").exists():
            return
        self.state.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = self.state / "password"
        file.touch(mode=0o600)
        file.write_text(f"{PASSWORD}\n")

    def relaunch(self, wait: bool = True) -> None:
        """Start the daemon again as it was started last."""
        self.launch(*self._arguments, wait=wait)

    def wait_ready(self) -> None:
        wait_until(self._answers, READY, f"the daemon of {self.short} answers")

    def _answers(self) -> bool:
        """Whether the daemon has started all its parts. It answers before, while those for Docker start."""
        if self.process is not None and self.process.poll() is not None:
            raise RuntimeError(f"the daemon of {self.short} ended by itself:\n{self.log.read_text()}")
        try:
            status, text = self.http("GET", "/report")
        except OSError, http.client.HTTPException:
            return False
        return status == 200 and bool(json.loads(text)["Ready"])

    def wait_for_exit(self, timeout: float = READY) -> tuple[int, str]:
        """Wait for a daemon that must end by itself: its exit status and all it said."""
        assert self.process is not None
        status = self.process.wait(timeout)
        return status, self.log.read_text()

    def kill(self) -> None:
        """End the daemon as a power cut would: SIGKILL."""
        self._signal(signal.SIGKILL)
        self._wait()

    def reboot(self) -> None:
        """End the daemon, and remove from the kernel what does not survive a restart of the machine."""
        self.kill()
        links = json.loads(self.run("ip", "-j", "link", "show").stdout)
        self.ip(*(f"link delete {link['ifname']}" for link in links if link["ifname"].startswith("tulle")))
        self.nft("flush ruleset")

    def freeze(self) -> None:
        assert self.process is not None, f"{self.short} has no daemon"
        freeze(self.process)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def stop(self) -> None:
        """``tulle daemon stop``, and wait until the daemon is gone."""
        self.tulle("daemon", "stop")
        self._wait()

    def _signal(self, number: signal.Signals) -> None:
        assert self.process is not None, f"{self.short} has no daemon"
        self.process.send_signal(number)

    def _wait(self) -> None:
        assert self.process is not None
        self.process.wait(timeout=READY)
        self.process = None

    def forget_state(self) -> None:
        """Lose the state directory, as a new machine would."""
        shutil.rmtree(self.state, ignore_errors=True)

    # --- what a user does -----------------------------------------------------------------------------------

    def attach(self, container: Container, *arguments: object) -> IPv4Interface:
        """``tulle container attach``: the container's (first) address. Options and addresses come first."""
        printed = self.tulle("container", "attach", *arguments, container.reference)
        return self.interface_of(container, IPv4Address(printed.split()[0].partition("/")[0]))

    @staticmethod
    def interface_of(container: Container, address: IPv4Address) -> IPv4Interface:
        """The address with its prefix, as it is on the container's interface."""
        found = [interface for interface in container.addresses() if interface.ip == address]
        assert found, f"{container.name} was told {address} but has {container.addresses()}"
        return found[0]

    def http(self, method: str, path: str, body: object = None, timeout: float = 60) -> tuple[int, str]:
        """A request on the daemon's control socket: the status and the text of the answer."""
        connection = http.client.HTTPConnection("localhost", timeout=timeout)
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(timeout)
        with contextlib.closing(connection):
            connection.sock.connect(str(self.socket_path))
            connection.request(method, path, body if isinstance(body, bytes | None) else json.dumps(body))
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def view(self, name: str) -> str:
        """What a ``status`` view or ``ps`` says, asked on the socket: cheap enough to wait with."""
        status, text = self.http("GET", f"/{name}" if name in ("status", "ps") else f"/status/{name}")
        assert status == 200, text
        return text

    def knows(self, name: str) -> set[IPv4Address]:
        """The addresses of a name that this host knows; none when it does not know it (yet)."""
        status, text = self.http("GET", f"/dns/lookup?name={name}")
        return set(map(IPv4Address, json.loads(text)["addresses"])) if status == 200 else set()

    def json(self, *arguments: object) -> Any:
        """What a command prints with ``--json``."""
        return json.loads(self.tulle(*arguments, "--json"))

    def report(self) -> Any:
        """The daemon's whole state, as ``tulle report`` prints it, asked on the socket."""
        return json.loads(self.http("GET", "/report")[1])

    def kernel_transports(self) -> list[str]:
        """The transport of each established connection whose packets need no daemon."""
        connections = self.report()["Router"]["Connections"] or []
        in_use = [found["Attrs"].get("name") for found in connections if found["State"] == "established"]
        return [transport for transport in in_use if transport != "sleeve"]

    def owners(self) -> set[str]:
        """The owners of the address range, by host name, as this host has heard."""
        return {entry["Nickname"] for entry in self.report()["IPAM"]["Entries"] or []}
