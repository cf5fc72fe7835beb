"""Finds the stored and gossiped formats in the source, with their fields.

``manual_tables.py`` writes them to docs/dev/formats.md, and ``test_compatibility.py`` compares them with a
recording of the previous release. Requests, and records that ``json_of`` checks, declare their own types. The
types of other formats are listed here.
"""

import importlib
import inspect
import pkgutil
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import inspect as types

import tulle
from tulle.core.node.rpc import Subject
from tulle.daemon.state.records import KINDS

Parts = Mapping[str, Any]
"""The types of a format, by label: "" for the whole value, and a word for each body that it has as bytes."""

_PACKAGES = "core daemon datapath features ipam membership mesh names networks node resources".split()  # noqa: SIM905

_STATEMENTS = {"": "membership.statement:Statement"} | {
    name.lower(): f"membership.statement_contents:{name}"
    for name in "Host Admission Offer TokenEnd Lease Overdue Adoption Revocation Removal Password".split()  # noqa: SIM905
}
_CONTAINERS = {
    "container": "resources.containers.record:ContainerRecord",
    "claim": "resources.containers.record:Claim",
    "host": "resources.containers.record:HostRecord",
}
_NETWORK, _SETTING = {"network": "networks.network:Network"}, {"setting": "resources.channel:Setting"}

CHANNEL_TYPES: dict[str, dict[str, str]] = {
    "tulle-containers": {"": "resources.containers.replica:_Part", **_CONTAINERS},
    "tulle-departures": {"": "node.departures:_Departure"},
    "tulle-gateways": {"": "resources.gateway_reports:_Message"},
    "tulle-host-notes": {"": "networks.host_advertisements:Advertisement"},
    "tulle-leases": {"renewal": "node.leases.messages:Renewal", "grant": "node.leases.messages:Grant"},
    "tulle-lock": {"": "features.membership.lock_channel:_Message"},
    "tulle-members": {**_STATEMENTS, "unicast": "membership.password_requests:Message"},
    "tulle-networks": {"": "networks.channel:Message", **_NETWORK},
    "tulle-outages": {"": "node.outage_channel:_Report"},
    "tulle-pods": {"pod": "node.starting_pods:StartingPod"},
    "tulle-questions": {"": "node.rpc_channel:_Message"},
    "tulle-relays": {
        name.lower(): f"node.kernel_relays:_{name}" for name in ("Request", "Grant", "Inquiry", "Release")
    },
    "tulle-settings": {"": "resources.channel:_Message", **_SETTING},
    "tulle-suspicions": {"": "node.suspicions:_Suspicion"},
}
"""The channels with MessagePack. The others have a binary layout, which their own tests pin."""

RECORD_TYPES: dict[str, dict[str, str]] = {
    "attachment": {"": "core.containers.attachments:Attachment"},
    "container-record": {"": "resources.containers.replica:Entry", **_CONTAINERS},
    "docker-container": {"": "daemon.state.migration:_DockerContainer"},
    "host-keys": _STATEMENTS,
    "host-names": {"": "names.snapshot:SavedHost"},
    "ipam-held": {"": "ipam.stored_addresses:_Held"},
    "ipam-ring": {"": "ipam.stored_addresses:_Ring"},
    "ipam-vote": {"": "ipam.stored_addresses:_StoredVote"},
    "joined": {"memory": "membership.seniority:Memory"},
    "network": {"": "networks.channel:Entry", **_NETWORK},
    "setting": _SETTING,
}

FILE_TYPES = {
    "cut-off.json": {"": "daemon.state.cut_off:CutOff"},
    "traefik.json": {"": "features.traefik.schema:Offer"},
}


def _resolved(names: Mapping[str, str]) -> Parts:
    return {label: pkgutil.resolve_name(f"tulle.{name}") for label, name in names.items()}


def _globals() -> list[tuple[str, object]]:
    """The names and values at the top level of the daemon's modules."""
    modules = (
        importlib.import_module(module.name)
        for package in _PACKAGES
        for module in pkgutil.walk_packages([f"{tulle.__path__[0]}/{package}"], f"tulle.{package}.")
        if not module.name.endswith("__main__")
    )
    return [item for module in modules for item in vars(module).items()]


