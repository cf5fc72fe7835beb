"""A network option that was written as a label."""

import msgspec

from tulle.runtimes.docker.plugin.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.unapplied_options import of_network


def test_a_label_does_not_make_a_network_default_deny_silently() -> None:
    labels = {"tulle.closed": "true", "team": "shop"}
    listed = {"Id": "1", "Name": "shop", "Driver": "tulle", "IPAM": {}, "Labels": labels}
    (reported,) = of_network(msgspec.convert(listed, ListedNetwork))
    assert reported.subject == "the label 'tulle.closed' of the network shop"
    assert "docker network create --opt" in reported.remedy
