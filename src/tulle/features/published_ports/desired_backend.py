"""Reads the label ``tulle.publish`` of one container: which ports it requests, and what cannot be applied."""

from collections.abc import Sequence
from typing import NamedTuple

from tulle.core.containers.inventory import ContainerInfo
from tulle.errors import UserError
from tulle.features.published_ports.port_status import OpenPorts
from tulle.networks.endpoints import Endpoint
from tulle.resources.port_claims import PortRequest, claims_for
from tulle.resources.port_forms import LABEL, parts_outside, ports_in_label
from tulle.resources.unapplied import RECREATE, Unapplied, label_of
from tulle.text import some_of


class DesiredBackend(NamedTuple):
    """What a container's label asks for.

    - ``endpoint`` gets the external clients. None: the label publishes nothing.
    - ``requests``: the wanted ports. Competing requests for a port are ordered in a queue (``port_queue``);
      the caller still has to set each request's ``place`` in it.
    - ``unapplied``: the parts of the label that have no effect, for ``status``.
    - ``moves_from``: another endpoint of the container, whose places ``endpoint`` takes over. Only the caller
      sets it.
    """

    endpoint: Endpoint | None = None
    requests: Sequence[PortRequest] = ()
    unapplied: Sequence[Unapplied] = ()
    moves_from: Endpoint | None = None


def desired_backend(
    container: ContainerInfo, endpoints: Sequence[Endpoint], open_ports: OpenPorts
) -> DesiredBackend:
    """What the label of a container asks for. The first endpoint that is not internal gets the clients."""
    labels, subject = container.labels, label_of(LABEL, container.shown)
    if labels.one_off or not endpoints:  # `compose run` gives a container no ports, either
        return DesiredBackend()
    if labels.inherited.get(LABEL, "").strip():
        reason = "is ignored: it is inherited from the image"
        remedy = "set another value on the container (an empty one for no port), or use `tulle port add`"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, remedy)])
    text, unapplied = labels.own.get(LABEL, "").strip(), []
    try:
        text = ports_in_label(text)
        if not text:
            return DesiredBackend()
        requests = claims_for(text, labels.service or container.name)
    except UserError as error:
        reason, remedy = f"publishes no port: {error}", f"correct the label, and {RECREATE}"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, remedy)])
    endpoint = next((endpoint for endpoint in endpoints if not endpoint.network.internal), None)
    if endpoint is None:
        reason = "publishes no port, because all its networks are internal"
        return DesiredBackend(unapplied=[Unapplied(subject, reason, "connect it to a network that is not")])
    closed = [str(request.port) for request in requests if not _is_fully_open(request, open_ports)]
    if closed and open_ports.allowed:  # a host that opens no port at all only runs backends
        reason = f"names {some_of(closed)}, which this host does not open"
        remedy = "choose another port, or add it to --published-ports unless tulle itself uses it"
        unapplied.append(Unapplied(subject, reason, remedy))
    return DesiredBackend(endpoint, requests, tuple(unapplied))


def _is_fully_open(request: PortRequest, open_ports: OpenPorts) -> bool:
    """Whether this host may open every number of the requested port or port range."""
    open_parts = parts_outside(request.port, open_ports.closed())
    return open_parts == [request.port]
