"""The default DNS name of a Docker container."""

from tulle.names.hostname import complete, is_under, of_container
from tulle.runtimes.docker.client import Inspected


def own_name(container: Inspected, domain: str) -> str:
    """The container's default name in our ``domain``.

    That is its host name (``--hostname``, ``--domainname``), if that can be in our domain, or its container
    name, as on Docker's own networks. Raises UserError if the result is not a valid host name.
    """
    config = container.config
    chosen = config.hostname if config.hostname != container.id[:12] else ""
    full = f"{config.hostname}.{config.domainname}" if config.domainname and config.hostname else chosen
    if is_under(full, domain):
        return complete(full, domain)
    host = full.strip(".")
    return of_container(container.name.removeprefix("/") if "." in host or not host else host, domain)
