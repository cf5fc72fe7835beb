"""Isolation holds at every address: with a docker_gwbridge of the user's. See also tests/stress/isolation."""

import pytest

from lab import Lab, Mode
from lab.engines import Engine
from testlib.isolation.promises import API, METRICS, SERVICE, Kind
from testlib.isolation.site import LISTENERS, Site

pytestmark = [pytest.mark.gate, pytest.mark.mode(Mode.VXLAN | Mode.INSECURE_LISTENERS)]


def test_isolation_holds_at_every_address(lab: Lab) -> None:
    engine, far = Engine(lab), lab.host()
    near = engine.host
    site = Site(lab, [near, far])
    site.route_lan_through(near)
    engine.start()
    lab.form_cluster([near, far], *LISTENERS)
    engine.wait_network()
    engine.docker(
        "network", "create", "-o", "com.docker.network.bridge.name=docker_gwbridge", "docker_gwbridge"
    )
    engine.docker("network", "create", "-d", "tulle", "shop")
    engine.docker("network", "create", "-d", "tulle", "--internal", "quiet")
    engine.docker("network", "create", "local")
    site.run(engine, "web", Kind.CONTAINER, "shop", published=8080)
    site.run(engine, "guest", Kind.CONTAINER, "tulle", published=8090)
    site.run(engine, "inner", Kind.INTERNAL, "quiet")
    site.run(engine, "prometheus", Kind.BRIDGED, "local")
    site.attach(near, "hermit", "shop")
    site.expose(near)
    with site.matrix() as matrix:
        violations = matrix.violations(
            working=[
                *((client, "web", SERVICE) for client in ("lan", "guest", "hermit", "prometheus", "h1")),
                *(("web", server, SERVICE) for server in ("lan", "h1", "h2")),
                *((client, "h1", 6753) for client in ("web", "inner", "hermit", "prometheus")),
                ("prometheus", "h1", METRICS),
                ("lan", "h1", API),
            ]
        )
    assert not violations, "\n".join(violations)
