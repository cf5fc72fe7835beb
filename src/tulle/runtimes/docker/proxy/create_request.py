"""Rewrites the proxy's container creation requests: mounts the wait helper, and puts it before the entry
point. The helper (wait.c) delays the container's command until tulle has attached the container.

``asked`` is the body that the client has sent, and ``body`` the changed copy. The functions from
``json_fields`` ignore the case of a field's name, as Docker does. For a missing field, ``text`` returns "",
``words`` returns None instead of a list, and ``part`` adds an empty object to the body and returns it.
"""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from tulle.config.proxy_options import ProxyOptions, derived_hostname
from tulle.core.dns.schema import DnsService
from tulle.errors import UserError
from tulle.networks.address_arguments import AddressSpec, parse_spec
from tulle.runtimes.docker.proxy.json_fields import Json, key_of, part, put, text, words

INSIDE = "/.tulle"
"""Where the wait helper and its socket are mounted in containers, as in wait.c."""

HELPER = f"{INSIDE}/wait"
VARIABLES = ("TULLE_CIDR", "WEAVE_CIDR")
"""Environment variables with the addresses of a container. The first one that is set applies."""

_MAX_HOSTNAME_LENGTH = 63
_ATTACHED_MODES = ("", "default", "bridge", "none")
"""The network modes in which the proxy attaches containers. In any other mode, a container is on a driver's
network, or has no network namespace of its own."""


@dataclass(frozen=True, slots=True)
class JoinOptions:
    """How containers are attached.

    - ``directory``: the directory on the host that has the wait helper.
    - ``search``: the host's search domains.
    - ``own_users``: Docker runs with ``--userns-remap``. Containers then have a user namespace, in which the
      kernel refuses to set a domain name.
    """

    options: ProxyOptions
    directory: str
    dns: DnsService | None
    search: Sequence[str] = ()
    own_users: bool = False

    @property
    def resolver(self) -> DnsService | None:
        """The DNS server for containers; None if their DNS settings stay unchanged."""
        return None if self.dns is None or self.options.without_dns else self.dns


def addresses_wanted(
    environment: Sequence[str], network_mode: str, no_default: bool
) -> tuple[AddressSpec, ...] | None:
    """The addresses that a container's environment asks for. Raises UserError for an invalid address.

    An empty result asks for one address in the default subnet. None means: do not attach the container. With
    ``no_default``, only containers that set one of the ``VARIABLES`` are attached.
    """
    if network_mode not in _ATTACHED_MODES:
        return None
    given = {name: value for name, _, value in (entry.partition("=") for entry in environment)}
    for variable in VARIABLES:
        if variable in given:
            value = given[variable].strip()
            if value == "none":
                return None
            try:
                return tuple(parse_spec(word) for word in value.split())
            except UserError as error:
                raise UserError(f"{variable}: {error}") from None
    return None if no_default else ()


def rewritten(asked: Json, image: Mapping[str, object], name: str, joining: JoinOptions) -> Json | None:
    """The changed body of a request that creates a container; None: it stays unchanged.

    ``image`` is the configuration of the image, and ``name`` the container's name, empty if the client gave
    none. Raises UserError for invalid addresses.
    """
    body = copy.deepcopy(asked)
    image_config = dict(image)
    environment = [*(words(image_config, "Env") or ()), *(words(body, "Env") or ())]
    host_config = part(body, "HostConfig")
    mode = text(host_config, "NetworkMode")
    if addresses_wanted(environment, mode, joining.options.no_default_ipalloc) is None:
        return None
    if not _put_helper_first(body, image_config):
        return None
    _set_hostname(body, name, joining)
    _add_mount_and_dns(host_config, joining, _own_domain(body))
    return body


def rewritten_host_config(asked: Json, joining: JoinOptions) -> Json:
    """Add the helper's mount and the DNS server to the HostConfig that old clients send with a start request.

    That HostConfig replaces the one from the create request, and would otherwise undo the proxy's changes.
    """
    body = copy.deepcopy(asked)
    is_nested = key_of(body, "HostConfig") in body  # otherwise the body itself is the HostConfig
    _add_mount_and_dns(part(body, "HostConfig") if is_nested else body, joining)
    return body


def rewritten_commit(asked: Json | None, container: Json) -> Json:
    """The configuration for an image that is created from a container: its command without the helper.

    ``asked`` is the configuration from the client, if it has sent one. ``container`` is the container's
    configuration, whose entry point begins with the helper. An entry point from the client stays unchanged.
    """
    body = copy.deepcopy(container if asked is None else asked)
    if asked is None or not words(body, "Entrypoint"):
        without_helper = (words(container, "Entrypoint") or [])[1:]
        put(body, "Entrypoint", without_helper)
        put(body, "Cmd", words(body, "Cmd") or words(container, "Cmd") or [])
    return body


def _put_helper_first(body: Json, image: Json) -> bool:
    """Put the helper before the container's entry point and command.

    The request gets an entry point, and the engine ignores the image's entry point and command for such a
    request. So this first fills them in, as the engine would have done.

    Returns False if the container has neither. The engine then reports that error.
    """
    entrypoint, command = words(body, "Entrypoint"), words(body, "Cmd")
    if not entrypoint:
        if not command:
            command = words(image, "Cmd")
        if entrypoint is None:  # an empty list overrides the image's entry point
            entrypoint = words(image, "Entrypoint")
    if entrypoint == [""]:  # `--entrypoint ""` removes the image's entry point
        entrypoint = []
    if not entrypoint and not command:
        return False
    if not entrypoint or entrypoint[0] != HELPER:
        entrypoint = [HELPER, *(entrypoint or ())]
    put(body, "Entrypoint", entrypoint)
    if command is not None:
        put(body, "Cmd", command)
    return True


def _own_domain(body: Json) -> str:
    """The domain of the container's host name; empty if it has none."""
    full = f"{text(body, 'Hostname')}.{text(body, 'Domainname')}"
    return full.partition(".")[2].strip(".")


def _add_mount_and_dns(host_config: Json, joining: JoinOptions, own_domain: str = "") -> None:
    """Mount the helper and set the DNS server. The container's own domain is searched first."""
    binds = [bind for bind in words(host_config, "Binds") or () if f":{INSIDE}" not in bind]
    # Under SELinux, "z" labels the directory so that all containers may execute the helper.
    put(host_config, "Binds", [*binds, f"{joining.directory}:{INSIDE}:ro,z"])
    resolver = joining.resolver
    if resolver is None:
        return
    address = str(resolver.address)
    others = [server for server in words(host_config, "Dns") or () if server != address]
    put(host_config, "Dns", [address, *others])
    if not words(host_config, "DnsSearch"):
        domains = [own_domain, resolver.domain.rstrip("."), *joining.search]
        put(host_config, "DnsSearch", list(dict.fromkeys(filter(None, domains))))


def _set_hostname(body: Json, name: str, joining: JoinOptions) -> None:
    """Set a host name in tulle's DNS domain if the user chose none."""
    resolver = joining.resolver
    if resolver is None or text(body, "Hostname") or text(part(body, "HostConfig"), "UTSMode") == "host":
        return
    labels = {key: str(value) for key, value in part(body, "Labels").items()}
    hostname = derived_hostname(joining.options, name, labels)
    if hostname and len(hostname) <= _MAX_HOSTNAME_LENGTH:
        domain = resolver.domain.rstrip(".")
        put(body, "Hostname", hostname)
        if not joining.own_users:
            put(body, "Domainname", "" if hostname.lower().endswith(f".{domain.lower()}") else domain)
