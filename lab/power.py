"""A Docker or Podman host that can lose power."""

import json
import shutil
import uuid
from pathlib import Path

from lab.engines import EngineHost, remove_engine

_ON_DISK = ("/etc/docker", "/var/lib/docker", "/etc/containers", "/var/lib/containers")


class RebootableHost(EngineHost):
    def create(self) -> None:
        self.socket_path = self.private("/run") / "tulle.sock"
        self.socket_path.parent.mkdir(parents=True)
        super().create()

    def mounts(self) -> dict[str, Path]:
        boot_id = self.directory / "boot-id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        return {"/proc/sys/kernel/random/boot_id": boot_id}

    def power_cycle(self) -> None:
        """Kill all processes, and boot with the same disk and IPv4 address. Routes are lost."""
        (uplink,) = json.loads(self.run("ip", "-j", "link", "show", "eth0").stdout)
        self.lab.switch.ip(f"link delete {self.switch_port}")
        remove_engine(self.name)
        self.end()
        self.delete()
        del self._keeper
        self.process = None
        self.docker_socket.unlink(missing_ok=True)
        for volatile in set(self.private("/").iterdir()) - set(map(self.private, _ON_DISK)):
            if volatile.is_dir():
                shutil.rmtree(volatile)
        self.create()
        self.lab.switch.plug(self, "eth0", self.switch_port)
        self.ip(f"link set eth0 address {uplink['address']}", f"address add {self.address}/24 dev eth0")
