"""What tests of the host ring share besides fixtures."""

import json
import struct
from collections.abc import Coroutine
from typing import Any, Protocol

from lab.namespace import Namespace
from lab.wait import wait_until

MAC = "02:00:00:00:00:01"
"""Of the bridge of the host under test."""


class Run(Protocol):
    """Runs a coroutine in an event loop that lives in the host under test."""

    def __call__[Result](self, work: Coroutine[Any, Any, Result]) -> Result: ...


def shown(space: Namespace, *what: str) -> Any:
    """What ``ip`` tells of a namespace."""
    return json.loads(space.run("ip", "-json", "-details", *what).stdout or "[]")


def link(space: Namespace, name: str) -> Any:
    """What ``ip link`` tells of one link."""
    return shown(space, "link", "show", name)[0]


def wait_for_links(*spaces: Namespace) -> None:
    """Wait until all links pass packets. The kernel activates them in a workqueue, and drops until then."""

    def is_active(seen: Any) -> bool:
        is_veth = seen.get("linkinfo", {}).get("info_kind") == "veth"
        return seen["operstate"] == "UP" or (seen["operstate"] == "UNKNOWN" and not is_veth)

    def are_active(space: Namespace) -> bool:
        # A request for one link also runs its pending work. The bridge follows its ports, so it comes last.
        return all(is_active(link(space, seen["ifname"])) for seen in reversed(shown(space, "link")[1:]))

    wait_until(lambda: all(map(are_active, spaces)), what="the links are active")


def wait_for_ipv6(*spaces: Namespace) -> None:
    """Wait until addresses with ``nodad`` receive packets. A workqueue adds their local routes."""

    def has_routes(space: Namespace) -> bool:
        addresses = [info for seen in shown(space, "-6", "address") for info in seen["addr_info"]]
        routes = {route["dst"] for route in shown(space, "-6", "route", "show", "table", "local")}
        return all(info["local"] in routes for info in addresses if info.get("nodad"))

    wait_until(lambda: all(map(has_routes, spaces)), what="the IPv6 addresses are local")


def has_filter_hooks(space: Namespace, name: str) -> bool:
    """Whether programs could be put on a link without an interruption."""
    return "clsact" in space.run("tc", "qdisc", "show", "dev", name).stdout


def setting(space: Namespace, name: str) -> str:
    """A kernel setting below ``net``."""
    return space.run("cat", f"/proc/sys/net/{name}").stdout.strip()


def summed(data: bytes, at: int, also: bytes = b"") -> bytes:
    """With the internet checksum of all (and of a pseudo header) at this place: bridges look at it."""
    words = struct.unpack(f"!{len(data + also) // 2}H", data + also)
    total = sum(words)
    total = (total & 0xFFFF) + (total >> 16)
    total = (total & 0xFFFF) + (total >> 16)
    return data[:at] + (~total & 0xFFFF).to_bytes(2, "big") + data[at + 2 :]
