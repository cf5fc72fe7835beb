"""A network that is created again is compared with the cluster's network of that name."""

from tulle.networks.definitions import differences
from tulle.networks.network import IP_RANGE, Network

LOW, HIGH = "10.1.0.16/28", "10.1.0.128/25"


def network(ip_range: str = "", compose_hash: str = "") -> Network:
    labels = {IP_RANGE: ip_range} if ip_range else {}
    if compose_hash:
        labels |= {"com.docker.compose.project": "shop", "com.docker.compose.config-hash": compose_hash}
    return Network(name="shop", subnet="10.1.0.0/24", labels=labels)


def test_a_changed_ip_range_is_a_difference() -> None:
    assert differences(network(HIGH), network(LOW), True) == ["--ip-range"]
    assert differences(network("", "new"), network(LOW, "old"), True) == ["--ip-range"]
    assert differences(network(LOW, "new"), network("", "old"), True) == ["--ip-range"]


def test_a_command_without_ip_range_stands_for_the_existing_network() -> None:
    assert differences(network(), network(LOW), True) == []


def test_an_unchanged_file_fits_a_network_whose_ip_range_was_not_recorded() -> None:
    assert differences(network(LOW, "same"), network("", "same"), True) == []
