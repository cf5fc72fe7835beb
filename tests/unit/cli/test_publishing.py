"""What ``port rm`` prints."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from tulle.cli.publishing import publish
from tulle.cli.session import Session
from tulle.resources.published_ports import Port


@pytest.mark.parametrize(
    ("remaining", "is_noted"),
    [
        (Port("tcp", 443), True),
        (Port("tcp", 440, 10, affinity=True), True),
        (Port("tcp", 443, address="2001:db8::1"), True),
        (Port("udp", 443), False),
    ],
)
def test_a_removed_port_that_a_label_still_publishes(remaining: Port, is_noted: bool) -> None:
    session = Mock(Session, client=Mock())
    session.client.get_json.return_value = {"ports": [{"port": str(remaining), "name": "web"}]}
    result = CliRunner().invoke(publish, ["--remove", "443"], obj=session)
    assert result.exit_code == 0
    assert ("still published for web" in result.output) == is_noted
