"""Shows a container's tulle address in ``docker inspect``."""

import json
from ipaddress import IPv4Interface

from tulle.report.schema import ContainerReport
from tulle.runtimes.docker.proxy.json_fields import Json


def rewritten_inspection(body: bytes, containers: list[ContainerReport]) -> bytes:
    """The engine's response with the container's tulle address; unchanged if it has none."""
    try:
        inspected = json.loads(body)
        settings: Json = inspected["NetworkSettings"]
        container_id = inspected["Id"]
    except ValueError, RecursionError, KeyError, TypeError:
        return body
    attached = next((each for each in containers if each.container == container_id and each.addresses), None)
    if attached is None or not isinstance(settings, dict):
        return body
    address = IPv4Interface(attached.addresses[0])
    settings["IPAddress"] = str(address.ip)
    settings["IPPrefixLen"] = address.network.prefixlen
    settings["MacAddress"] = attached.mac
    return json.dumps(inspected).encode()
