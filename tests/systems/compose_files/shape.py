"""Reduces a Compose file to its networking and its mounts."""

import graphlib
import re
from collections import Counter

from systems.compose_files.document import Section, as_list, as_mapping
from systems.compose_files.mounts import harmless, mounts_of, share_data

OUTSIDE = "10.99.0.53"
"""The lab's router and DNS server, which replaces all external addresses."""
MAX_ALIKE = 2
"""Of replicas, of services that differ only in names and numbers, and of the ports in a range."""

_SERVICE_KEYS = (
    "container_name",
    "hostname",
    "domainname",
    "mac_address",
    "network_mode",
    "dns_search",
    "dns_opt",
)
_SWITCHES = "enable_ipv4", "enable_ipv6", "internal", "attachable", "external"


def reduce(document: Section) -> Section:
    """ValueError if no service uses a bridge network, or if one uses another driver."""
    originals = document["services"]
    fixed = {address for service in originals.values() for address in fixed_addresses(service)}
    services = _thin({name: _service(service, originals, fixed) for name, service in originals.items()})
    used = sorted({name for service in services.values() for name in service.get("networks", ())})
    for name, service in services.items():
        if mounts := harmless(mounts_of(originals[name], document)):
            service["volumes"] = mounts
    if not used:
        raise ValueError("it uses no network")
    return {
        "services": services,
        "networks": {name: _network(document["networks"].get(name) or {}) for name in used},
    }


def signature(shape: Section) -> str:
    """The same for files that differ only in names and numbers."""
    networks = [sorted([*network, *network.get("driver_opts", ())]) for network in shape["networks"].values()]
    return repr((sorted(map(_kind, shape["services"].values())), sorted(networks)))


def fixed_addresses(service: Section) -> set[str]:
    endpoints = filter(None, as_mapping(service.get("networks")).values())
    return {endpoint["ipv4_address"] for endpoint in endpoints if endpoint.get("ipv4_address")}


def namespace_owner(services: Section, name: str) -> str:
    """The service whose network namespace this service uses."""
    mode, _, target = services[name].get("network_mode", "").partition(":")
    by_container = {service.get("container_name"): key for key, service in services.items()}
    return {"service": target, "container": by_container.get(target, name)}.get(mode, name)


