"""Prints the interfaces of a release, for tests/data/released/interfaces.json. Run it in that release:

    PYTHONPATH=.:tests:tests/unit .venv/bin/python tests/unit/record_interfaces.py

``test_compatibility.py`` compares the recording with the same functions' results for the current source.
"""

import json
from collections.abc import Iterator
from typing import Any

import click
import formats
from api.fake_daemon import FakeDaemon
from msgspec import inspect as types
from prometheus_client.parser import text_string_to_metric_families
from report.reports import recorded, troubled

from tulle.cli.click_commands import Cli
from tulle.cli.program_name import TULLE
from tulle.daemon.routes.listeners import control_routes, metrics_routes, status_routes
from tulle.report.metrics import exposition
from tulle.report.schema import Report


def commands() -> dict[str, list[str]]:
    """The options of each command that the help lists."""
    found = {}

    def visit(command: Any, words: tuple[str, ...]) -> None:
        if isinstance(command, click.Group):
            for name in command.list_commands(root):
                visit(command.get_command(root, name), (*words, name))
        else:
            options = (param for param in command.params if isinstance(param, click.Option))
            found[" ".join(words)] = sorted(
                text for each in options for text in (*each.opts, *each.secondary_opts)
            )

    with click.Context(Cli(TULLE), info_name="tulle", obj=None) as root:
        visit(root.command, ())
    return found


def routes() -> dict[str, list[str]]:
    sites = {"control": control_routes, "status": status_routes, "metrics": metrics_routes}
    return {
        site: sorted(f"{route.method} {route.path}" for route in routes_of(FakeDaemon()))
        for site, routes_of in sites.items()
    }


def metrics() -> dict[str, list[str]]:
    """The labels of each metric."""
    found: dict[str, set[str]] = {}
    for report in (troubled(), recorded("three-peers")):
        for family in text_string_to_metric_families(exposition(report).decode()):
            for sample in family.samples:
                found.setdefault(sample.name, set()).update(sample.labels)
    return {name: sorted(labels) for name, labels in sorted(found.items())}


def report_fields() -> list[str]:
    """The paths of all fields, such as Router.Connections.State."""
    return sorted(set(_fields(types.type_info(Report))))


def _fields(schema: types.Type, prefix: str = "") -> Iterator[str]:
    match schema:
        case types.StructType(fields=fields):
            for field in fields:
                yield prefix + field.encode_name
                yield from _fields(field.type, f"{prefix}{field.encode_name}.")
        case types.UnionType(types=alternatives):
            for alternative in alternatives:
                yield from _fields(alternative, prefix)
        case types.DictType(value_type=inner) | types.CollectionType(item_type=inner):
            yield from _fields(inner, prefix)


if __name__ == "__main__":
    sections = {"commands": commands(), "routes": routes(), "metrics": metrics(), "report": report_fields()}
    print(json.dumps(sections | {"formats": formats.all_fields()}, indent=1))
