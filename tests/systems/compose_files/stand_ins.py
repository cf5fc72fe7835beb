"""Makes a shape runnable: each service is a BusyBox that serves its name on all its ports."""

import copy
import re

from lab.engine_image import DNSMASQ, HOST_LIBRARIES
from lab.engines import IMAGE
from systems.compose_files.document import Section
from systems.compose_files.shape import OUTSIDE, fixed_addresses, namespace_owner

OWN_NAME_PORT = 19998
"""Here the server binds the address of its own host name, as Next.js does."""
_FIRST_PORT = 20000
_SERVE = r"""
PATH=/bin; mkdir -p /www/cgi-bin; echo {name} >/www/index.html
printf '#!/bin/sh\necho; echo {name} $$REMOTE_ADDR' >/www/cgi-bin/client; chmod +x /www/cgi-bin/client
own_address=$$(grep -w $$(hostname) /etc/hosts | grep -oE '^[0-9]+\.[0-9.]+' | tail -n 1)
for listener in {listeners}; do httpd -h /www -p $$listener; done
for peer in {peers}; do ping -4 -c 1 -W 10 $$peer >/dev/null 2>&1 && echo $$peer; done >/www/partial
mv /www/partial /www/reached
exec sleep infinity
"""
_HEALTHY = {"test": ["CMD", "true"], "interval": "1h", "start_period": "1m", "start_interval": "300ms"}


def service_port(shape: Section, name: str) -> int:
    """Different for each service, because services can share a network namespace."""
    return _FIRST_PORT + list(shape["services"]).index(name)


def jobs(shape: Section) -> set[str]:
    """The services that must exit."""
    return _awaited(shape, "service_completed_successfully")


def runnable(shape: Section, driver: str) -> Section:
    file = copy.deepcopy(shape)
    resolvers = {server for service in shape["services"].values() for server in service.get("dns", ())}
    for name, service in file["services"].items():
        listeners = [str(port) for port in (service_port(shape, name), *_tcp_ports(service))]
        # On several networks, the host name has several addresses in no certain order.
        if "ports" in service and len(service.get("networks", ())) == 1:
            service["ports"].append(f"{OWN_NAME_PORT}/tcp")
            listeners.append(f"$$own_address:{OWN_NAME_PORT}")
        peers = sorted(service["depends_on"].keys() - jobs(shape))
        peers = [peer for peer in peers if namespace_owner(shape["services"], peer) == peer]
        script = _SERVE.format(name=name, listeners=" ".join(listeners), peers=" ".join(peers))
        if resolvers & fixed_addresses(service) or "127.0.0.1" in service.get("dns", ()):
            script = f"{' '.join(DNSMASQ)} --no-hosts --server={OUTSIDE} &{script}"
            service["volumes"] = [*service.get("volumes", ()), *HOST_LIBRARIES]
        if name in _awaited(shape, "service_healthy"):
            service["healthcheck"] = _HEALTHY
        command = ["true"] if name in jobs(shape) else ["sh", "-c", script]
        service.update(image=IMAGE, pull_policy="never", stop_signal="SIGKILL", command=command)
    mounts = (mount for service in shape["services"].values() for mount in service.get("volumes", ()))
    file["volumes"] = {
        mount["source"]: {} for mount in mounts if mount["type"] == "volume" and mount["source"]
    }
    for network in file["networks"].values():
        if not network.get("external"):
            network["driver"] = driver
    return file


def _tcp_ports(service: Section) -> set[int]:
    ranges = re.findall(r"(\d+)(?:-(\d+))?/tcp", " ".join(service.get("ports", ())))
    return {port for first, last in ranges for port in range(int(first), int(last or first) + 1)}


def _awaited(shape: Section, condition: str) -> set[str]:
    dependencies = (
        entry for service in shape["services"].values() for entry in service["depends_on"].items()
    )
    return {name for name, options in dependencies if options["condition"] == condition}
