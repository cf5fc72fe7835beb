"""How ``Core`` calls the hooks of features."""

from unittest.mock import MagicMock

import pytest

from tulle.core.core import Core
from tulle.core.feature import Feature


@pytest.mark.parametrize(
    ("handler", "arguments"),
    [
        ("runtimes_started", (True,)),
        ("_host_routes_read", ([],)),
        ("_endpoint_changed", (None,)),
        ("_container_changed", (None, None)),
        ("_networks_changed", ()),
        ("_shared_state_changed", ()),
    ],
)
def test_a_failing_feature_does_not_hide_a_change_from_the_others(
    handler: str, arguments: tuple[object, ...], caplog: pytest.LogCaptureFixture
) -> None:
    core = MagicMock(features=[MagicMock(Feature) for _ in range(3)])
    core.runner.spawn = lambda coroutine: coroutine.close()
    first, second, last = (getattr(feature, handler.lstrip("_")) for feature in core.features)
    first.side_effect, second.side_effect = OSError("first error"), OSError("second error")
    with pytest.raises(OSError, match="first error"):
        getattr(Core, handler)(core, *arguments)
    last.assert_called_once()
    assert "second error" in caplog.text
