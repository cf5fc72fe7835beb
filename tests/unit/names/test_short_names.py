"""The names under which containers are shown to users."""

import pytest

from tulle.names.short_names import container_name

ID, DOMAIN = "ab" * 32, "tulle.internal."


@pytest.mark.parametrize(
    ("ident", "in_engine", "in_dns", "network", "expected"),
    [
        (ID, "web", ["x.tulle.internal."], "", "web"),
        (ID, "", ["x.tulle.internal."], "", "x"),
        (ID, "", ["Web.1.TULLE.internal."], "", "Web.1"),
        (ID, "", ["_unhealthy.db.my-shop.tulle.internal."], "my shop", "db"),
        (ID, "", ["db.my-shop.tulle.internal."], "", "db.my-shop"),
        (ID, "", [], "", "ab" * 6),
        ("netns:a-long-name", "", [], "", "a-long-name"),
        ("pid:12", "", [], "", "pid:12"),
    ],
)
def test_a_container_has_one_name_everywhere(
    ident: str, in_engine: str, in_dns: list[str], network: str, expected: str
) -> None:
    assert container_name(ident, in_engine, in_dns, DOMAIN, network) == expected
