"""A VPN client with `wg-quick`, and hosts that can be its VPN endpoints under every kernel."""

import os
import secrets
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

from lab.container import Container
from lab.forking import Fork
from lab.host import Host
from lab.lab import Lab
from lab.namespace import NETNS_CONFIGURATION
from tulle.host.wireguard.device import is_available

_WIREGUARD_GO = str(Path(__file__).with_name("wireguard_go.py"))


class GatewayHost(Host):
    """A host with WireGuard: that of the kernel, or else wireguard-go."""

    def start(self, *argv: str | Path, **more: Any) -> subprocess.Popen[str]:
        if "daemon" in argv and not is_available():
            argv = (sys.executable, "-P", _WIREGUARD_GO, *argv[argv.index("daemon") :])
        return super().start(*argv, **more)

    def _fork_for_daemon(self) -> Fork | None:
        fork = super()._fork_for_daemon()
        if fork is None or is_available():
            return fork
        return replace(fork, patch_file=_WIREGUARD_GO)


class VpnClient(Container):
    """Behind a home router. It has nothing of tulle."""

    def __init__(self, lab: Lab, number: int = 50) -> None:
        """``number``: the end of the router's address on the switch."""
        super().__init__(f"{lab.prefix}laptop{number}")
        lab.adopt(self)
        router = lab.router(f"home{number}", number, "192.168.77.1/24", "masquerade")
        router.behind.plug(self, "eth0", "laptop")
        self.ip("address add 192.168.77.2/24 dev eth0", "route add default via 192.168.77.1")
        self._directory = lab.directory
        self._in_use: Path | None = None
        self._resolv_conf = NETNS_CONFIGURATION / self.name / "resolv.conf"
        self._resolv_conf.parent.mkdir(parents=True)
        self._resolv_conf.touch()
        lab.at_end(self.turn_off)

    def turn_on(self, configuration: str) -> None:
        """Use this configuration, in place of the one before."""
        self.turn_off()
        file = self._directory / f"lab{secrets.token_hex(4)}.conf"  # also names a socket of this machine
        file.write_text(configuration)
        self._wg_quick("up", file)
        self._in_use = file

    def turn_off(self) -> None:
        if self._in_use is not None:
            self._wg_quick("down", self._in_use)
            self._in_use = None

    def _wg_quick(self, verb: str, file: Path) -> None:
        """It passes the DNS server to `resolvconf`: to a function here, never to the machine's executable."""
        function = f'() {{ if [ "$1" = -a ]; then cat; fi >{self._resolv_conf}; }}'
        self.run("wg-quick", verb, file, env={**os.environ, "BASH_FUNC_resolvconf%%": function})
