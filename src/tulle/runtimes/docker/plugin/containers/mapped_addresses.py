"""Corrects the hosts files of Docker 28 and 29.0, which write an address from a remote IPAM driver as
``::ffff:10.32.0.1`` (``getEtcHostsAddrs`` in moby's libnetwork/endpoint.go, fixed in 29.1). The container's
host name then has no IPv4 address.

Docker may append to the file at any time, so a line is overwritten in place, with the same length.
"""

from ipaddress import IPv4Address
from pathlib import Path

from tulle import remedies
from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.host.concurrency import failures
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords

AFFECTED_VERSIONS = ("28.", "29.0.")
_MAPPED = "::ffff:"
_MAX_SIZE = 1 << 18
"""Bytes that are searched: a container can write to its hosts file."""
_FAILURE = "mapped addresses"


class MappedAddresses:
    """Corrects a hosts file before its container starts (``correct``), or else when the inventory describes
    the container (``correct_container``)."""

    def __init__(self, inventory: Inventory, networks: NetworkRecords) -> None:
        self._inventory, self._networks = inventory, networks
        self._directory: Path | None = None
        """The engine's directory for containers; None if its version writes correct files."""
        self._corrected: dict[str, Path] = {}
        """The corrected hosts files, by host-side veth."""

    def set_engine(self, info: Info) -> None:
        """The engine has started, perhaps in another version."""
        is_affected = info.server_version.startswith(AFFECTED_VERSIONS)
        self._directory = Path(info.docker_root_dir, "containers") if is_affected else None
        for container in self._inventory:
            self.correct_container(container)

    def correct(self, endpoint: Endpoint) -> None:
        """Correct the line of an endpoint that has joined a container.

        Docker does not say which container that is. So all hosts files are searched, the most likely
        first: of containers that do not run yet, from the latest event backwards.
        """
        record = self._networks.find(endpoint.docker_network_id)
        # ``own_ipam``: the network's addresses come from tulle's IPAM driver. Other addresses are correct.
        if self._directory is None or endpoint.veth in self._corrected or not (record and record.own_ipam):
            return
        mapped, plain = _forms(endpoint.addresses[0].ip)
        latest_first = reversed(list(self._inventory))
        for container in sorted(latest_first, key=lambda container: container.runs):
            path = self._directory / container.id / "hosts"
            if _overwrite(path, mapped, plain):
                self._corrected[endpoint.veth] = path
                return

    def restore(self, endpoint: Endpoint) -> None:
        """Undo the correction for an endpoint that leaves, because Docker only deletes its own line."""
        if (path := self._corrected.pop(endpoint.veth, None)) is not None:
            mapped, plain = _forms(endpoint.addresses[0].ip)
            _overwrite(path, plain, mapped)

    def correct_container(self, container: ContainerInfo) -> None:
        if self._directory is None:
            return
        path = self._directory / container.id / "hosts"
        for endpoint in self._inventory.endpoints_of(container):
            # Only endpoints of Docker's network driver, once Docker has reported their network namespace.
            has_joined = endpoint.engine.moves_interface and endpoint.container.reference
            if has_joined and self._corrected.get(endpoint.veth) != path:
                _overwrite(path, *_forms(endpoint.addresses[0].ip))
                self._corrected[endpoint.veth] = path


def _forms(address: IPv4Address) -> tuple[bytes, bytes]:
    """The start of a line as Docker writes it, and as it should be, padded with spaces to the same length."""
    return f"\n{_MAPPED}{address}\t".encode(), f"\n{address}\t{' ' * len(_MAPPED)}".encode()


def _overwrite(path: Path, old: bytes, new: bytes) -> bool:
    """Overwrite the first ``old`` in the file with ``new``. Returns whether the file had ``old``.

    The file is missing until the first start of its container.
    """
    try:
        with path.open("r+b") as file:
            offset = file.read(_MAX_SIZE).find(old)
            if offset >= 0:
                file.seek(offset)
                file.write(new)
                failures.resolved(_FAILURE)
            return offset >= 0
    except FileNotFoundError:
        return False
    except OSError as error:
        effect = "the host names of new Docker containers lack their IPv4 addresses"
        failures.report(_FAILURE, Code.SETTING_UNAPPLIED, effect, error, remedies.WRITABLE_DATA_ROOT)
        return False
