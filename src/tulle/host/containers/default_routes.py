"""Watches the default routes of containers, and updates their routing rules when such a route changes.

tulle's rules in a container send each reply through the interface of its request. But if the container sets
its own default route, for example into a VPN, that route must win (``reply_routing.follow_own_routes``).

No engine reports such a route. So the daemon listens to the kernel's notifications, which identify a
container by the netlink id of its network namespace.
"""

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.containers import netns_lookup
from tulle.host.containers.reply_routing import follow_own_routes
from tulle.host.netlink.notifications import DefaultRouteNotifications
from tulle.host.netlink.requests import Rtnl, get_link
from tulle.networks.endpoints import Change, Endpoint, Endpoints
from tulle.problems import Code


class DefaultRoutes:
    """Checks a container when it gets an endpoint, and whenever one of its default routes changes.

    ``rechecks`` runs these checks in the background, and retries them after errors. A container cannot be
    checked before the engine has reported its network namespace (``container.reference``).
    """

    def __init__(self, endpoints: Endpoints, rechecks: Rechecks) -> None:
        self._endpoints, self._rechecks = endpoints, rechecks
        self._listener: DefaultRouteNotifications | None = None  # opened for the first container
        self._namespace_of: dict[str, int] = {}
        """The namespace id of each watched container, by host-side veth. ``_veths_in`` is the inverse."""
        self._veths_in: dict[int, set[str]] = {}

    def stop(self) -> None:
        if self._listener is not None:
            self._listener.close()
        self._listener = None

    def changed(self, change: Change) -> None:
        """Watch the container of a new or moved endpoint, and stop watching for a removed endpoint."""
        before, after = change.before, change.after
        if before is not None and after is not None and _placement(before) == _placement(after):
            return
        if before is not None:
            self._forget(before.veth)
        if after is not None and after.container.reference:
            self.request_check(after.veth)

    def request_check(self, veth: str) -> None:
        """Update the rules in the container of this host-side veth, and watch it from now on."""
        self._rechecks.request(self._check, veth)

    async def _check(self, veth: str) -> None:
        if veth not in self._namespace_of:
            is_in_container = self._watch(veth)
            if not is_in_container:
                return
        endpoint = self._endpoints.at(veth)
        try:
            if endpoint is not None:
                await netns_lookup.run_with_netlink(endpoint.container, follow_own_routes)
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise

    def _watch(self, veth: str) -> bool:
        """Start watching the container of this host-side veth. False if its interface is in no container."""
        endpoint = self._endpoints.at(veth)
        if endpoint is None or not endpoint.container.reference:
            return False
        with Rtnl() as host:
            link = host.get(get_link(veth))
        if link is None or link.peer_namespace is None:
            return False
        self._listen()
        self._namespace_of[veth] = link.peer_namespace
        self._veths_in.setdefault(link.peer_namespace, set()).add(veth)
        return True

    def _listen(self) -> None:
        try:
            self._listener = self._listener or DefaultRouteNotifications(
                changed=self._route_changed, missed=self._check_all
            )
        except PermissionError:
            effect = "containers with several networks can bypass their VPN"
            remedy = "run `tulle up`, which updates the systemd unit, or grant that capability"
            cause = "the daemon lacks the capability NET_BROADCAST"
            failures.report("default routes", Code.REPAIR_FAILED, effect, cause, remedy)

    def _forget(self, veth: str) -> None:
        if (namespace := self._namespace_of.pop(veth, None)) is not None:
            self._veths_in[namespace].remove(veth)
            if not self._veths_in[namespace]:
                del self._veths_in[namespace]

    def _route_changed(self, namespace: int) -> None:
        for veth in self._veths_in.get(namespace, ()):
            self.request_check(veth)

    def _check_all(self) -> None:
        """Notifications were lost, so any route may have changed."""
        for namespace in self._veths_in:
            self._route_changed(namespace)


def _placement(endpoint: Endpoint) -> tuple[object, ...]:
    """The container and the index of the host-side veth. If either changes, the endpoint has moved."""
    return endpoint.container, endpoint.index
