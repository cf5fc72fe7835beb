"""Translates the calls of CNI runtimes (specification 0.3 to 1.1).

The plugin executable forwards its environment and standard input to the daemon, where ``Cni.call`` handles
them. The plugin prints the response on its standard output.

DEL and GC identify an endpoint by its *place*: the pair of its attachment and its interface name. The
attachment is normally the container id. But a user can copy tulle's CNI configuration under another name, and
DEL and GC must affect only the endpoints of their own configuration. So the attachments of such a copy have a
*copy suffix*: they are ``CONTAINER-ID@HASH``, with a hash of the copy's name.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import msgspec

from tulle.core.requests import ConnectRequest
from tulle.errors import UserError
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import CNI, COPY, Endpoint
from tulle.resources.labels import resembles_allow
from tulle.runtimes.cni.conventions import Arguments, RuntimeConfig
from tulle.runtimes.cni.files import VERSIONS, is_like_allow
from tulle.runtimes.cni.nomad import allocation_of
from tulle.runtimes.connecting import Connecting
from tulle.runtimes.engine_files import copy_suffix, second_name

# Error codes of CNI
WRONG_VERSION = 1
WRONG_ENVIRONMENT = 4
UNREADABLE = 6
WRONG_CONFIGURATION = 7
TRY_AGAIN = 11
NOT_AVAILABLE = 50
# Error codes of this plugin
FAILED = 100
MISSING = 101  # CHECK has found a difference

PIN_REQUEST = Path("/run/tulle/pin-namespaces")
"""A daemon that runs in a container sees only the network namespaces in /run/netns, and creates this file to
say so. The plugin then bind-mounts any other namespace at ``_PINNED``, from ADD until DEL. Unlike a file
descriptor, a mount survives a restart of the daemon."""
_PINNED = "/run/netns/tulle-{}"
_CONTAINER_ID = re.compile(r"[^/]{1,200}\Z")

_VALID = "cni.dev/valid-attachments"
_NETWORK_KEYS = "network", "tulle.network"  # keys that resemble these are taken for typos of "network"
_RESTRICTION = re.compile(r"(tulle.)?(closed|default.?deny|internal)", re.IGNORECASE)
"""Keys with which a user might try to restrict a network. They are not CNI settings, so they are refused."""
_DEFAULT_ROUTE = {4: "0.0.0.0/0", 6: "::/0"}
_LOOKS_LIKE_ID = re.compile(r"(.*-)?[0-9a-f]{12,64}\Z")


class Attachment(msgspec.Struct):
    """A container that the runtime still has."""

    container: str = msgspec.field(name="containerID", default="")
    interface: str = msgspec.field(name="ifname", default="")


class Configuration(msgspec.Struct):
    """The plugin's configuration, which the runtime passes on standard input.

    - ``name``: the name of the configuration, under which the runtime knows the network.
    - ``network``: the name of an isolated network; None for the shared network.
    - ``allow``: the allow rules for its containers; None if it sets no rules, and "" to deny everything.
    - ``portmap``: False if no plugin in the chain maps ports.

    ``keys``: all keys of the configuration, which ``parse`` lists so that typos can be found. A
    ``_RESTRICTION`` with the value false is harmless, and is not listed.
    """

    version: str = msgspec.field(name="cniVersion", default="1.0.0")
    name: str = ""
    network: str | None = None
    allow: str | None = None
    runtime: RuntimeConfig = msgspec.field(name="runtimeConfig", default_factory=RuntimeConfig)
    args: Arguments = msgspec.field(default_factory=Arguments)
    dns: dict[str, Any] = {}
    portmap: bool = True
    previous: dict[str, Any] | None = msgspec.field(name="prevResult", default=None)
    valid: list[Attachment] | None = msgspec.field(name=_VALID, default=None)  # for GC: what to keep
    keys: list[str] = msgspec.field(name="tulle.keys", default_factory=list)


class CniError(Exception):
    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class Cni:
    """Executes the CNI commands ADD, DEL, CHECK, GC and STATUS, by calls to ``connecting``.

    ``shared`` is the name of the shared network in CNI. ``has_pods``: this host is a Kubernetes node. Only
    there does tulle apply bandwidth limits.
    """

    def __init__(self, connecting: Connecting, shared: str, has_pods: bool = False) -> None:
        self._has_pods = has_pods
        self._connecting = connecting
        self._shared = shared

    async def call(self, environment: Mapping[str, str], text: bytes) -> tuple[bool, bytes]:
        """Handle one call. Returns whether it succeeded, and what the plugin prints."""
        version = VERSIONS[-1]
        try:
            configuration = parse(text)
            version = configuration.version
            result = await self._execute(environment, configuration)
        except CniError as error:
            return False, _error(version, error.code, str(error))
        except UserError as error:
            return False, _error(version, TRY_AGAIN if error.status == 503 else FAILED, str(error))
        return True, b"" if result is None else msgspec.json.encode(result)

    async def _execute(self, environment: Mapping[str, str], config: Configuration) -> dict[str, Any] | None:
        command, namespace = environment.get("CNI_COMMAND", ""), environment.get("CNI_NETNS", "")
        if command in ("ADD", "CHECK"):
            for name in ("CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"):
                if not environment.get(name):
                    raise CniError(WRONG_ENVIRONMENT, f"{command} needs {name}")
        match command:
            case "ADD":
                return await self._add(environment, namespace, config)
            case "DEL":  # must work even without a namespace, and after an ADD that failed
                ident, interface = environment.get("CNI_CONTAINERID", ""), environment.get("CNI_IFNAME", "")
                leaving = (f"{ident}{self._copy_suffix(config)}", interface)
                await self._connecting.disconnect_if(CNI, config.network, lambda place: place == leaving)
            case "CHECK":
                await self._check(visible_namespace(environment), environment["CNI_IFNAME"], config)
            case "GC":
                await self._collect_garbage(config)
            case "STATUS":
                if reason := self._connecting.unavailable():
                    raise CniError(NOT_AVAILABLE, reason)
                if config.network:
                    self._connecting.networks.get(config.network)  # raises UserError if it does not exist
            case _:
                raise CniError(WRONG_ENVIRONMENT, f"CNI_COMMAND {command[:20]!r} is not known")
        return None

    async def _add(
        self, environment: Mapping[str, str], namespace: str, config: Configuration
    ) -> dict[str, Any]:
        if reason := config.runtime.refusal(
            limits_bandwidth=self._has_pods, lacks_portmap=not config.portmap
        ):
            raise CniError(WRONG_CONFIGURATION, reason)
        request = connect_request(environment, config)
        request = replace(request, attachment=f"{request.attachment}{self._copy_suffix(config)}")
        endpoint = await self._connecting.connect(request)
        response = result(endpoint, namespace, config, self._connecting.gateways(endpoint.network))
        if not response.get("dns"):  # the settings of an earlier plugin in the chain stay
            response["dns"] = {"search": self._connecting.search_domains()}
        response["dns"] = response["dns"] | config.dns | config.runtime.resolver_settings()
        return response

    async def _collect_garbage(self, config: Configuration) -> None:
        """Remove this configuration's endpoints that the runtime no longer has."""
        if config.valid is None:
            return
        suffix = self._copy_suffix(config)
        valid = {(f"{record.container}{suffix}", record.interface) for record in config.valid}

        def is_garbage(place: tuple[str, str]) -> bool:
            attachment, _interface = place
            return place not in valid and _copy_suffix_in(attachment) == suffix

        await self._connecting.disconnect_if(CNI, config.network, is_garbage)

    def _copy_suffix(self, config: Configuration) -> str:
        """The copy suffix of this configuration; "" if it is tulle's own.

        tulle names its configuration after the network: ``shop``, or ``shop.tulle`` if ``shop`` is taken.
        """
        name = config.network or self._shared
        if config.name in (name, second_name(name, self._shared)):
            return ""
        return copy_suffix(config.name)

    async def _check(self, namespace: str, interface: str, config: Configuration) -> None:
        endpoint = self._connecting.find(namespace, config.network)
        if endpoint is None or endpoint.interface != interface:
            raise CniError(MISSING, f"the container has no interface {interface} on this network")
        try:
            inside = await self._connecting.addresses_inside(endpoint)
        except OSError as error:
            raise CniError(MISSING, f"the interface {interface} is gone: {error.strerror}") from None
        if missing := [address for address in endpoint.addresses if address not in inside]:
            raise CniError(MISSING, f"the container lacks its address {missing[0]}")
        # For CHECK, ``previous`` is the result of ADD, as the runtime has cached it.
        expected = {str(entry.get("address")) for entry in (config.previous or {}).get("ips", [])}
        if expected and not expected & set(map(str, endpoint.addresses)):
            raise CniError(MISSING, f"the container has {endpoint.addresses[0]}, not {min(expected)}")


