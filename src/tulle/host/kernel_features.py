"""Tests which kernel features this machine has, by using each of them in a temporary network namespace.

The kernel's version and configuration are not enough: modules or capabilities may be missing. The daemon
calls ``require`` when it starts. Setup commands print the ``notes``, as does ``python -m`` with this module.

The *kernel data path* is forwarding by eBPF and VXLAN. Without it, the daemon forwards all frames itself.
"""

import asyncio
import ctypes
import errno
import fcntl
import os
import platform
import struct
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from tulle.errors import UserError
from tulle.host.bpf.libbpf import BpfUnavailable
from tulle.host.bpf.loader import BpfObject
from tulle.host.concurrency.threads import close_in_background, run_in_new_thread
from tulle.host.containers import namespace
from tulle.host.fast_path import controller as fast_path
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.keywords import VxlanOption
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    HAS_SOCKET,
    IS_LOCAL,
    MASQUERADE,
    Expression,
    connection,
    field,
    hashed,
    match,
)
from tulle.host.system.paths import path_exists
from tulle.host.system.system_calls import call_libc
from tulle.host.wireguard import device as wireguard


class MissingFeature(msgspec.Struct, frozen=True):
    """A feature that this machine lacks, and what to do about it.

    ``cost``: what the daemon loses without the feature; "" if the daemon cannot run without it. ``error``:
    why the test failed; "" if the feature is simply absent.
    """

    name: str
    remedy: str
    cost: str = ""
    error: str = ""

    @property
    def needed(self) -> bool:
        return not self.cost

    def __str__(self) -> str:
        state = f"cannot be used ({self.error})" if self.error else "is missing"
        return f"{self.name} {state}: {self.remedy}"


async def missing(is_first_start: bool = False) -> list[MissingFeature]:
    """The features that the daemon or the kernel data path needs, and that this machine lacks.

    The kernel data path is normally optional. But a new host should not go without isolation and policy only
    because a package or a kernel module is not installed. So at a first start, every missing feature is
    reported as ``needed``, unless the kernel refuses eBPF anyway. A host that already has state may start
    without the kernel data path.
    """
    found = await run_in_new_thread(_missing)
    has_ebpf = all(feature.name != _EBPF.name for feature in found)
    if is_first_start and has_ebpf:
        return [msgspec.structs.replace(each, cost="") for each in found]  # without a cost, it is ``needed``
    return found


async def require(is_first_start: bool = False) -> list[MissingFeature]:
    """Raise UserError if a needed feature is missing. Otherwise return the missing optional features."""
    found = await missing(is_first_start)
    needed = [str(missing_feature) for missing_feature in found if missing_feature.needed]
    if needed:
        raise UserError(f"this machine cannot run the daemon: {'; '.join(needed)}", 503)
    return found


async def notes() -> list[str]:
    """One line for each missing optional feature, with the remedy and the cost.

    Empty if a new host's daemon cannot run at all, because ``require`` reports that case.
    """
    found = await missing(is_first_start=True)
    if any(feature.needed for feature in found):
        return []
    if not found:  # the kernel has eBPF, but its verifier may still refuse tulle's programs
        found = await run_in_new_thread(_refused_programs)
    has_kernel_path = not found  # the kernel data path needs every feature that was tested so far
    optional = (*_WITH_KERNEL_PATH, *_OPTIONAL) if has_kernel_path else _OPTIONAL
    found += await run_in_new_thread(lambda: _probe(optional))
    return [f"note: {feature}. Without it, {feature.cost}" for feature in found]


class _Probe(NamedTuple):
    """The test of one feature. ``attempt`` raises OSError if ``feature`` cannot be used."""

    feature: MissingFeature
    attempt: Callable[[], None]


def _missing() -> list[MissingFeature]:
    found = _probe(_BASIC)
    if any(feature.needed for feature in found):
        return found
    return found + _probe(_NFT_MODULES)


def _probe(probes: Sequence[_Probe]) -> list[MissingFeature]:
    """The features whose probes fail. Moves the calling thread into a new namespace, so use a new thread."""
    try:
        namespace.enter_new()
        with Rtnl() as rtnl:
            rtnl.send([netlink.set_link(_LOOPBACK, up=True)])
    except OSError as error:
        if error.errno in _DENIED:
            return [_ROOT]
        return [msgspec.structs.replace(_NAMESPACES, error=error.strerror or "")]
    found = []
    for feature, attempt in probes:
        try:
            attempt()
        except OSError as error:
            found.append(_explained(feature, error))
    return found


