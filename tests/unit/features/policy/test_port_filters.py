"""What happens if the filter of one container's ``ports`` cannot be written."""

from unittest.mock import AsyncMock, Mock

import pytest

from tulle.features.policy.port_filters import PortFilters


async def test_an_error_in_one_container_is_retried_and_fails_no_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broken, other = Mock(), Mock()
    filters = PortFilters(Mock(endpoints=[broken, other]), Mock(), "tulle")
    filters._written = {broken.container.namespace: None, other.container.namespace: None}
    write, rechecks = AsyncMock(side_effect=[OSError("no memory"), None]), Mock()
    monkeypatch.setattr(filters, "_write", write)
    monkeypatch.setattr(filters, "_rechecks", rechecks)
    await filters.catch_up()
    write.assert_called_with(other.container)
    rechecks.request.assert_called_once_with(
        filters._check, broken.container.reference, broken.container.namespace
    )
