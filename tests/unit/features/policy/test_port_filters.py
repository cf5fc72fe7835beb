"""What `tulle policy add` does if the filter of one container's ``ports`` cannot be written."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime
from tulle.errors import UserError
from tulle.features.policy.commands import PolicyCommands
from tulle.features.policy.enforcer import PolicyEnforcer
from tulle.features.policy.port_filters import PortFilters
from tulle.features.policy.schema import RulesBody
from tulle.features.policy.store import PolicyStore
from tulle.names.projects import Project
from tulle.networks.endpoints import Container
from tulle.networks.port_ranges import port_ranges


class Site:
    """Two containers with ``ports`` and without rules. The kernel refuses the filter of ``broken``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.endpoints = {name: Mock(container=Container(name, name, name)) for name in ("good", "broken")}
        self.filters: dict[str, object] = {}
        self.stored, self.rechecks, containers = PolicyStore([], Mock()), Mock(), MagicMock()
        containers.endpoints.__iter__.return_value = list(self.endpoints.values())
        containers.endpoints.beside = lambda container: [self.endpoints[container.namespace]]
        containers.inventory.id_of = lambda endpoint: endpoint.container.id
        containers.inventory.of.return_value = containers.inventory.get.return_value = ContainerInfo(
            id="", runtime=Runtime.DOCKER, state=RunState.RUNNING, public_ports=port_ranges([("tcp", 80)])
        )
        enforcer = PolicyEnforcer(Mock(), containers, Mock(), self.stored)
        ports = PortFilters(containers, enforcer, "tulle", lambda _: Project())
        ports._written["broken"] = Mock()  # outdated
        core = Mock(rpc=Mock(call_others=AsyncMock(return_value={})), runner=Mock(saved=AsyncMock()))
        self._commands = PolicyCommands(core, enforcer, Mock(), ports, AsyncMock())
        monkeypatch.setattr(enforcer, "_apply", Mock())
        monkeypatch.setattr(ports, "_apply", self._apply)
        monkeypatch.setattr(ports, "_rechecks", self.rechecks)
        monkeypatch.setattr(self._commands, "_find", self._find)
        monkeypatch.setattr(self._commands, "_describe", lambda _: [])
        monkeypatch.setattr("tulle.features.policy.commands.require_one_service", Mock())

    async def _apply(self, container: Container, table: object) -> None:
        if container.namespace == "broken":
            raise OSError("no memory")
        self.filters[container.namespace] = table

    async def _find(self, names: str) -> list[tuple[Mock, Mock]]:
        return [(Mock(container=name), self.endpoints[name]) for name in names.split()]

    async def add_rule(self, names: str) -> None:
        await self._commands.change(RulesBody(container=names, add=["web:80"]))


async def test_an_error_in_another_container_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)
    await site.add_rule("good")
    assert site.filters["good"]
    assert site.stored.get("good").command == "web:80"
    assert site.rechecks.request.call_args.args[1:] == ("broken", "broken")


@pytest.mark.gate
@pytest.mark.parametrize("replicas", ["broken", "good broken"])
async def test_an_error_in_its_container_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, replicas: str
) -> None:
    site = Site(monkeypatch)
    with pytest.raises(
        UserError, match="cannot be applied to the published ports and other networks: no memory"
    ):
        await site.add_rule(replicas)
    assert not site.stored.all()
    assert not site.filters.get("good")