def halves(services: Section) -> tuple[list[str], list[str]]:
    """The services of two hosts. Dependencies are on the first, which starts first, and so is what shares
    data with a service there."""
    needs = {name: [*service["depends_on"], *_linked(service)] for name, service in services.items()}
    order = graphlib.TopologicalSorter(needs).static_order()
    owners = [name for name in order if namespace_owner(services, name) == name]
    first: list[str] = []
    for owner in owners[: len(owners) // 2]:
        if len(grown := _with_companions(services, needs, [*first, owner])) < len(services):
            first = grown
    return [name for name in services if name in first], [name for name in services if name not in first]


def _with_companions(services: Section, needs: dict[str, list[str]], members: list[str]) -> list[str]:
    """These services, and all that must be on their host."""
    found = list(dict.fromkeys(members))
    for member in found:  # the list grows during the loop
        for name in (name for name in services if name not in found):
            is_sidecar = namespace_owner(services, name) == namespace_owner(services, member)
            if is_sidecar or name in needs[member] or share_data(services[name], services[member]):
                found.append(name)
    return found


def _service(service: Section, services: Section, fixed: set[str]) -> Section:
    def in_lab(address: str) -> str:
        return address if address in {"host-gateway", *fixed} or address.startswith("127.") else OUTSIDE

    reduced = {key: service.get(key) for key in _SERVICE_KEYS}
    if not reduced["network_mode"]:
        endpoints = as_mapping(service.get("networks")) or {"default": None}
        reduced["networks"] = {name: _endpoint(options or {}) for name, options in endpoints.items()}
    reduced["links"] = [link for link in service.get("links") or () if link.partition(":")[0] in services]
    reduced["ports"] = list(dict.fromkeys(filter(None, map(_port, service.get("ports") or ()))))
    reduced["dns"] = list(dict.fromkeys(map(in_lab, as_list(service.get("dns")))))
    extra_hosts, sysctls = as_mapping(service.get("extra_hosts")), as_mapping(service.get("sysctls"))
    reduced["extra_hosts"] = [f"{name}:{in_lab(address)}" for name, address in extra_hosts.items() if name]
    reduced["sysctls"] = {key: value for key, value in sysctls.items() if key.startswith("net.")}
    reduced["depends_on"] = {
        name: {"condition": (options or {}).get("condition", "service_started")}
        for name, options in as_mapping(service.get("depends_on")).items()
    }
    if int((service.get("deploy") or {}).get("replicas") or service.get("scale") or 1) > 1:
        reduced["scale"] = MAX_ALIKE
    return {key: value for key, value in reduced.items() if value}


def _endpoint(options: Section) -> Section:
    return {key: int(value) if "priority" in key else value for key, value in options.items() if value}


def _network(network: Section) -> Section:
    if (driver := network.get("driver") or "bridge") != "bridge":
        raise ValueError(f"it uses the driver {driver}")
    if isinstance(network.get("external"), dict):  # the former spelling of its name
        network = network["external"] | {"external": True}
    switches = {key: str(network[key]).lower() == "true" for key in _SWITCHES if key in network}
    return switches | {key: network[key] for key in ("name", "ipam", "driver_opts") if network.get(key)}


def _port(entry: Section | str) -> str | None:
    """The short form; None if it depends on a variable without a value."""
    if isinstance(entry, dict):
        defaults = {"host_ip": "", "published": "", "protocol": "tcp"}
        entry = "{host_ip}:{published}:{target}/{protocol}".format_map(defaults | entry)
    mapping, _, protocol = entry.partition("/")
    address, published, target = ["", "", *mapping.rsplit(":", 2)][-3:]
    if not re.fullmatch(r"\d+(-\d+)?", target):
        return None
    if address not in ("", "0.0.0.0", "127.0.0.1", "[::]", "[::1]"):
        address = "${LAB_HOST}"
    return f"{address}:{_short_range(published)}:{_short_range(target)}/{protocol.lower() or 'tcp'}".lstrip(
        ":"
    )


def _short_range(ports: str) -> str:
    first, _, last = ports.partition("-")
    return f"{first}-{min(int(last), int(first) + MAX_ALIKE - 1)}" if last else first


def _linked(service: Section) -> list[str]:
    return [link.partition(":")[0] for link in service.get("links", ())]


def _kind(service: Section) -> str:
    features = {key for key, value in service.items() if value} | set(service.get("sysctls", ()))
    features |= {re.sub(r"\d+", "N", port) for port in service.get("ports", ())}
    features |= {options["condition"] for options in service.get("depends_on", {}).values()}
    features.add(service.get("network_mode", "").partition(":")[0])
    return repr((sorted(features), sorted(map(sorted, service.get("networks", {}).values()))))


def _thin(services: Section) -> Section:
    """Leaves out similar services: all containers of the lab share the machine's neighbour table."""
    needed = {name for service in services.values() for name in _linked(service)}
    needed |= {owner for name in services if (owner := namespace_owner(services, name)) != name}
    dependants = Counter(name for service in services.values() for name in service.get("depends_on", ()))
    kept, kinds = {}, Counter[tuple[str, ...]]()
    for name, service in sorted(services.items(), key=lambda item: -dependants[item[0]]):
        kind = _kind(service), *service.get("networks", ())
        kinds[kind] += 1
        if kinds[kind] <= MAX_ALIKE or name in needed or fixed_addresses(service):
            kept[name] = service
    for service in kept.values():
        dependencies = service.get("depends_on", {})
        service["depends_on"] = {name: options for name, options in dependencies.items() if name in kept}
    return kept