def visible_namespace(environment: Mapping[str, str]) -> str:
    """The path at which this daemon finds the container's namespace: see ``PIN_REQUEST``."""
    ident = environment.get("CNI_CONTAINERID", "")
    is_pinned = _CONTAINER_ID.match(ident) and os.path.exists(_PINNED.format(ident))
    return _PINNED.format(ident) if is_pinned else environment["CNI_NETNS"]


def connect_request(environment: Mapping[str, str], config: Configuration) -> ConnectRequest:
    """The container that ADD describes. Raises CniError.

    A fixed IP or MAC address can be in three places. The first one applies: ``runtimeConfig``, the
    configuration's ``args``, and the variable ``CNI_ARGS`` (``KEY=VALUE;KEY=VALUE``).
    """
    pairs = [argument.partition("=") for argument in environment.get("CNI_ARGS", "").split(";")]
    _refuse_near_misses(config.keys, [key for key, _, _ in pairs])
    # Empty arguments are ignored, except TULLE_ALLOW: empty rules, as from an unset variable, deny all.
    given = {key: value for key, _, value in pairs if value or key == "TULLE_ALLOW"}
    ident = environment.get("CNI_CONTAINERID", "")
    name = given.get("K8S_POD_NAME") or given.get("NOMAD_GROUP_NAME") or ident
    aliases = config.runtime.aliases_on(config.name)
    is_id = _LOOKS_LIKE_ID.match(name) and name in ident  # a container id is not registered as a DNS name
    names = aliases if is_id else [name, *aliases]
    if (allocation := allocation_of(given, ident)) is not None:  # Nomad's term for an instance of a group
        names += allocation.names
    return ConnectRequest(
        container=parse_container(visible_namespace(environment)),
        engine=CNI,
        interface=environment["CNI_IFNAME"],
        network=config.network,
        attachment=ident,
        names=tuple(dict.fromkeys(filter(None, names))),
        project=allocation.project if allocation is not None else "",
        addresses=tuple(
            config.runtime.ips or config.args.cni.ips or filter(None, given.get("IP", "").split(","))
        ),
        mac=config.runtime.mac or config.args.cni.mac or given.get("MAC", ""),
        pod=f"{given['K8S_POD_NAMESPACE']}/{name}" if "K8S_POD_NAMESPACE" in given else "",
        pod_uid=given.get("K8S_POD_UID", ""),
        ingress_rate=config.runtime.rate("ingress"),
        egress_rate=config.runtime.rate("egress"),
        publishes=bool(config.runtime.port_mappings),
        allow=given.get("TULLE_ALLOW", config.allow),
    )


