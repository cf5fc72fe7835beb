"""The kind of cluster that a lab's daemons form."""

import enum

from lab import machine

PASSWORD = "the-password-of-the-lab"
UNDERLAY = "10.99.0.0/24,fd99::/64"


class Mode(enum.Flag):
    """Departures from the README's cluster, which has host keys, encryption, and IPv6 on request."""

    README = 0
    KERNEL_PATH = enum.auto()
    """Traffic needs no daemon: if the kernel lacks WireGuard, the underlay is a trusted subnet."""
    ALWAYS_IPV6 = enum.auto()
    UNAUTHENTICATED = enum.auto()
    BARE = UNAUTHENTICATED | ALWAYS_IPV6
    """The daemon's own defaults: the lab adds nothing to the arguments of ``launch``."""

    def options(self) -> dict[str, str]:
        """The daemon's options, by flag."""
        options = {}
        if Mode.ALWAYS_IPV6 not in self:
            options["--container-ipv6"] = "on-request"
        if Mode.KERNEL_PATH in self and not machine.has_link_kind("wireguard"):
            options["--trusted-subnets"] = UNDERLAY
        return options