def channels() -> dict[str, Parts]:
    """A channel is a class with a ``name`` and ``merge``. The mesh's own have a constant ``CHANNEL``."""
    names = {value for name, value in _globals() if name == "CHANNEL"}
    classes = (value for _, value in _globals() if isinstance(value, type) and hasattr(value, "merge"))
    names |= {getattr(each, "name", None) for each in classes}
    return {name: _resolved(CHANNEL_TYPES.get(name, {})) for name in names if isinstance(name, str)}


def requests() -> dict[str, Parts]:
    subjects = (value for _, value in _globals() if isinstance(value, Subject))
    return {each.name: {"request": each.request, "response": each.response} for each in subjects}


def records() -> dict[str, Parts]:
    """By kind, or by "kind/key" if the key is fixed."""
    found = {}
    for kind in KINDS:
        declared = inspect.getclosurevars(kind.is_valid).nonlocals.get("kind")  # the argument of ``json_of``
        parts = _resolved(RECORD_TYPES.get(kind.kind, {})) if declared is None else {"": declared}
        found["/".join(filter(None, (kind.kind, kind.key)))] = parts
    return found


def all_fields() -> dict[str, list[str]]:
    """For each format, the path and the type of every value in it."""
    files = {name: _resolved(parts) for name, parts in FILE_TYPES.items()}
    groups = {"channel": channels(), "request": requests(), "record": records(), "file": files}
    return {
        f"{group} {name}": sorted(
            {path for label, kind in parts.items() for path in leaves(types.type_info(kind), label)}
        )
        for group, formats in groups.items()
        for name, parts in sorted(formats.items())
    }


def leaves(schema: types.Type, path: str = "", outer: tuple[type, ...] = ()) -> Iterator[str]:
    """Paths such as ``container.endpoints[].address: Str``. An array's fields also have their position."""
    match schema:
        case types.StructType() | types.NamedTupleType() | types.DataclassType():
            tag = getattr(schema, "tag", None)
            path += "" if tag is None else f"<{tag}>"
            yield f"{path}: {'array' if _is_array(schema) else 'map'}"
            fields = () if schema.cls in outer else schema.fields  # a structure may contain itself
            outer = (*outer, schema.cls)
            for position, field in enumerate(fields):
                step = f"{position}={field.encode_name}" if _is_array(schema) else field.encode_name
                yield from leaves(field.type, f"{path}.{step}", outer)
        case types.UnionType():
            for alternative in schema.types:
                yield from leaves(alternative, path, outer)
        case types.TupleType():
            for position, item in enumerate(schema.item_types):
                yield from leaves(item, f"{path}.{position}", outer)
        case types.DictType():
            yield from leaves(schema.value_type, f"{path}{{}}", outer)
        case types.CollectionType():
            yield from leaves(schema.item_type, f"{path}[]", outer)
        case types.EnumType():
            yield from (f"{path}: {member.value!r}" for member in schema.cls)
        case _:
            yield f"{path}: {type(schema).__name__.removesuffix('Type')}"


def outline(schema: types.Type) -> str:
    """The shape for the manual, such as ``[{name, size}, ...]``. Nested structures are left out."""
    match schema:
        case types.StructType() | types.NamedTupleType() | types.DataclassType():
            tag = getattr(schema, "tag", None)
            names = [*([] if tag is None else [repr(tag)]), *(field.encode_name for field in schema.fields)]
            return ("[{}]" if _is_array(schema) else "{{{}}}").format(", ".join(names))
        case types.UnionType():
            return " or ".join(map(outline, schema.types))
        case types.TupleType():
            return f"[{', '.join(map(outline, schema.item_types))}]"
        case types.DictType():
            return f"{{{outline(schema.key_type)}: {outline(schema.value_type)}, ...}}"
        case types.CollectionType():
            return f"[{outline(schema.item_type)}, ...]"
        case types.CustomType():  # ``object``
            return "any"
        case _:
            return type(schema).__name__.removesuffix("Type").lower()


def _is_array(schema: types.Type) -> bool:
    return isinstance(schema, types.NamedTupleType) or getattr(schema, "array_like", False)
