"""Traffic between containers, as the API, the metrics and `tulle top` report it."""

from typing import Any

import pytest

from e2e.traffic_report import traffic
from lab import Lab, wait_until


def partners(said: dict[str, Any], container: str) -> dict[str, dict[str, Any]]:
    """The partners of a container, by name."""
    found = [one for one in said["containers"] if one["name"] == container]
    return {one["name"]: one for container in found for one in container["partners"]}


@pytest.mark.smoke("traffic")
def test_each_host_knows_the_partners_of_its_containers(lab: Lab) -> None:
    one, two = lab.cluster(2)
    web, near, db = one.container("web"), one.container("near"), two.container("db")
    one.attach(web)
    streams = [
        web.ping_stream(host.attach(other).ip, lab.directory / other.name)
        for host, other in ((one, near), (two, db))
    ]

    def complete() -> dict[str, Any]:
        """One answer in which all have exchanged something."""
        said = traffic(one)
        assert set(said) == {"h1", "h2"}
        assert {near.name, db.name} <= partners(said["h1"], web.name).keys()
        assert web.name in partners(said["h1"], near.name)
        assert web.name in partners(said["h2"], db.name)
        assert all(peer["sent_bytes"] and peer["received_bytes"] for peer in said["h1"]["peers"])
        return said

    said = wait_until(complete, what="both hosts know who talks")
    there = partners(said["h1"], web.name)[db.name]
    assert (there["kind"], there["nickname"], there["container"]) == ("container", "h2", f"netns:{db.name}")
    back = partners(said["h2"], db.name)[web.name]
    assert (back["nickname"], back["container"]) == ("h1", f"netns:{web.name}")
    assert [[peer["nickname"] for peer in said[name]["peers"]] for name in ("h1", "h2")] == [["h2"], ["h1"]]
    assert set(traffic(one, everywhere=False)) == {"h1"}
    wait_until(
        lambda: f"{db.name} on h2" in one.tulle("top"), what="top names the container on the other host"
    )
    for stream in streams:
        stream.stop()
    wait_until(lambda: not partners(traffic(one)["h1"], web.name).get(db.name), what="the end is noticed")