def _explained(feature: MissingFeature, error: OSError) -> MissingFeature:
    """The feature, with the remedy that fits the error and the machine."""
    changes = {}
    if feature is _EBPF and _in_user_namespace():
        changes = {"remedy": "an unprivileged container cannot have it; use a VM or a privileged container"}
    elif feature is _EBPF and platform.machine() not in _BPF_SYSCALL:
        changes = {"remedy": f"tulle uses it only on amd64 and arm64, not on {platform.machine()}"}
    elif feature is _WIREGUARD and _in_fips_mode():
        changes = {"remedy": "FIPS mode turns it off, and tulle's own encryption is not FIPS-approved either"}
    elif error.errno in _DENIED and feature is not _EBPF:
        remedy = "allow it in the container's or the security module's settings"
        changes = {"remedy": remedy, "error": os.strerror(error.errno or 0)}
    elif error.errno not in _ABSENT and feature is not _EBPF:
        changes = {"remedy": "see the kernel's log (dmesg)", "error": error.strerror or str(error)}
    return msgspec.structs.replace(feature, **changes)


def _in_user_namespace() -> bool:
    uid_map = Path("/proc/self/uid_map")
    all_users_unchanged = ["0", "0", str(2**32 - 1)]  # the map of the machine's initial namespace
    return path_exists(uid_map) and uid_map.read_text().split() != all_users_unchanged


def _in_fips_mode() -> bool:
    setting = Path("/proc/sys/crypto/fips_enabled")
    return path_exists(setting) and setting.read_text().strip() == "1"


def _refused_programs() -> list[MissingFeature]:
    """Load tulle's eBPF programs, without attaching them. Reports eBPF as missing if that fails."""
    try:
        with BpfObject() as programs:
            programs.leave_out(fast_path.unusable_programs())
            programs.load({})
    except (BpfUnavailable, OSError) as error:
        return [
            MissingFeature("eBPF", "use Linux 5.10 or later, or report this", _USERSPACE_COST, str(error))
        ]
    return []


def _link(kind: str, *flags: VxlanOption) -> Callable[[], None]:
    """A test that creates an interface of this kind."""

    def attempt() -> None:
        with Rtnl() as rtnl:
            rtnl.send([netlink.create_link(kind, dict.fromkeys(flags, 1), name=f"probe-{kind}")])

    return attempt


def _tun() -> None:
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
    try:
        fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("=16sH22x", b"probe-tap", _TAP_NO_HEADER))
    finally:
        close_in_background(descriptor)


def _nft() -> None:
    nft.apply_here([nft.table("add", "probe")])


def _nft_rule(*expressions: Expression, hook: str = "prerouting") -> Callable[[], None]:
    """A test that adds an nftables rule with these expressions to a NAT chain."""
    chain = nft.Chain(hook, hook, "nat")
    return lambda: nft.apply_here(
        [nft.table("add", "probe"), *nft.contents("probe", [chain], [(hook, "", list(expressions))])]
    )


def _present(is_present: Callable[[], bool]) -> Callable[[], None]:
    """A test that fails if ``is_present`` returns False."""

    def attempt() -> None:
        if not is_present():
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))

    return attempt


def _clsact() -> None:
    with Rtnl() as rtnl:
        rtnl.send([netlink.filter_hooks(_LOOPBACK)])


def _bpf() -> None:
    """Load a program that only returns 0."""
    number = _BPF_SYSCALL.get(platform.machine())
    if number is None:
        raise OSError(errno.ENOSYS, "unknown architecture")
    program = ctypes.create_string_buffer(_RETURN_ZERO)
    licence = ctypes.create_string_buffer(b"GPL")
    # ``union bpf_attr``: the program's type, 2 instructions, their address, the licence, and no log.
    attributes = struct.pack(
        "=IIQQIIQII", _SCHED_CLS, 2, ctypes.addressof(program), ctypes.addressof(licence), 0, 0, 0, 0, 0
    )
    os.close(call_libc("syscall", number, _PROG_LOAD, attributes, len(attributes)))


