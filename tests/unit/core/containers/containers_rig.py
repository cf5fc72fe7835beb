"""The daemon's containers with fake veths and addresses."""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from ipaddress import IPv4Interface
from typing import Any, cast
from unittest.mock import Mock

import pytest

from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePublished, FakeVeths
from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachments
from tulle.core.requests import AttachRequest, DetachRequest
from tulle.errors import StorageError, UserError
from tulle.host.state.store import Record
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import Network

BOX = "netns:box"
FIRST = IPv4Interface("10.40.0.1/16")


class Rig:
    """Containers of a host on which the namespaces ``alive`` are."""

    def __init__(self) -> None:
        self.addresses, self.names = FakeAddresses(), FakeNames()
        self.veths, self.files = FakeVeths(), FakeFiles()
        self.alive = {BOX}
        self.published = FakePublished()
        self.disk_error: StorageError | None = None
        self.start_daemon()

    def start_daemon(self, records: Sequence[Record] = ()) -> None:
        self.containers = Containers(
            cast(Any, self.addresses),
            cast(Any, self.names),
            cast(Any, self.files),
            cast(Any, self.veths),
            Mock(**SHARED_ONLY, **{"addresses.adopt.side_effect": self.adopt}),
            Attachments(records, saved=self.saved),
            cast(Any, self.published),
            around_attach=self.around_attach,
        )

    def around_attach(self, request: AttachRequest) -> AbstractContextManager[object]:
        return nullcontext()

    async def saved(self) -> None:
        if self.disk_error is not None:
            raise self.disk_error

    async def exists(self, container: Container) -> bool:
        return container.reference in self.alive

    async def gone(self, endpoint: Endpoint) -> None:
        """The kernel has removed an interface."""
        self.veths.lose_interface(endpoint)
        await self.containers.differences(True)

    def adopt(self, _network: Network, ident: str, interface: IPv4Interface) -> None:
        self.addresses.claim_later(ident, interface)

    async def find(self, reference: str, ident: str | None = None) -> Container:
        return self.expect(reference, ident)

    def expect(self, reference: str, ident: str | None = None) -> Container:
        if reference not in self.alive:
            raise UserError(f"{reference} is not there", 404)
        return Container(ident or reference, f"ns-{reference}", reference)

    async def attach(self, *specs: Any, ident: str = BOX, **changes: Any) -> list[IPv4Interface]:
        return await self.containers.attach(AttachRequest(parse_container(ident), specs, **changes))

    async def detach(self, *specs: Any, ident: str = BOX) -> list[IPv4Interface]:
        return await self.containers.detach(DetachRequest(parse_container(ident), specs))

    def is_clean(self) -> bool:
        return not (self.addresses.held() or self.names.holders() or self.veths.there or self.files.written)


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Rig:
    made = Rig()
    monkeypatch.setattr("tulle.host.containers.netns_lookup.find_container", made.find)
    monkeypatch.setattr("tulle.host.containers.netns_lookup.expect_container", made.expect)
    monkeypatch.setattr("tulle.host.containers.netns_lookup.exists", made.exists)
    return made