def _refuse_near_misses(keys: Sequence[str], arguments: Sequence[str]) -> None:
    """Raise CniError for a configuration key or a CNI argument that looks like a mistyped security setting.

    CNI plugins normally ignore unknown keys, but such a typo would leave the container unprotected.
    """
    if key := next(filter(_RESTRICTION.fullmatch, [*keys, *arguments]), ""):
        remedy = "use a network from `tulle network create` with --default-deny or --internal"
        raise CniError(WRONG_CONFIGURATION, f"there is no setting {key!r}; {remedy}")
    # For each key that resembles a setting, the setting that was probably meant.
    meant = {key: "network" for key in keys if get_close_matches(key.lower(), _NETWORK_KEYS, cutoff=0.85)}
    meant |= {key: "allow" for key in keys if is_like_allow(key)}
    meant |= {key: "TULLE_ALLOW" for key in arguments if resembles_allow(key) or key.lower() == "allow"}
    for key, known in meant.items():
        if key != known:  # a correct key resembles its setting too
            raise CniError(WRONG_CONFIGURATION, f"there is no setting {key[:60]!r}; did you mean {known!r}?")


def result(
    endpoint: Endpoint, namespace: str, config: Configuration, gateways: Mapping[int, str]
) -> dict[str, Any]:
    """The result of ADD, added to the result of earlier plugins in the chain. ``gateways``: by IP version."""
    before = config.previous or {}
    earlier_interfaces = before.get("interfaces", [])
    inside = {"name": endpoint.interface, "mac": endpoint.mac, "sandbox": namespace}
    host_side = {"name": endpoint.veth}
    ips, routes = [], {}
    for address in endpoint.all_addresses:
        ip = {"address": str(address), "interface": len(earlier_interfaces)}  # the index of ``inside``
        if config.version.startswith("0."):
            ip["version"] = str(address.version)
        if address.version in gateways and not endpoint.network.internal:
            ip["gateway"] = gateways[address.version]
            routes[address.version] = {"dst": _DEFAULT_ROUTE[address.version], "gw": ip["gateway"]}
        ips.append(ip)
    return {
        **before,
        "cniVersion": config.version,
        "interfaces": [*earlier_interfaces, inside, host_side],
        "ips": [*before.get("ips", []), *ips],
        "routes": [*before.get("routes", []), *routes.values()],
    }


