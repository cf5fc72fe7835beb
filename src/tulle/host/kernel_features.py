"""Tests which kernel features this machine has, by using them.

The kernel's version and configuration are not enough: modules or capabilities may be missing.
"""

import ctypes
import fcntl
import os
import platform
import struct
from collections.abc import Callable

import msgspec

from tulle.errors import UserError
from tulle.host.containers import namespace
from tulle.host.firewall import nft
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.host.threads import run_in_new_thread


class MissingFeature(msgspec.Struct, frozen=True):
    """A feature that this machine lacks, and what to do about it.

    ``needed``: the daemon cannot run without it. Otherwise it has a slower alternative.
    """

    name: str
    remedy: str
    needed: bool

    def __str__(self) -> str:
        return f"{self.name} is missing: {self.remedy}"


async def missing() -> list[MissingFeature]:
    return await run_in_new_thread(_missing)


async def require() -> list[MissingFeature]:
    """Raise UserError if a needed feature is missing. Returns the other missing ones."""
    found = await missing()
    needed = [str(missing_feature) for missing_feature in found if missing_feature.needed]
    if needed:
        raise UserError(f"this machine cannot run the daemon: {'; '.join(needed)}", 503)
    return found


def _missing() -> list[MissingFeature]:
    """Moves the calling thread into a new namespace, so it must be a new thread."""
    try:
        namespace.enter_new()
    except OSError:
        return [_ROOT]
    return [feature for feature, attempt in _ATTEMPTS if not _works(attempt)]


def _works(attempt: Callable[[], None]) -> bool:
    try:
        attempt()
    except (OSError, UserError):
        return False
    return True


def _link(kind: str, *data: tuple[str, object]) -> Callable[[], None]:
    def attempt() -> None:
        info = {"attrs": [("IFLA_INFO_KIND", kind), ("IFLA_INFO_DATA", {"attrs": list(data)})]}
        with Rtnl() as rtnl:
            rtnl.send([netlink.new_link([("IFLA_IFNAME", f"probe-{kind}"), ("IFLA_LINKINFO", info)])])

    return attempt


def _tun() -> None:
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
    try:
        fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("=16sH22x", b"probe-tap", _TAP_NO_HEADER))
    finally:
        os.close(descriptor)


def _nft() -> None:
    nft.apply_here([nft.table("add", "probe")])


def _clsact() -> None:
    with Rtnl() as rtnl:
        rtnl.send([netlink.filter_hooks(_LOOPBACK)])


def _bpf() -> None:
    """Load a program that only returns 0."""
    number = _BPF_SYSCALL.get(platform.machine())
    if number is None:
        raise OSError("unknown architecture")
    program = ctypes.create_string_buffer(_RETURN_ZERO)
    licence = ctypes.create_string_buffer(b"GPL")
    attributes = struct.pack(
        "=IIQQIIQII", _SCHED_CLS, 2, ctypes.addressof(program), ctypes.addressof(licence), 0, 0, 0, 0, 0
    )
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor = libc.syscall(number, _PROG_LOAD, attributes, len(attributes))
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    os.close(descriptor)


def _libbpf() -> None:
    ctypes.CDLL("libbpf.so.1")


_LOOPBACK = 1
_TUNSETIFF = 0x400454CA
_TAP_NO_HEADER = 0x1002
_BPF_SYSCALL = {"x86_64": 321, "aarch64": 280}
_PROG_LOAD, _SCHED_CLS = 5, 3
_RETURN_ZERO = struct.pack("=BBhiBBhi", 0xB7, 0, 0, 0, 0x95, 0, 0, 0)

_ROOT = MissingFeature(
    "root", "start as root, or with the capabilities SYS_ADMIN, NET_ADMIN and NET_RAW", True
)
_ATTEMPTS: tuple[tuple[MissingFeature, Callable[[], None]], ...] = (
    (MissingFeature("the bridge driver", "load the kernel module bridge", True), _link("bridge")),
    (MissingFeature("the veth driver", "load the kernel module veth", True), _link("veth")),
    (
        MissingFeature("/dev/net/tun", "load the kernel module tun, or give the container that device", True),
        _tun,
    ),
    (
        MissingFeature("nftables", "load the kernel module nf_tables", True),
        _nft,
    ),
    (
        MissingFeature("the vxlan driver", "load the kernel module vxlan", False),
        _link("vxlan", ("IFLA_VXLAN_COLLECT_METADATA", 1)),
    ),
    (
        MissingFeature("eBPF", "allow the bpf system call (CAP_BPF or CAP_SYS_ADMIN)", False),
        _bpf,
    ),
    (
        MissingFeature("the clsact scheduler", "load the kernel module sch_ingress", False),
        _clsact,
    ),
    (MissingFeature("libbpf.so.1", "install the package libbpf1", False), _libbpf),
)
