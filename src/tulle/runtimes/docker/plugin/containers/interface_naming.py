"""Chooses the names of interfaces on Docker networks: ``eth0`` as on a bridge, or the user's name.

A driver can only give Docker a prefix, to which Docker appends a number. If that is not enough, the interface
is *pending* until Docker has moved it into the container (``host.containers.interface_names``):

- ``interface_name: db0`` needs only the prefix ``db``.
- ``interface_name: db`` gets a temporary prefix, and is renamed.
- Without a chosen name, on a network with ``eth_names``, the prefix is ``eth``. Then ``eth0`` gets the
  altname (the kernel's alternative name) ``tulle0``.
- Without a chosen name, on other networks, the prefix is the daemon's, which by default gives ``tulle0``.

The driver calls ``reserve`` and ``join`` during Docker's ``Join``, ``finish`` after the move, and ``leave``
before the interface returns to the host. Interfaces are identified by their host-side veth.
"""

import logging
import re
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import count

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.concurrency.waiting import wait_until
from tulle.host.containers import borrowed_names, docker_routes, interface_names, netns_lookup
from tulle.host.containers.interface_names import DEFAULT_PREFIX, DOCKER_PREFIX
from tulle.host.containers.veth import waiting_name
from tulle.networks.endpoints import Container, Endpoint
from tulle.problems import Code
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords

SETUP_TIMEOUT = 5.0
"""Seconds to wait until Docker has set up an interface that it has moved."""
PAUSE = 0.005
"""Seconds between two checks of that."""
_NUMBERED = re.compile(r"eth[1-9][0-9]*")
"""Names that Docker also generates. It does not notice a rename to one, and may give it to another link."""

log = logging.getLogger(__name__)