def _copy_suffix_in(attachment: str) -> str:
    """The ``@HASH`` at the end of an attachment; "" if it has none."""
    _, separator, digest = attachment.partition(COPY)
    return separator + digest


def parse(text: bytes) -> Configuration:
    """Read the configuration of a call. Raises CniError."""
    try:
        fields = msgspec.json.decode(text)
        configuration = msgspec.convert(_without_null(fields), Configuration)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise CniError(UNREADABLE, f"the network configuration cannot be read: {error}") from None
    if _VALID in fields:  # null means that no attachment is valid. Without the field, GC removes nothing
        configuration.valid = configuration.valid or []
    configuration.keys = [key for key in fields if not (_RESTRICTION.fullmatch(key) and fields[key] is False)]
    if "allow" in fields:  # null denies everything, like a label without a value
        configuration.allow = configuration.allow or ""
    configuration.network = configuration.network or None  # an empty name, as some templates write it
    if configuration.version not in VERSIONS:
        supported = ", ".join(VERSIONS)
        raise CniError(
            WRONG_VERSION, f"cniVersion {configuration.version[:20]} is not supported; use one of {supported}"
        )
    return configuration


def _without_null(value: Any) -> Any:
    """A JSON value without its null fields: runtimes in Go write null for an empty list."""
    if isinstance(value, dict):
        return {key: _without_null(inner) for key, inner in value.items() if inner is not None}
    return [_without_null(inner) for inner in value] if isinstance(value, list) else value


def _error(version: str, code: int, text: str) -> bytes:
    return msgspec.json.encode({"cniVersion": version, "code": code, "msg": f"tulle: {text}"})
