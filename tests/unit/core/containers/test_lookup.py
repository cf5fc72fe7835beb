"""Which DNS names mean a container."""

import pytest

from tulle.core.containers.lookup import begins_name, has_name


@pytest.mark.parametrize(
    ("text", "name", "network", "expected"),
    [
        ("web", "web.tulle.internal.", "", True),
        ("WEB.tulle.internal", "web.tulle.internal.", "", True),
        ("web", "web.1.tulle.internal.", "", False),
        ("web.1", "web.1.tulle.internal.", "", True),
        ("web", "_unhealthy.web.tulle.internal.", "", True),
        ("db", "db.my-shop.tulle.internal.", "my shop", True),
        ("db.my-shop", "db.my-shop.tulle.internal.", "my shop", True),
        ("db", "db.my-shop.tulle.internal.", "", False),
    ],
)
def test_a_name_may_be_short(text: str, name: str, network: str, expected: bool) -> None:
    assert has_name(["other.tulle.internal.", name], text, "tulle.internal.", network) is expected


def test_a_name_in_another_domain_matches_too() -> None:
    names = ["db.company.test.", "_unhealthy.api.company.test."]
    assert begins_name(names, "db")
    assert begins_name(names, "DB.company.test")
    assert begins_name(names, "api")
    assert not begins_name(names, "company")
    assert not begins_name(names, "d")
