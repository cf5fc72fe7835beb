"""Writes docs/openapi.json: ``make openapi``.

The routes are those of the API, and the schemas of request bodies come from the types that their handlers
decode. Descriptions and query parameters come from the tables of docs/http-api.md.
"""

import inspect
import json
import re
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web

from api.fake_daemon import FakeDaemon
from tulle.daemon.routes.listeners import control_routes
from tulle.features.kubernetes.feature import Kubernetes

DOCS = Path(__file__).parents[3] / "docs"
PAGE, OPENAPI = DOCS / "http-api.md", DOCS / "openapi.json"
ROUTE = re.compile(r"`((?:GET|POST|PUT|DELETE) /[^`?]*)`")
_TEXT = {"type": "string"}
_BINARY_BODIES = {"POST /cni", "POST /netavark"}


def kubernetes_routes() -> list[web.RouteDef]:
    """Only nodes have them. Listing them needs none of the feature's state."""
    feature = Kubernetes.__new__(Kubernetes)
    return [*feature.status_routes(with_secrets=False), *feature.routes()]


def all_routes() -> dict[str, web.RouteDef]:
    routes = [*control_routes(FakeDaemon()), *kubernetes_routes()]
    return {f"{route.method} {route.path}": route for route in routes}


def body_type(route: web.RouteDef) -> type | None:
    """The type that the handler, or a private method that it calls, gives to ``read_body``."""
    handler: Any = route.handler
    source = inspect.getsource(handler)
    for helper in re.findall(r"self\.(_\w+)\(request\)", source):
        source += inspect.getsource(getattr(handler.__self__, helper))
    call = re.search(r"read_body\(request, ([\w.]+)\)", source)
    if call is None:
        return None
    found: Any = inspect.getmodule(handler)
    for name in call[1].split("."):
        found = getattr(found, name)
    return found


def descriptions() -> dict[str, tuple[str, str]]:
    """The section of the page and the text of the row, by route."""
    found, section = {}, ""
    for line in PAGE.read_text().splitlines():
        if line.startswith("## "):
            section = line.removeprefix("## ")
        elif line.startswith("| `"):
            routes, text = line.strip("| ").split(" | ")
            without_links = re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", text)
            found |= dict.fromkeys(ROUTE.findall(routes), (section, without_links))
    return found


def _parameters(path: str, text: str) -> list[dict[str, Any]]:
    in_path = [{"name": name, "in": "path", "required": True} for name in re.findall(r"{(\w+)}", path)]
    in_query = [{"name": name, "in": "query"} for name in dict.fromkeys(re.findall(r"`\?([\w-]+)=", text))]
    return [parameter | {"schema": _TEXT} for parameter in in_path + in_query]


def document() -> dict[str, Any]:
    routes, described = all_routes(), descriptions()
    bodies = {name: kind for name, route in routes.items() if (kind := body_type(route))}
    references, schemas = msgspec.json.schema_components(
        bodies.values(), ref_template="#/components/schemas/{name}"
    )
    contents = {
        name: {"application/json": {"schema": reference}}
        for name, reference in zip(bodies, references, strict=True)
    } | {name: {"application/octet-stream": {}} for name in _BINARY_BODIES}
    for schema in schemas.values():
        schema.pop("description", None)  # docstrings are written for readers of the source
    paths: dict[str, dict[str, Any]] = {}
    for name, (section, text) in described.items():
        route = routes[name]
        operation: dict[str, Any] = {"tags": [section], "description": text}
        if parameters := _parameters(route.path, text):
            operation["parameters"] = parameters
        if name in contents:
            operation["requestBody"] = {"content": contents[name]}
        operation["responses"] = {
            "2XX": {"description": "Success"},
            "default": {"$ref": "#/components/responses/Error"},
        }
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    error = {"description": "One line that says what is wrong", "content": {"text/plain": {"schema": _TEXT}}}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "tulle",
            "version": "1",
            "description": "The API of the tulle daemon, on the unix socket /run/tulle/tulle.sock.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "http://localhost", "description": "Through the unix socket, or --http-addr"}],
        "paths": paths,
        "components": {"schemas": schemas, "responses": {"Error": error}},
    }


if __name__ == "__main__":
    OPENAPI.write_text(json.dumps(document(), indent=1) + "\n")
