"""Containers with Docker's ``ports``, and clients for them."""

from lab import wait_until
from lab.engines import Engine
from lab.namespace import Namespace
from testlib.boxes import TCP, UDP, Box, exchange


def is_current(engine: Engine) -> bool:
    return int(engine.api("GET", "/version")[1]["Version"].partition(".")[0]) >= 28


def wait_served(box: Box, client: Namespace, on: str = "") -> None:
    for port, kind in ((80, TCP), (81, UDP), (91, TCP)):
        seen = wait_until(
            lambda port=port, kind=kind: box.sees(client, port, kind, on=on), what=f"port {port} works"
        )
        assert seen == str(client.address)


def reaches_unpublished_port(box: Box) -> bool:
    """From the host, through docker_gwbridge. Port 81 is published for UDP."""
    address = box.gwbridge_address()
    return bool(exchange(box.engine.host, (address, 81), box, ("", 81)))
