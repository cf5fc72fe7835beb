"""Hosts with the plugins that tulle installs for container engines."""

import json
from typing import Any

from lab.engines import EngineHost
from lab.namespace import CommandFailed

CNI_PROGRAM = "/opt/cni/bin/tulle"
_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "CNI_PATH": "/opt/cni/bin:/usr/lib/cni"}


class PluginHost(EngineHost):
    """A host whose daemon has the usual control socket, and installs plugins in directories of this host."""

    places: tuple[str, ...] = ("/run/tulle", "/etc/cni", "/opt/cni")
    shadowed = ("/usr/lib/cni", "/usr/libexec/cni", "/usr/local/lib/cni", "/usr/local/libexec/cni")
    uses_cni = True
    """Whether its user has asked for the networks of CNI."""

    def create(self) -> None:
        super().create()
        self.private("/etc/cni").joinpath("net.d").mkdir()
        self.socket_path = self.private("/run/tulle") / "tulle.sock"

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "TULLE_SOCKET": "/run/tulle/tulle.sock"}

    def begin_launch(self, *arguments: object, token: str | None = None) -> None:
        options = ["--cni"] if self.uses_cni and "--cni" not in arguments else []
        super().begin_launch(*options, *arguments, token=token)

    def network(self, name: str = "") -> dict[str, Any]:
        """The description of a network that tulle has installed for CNI."""
        file = f"99-tulle_{name}.conflist" if name else "99-tulle.conflist"
        described: dict[str, Any] = json.loads(self.private("/etc/cni").joinpath("net.d", file).read_text())
        return described

    def cni(self, command: str, plugin: Any, program: str = CNI_PROGRAM, **words: str) -> Any:
        """Call a plugin as runtimes do, with CNI_* variables and its configuration: what it answers.

        CommandFailed if it fails.
        """
        variables = {f"CNI_{name}": value for name, value in {"COMMAND": command, **words}.items()}
        text = plugin if isinstance(plugin, str) else json.dumps(plugin)
        done = self.run(program, text=text, env={**_ENVIRONMENT, **variables})
        return json.loads(done.stdout) if done.stdout else None

    def cni_error(self, command: str, plugin: Any, **words: str) -> Any:
        """The error with which a call fails, as the runtime reads it."""
        try:
            result = self.cni(command, plugin, **words)
        except CommandFailed as failed:
            if failed.stderr:
                raise
            return json.loads(failed.stdout)
        raise AssertionError(f"{command} succeeded: {result}")
