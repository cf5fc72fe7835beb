"""The names by which containers are shown to users."""

from collections.abc import Iterable, Sequence

from tulle.names.hostname import UNHEALTHY
from tulle.networks.container_reference import is_engine_id
from tulle.networks.zones import zone_of


def short_name(name: str, domain: str, network: str = "") -> str:
    """A DNS name as others on the same network write it: without the domain, and without the network."""
    plain = name.rstrip(".")
    for suffix in (domain.rstrip("."), zone_of(network)):
        if plain.lower().endswith(f".{suffix.lower()}"):
            plain = plain[: -len(suffix) - 1]
    return plain.removeprefix(f"{UNHEALTHY}.")


def qualified_name(name: str, network: str, in_dns: Iterable[str]) -> str:
    """``db.shop_default`` for ``db`` on that network; "" unless ``in_dns``, the container's registered names,
    has that name.
    """
    qualified = f"{name}.{zone_of(network)}".lower()
    registered = (complete.lower().removeprefix(f"{UNHEALTHY}.") for complete in in_dns)
    return qualified if any(complete.startswith(f"{qualified}.") for complete in registered) else ""


def truncated_id(ident: str) -> str:
    """A container's id for display: the first 12 characters of an engine's id, and any other id in full."""
    return ident[:12] if is_engine_id(ident) else ident


def container_name(
    ident: str, in_engine: str, in_dns: Sequence[str], domain: str = "", network: str = ""
) -> str:
    """The display name of a container: its name in its engine (``in_engine``), or else the first of its DNS
    names (``in_dns``), or else its id (``ident``).
    """
    first = short_name(in_dns[0], domain, network) if in_dns else ""
    return in_engine or first or truncated_id(ident).removeprefix("netns:")
