"""Rejects API requests that come from web pages.

The API has no authentication, and any page in a browser on this machine can send requests to it. Headers give
the two kinds of attack away:

- Cross-site request forgery, for example with a form: ``Origin`` or ``Sec-Fetch-Site`` shows another site.
- DNS rebinding: ``Host`` is the attacker's DNS name, which resolves to the API's address.

Legitimate clients use an IP address or localhost as ``Host``, and send no foreign ``Origin``. There are three
exceptions to the check of ``Host``:

- On a unix socket, clients send arbitrary host names, so ``Host`` is checked only if the request has an
  ``Origin``. A browser can reach a unix socket through ``ssh -L``, but it sends an ``Origin`` with every
  request that changes something.
- Requests for metrics are not checked at all, because Prometheus uses its targets' DNS names.
- A GET may use a name without a dot ("h1"), because no page on the internet has such a name.
"""

import socket
from ipaddress import ip_address
from urllib.parse import urlsplit

from aiohttp import web

from tulle.api.responses import Handler, error_response

METRICS = "/metrics", "/metrics/targets"


@web.middleware
async def reject_web_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    if request.path in METRICS:
        return await handler(request)
    connection = request.transport.get_extra_info("socket") if request.transport else None
    host, origin = request.headers.get("Host"), request.headers.get("Origin")
    if origin is None and (connection is None or connection.family == socket.AF_UNIX):
        host = None
    reason = rejection_reason(host, origin, request.headers.get("Sec-Fetch-Site"), request.method == "GET")
    return error_response(reason, 403) if reason else await handler(request)


def rejection_reason(
    host: str | None, origin: str | None, fetch_site: str | None, reads: bool = False
) -> str | None:
    """Why a request with these headers is rejected; None if it is accepted. ``reads``: it is a GET."""
    if host is not None and not _is_safe_host(host, reads):
        return f"the request names the host {host!r}; use its IP address instead"
    if origin is not None and (host is None or origin.lower() != f"http://{host.lower()}"):
        return "the request comes from a web page of another site"
    if fetch_site not in (None, "none", "same-origin"):
        return "the request comes from a web page of another site"
    return None


def _is_safe_host(host: str, reads: bool) -> bool:
    """Whether this ``Host`` is safe from DNS rebinding. ``reads``: the request is a GET."""
    try:
        name = urlsplit(f"//{host}").hostname
        if name == "localhost" or (reads and name and "." not in name and ":" not in name):
            return True
        return name is not None and ip_address(name) is not None
    except ValueError:
        return False
