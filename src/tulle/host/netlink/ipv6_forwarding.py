"""Turns on forwarding of IPv6 packets, without the side effects of that setting.

Writing the global ``SETTING`` also sets ``forwarding`` on every interface. The kernel then treats all of them
as router interfaces: it removes the default routes that came by router advertisements, and ignores further
advertisements (``addrconf_fixup_forwarding`` in Linux 6.12's net/ipv6/addrconf.c). The host could lose its
IPv6 connectivity.

But only the global setting decides whether packets are forwarded (``ip6_forward``). So ``turn_on`` gives each
interface its own settings back afterwards.
"""

from pathlib import Path

from tulle.host.netlink import sysctl

SETTING = "ipv6/conf/all/forwarding"
_INTERFACES = Path("/proc/sys/net/ipv6/conf")
_ACCEPT, _ALWAYS_ACCEPT = "1", "2"
"""Values of ``accept_ra``. 1: accept router advertisements unless the interface forwards. 2: always."""


def turn_on() -> None:
    """Forward packets. Raises UserError if a setting cannot be changed."""
    non_routers = [name for name in _names() if sysctl.read(f"ipv6/conf/{name}/forwarding") == "0"]
    accept_ra = [f"ipv6/conf/{name}/accept_ra" for name in non_routers]
    accepting = [setting for setting in accept_ra if sysctl.read(setting) == _ACCEPT]
    # These interfaces must accept advertisements throughout the change, to keep their default routes.
    sysctl.write(dict.fromkeys(accepting, _ALWAYS_ACCEPT))
    sysctl.write({SETTING: "1"})
    sysctl.write({f"ipv6/conf/{name}/forwarding": "0" for name in non_routers})
    sysctl.write(dict.fromkeys(accepting, _ACCEPT))


def is_only_ours() -> bool:
    """Whether forwarding is on only because of ``turn_on``, so that tulle may turn it off again.

    If another process had written the global setting, the interfaces would have ``forwarding`` set too.
    """
    return sysctl.read(SETTING) == "1" and all(
        sysctl.read(f"ipv6/conf/{name}/forwarding") != "1" for name in _names()
    )


def _names() -> list[str]:
    return [path.name for path in _INTERFACES.iterdir() if path.name != "all"]
