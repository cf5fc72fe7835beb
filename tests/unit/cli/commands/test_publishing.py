"""What ``port ls`` and ``port rm`` print."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from tulle.api.client import Client
from tulle.cli.commands.publishing import list_ports, remove
from tulle.cli.session import Session
from tulle.resources.port_forms import Port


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
    session = Mock(Session, client=Mock(Client))
    session.client.get_json.return_value = {"ports": [{"port": str(remaining), "name": "web"}]}
    result = CliRunner().invoke(remove, ["443"], obj=session)
    assert result.exit_code == 0
    assert ("still published for web" in result.output) == is_noted


ROW = {"name": "web", "containers": [], "problem": "", "firewalls": [], "families": ["IPv4"]}
LISTING = {"subnets": [], "unapplied": [], "containers": []}  # the responses about ports and rules in one
DENY = "; passes the default deny of ip filter FORWARD"


@pytest.mark.parametrize(
    ("port", "subnets", "state"),
    [
        ("80/tcp", [], f"open to everybody{DENY}"),
        ("80/tcp", ["0.0.0.0/0", "::/0"], f"open to everybody{DENY}"),
        ("0.0.0.0:80/tcp", [], f"open to everybody{DENY}"),
        ("192.0.2.7:80/tcp/affinity", [], f"open to everybody who reaches 192.0.2.7{DENY}"),
        ("80/tcp", ["10.0.0.0/8", "192.0.2.7/32"],
         f"open to everybody who reaches 10.0.0.0/8 or 192.0.2.7{DENY}"),
        ("127.0.0.1:80/tcp", [], "open to this host only"),
        ("80/tcp", ["127.0.0.1/32"], "open to this host only"),
        ("0.0.0.0:80/tcp", ["2001:db8::/32"], "open to this host only"),
    ],
)  # fmt: skip
def test_the_list_says_who_can_connect(port: str, subnets: list[str], state: str) -> None:
    session = Mock(Session, client=Mock(Client))
    row = ROW | {"port": port, "firewalls": ["ip filter FORWARD"]}
    session.client.get_json.return_value = LISTING | {"ports": [row], "subnets": subnets}
    assert CliRunner().invoke(list_ports, [], obj=session).output.endswith(f"  {state}\n")


@pytest.mark.parametrize(
    ("first", "second", "is_restricted"),
    [
        ({"allow": ["198.51.100.0/24:443"]}, {"allow": []}, True),
        ({"allow": ["web", "outside:80"]}, {"allow": ["outside:443/udp"]}, True),
        ({"allow": []}, {"allow": ["outside:443"]}, False),
        ({"allow": []}, {"allow": ["0.0.0.0/0"]}, False),
        ({"allow": []}, {"allow": None}, False),
        ({"allow": []}, {"allow": [], "fault": "this host has no eBPF"}, False),
        ({"allow": []}, {"allow": [], "address": "10.32.0.9"}, False),
    ],
)
def test_the_list_says_when_allow_rules_restrict_all_backends(
    first: dict[str, object], second: dict[str, object], is_restricted: bool
) -> None:
    row = ROW | {"port": "8443/tcp", "containers": ["10.32.0.1:443", "10.32.0.2:443"]}
    rules = [{"address": "10.32.0.1", **first}, {"address": "10.32.0.2", **second}]
    session = Mock(Session, client=Mock(Client))
    session.client.get_json.return_value = LISTING | {"ports": [row], "containers": rules}
    who = "clients in its allow rules" if is_restricted else "everybody"
    assert CliRunner().invoke(list_ports, [], obj=session).output.endswith(f"  open to {who}\n")
