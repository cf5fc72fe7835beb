"""One container cannot be on two overlapping subnets."""

from ipaddress import IPv4Network

import pytest

from tulle.core.containers.subnet_overlap import refuse_overlap
from tulle.errors import UserError
from tulle.networks.network import SHARED


def test_only_an_overlapping_subnet_is_refused() -> None:
    connected = {IPv4Network("10.40.0.0/16"): SHARED}
    refuse_overlap(IPv4Network("10.41.0.0/24"), SHARED, connected)
    with pytest.raises(UserError, match=r"is on 10.40.0.0/16 already.*`detach`.*--ipalloc-default-subnet"):
        refuse_overlap(IPv4Network("10.40.1.0/24"), SHARED, connected, "detach")
