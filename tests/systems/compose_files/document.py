"""Reads a Compose file. Unlike ``docker compose config``, this needs no secrets and no ``env_file``."""

import re
from pathlib import Path
from typing import Any

import yaml

Section = dict[str, Any]
"""A Compose file, or a mapping in it."""

_VARIABLE = re.compile(r"\$\{(\w+)(?::?([-?+])([^${}]*))?\}|\$(\w+)")
_ENV_FILES = "env.example", "example.env", ".env.sample", ".env.example", ".env"


class _Loader(yaml.SafeLoader):
    """Leaves integers as text, because YAML 1.1 would read the port 22:22 as a number."""


_Loader.add_constructor("tag:yaml.org,2002:int", lambda _, node: node.value)


def load(path: Path) -> Section:
    """With variables, ``extends`` and ``include`` resolved, and without the services of inactive profiles."""
    variables = _variables(path.parent)
    document = _read(path, variables)
    active = {"", *variables.get("COMPOSE_PROFILES", "").split(",")}
    services, networks, volumes = {}, document.get("networks") or {}, document.get("volumes") or {}
    for name in document.get("services") or ():
        service = _extended(path, document, name, variables)
        if active & set(service.get("profiles") or [""]):
            services[name] = service
    for entry in document.get("include") or ():
        for file in as_list(entry["path"] if isinstance(entry, dict) else entry):
            included = load(path.parent / file)
            services, networks = included["services"] | services, included["networks"] | networks
            volumes = included["volumes"] | volumes
    return {"services": services, "networks": networks, "volumes": volumes}


def as_mapping(value: Section | list[str] | None) -> Section:
    """Many settings can also be a list of ``KEY``, ``KEY=VALUE`` or ``KEY:VALUE``."""
    if not isinstance(value, list):
        return value or {}
    entries = (re.split("[=:]", entry, maxsplit=1) for entry in value)
    return {key: rest[0] if rest else None for key, *rest in entries}


def as_list(value: str | list[str] | None) -> list[str]:
    return [value] if isinstance(value, str) else value or []


def _variables(directory: Path) -> dict[str, str]:
    variables = {}
    for file in filter(Path.is_file, map(directory.joinpath, _ENV_FILES)):
        for key, value in re.findall(r"^(\w+)=(.*)$", file.read_text(errors="replace"), re.MULTILINE):
            variables[key] = "" if "$" in value else value.partition(" #")[0].strip().strip("\"'")
    return variables


def _read(path: Path, variables: dict[str, str]) -> Section:
    return _interpolate(yaml.load(path.read_text(errors="replace"), _Loader), variables) or {}


def _interpolate(value: Any, variables: dict[str, str]) -> Any:
    def replace(match: re.Match[str]) -> str:
        name, operator, operand, bare_name = match.groups()
        known = variables.get(name or bare_name, "")
        return {"+": known and operand, "-": known or operand}.get(operator, known)

    if isinstance(value, dict):
        return {str(key): _interpolate(item, variables) for key, item in value.items()}
    if isinstance(value, list):
        return [_interpolate(item, variables) for item in value]
    while isinstance(value, str) and _VARIABLE.search(value):  # defaults can be nested
        value = _VARIABLE.sub(replace, value)
    return value


def _extended(path: Path, document: Section, name: str, variables: dict[str, str]) -> Section:
    service = document["services"][name] or {}
    if not (base := service.get("extends")):
        return service
    if isinstance(base, str):
        base = {"service": base}
    if "file" in base:
        path = path.parent / base["file"]
        document = _read(path, variables)
    parent = _extended(path, document, base["service"], variables)
    merged = {
        key: as_mapping(parent.get(key)) | as_mapping(service.get(key)) for key in ("networks", "depends_on")
    }
    return parent | service | merged
