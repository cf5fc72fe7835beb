"""Podman copies the host's DNS servers into containers, where a bridge would give them aardvark-dns."""

import pytest

from lab import Lab, podman, wait_until
from lab.engine_image import DNSMASQ, HOST_LIBRARIES
from lab.lookups import (
    DNSMASQ_WITH_EXTERNAL_NAME,
    EXTERNAL_ADDRESS,
    EXTERNAL_NAME,
    NAME_SERVER,
    add_name_server,
    use_name_server,
)

pytestmark = pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())


def launch(lab: Lab, server: str) -> podman.NewPodmanHost:
    add_name_server(lab)
    host = lab.host(kind=podman.NewPodmanHost)
    use_name_server(host, server)
    host.launch()
    return host


def test_a_forwarder_that_asks_the_hosts_server_gets_no_container_names(lab: Lab) -> None:
    host = launch(lab, NAME_SERVER)
    volumes = [word for volume in HOST_LIBRARIES for word in ("--volume", volume)]
    host.start_container("pihole", "--network", "tulle", *volumes)
    (address,) = wait_until(lambda: host.knows("pihole"), what="its name")
    own_lookup = "nslookup", "-type=a", "pihole."
    assert str(address) in host.in_container("pihole", *own_lookup)
    forwarder = *DNSMASQ, "--conf-file=/dev/null", "--no-hosts", f"--server={NAME_SERVER}"
    host.podman("exec", "--detach", "pihole", *forwarder)

    def ask(name: str, transport: str) -> str:
        return host.run("dig", transport, "+tries=1", f"@{address}", name).stdout

    for transport in ("+notcp", "+tcp"):
        wait_until(lambda t=transport: EXTERNAL_ADDRESS in ask(EXTERNAL_NAME, t), what="an external name")
        for name in ("pihole.", "pihole.tulle.internal."):
            assert "NXDOMAIN" in ask(name, transport)
    assert str(address) in host.in_container("pihole", *own_lookup), "other processes still get them"


def test_a_resolver_on_the_hosts_loopback_answers_instead_of_podmans_default(lab: Lab) -> None:
    host = launch(lab, "127.0.0.1")
    host.start(*DNSMASQ_WITH_EXTERNAL_NAME, "--bind-interfaces", "--listen-address=127.0.0.1")
    host.start_container("web", "--network", "tulle")
    assert "8.8.8.8" in host.in_container("web", "cat", "/etc/resolv.conf")
    lookup = "nslookup", "-type=a", f"{EXTERNAL_NAME}."
    wait_until(lambda: EXTERNAL_ADDRESS in host.in_container("web", *lookup), what="the host's answer")
