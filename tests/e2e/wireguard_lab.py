"""Reads which transports the hosts of an encrypted cluster use."""

from lab import Host

PASSWORD = "swordfish-in-the-kernel"
FULL_SIZE = 1376 - 28


def transports(host: Host) -> set[str]:
    """What takes the frames of each connection that is established."""
    found = host.report()["Router"]["Connections"]
    return {one["Attrs"]["name"] for one in found if one["State"] == "established"}
