"""Labels of networks that were meant as options, or for containers."""

import msgspec
import pytest

from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.unapplied_options import of_network


def test_a_label_does_not_make_a_network_default_deny_silently() -> None:
    labels = {"tulle.closed": "true", "team": "shop"}
    listed = {"Id": "1", "Name": "shop", "Driver": "tulle", "IPAM": {}, "Labels": labels}
    (reported,) = of_network(msgspec.convert(listed, ListedNetwork))
    assert reported.subject == "the label 'tulle.closed' of the network shop"
    assert "docker network create --opt" in reported.remedy
    assert not list(
        of_network(msgspec.convert(listed | {"Labels": {"tulle.closed": "false"}}, ListedNetwork))
    )


@pytest.mark.parametrize(
    ("label", "remedy"), [("Tulle.Close", "did you mean tulle.closed?"), ("tulle.allow", "to containers")]
)
def test_other_labels_for_tulle_are_reported(label: str, remedy: str) -> None:
    labels = {label: "true", "com.docker.network.tulle.ipv6": "true"}
    listed = {"Id": "1", "Name": "shop", "Driver": "tulle", "IPAM": {}, "Labels": labels}
    (reported,) = of_network(msgspec.convert(listed, ListedNetwork))
    assert reported.remedy.endswith(remedy)
