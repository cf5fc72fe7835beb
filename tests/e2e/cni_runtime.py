"""Calls the CNI plugin as a container runtime does."""

from typing import Any

from lab import Container
from lab.plugin_host import CNI_PROGRAM, PluginHost


class Runtime:
    """Starts containers on a network as a runtime does, with each plugin of the network's list."""

    def __init__(self, host: PluginHost, network: str = "") -> None:
        self.host = host
        self.description = host.network(network)

    def call(self, command: str, box: Container, ident: str, runtime: dict[str, Any] | None = None,
             previous: Any = None, **words: str) -> Any:  # fmt: skip
        """Call all plugins of the list in order (DEL: from the last one); the last result."""
        plugins = self.description["plugins"]
        for plugin in reversed(plugins) if command == "DEL" else plugins:
            given = {key: value for key, value in (runtime or {}).items() if key in plugin["capabilities"]}
            configuration = {
                **plugin,
                "cniVersion": self.description["cniVersion"],
                "name": self.description["name"],
                "runtimeConfig": given,
                **({"prevResult": previous} if previous else {}),
            }
            program = CNI_PROGRAM if plugin["type"] == "tulle" else f"/usr/lib/cni/{plugin['type']}"
            place = {"NETNS": f"/run/netns/{box.name}", "CONTAINERID": ident, "IFNAME": "eth0"}
            answer = self.host.cni(command, configuration, program, **{**place, **words})
            previous = answer if command == "ADD" else previous
        return previous
