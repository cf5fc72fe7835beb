"""The address that ``host add`` gives to the new host."""

import threading
from unittest.mock import Mock

import pytest

from tulle.deploy.adding import Cluster


@pytest.mark.parametrize(
    ("host", "expected"), [("", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"), ("192.0.2.1", "192.0.2.1")]
)
def test_the_daemon_listens_on_the_address(host: str, expected: str) -> None:
    client = Mock()
    client.get_json.return_value = {"ListenHost": host, "Router": {"Port": 6783}}
    assert Cluster(client, threading.Event()).address("127.0.0.1") == expected