def _libbpf() -> None:
    ctypes.CDLL("libbpf.so.1")


_LOOPBACK = 1
_TUNSETIFF = 0x400454CA
_TAP_NO_HEADER = 0x1002  # IFF_TAP | IFF_NO_PI
_BPF_SYSCALL = {"x86_64": 321, "aarch64": 280}
_PROG_LOAD, _SCHED_CLS = 5, 3
_RETURN_ZERO = struct.pack("=BBhiBBhi", 0xB7, 0, 0, 0, 0x95, 0, 0, 0)  # r0 = 0; exit

_DENIED = errno.EPERM, errno.EACCES
# The errors that mean that a feature is absent, not that it is forbidden or broken.
_ABSENT = (
    *(errno.ENOENT, errno.ENODEV, errno.ENXIO, errno.ENOSYS),
    *(errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT),
    None,  # a library that is not found
)

_USERSPACE_COST = (
    "the daemon forwards all traffic, which is slower, and this host has no isolated networks, network policy"
    " or WireGuard"
)
_ROOT = MissingFeature(
    "root", "start as root, or with the capabilities SYS_ADMIN, NET_ADMIN, NET_RAW and NET_BROADCAST"
)
_NAMESPACES = MissingFeature(
    "network namespaces", "raise the sysctl user.max_net_namespaces, or use a kernel with CONFIG_NET_NS"
)
_EBPF = MissingFeature("eBPF", "allow the bpf system call (CAP_BPF or CAP_SYS_ADMIN)", _USERSPACE_COST)
_WIREGUARD = MissingFeature(
    "WireGuard",
    "load the kernel module wireguard",
    "the daemon encrypts, which is slower and stops with the daemon, and this host cannot be a VPN endpoint",
)

_LIBBPF = MissingFeature("libbpf.so.1", "install the package libbpf1 (RPM: libbpf)", _USERSPACE_COST)
_BASIC = (
    _Probe(MissingFeature("the bridge driver", "load the kernel module bridge"), _link("bridge")),
    _Probe(MissingFeature("the veth driver", "load the kernel module veth"), _link("veth")),
    _Probe(
        MissingFeature("/dev/net/tun", "load the kernel module tun, or give the container that device"), _tun
    ),
    _Probe(MissingFeature("nftables", "load the kernel module nf_tables"), _nft),
    _Probe(
        MissingFeature("the vxlan driver", "load the kernel module vxlan", _USERSPACE_COST),
        _link("vxlan", VxlanOption.COLLECT_METADATA),
    ),
    _Probe(_EBPF, _bpf),
    _Probe(
        MissingFeature("the clsact scheduler", "load the kernel module sch_ingress", _USERSPACE_COST), _clsact
    ),
    _Probe(_LIBBPF, _libbpf),
)
_NFT_MODULES = (
    _Probe(
        MissingFeature("NAT in nftables", "load the kernel modules nft_chain_nat, nft_ct and nft_masq"),
        _nft_rule(match(connection("mark"), 0), MASQUERADE, hook="postrouting"),
    ),
    _Probe(MissingFeature("nft_fib_inet", "load that kernel module"), _nft_rule(IS_LOCAL)),
)
_WITH_KERNEL_PATH = (
    _Probe(_WIREGUARD, _present(wireguard.is_available)),
    _Probe(
        MissingFeature(
            "the fast path",
            "use Linux 6.6 or later, with CONFIG_XFRM",
            "tunnel packets pass the IP stack, which takes more CPU time",
        ),
        _present(lambda: not fast_path.unusable_programs()),
    ),
)
"""Optional features that are of no use without the kernel data path."""
_OPTIONAL = (
    _Probe(
        MissingFeature(
            "nft_hash", "load that kernel module", "a published port cannot have several backends"
        ),
        _nft_rule(match(hashed([field("ip", "saddr")], 2), 0)),
    ),
    _Probe(
        MissingFeature(
            "nft_socket",
            "load that kernel module",
            "a process that starts to listen on a published port gets it only when the daemon notices",
        ),
        _nft_rule(HAS_SOCKET),
    ),
)

if __name__ == "__main__":
    for line in asyncio.run(notes()):
        print(line)
