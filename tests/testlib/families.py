"""Tests that run a second time between hosts without IPv4 addresses."""

import pytest

also_over_ipv6 = pytest.mark.parametrize(
    "lab", [pytest.param("4", id="ipv4"), pytest.param("6", id="ipv6", marks=pytest.mark.slow)], indirect=True
)
