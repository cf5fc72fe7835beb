"""Sends netlink requests about a container's interface, and repeats those that fail."""

from collections.abc import Callable, Sequence
from functools import partial

from tulle.errors import UserError
from tulle.host.concurrency.checks import RETRY_DELAY
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import netns_lookup, veth
from tulle.host.netlink.links import find_link
from tulle.host.netlink.requests import KernelRefused, Request, Rtnl
from tulle.networks.endpoints import Endpoint, Endpoints

MakeRequest = Callable[[int], Request]
"""Builds a request from the interface's index in the container."""


class InterfaceRequests:
    """Errors are not raised, because the caller may be changing many containers and must continue.

    Instead, ``rechecks`` retries the failed requests, and reports the error.
    """

    def __init__(self, endpoints: Endpoints, rechecks: Rechecks) -> None:
        self._endpoints, self._rechecks = endpoints, rechecks
        self._failed: dict[str, list[MakeRequest]] = {}
        """The requests to repeat, by host-side veth."""

    async def send(self, endpoint: Endpoint, requests: Sequence[MakeRequest]) -> None:
        if errors := await _attempt(endpoint, requests):
            self._failed.setdefault(endpoint.veth, []).extend(errors)
            self._rechecks.request(self._retry, endpoint.veth)

    async def _retry(self, veth_name: str) -> float | None:
        """Send the failed requests again. Returns the seconds until the next call; None when done."""
        index, endpoint = await veth.index_inside(veth_name), self._endpoints.at(veth_name)
        # The index is 0 until the engine has set the link up, and a link that is down can have no routes.
        if endpoint is not None and index == 0:
            return RETRY_DELAY
        requests = self._failed.pop(veth_name, [])
        if endpoint is not None and (errors := await _attempt(endpoint, requests)):
            self._failed[veth_name] = [*errors, *self._failed.get(veth_name, ())]
            raise next(iter(errors.values()))
        return None


async def _attempt(endpoint: Endpoint, requests: Sequence[MakeRequest]) -> dict[MakeRequest, Exception]:
    """Send the requests. Returns the failed ones with their errors; none if the container has exited."""
    try:
        return await run_in_new_thread(partial(_send, endpoint, requests))
    except (OSError, UserError) as error:
        return {} if netns_lookup.means_gone(error) else dict.fromkeys(requests, error)


def _send(endpoint: Endpoint, requests: Sequence[MakeRequest]) -> dict[MakeRequest, Exception]:
    with Rtnl() as host:
        link = find_link(host, endpoint.veth)
    if link is None or link.peer_namespace is None or not endpoint.container.reference:
        return {}
    errors: dict[MakeRequest, Exception] = {}
    with netns_lookup.inside(endpoint.container), Rtnl() as inside:
        for request in requests:
            try:
                inside.send([request(link.peer)])
            except KernelRefused as error:
                errors[request] = error
    return errors
