"""Decides whether this host uses WireGuard."""

import asyncio
from dataclasses import replace

from tulle.config.options import LaunchOptions
from tulle.core.kernel import NO_EBPF, NO_WIREGUARD, WireguardUse
from tulle.host.netlink import interfaces
from tulle.host.netlink.own_interfaces import device_name
from tulle.host.wireguard.device import NO_MODULE, is_available
from tulle.membership.host_key import HostKey
from tulle.node.wireguard_keys import private_key


async def choose_wireguard(options: LaunchOptions, host_key: HostKey, *, in_kernel: bool) -> WireguardUse:
    """Return WireGuard's private key, or the reason why WireGuard is not used.

    It needs a password, the kernel module, and the kernel data path (``in_kernel``: whether that works).
    """
    has_device = interfaces.index_of(device_name(options.bridge)) is not None
    if not options.password:
        return replace(NO_WIREGUARD, has_device=has_device)
    if options.no_fastdp or not in_kernel:
        return WireguardUse(None, "turned off here" if options.no_fastdp else NO_EBPF, has_device)
    if not await asyncio.to_thread(is_available):
        # A previous daemon may have had a device, which disappeared when the module was unloaded.
        return WireguardUse(None, NO_MODULE, has_device=True)
    return WireguardUse(private_key(host_key.seed), "", has_device=True)
