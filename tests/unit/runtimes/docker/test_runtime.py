"""Which engine is used, and services that start and stop with the daemon."""

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest

from tulle.config.options import FlagError, parse_options
from tulle.core.containers import Containers
from tulle.core.containers.inventory import Inventory
from tulle.core.networks.reservations import Reservations
from tulle.errors import UserError
from tulle.host.state.store import Record
from tulle.networks.endpoints import Endpoints
from tulle.networks.network import SHARED
from tulle.runtimes.docker.client import DEFAULT_SOCKET, DockerClient
from tulle.runtimes.docker.plugin.addresses.former_addresses import KIND, Holder
from tulle.runtimes.docker.runtime import Docker, open_docker


class Service:
    """Says in ``log`` what becomes of it."""

    def __init__(self, name: str, log: list[str], error: Exception | None = None) -> None:
        self.name, self.log, self.error = name, log, error

    async def start(self) -> None:
        if self.error is not None:
            raise self.error
        self.log.append(f"{self.name} starts")

    async def stop(self) -> None:
        self.log.append(f"{self.name} stops")


async def test_a_service_that_cannot_start_takes_no_other_with_it() -> None:
    log: list[str] = []
    docker = Docker(DockerClient("/nonexistent"), cast(Any, Service("reconciler", [])))
    for error in (None, UserError("no"), OSError("never"), None):
        docker.add(Service(str(error), log, error))
    await docker.start()
    await docker.stop()
    assert log == ["None starts", "None starts", "None stops", "None stops"]


def chosen(saved: dict[str, bytes], **flags: Any) -> str | None:
    """The socket that a daemon uses which finds these records; they are updated."""
    records = [Record("docker", key, value) for key, value in saved.items()]

    options = parse_options({**flags, "no_plugin": True})
    docker = open_docker(options, cast(Any, Mock()), records, cast(Any, _Runner(saved)))
    return docker.engine.socket if docker else None


class _Runner:
    commit = saved = None

    def __init__(self, saved: dict[str, bytes]) -> None:
        self.node = SimpleNamespace(keep=lambda record: saved.update({record.key: record.value}))


def test_addresses_are_reserved_before_the_driver_starts() -> None:
    """Other hosts connect earlier, and may be waiting for address space."""
    holder = Holder(address=5, network_id=SHARED.id, container_id="1", name="web")
    endpoints, reservations = Endpoints(), Reservations(lambda: None)
    networks = SimpleNamespace(all=list, addresses=SimpleNamespace(reservations=reservations))
    containers = Mock(Containers, inventory=Inventory(endpoints), endpoints=endpoints, networks=networks)
    containers.veths, containers.exit_listeners = SimpleNamespace(locks=None), []
    records = [Record(KIND, holder.key, msgspec.json.encode(holder))]
    open_docker(parse_options({}), containers, records, cast(Any, _Runner({})))
    assert reservations.is_reserved(SHARED, holder.address)


def test_the_engine_is_the_one_specified_or_the_default() -> None:
    assert chosen({}) == DEFAULT_SOCKET
    assert chosen({}, docker_api="unix:///x/docker.sock") == "/x/docker.sock"
    assert chosen({}, docker_api="/x/docker.sock") == "/x/docker.sock"
    assert chosen({}, docker_api="") is None


def test_resume_takes_the_engine_of_the_last_run_and_a_plain_launch_does_not() -> None:
    saved: dict[str, bytes] = {}
    chosen(saved, docker_api="/x/docker.sock")
    assert chosen(saved, resume=True) == "/x/docker.sock"
    assert chosen(dict(saved)) == DEFAULT_SOCKET
    assert chosen(saved, resume=True, docker_api="") is None
    assert chosen(saved, resume=True) is None


@pytest.mark.parametrize("text", ["tcp://10.0.0.1:2375", "docker.sock", "unix://docker.sock", "/a\0b"])
def test_only_a_unix_socket_is_accepted(text: str) -> None:
    with pytest.raises(FlagError, match="--docker-api"):
        parse_options({"docker_api": text})
