"""Makes the dynamic configuration of Traefik from the ``traefik.*`` labels of containers.

The parts of a label are the keys in that configuration, and Traefik converts texts to numbers and booleans
itself. Only lists, and the servers of each service, have to be made here.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from tulle.errors import UserError
from tulle.resources.traefik_options import Path, parse_label

PREFIX = "traefik."
DEFAULT_PORT = "80"
LARGEST = 1 << 16
"""Characters in the labels of one container. Those of all containers of a host must fit into one answer."""

_OPTION = re.compile(r"traefik\.(http|tcp|udp)\.", re.IGNORECASE)

Options = dict[str, Any]


class Labelled(msgspec.Struct, frozen=True):
    """A container on the shared network with such labels. ``name``: that of all its replicas."""

    name: str
    address: str
    labels: dict[str, str]


def configuration(containers: Iterable[tuple[Labelled, bool]]) -> Options:
    """For these containers, each with whether it is healthy. If they differ about a router, service or
    middleware with one name, the first container in the alphabet decides.

    A container with a wrong label is left out completely: without that label, a site might be open to all.
    """
    found: Options = {}
    for container, is_healthy in sorted(
        containers, key=lambda replica: (replica[0].name, replica[0].address)
    ):
        for protocol, kind, name, options in _parts(container):
            there = found.setdefault(protocol, {}).setdefault(kind, {}).setdefault(name, options)
            if "loadbalancer" in options:
                server = _server(protocol, container.address, options["loadbalancer"].pop("server", {}))
                there.setdefault("loadbalancer", {}).setdefault("servers", []).extend([server] * is_healthy)
    return found


def parse_labels(labels: Mapping[str, str]) -> Options:
    """The part of the configuration that the labels of one container describe. Raises UserError."""
    if sum(len(key) + len(value) for key, value in labels.items()) > LARGEST:
        raise UserError(f"they have more than {LARGEST} characters")
    if labels.get("traefik.enable", "").lower() in ("false", "f", "0"):
        return {}
    options = dict(parse_label(key, value) for key, value in labels.items() if _OPTION.match(key))
    found: Options = _nested(options)
    return found


def _nested(options: Mapping[Path, object]) -> Any:
    """``tls.domains[0].main`` becomes {"tls": {"domains": [{"main": ...}]}}, also beside ``tls=true``."""
    below: dict[str | int, dict[Path, object]] = {}
    for path, value in options.items():
        if path:
            below.setdefault(path[0], {})[path[1:]] = value
    if items := sorted(index for index in below if isinstance(index, int)):
        return [_nested(below[index]) for index in items]
    return {key: _nested(inner) for key, inner in below.items()} or options.get((), {})


def _parts(container: Labelled) -> Iterator[tuple[str, str, str, Options]]:
    """Each router, service and middleware, with what Traefik adds for Docker's containers."""
    try:
        protocols = parse_labels(container.labels)
    except UserError:  # its host has logged that
        return
    own = re.sub(r"[^A-Za-z0-9]+", "-", container.name[:200]) or "-"
    for protocol, kinds in protocols.items():
        for router in kinds.get("routers", {}).values():
            if "service" not in router and len(kinds.get("services", ())) <= 1:
                (router["service"],) = kinds.setdefault("services", {own: {"loadbalancer": {}}})
        yield from ((protocol, kind, *part) for kind in kinds for part in kinds[kind].items())


def _server(protocol: str, address: str, server: Options) -> Options:
    place = f"{address}:{server.pop('port', DEFAULT_PORT)}"
    if protocol != "http":
        return server | {"address": place}
    return {"url": f"{server.pop('scheme', 'http')}://{place}"} | server
