"""The kind of cluster that a lab's daemons form."""

import enum

from lab import machine

PASSWORD = "the-password-of-the-lab"
INIT = ("init",)
"""The README's command for the first host."""
UNDERLAY = "10.99.0.0/24,fd99::/64"


class Mode(enum.Flag):
    """Departures from the README's cluster, which has host keys, encryption, and IPv6 on request."""

    README = 0
    KERNEL_PATH = enum.auto()
    """Traffic needs no daemon: if the kernel lacks WireGuard, the underlay is a trusted subnet."""
    NO_WIREGUARD = enum.auto()
    """Encrypted traffic takes the sleeve on every kernel, because another socket has WireGuard's port."""
    ALWAYS_IPV6 = enum.auto()
    UNAUTHENTICATED = enum.auto()
    INSECURE_LISTENERS = enum.auto()
    VXLAN = KERNEL_PATH | NO_WIREGUARD
    BARE = UNAUTHENTICATED | ALWAYS_IPV6
    """No encryption, and IPv6 everywhere: the lab adds nothing to the arguments of ``launch``."""

    def environment(self) -> dict[str, str]:
        """The variables for every command and daemon. Released versions ignore those that they lack."""
        variables = {}
        if Mode.UNAUTHENTICATED in self:
            variables["TULLE_UNAUTHENTICATED"] = "1"
        if Mode.INSECURE_LISTENERS in self:
            variables["TULLE_INSECURE_LISTENERS"] = "1"
        if Mode.ALWAYS_IPV6 in self:
            variables["TULLE_CONTAINER_IPV6"] = "always"
        return variables

    def settings(self) -> dict[str, str]:
        """The variables in the service's settings file."""
        variables = {}
        if Mode.KERNEL_PATH in self and (Mode.NO_WIREGUARD in self or not machine.has_link_kind("wireguard")):
            variables["TULLE_TRUSTED_SUBNETS"] = UNDERLAY
        return variables


def marked_mode(*owners: object) -> Mode:
    """The mode of the first of these test functions and modules that has ``pytest.mark.mode``."""
    for owner in owners:
        marks = getattr(owner, "pytestmark", [])
        for mark in marks if isinstance(marks, list) else [marks]:
            if mark.name == "mode":
                return Mode(mark.args[0])
    return Mode.README
