"""Keeps a container's reply routing (``follow_own_routes``) in step with its default route.

Docker reports when it moves that route, but nothing reports a route that the container sets itself, as to a
VPN container. With several interfaces, the rules differ between both cases. So the daemon listens to the
route changes inside such containers.
"""

from tulle.core.containers import Containers
from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.reply_routing import follow_own_routes
from tulle.host.netlink import notifications
from tulle.host.netlink.notifications import IPV6_ROUTES, ROUTES, ROUTING, Notifications
from tulle.networks.endpoints import Change, Endpoint
from tulle.runtimes.docker.rechecks import Rechecks

_PREFIX_LENGTH = 1
"""The offset of ``rtm_dst_len`` in a route message. It is 0 for a default route."""


class DefaultRoutes:
    def __init__(self, containers: Containers) -> None:
        self._endpoints, self._inventory = containers.endpoints, containers.inventory
        self._rechecks = Rechecks("the routing of")
        self._listeners: dict[str, Notifications] = {}
        """By host-side veth. Each keeps a network namespace alive, so it must end with its endpoint."""
        containers.veths.events.changed.subscribe(Subscriber.DOCKER_FINISHER, self._endpoint_changed)

    async def stop(self) -> None:
        await self._rechecks.stop()
        for listener in self._listeners.values():
            listener.close()

    def request_check(self, veth: str) -> None:
        """The default route may have changed in the container of this host-side veth."""
        self._rechecks.request(self._check, veth)

    async def _check(self, veth: str) -> None:
        endpoint = self._endpoints.at(veth)
        if endpoint is None or not endpoint.container.reference:
            return
        try:
            if veth not in self._listeners and self._needs_listener(endpoint):
                await self._listen(endpoint)
            await netns_lookup.run_with_netlink(
                endpoint.container, lambda _, inside: follow_own_routes(inside)
            )
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise

    def _needs_listener(self, endpoint: Endpoint | None) -> bool:
        """Only for the driver's endpoints, whose removal Docker announces. The others end when their
        namespace does, which a listener would prevent."""
        if endpoint is None or not endpoint.engine.moves_interface or not endpoint.container.reference:
            return False
        container = self._inventory.of(endpoint)
        return container is not None and len(container.interfaces) > 1

    async def _listen(self, endpoint: Endpoint) -> None:
        veth = endpoint.veth

        def take(data: bytes) -> None:
            if not all(body[_PREFIX_LENGTH] for _, body in notifications.messages(data)):
                self.request_check(veth)

        opened = await netns_lookup.run_inside(endpoint.container, lambda: notifications.new_socket(ROUTING))
        if self._needs_listener(self._endpoints.at(veth)):
            groups = ROUTES, IPV6_ROUTES
            self._listeners[veth] = Notifications(opened, groups, take, lambda: self.request_check(veth))
        else:  # it has left its container meanwhile
            opened.close()

    def _endpoint_changed(self, change: Change) -> None:
        before = change.before
        if before is not None and before.veth in self._listeners and not self._needs_listener(change.after):
            self._listeners.pop(before.veth).close()
