"""Parsing and finding the endpoints of a trace."""

import pytest

from tulle.errors import UserError
from tulle.features.trace.search import parse_end
from tulle.trace.facts import Found
from tulle.trace.missing import missing


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("db", ("db", None)),
        ("db:5432", ("db", 5432)),
        ("10.32.0.1", ("10.32.0.1", None)),
        ("10.32.0.1/12", ("10.32.0.1", None)),
        ("10.32.0.1:80", ("10.32.0.1", 80)),
        ("fd74:756c:6c65::a20:1", ("10.32.0.1", None)),
        ("[FD74:756C:6C65::A20:1]:80", ("10.32.0.1", 80)),
        ("[2001:DB8::7]", ("2001:db8::7", None)),
        ("be:e1:aa:4b:39:d1", ("be:e1:aa:4b:39:d1", None)),
        ("weave:expose", ("weave:expose", None)),
        ("/run/netns/db", ("netns:db", None)),
        ("pid:12", ("pid:12", None)),
    ],
)
def test_each_notation_of_an_endpoint_has_one_canonical_form(
    text: str, expected: tuple[str, int | None]
) -> None:
    assert parse_end(text) == expected


@pytest.mark.parametrize("text", ["10.32", "10.32.0.256", "db:0", "db:70000"])
def test_an_address_or_port_that_does_not_exist(text: str) -> None:
    with pytest.raises(UserError):
        parse_end(text)


def test_unknown_names_and_addresses() -> None:
    (step,) = missing("dbb", Found(), [], ["db"]).steps
    assert step.advice.startswith("did you mean db?")
    (step,) = missing("2001:db8::7", Found(), []).steps
    assert step.text == "no container or host that can be reached has this address"
