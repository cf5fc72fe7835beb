"""Rejects API requests that come from web pages (cross-site request forgery and DNS rebinding).

Any page in a browser on this machine can send requests to the API: with a form, or through a DNS name that
resolves to the API's address. The browser then sends the page's origin, or that DNS name as ``Host``. Other
clients use an IP address or localhost, and send no origin.

Browsers cannot use unix sockets directly, but ``ssh -L`` forwards ports to them. On a unix socket, other
clients send arbitrary host names, so ``Host`` is checked only if there is an origin. Browsers send an origin
with every request that changes something.

Metrics are open to every client that can connect, because Prometheus requests them by its targets' DNS names.
Read-only requests may also use a name without a dot ("h1"), which no page on the internet has.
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
    """Why a request with these headers is rejected; None if it is accepted."""
    if host is not None and not _is_plain(host, reads):
        return f"the request names the host {host!r}; use its IP address instead"
    if origin is not None and (host is None or origin.lower() != f"http://{host.lower()}"):
        return "the request comes from a web page of another site"
    if fetch_site not in (None, "none", "same-origin"):
        return "the request comes from a web page of another site"
    return None


def _is_plain(host: str, reads: bool) -> bool:
    """Whether no web page on the internet can have this ``Host``. ``reads``: the request is a GET."""
    try:
        name = urlsplit(f"//{host}").hostname
        if name == "localhost" or (reads and name and "." not in name and ":" not in name):
            return True
        return name is not None and ip_address(name) is not None
    except ValueError:
        return False
