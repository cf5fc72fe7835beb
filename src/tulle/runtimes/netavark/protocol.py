"""Translates the calls of netavark, Podman's network backend (plugin protocol 1.0.0).

The plugin executable forwards its arguments and standard input to the daemon, where ``Netavark.call`` handles
them. The plugin prints the response on its standard output.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from tulle.core.networks.schema import NetworkRequest
from tulle.core.requests import ConnectRequest, Published
from tulle.errors import UserError
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import PODMAN, Endpoint
from tulle.networks.network import SHARED
from tulle.networks.network import Network as ClusterNetwork
from tulle.runtimes.connecting import Connecting
from tulle.runtimes.engine_files import second_name
from tulle.runtimes.netavark.networks import CreatedNetwork, is_same, network_request

OWN_ADDRESSES = {"driver": "none"}
"""The IPAM options that turn Podman's allocation off, because it does not know other hosts' addresses."""


class Network(msgspec.Struct):
    """A network in Podman."""

    name: str


class Options(msgspec.Struct):
    """How a container is connected."""

    interface_name: str
    aliases: list[str] | None = None
    static_ips: list[str] | None = None
    static_mac: str | None = None
    options: dict[str, str] | None = None


class Call(msgspec.Struct):
    """The input of ``setup`` and ``teardown``: a container, and one of its networks."""

    container_id: str
    container_name: str
    network: Network
    network_options: Options
    port_mappings: list[Published] | None = None


class Netavark:
    """``shared`` is the name of the shared network in Podman. ``create`` creates an isolated network."""

    def __init__(
        self, connecting: Connecting, shared: str, create: Callable[[NetworkRequest], Awaitable[object]]
    ) -> None:
        self._create_everywhere = create
        self._connecting = connecting
        self._shared = shared

    async def call(self, arguments: Sequence[str], text: bytes) -> tuple[bool, bytes]:
        """Handle one call. Returns whether it succeeded, and what the plugin prints."""
        try:
            match arguments:
                case ["create"]:
                    response = await self._create(text)
                case ["setup", namespace]:
                    response = await self._set_up(namespace, _parse(text, Call))
                case ["teardown", _]:
                    call = _parse(text, Call)
                    # Disconnect only the endpoint with this container ID and interface name.
                    place = (call.container_id, call.network_options.interface_name)
                    await self._connecting.disconnect_if(
                        PODMAN, self._network(call.network), lambda other: other == place
                    )
                    return True, b""
                case _:
                    raise UserError(f"{' '.join(arguments)[:60]!r} is not a call of netavark")
        except UserError as error:
            return False, msgspec.json.encode({"error": f"tulle: {error}"})
        return True, msgspec.json.encode(response)

    async def _create(self, text: bytes) -> dict[str, Any]:
        """Create a network on all hosts, unless another host has done so.

        An existing network must have all that the user asks for (``is_same``). The response is Podman's own
        description of the network, with Podman's subnets, DNS and IPAM turned off.
        """
        wanted = network_request(_parse(text, CreatedNetwork))
        description = _parse(text, dict[str, Any])
        if wanted.name == self._shared:
            if not is_same(wanted, SHARED):
                raise UserError(f"the network {wanted.name} has no options; choose another name")
        else:
            existing = self._connecting.networks.channel.find(wanted.name)
            found = existing or await self._create_under_lock(wanted)
            if found is not None and not is_same(wanted, found):
                kind = "an internal network" if found.internal else "a network"
                raise UserError(
                    f"there is {kind} {found.name} with {found.subnet} on all hosts already, and some"
                    " of its options differ; leave them out, or choose another name",
                    409,
                )
        return {**description, "subnets": None, "dns_enabled": False, "ipam_options": OWN_ADDRESSES}

    async def _create_under_lock(self, wanted: NetworkRequest) -> ClusterNetwork | None:
        """Create a network under the cluster-wide creation lock, and return None.

        If another host has meanwhile created a network with that name, return that network instead.
        """
        lock, find = self._connecting.networks.creation_lock, self._connecting.networks.channel.find
        try:
            await lock.request(wanted.name)
            if find(wanted.name) is None:
                await self._create_everywhere(replace(wanted, from_engine=True))
                return None
        except UserError:
            if find(wanted.name) is None:  # otherwise another host has just created it, without the lock
                raise
        finally:
            lock.release(wanted.name)
        return find(wanted.name)

    async def _set_up(self, namespace: str, call: Call) -> dict[str, Any]:
        request = connect_request(namespace, call, self._network(call.network))
        endpoint = await self._connecting.connect(request)
        response = result(endpoint, self._connecting.gateways(endpoint.network))
        return response | {"dns_search_domains": self._connecting.search_domains()}

    def _network(self, network: Network) -> str | None:
        """The cluster-wide name of a Podman network ("shop" for "shop.tulle"); None: the shared network."""
        name = network.name
        if name == self._shared:
            return None
        is_known = self._connecting.networks.channel.find(name) is not None
        suffix = second_name("", self._shared)  # ".tulle", added if Podman has a local network with that name
        return name if is_known else name.removesuffix(suffix)


def connect_request(namespace: str, call: Call, network: str | None) -> ConnectRequest:
    """The container that ``setup`` describes. Podman adds the truncated ID to its aliases."""
    options = call.network_options
    for name, value in (options.options or {}).items():  # no option is supported, so refuse the first
        option = f"{name[:80]}={value[:60]}"
        raise UserError(
            f"tulle has no option {option} for single containers; `podman network create` may have it"
        )
    names = [call.container_name, *(options.aliases or [])]
    return ConnectRequest(
        container=parse_container(namespace),
        engine=PODMAN,
        interface=options.interface_name,
        network=network,
        attachment=call.container_id,
        names=tuple(dict.fromkeys(names)),
        addresses=tuple(options.static_ips or ()),
        mac=options.static_mac or "",
        published=tuple(call.port_mappings or ()),
    )


def result(endpoint: Endpoint, gateways: Mapping[int, str]) -> dict[str, Any]:
    """The response to ``setup``. ``gateways`` are by IP version; Podman shows "<nil>" for a missing one."""
    subnets = [
        {"ipnet": str(address), "gateway": gateways.get(address.version)}
        for address in endpoint.all_addresses
    ]
    return {"interfaces": {endpoint.interface: {"mac_address": endpoint.mac, "subnets": subnets}}}


def _parse(text: bytes, kind: Any) -> Any:
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise UserError(f"the call of netavark cannot be read: {error}") from None
