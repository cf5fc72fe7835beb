"""Compares the network that a user asks for with an existing or removed network of that name.

A setting that the user gave must never be silently ignored just because the network exists already:
``differences`` finds such settings.

Docker Compose labels each network with its project, and with a *digest* of its definition in the file. If
both networks come from Compose, the changed definition replaces the existing network, as its next
``generation``. In all other cases, a request with different settings is refused.
"""

from collections.abc import Container, Mapping, Sequence

from msgspec import structs

from tulle.errors import UserError
from tulle.networks.network import IPV6_LABEL, OWN_LABELS, TRANSIENT, UNCONFIRMED, Network, without_subnet
from tulle.networks.options import specifies_ipv6

_COMPOSE = "com.docker.compose."
_PROJECT, CONFIG_HASH, _VERSION = (f"{_COMPOSE}{name}" for name in ("project", "config-hash", "version"))


def compose_project(labels: Mapping[str, str] | None) -> str:
    """The Compose project of a network or container with these labels; "" if there is none."""
    return (labels or {}).get(_PROJECT, "")


def is_same_file(wanted: Network, existing: Network) -> bool:
    """Whether both come from the same Compose definition.

    Compose gives networks a digest since 2.31 (``NetworkHash`` in its pkg/compose/hash.go). The networks of
    an older Compose count as changed.
    """
    return compose_digest(wanted) is not None and compose_digest(wanted) == compose_digest(existing)


def is_same_command(wanted: Network, former: Network, automatic_lengths: Container[int]) -> bool:
    """Whether ``wanted`` repeats the command that created the removed network ``former``.

    The two may differ only in what an engine or tulle chose.

    ``automatic_lengths``: the prefix lengths of automatically chosen subnets; empty if the user has specified
    the subnet.
    """
    if wanted.subnet != former.subnet and former.range.prefixlen not in automatic_lengths:
        return False
    # No user chooses the generation, or the ``engine``: the host whose Docker allocates addresses too.
    wanted = structs.replace(wanted, engine=former.engine, generation=former.generation)
    return without_subnet(wanted) == without_subnet(former)


def are_twins(network: Network, other: Network) -> bool:
    """Whether two networks of one name are duplicates that can be merged.

    Their settings are equal. They are two networks only because a host has kept Docker's choice of subnet and
    allocator without the other hosts' confirmation, as happens in a partition.
    """
    return (
        (UNCONFIRMED in network.labels or UNCONFIRMED in other.labels)
        # An ephemeral host labels each network that it creates with a random value.
        and network.labels.get(TRANSIENT) == other.labels.get(TRANSIENT)
        and (network.generation, network.ipv6) == (other.generation, other.ipv6)
        and _settings(network) == _settings(other)
    )


def check_change(wanted: Network, existing: Network, changed: Sequence[str]) -> None:
    """Raise UserError unless ``wanted`` may replace ``existing``. ``changed`` are their ``differences``."""
    if is_redefinition(wanted, existing):
        return
    conflict = f"exists on other hosts with other settings ({', '.join(changed)})"
    if wanted.closed and not existing.closed:
        conflict = "is not default-deny on other hosts, and cannot change"
    raise UserError(
        f"the network {existing.name} {conflict}; remove it with its containers on all hosts and create"
        " it again, or choose another name",
        409,
    )


def is_redefinition(wanted: Network, existing: Network) -> bool:
    """Whether both come from Compose files, which describe a network completely."""
    return bool(compose_project(wanted.labels) and compose_project(existing.labels))


def compose_digest(network: Network) -> str | None:
    """The digest in a network's Compose label, if any. At each ``up``, Compose recreates a network whose
    digest in the local engine differs from the digest of the file.
    """
    return network.labels.get(CONFIG_HASH)


def differences(wanted: Network, existing: Network, subnet_is_chosen: bool) -> list[str]:
    """List the settings in which ``wanted`` differs from ``existing``, by the names of their options.

    A command accepts the existing value of each option that it leaves at the default. A Compose file
    describes the network completely, so its defaults are compared as well. ``subnet_is_chosen``: the user has
    specified the subnet.
    """
    is_compose = is_redefinition(wanted, existing)
    defaults = _settings(Network(name=wanted.name, subnet=wanted.subnet))
    current = _settings(existing)
    found = [
        name
        for name, value in _settings(wanted).items()
        if value != current[name] and (is_compose or value != defaults[name])
    ]
    # A network keeps the cluster's IPv6 default of its creation, so only a user's choice is a difference.
    ipv6_is_chosen = specifies_ipv6(wanted.options) or (is_compose and specifies_ipv6(existing.options))
    if ipv6_is_chosen and wanted.ipv6 != existing.ipv6:
        found.append("tulle.ipv6")
    # A subnet or range may differ although no user has asked for that. If the Compose file is known to have
    # changed, any such difference is listed.
    if wanted.subnet != existing.subnet and (subnet_is_chosen or _file_changed(wanted, existing)):
        found.append("--subnet")
    if wanted.engine_ipv6_subnet != existing.engine_ipv6_subnet and _file_changed(wanted, existing):
        found.append("IPv6 --subnet")
    # An existing network may have been stored without its --ip-range, so a missing range is no difference.
    range_is_comparable = existing.ip_range is not None and (is_compose or wanted.ip_range is not None)
    if wanted.ip_range != existing.ip_range and (range_is_comparable or _file_changed(wanted, existing)):
        found.append("--ip-range")
    if not found and _file_changed(wanted, existing):
        found.append("other settings in the Compose file")
    return found


def _settings(network: Network) -> dict[str, object]:
    """The settings that can be compared directly, by the option with which a user gives them."""
    return {
        "--internal": network.internal,
        "--gateway": network.gateway,
        "--aux-address": frozenset(network.shared),
        "--ipv6": IPV6_LABEL in network.labels,
        "--label": {
            name: value
            for name, value in network.labels.items()
            if not name.startswith((_COMPOSE, OWN_LABELS))
        },
        "tulle.mtu": network.mtu,
        "tulle.multicast": network.multicast,
        "tulle.closed": network.closed,
    }


def _file_changed(wanted: Network, existing: Network) -> bool:
    """Whether the Compose definitions are known to differ. Digests also depend on the version of Compose, so
    they are compared only within one version.
    """
    digests = {compose_digest(wanted), compose_digest(existing)}
    same_version = wanted.labels.get(_VERSION) == existing.labels.get(_VERSION)
    return same_version and None not in digests and len(digests) > 1
