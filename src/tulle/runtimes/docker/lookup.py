"""Finds a Docker container by name or id, with its network namespace and default DNS name."""

from collections.abc import Callable, Iterable

from tulle.core.containers.lookup import NotAttachable
from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.names.hostname import complete, is_under, of_container
from tulle.networks.container_reference import ContainerRef, abbreviates
from tulle.networks.endpoints import Container
from tulle.runtimes.docker.client import DockerClient, EngineUnreachable, Inspected


class Finder:
    """Asks the engine for containers. A ``text`` is what a user has typed: a name, an id or an id prefix.

    ``known`` returns the ids that the daemon knows, even while the engine is down.
    """

    def __init__(self, engine: DockerClient, domain: str, known: Callable[[], Iterable[str]]) -> None:
        self._known = known
        self._engine = engine
        self._domain = domain

    async def _find(self, text: str) -> Inspected | None:
        """The container that a user means. Docker also matches id prefixes that are too short for tulle
        (``abbreviates``), so its result is checked. Docker's container names begin with "/"."""
        found = await self._engine.find(text)
        return found if found and (found.name == f"/{text}" or abbreviates(text, found.id)) else None

    async def has(self, text: str) -> bool:
        """Whether Docker responds, and has such a container."""
        try:
            return await self._find(text) is not None
        except EngineUnreachable:
            return False

    async def has_name(self, text: str) -> bool:
        """Whether Docker responds, and has a container with this name, as opposed to an id prefix."""
        try:
            found = await self._find(text)
        except UserError:  # also for a prefix of several ids
            return False
        return found is not None and found.name == f"/{text}"

    async def identify(self, text: str) -> str:
        """The full id, from the engine or from ``known``. Raises UserError."""
        unreachable = None
        try:
            found = await self._find(text)
            if found is not None:
                return found.id
        except EngineUnreachable as error:
            unreachable = error
        matching = [container_id for container_id in self._known() if abbreviates(text, container_id)]
        if len(matching) == 1:
            return matching[0]
        raise unreachable or no_such(text)

    async def runs(self, container_id: str) -> bool:
        """Whether a container runs; True if the engine is unreachable or fails to say."""
        try:
            found = await self._engine.find(container_id)
        except UserError:
            return True
        return found is not None and found.state.pid != 0

    async def network_of(self, text: str) -> str | None:
        """The id of the container whose network namespace this container uses, usually its own; None if there
        is no such container, or no engine. Raises NotAttachable if it is stopped, or has the host's network.
        """
        try:
            found = await self._find(text)
            if found is None:
                return None
            owner = found.host_config.network_of
            return await self.network_of(owner) if owner else self.reference(found, text).id
        except EngineUnreachable:
            return None

    async def default_name(self, container_id: str) -> str:
        """The DNS name that a container gets unless a user chooses one. Raises UserError."""
        found = await self._engine.find(container_id)
        if found is None:
            raise no_such(container_id[:12])
        return self.name_of(found)

    async def running(self, text: str) -> ContainerRef:
        """A running container with its own network namespace. Raises UserError for all others."""
        found = await self._find(text)
        if found is None:
            raise no_such(text)
        return self.reference(found, text)

    def reference(self, found: Inspected, text: str = "") -> ContainerRef:
        """The reference to a container. Raises UserError if it cannot be attached."""
        shown = text or found.id[:12]
        if not found.state.pid:
            advice = "start it first, as it has no network before that"
            raise NotAttachable(shown, "does not run", advice, 409)
        if found.host_config.network_mode == "host":
            problem = "uses this host's own network (--net=host)"
            raise NotAttachable(shown, problem, "use expose to join the host")
        if other := found.host_config.network_of:
            advice = f"attach that one: {other[:12]}"
            raise NotAttachable(shown, "uses the network of another container", advice)
        return ContainerRef(found.id, f"/proc/{found.state.pid}/ns/net", self.name_of(found))

    def name_of(self, found: Inspected) -> str:
        """The container's default name in our domain.

        An invalid name is returned as it is; registering it gives the error message.
        """
        try:
            return own_name(found, self._domain)
        except UserError:
            return found.name.removeprefix("/")

    async def namespace_of(self, found: Inspected) -> Container | None:
        """The network namespace of a running container; None if it has exited.

        Process ids are reused, so the container is checked again afterwards.
        """
        try:
            container = await netns_lookup.find_container(f"pid:{found.state.pid}", found.id)
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise
            return None
        again = await self._engine.find(found.id)
        return container if again is not None and again.state.same_run(found.state) else None


def no_such(text: str) -> UserError:
    """The error for a container that Docker does not know."""
    return UserError(f"Docker has no container {text!r}; `docker ps -a` lists all", 404)


def own_name(container: Inspected, domain: str) -> str:
    """The container's default name in our ``domain``.

    That is its host name (``--hostname``, ``--domainname``), if that can be in our domain, or its container
    name, as on Docker's own networks. For a container ``web`` and the domain ``tulle.internal``::

        no host name                    web.tulle.internal.
        --hostname db                   db.tulle.internal.
        --hostname a.db.tulle.internal  a.db.tulle.internal.
        --hostname db.example.com       web.tulle.internal.

    Raises UserError if the result is not a valid host name.
    """
    config = container.config
    if config.domainname and config.hostname:
        hostname = f"{config.hostname}.{config.domainname}"
    elif config.hostname == container.id[:12]:  # Docker's default, so the user has chosen none
        hostname = ""
    else:
        hostname = config.hostname
    if is_under(hostname, domain):
        return complete(hostname, domain)
    label = hostname.strip(".")
    is_single_label = label != "" and "." not in label
    return of_container(label if is_single_label else container.name.removeprefix("/"), domain)
