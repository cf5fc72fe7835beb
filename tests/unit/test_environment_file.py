"""Changing a variable in the settings file. ``cli/service/test_settings_file.py`` compares the parser with
systemd.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.environment_file import assignments, with_variable


def changed(text: str, name: str, value: str | None) -> str:
    return with_variable(text.encode(), name, value).decode()


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", 'TULLE_PEERS="192.0.2.1 b:6783"\n'),
        ("TULLE_PORT=7000", 'TULLE_PORT=7000\nTULLE_PEERS="192.0.2.1 b:6783"\n'),
        ('A=1\nTULLE_PEERS="old"\nB=2\n', 'A=1\nTULLE_PEERS="192.0.2.1 b:6783"\nB=2\n'),
        ('TULLE_PEERS="old\n  older"\nB="2"\n', 'TULLE_PEERS="192.0.2.1 b:6783"\nB="2"\n'),
        (" TULLE_PEERS = old # office\nB=2\n", 'TULLE_PEERS="192.0.2.1 b:6783"\nB=2\n'),
        ("TULLE_PEERS=old \\\nolder\nB=2\n", 'TULLE_PEERS="192.0.2.1 b:6783"\nB=2\n'),
        ('TULLE_PEERS="old\nB="2"\n', 'TULLE_PEERS="192.0.2.1 b:6783"\nB="2"\n'),
        ("TULLE_PEERS='old\nB=2\n", 'TULLE_PEERS="192.0.2.1 b:6783"\nB=2\n'),
        ("A=1\r\nTULLE_PEERS=old\r\nB=2\r\n", 'A=1\r\nTULLE_PEERS="192.0.2.1 b:6783"\r\nB=2\r\n'),
        ("#TULLE_PEERS=old\n", '#TULLE_PEERS=old\nTULLE_PEERS="192.0.2.1 b:6783"\n'),
        ("A=x\\\nTULLE_PEERS=y\n", 'A=x\\\nTULLE_PEERS=y\nTULLE_PEERS="192.0.2.1 b:6783"\n'),
    ],
)
def test_other_settings_stay(before: str, after: str) -> None:
    assert changed(before, "TULLE_PEERS", "192.0.2.1 b:6783") == after


def test_a_setting_is_removed() -> None:
    before = 'A=1\nTULLE_INVITATION="x"\nB=2\n'
    assert changed(before, "TULLE_INVITATION", None) == "A=1\nB=2\n"
    assert changed("A=1\n", "TULLE_INVITATION", None) == "A=1\n"
    assert changed("A=1\nB=2\n A=3", "A", None) == "B=2\n"


@given(st.text("ab \t\n\\\"'$`#="))
def test_every_value_is_read_as_it_was_written(value: str) -> None:
    data = with_variable(b"A=1\nB=2\nC=3\n", "B", value)
    assert [found.value.decode() for found in assignments(data)] == ["1", value, "3"]