class InterfaceNaming:
    """Names each interface during and after ``Join``. ``prefix`` follows from the daemon's ``--interface``.
    It is used on networks without ``ethN`` names."""

    def __init__(self, networks: NetworkRecords, prefix: str) -> None:
        self._networks, self._prefix = networks, prefix
        self.chosen: dict[str, str] = {}
        """The names that users chose (``interface_name``) or that ``reserve`` chose, by host-side veth."""
        self._pending: set[str] = set()
        """The host-side veths whose interface still needs its name or altname."""
        self._locks = KeyedLock()
        self._reuses_numbers = False

    def set_engine(self, info: Info) -> None:
        """Note how this Docker version numbers interfaces.

        Docker 28 takes the first free number (``generateIfaceName`` in moby's libnetwork/osl). Earlier
        engines keep counting up (``nextIfIndex``), so their choice is unknown.
        """
        self._reuses_numbers = info.is_at_least(28)

    def forget(self, veth: str) -> None:
        """An endpoint was removed."""
        self.chosen.pop(veth, None)
        self._pending.discard(veth)

    async def reserve(self, endpoint: Endpoint, container: Container, others: Iterable[Endpoint]) -> None:
        """Before ``join``: free the interface's name in the container. Raises OSError and UserError.

        If the interface on docker_gwbridge has that name, it is renamed for as long as this interface
        *borrows* the name (``borrowed_names``), and this interface is pending.
        """
        name = self.chosen.get(endpoint.veth)
        has_link = partial(docker_routes.has_link, container.reference)
        # If another interface has a chosen name like eth1, Docker may give that name to this one too, unless
        # eth0 is still free. So choose a free ethN in Docker's place.
        may_collide = any(_NUMBERED.fullmatch(self.chosen.get(other.veth, "")) for other in others)
        if not name and may_collide and self._has_eth_names(endpoint) and await has_link(f"{DOCKER_PREFIX}0"):
            taken = await borrowed_names.taken_names(container)
            candidates = (f"{DOCKER_PREFIX}{number}" for number in count())
            name = self.chosen[endpoint.veth] = next(free for free in candidates if free not in taken)
        if name and await has_link(name):
            if not await borrowed_names.borrow(container, endpoint.veth, name):
                raise UserError(
                    f"the container has an interface {name} already; choose another interface_name", 409
                )
            self._pending.add(endpoint.veth)

    async def join(self, endpoint: Endpoint, others: Sequence[Endpoint], is_attached: bool) -> str:
        """The interface prefix for the response to ``Join``. ``others``: the container's other endpoints of
        the driver. ``is_attached``: the container also has an interface from `container attach`, which Docker
        does not know of.
        """
        if name := self.chosen.get(endpoint.veth):
            is_prefix_and_zero = len(name) > 1 and name.endswith("0")
            is_borrowed = endpoint.veth in self._pending  # see ``reserve``
            if is_prefix_and_zero and not is_borrowed:
                return name[:-1]  # Docker appends the 0
            if not is_attached and await self._is_dockers_choice(endpoint.container, name):
                return DOCKER_PREFIX
            self._pending.add(endpoint.veth)
            return waiting_name(endpoint.veth)  # the temporary prefix
        if self._has_eth_names(endpoint):
            # It is pending for its altname, unless another interface may have ``tulle0`` as its name.
            if all(map(self._has_eth_names, others)):
                self._pending.add(endpoint.veth)
            return DOCKER_PREFIX
        # Docker will choose a name like ``tulle0``, so remove that altname from the other interfaces.
        for other in others:
            if self._has_eth_names(other) and not self.chosen.get(other.veth):
                await self.leave(other)
        # Docker does not know the attached interface, so a hyphen keeps it from choosing the same name.
        return f"{self._prefix}-" if is_attached else self._prefix

    async def _is_dockers_choice(self, container: Container, name: str) -> bool:
        """Whether Docker would pick this ``ethN`` by itself, so that no rename is needed."""
        if not (self._reuses_numbers and container.namespace and _NUMBERED.fullmatch(name)):
            return False
        return await interface_names.next_docker_name(container) == name

    async def finish(self, endpoint: Endpoint, wait: bool = False) -> None:
        """Name a pending interface if it is in its container. With ``wait``, retry while Docker sets it
        up."""
        await wait_until(lambda: self._try_to_finish(endpoint), SETUP_TIMEOUT if wait else 0, PAUSE)

    async def _try_to_finish(self, endpoint: Endpoint) -> bool:
        """Returns False while the interface stays pending. After an error, there is no further attempt."""
        async with self._locks.of(endpoint.veth):
            if endpoint.veth not in self._pending:
                return True
            try:
                if name := self.chosen.get(endpoint.veth):
                    is_finished = await interface_names.rename(endpoint, name)
                else:
                    is_finished = await interface_names.add_altname(endpoint, self._prefix)
            except (OSError, UserError) as error:  # mostly because the container has exited
                log.info("the interface of the container at %s was not named: %s", endpoint.veth, error)
                if name and not netns_lookup.means_gone(error):
                    effect, remedy = f"the interface_name {name} has no effect", "restart the container"
                    failures.report(
                        "interface name", Code.SETTING_UNAPPLIED, effect, error, remedy, of=endpoint.veth
                    )
                is_finished = True
            if is_finished:
                self._pending.discard(endpoint.veth)
            return is_finished

    async def leave(self, endpoint: Endpoint) -> None:
        """Remove the altname: Docker moves the interface back to the host, where names must be unique."""
        async with self._locks.of(endpoint.veth):
            self._pending.discard(endpoint.veth)
            try:
                await interface_names.release(endpoint)
            except (OSError, UserError) as error:
                log.debug("the interface of the container at %s is gone: %s", endpoint.veth, error)

    def _has_eth_names(self, endpoint: Endpoint) -> bool:
        """Whether an endpoint's network names its interfaces ``ethN``, as a bridge does."""
        record = self._networks.find(endpoint.docker_network_id)
        return record is not None and record.eth_names and self._prefix == DEFAULT_PREFIX
