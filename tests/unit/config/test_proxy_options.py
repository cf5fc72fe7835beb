"""Host names that the Docker API proxy gives to containers, as Weave Net's."""

import pytest

from tulle.config.proxy_options import ProxyOptions, derived_hostname


@pytest.mark.parametrize(
    ("labels", "hostname"),
    [({"host": "prod-db"}, "db"), ({"host": ""}, "web"), ({}, "web")],
    ids=["label", "empty-label", "no-label"],
)
def test_the_expression_also_applies_to_the_label(labels: dict[str, str], hostname: str) -> None:
    options = ProxyOptions(
        hostname_from_label="host", hostname_match="^prod-(.*)$", hostname_replacement="$1"
    )
    assert derived_hostname(options, "prod-web", labels) == hostname
