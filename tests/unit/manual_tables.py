"""Writes the manual's numeric limits, metrics and formats from the source.

Run ``.venv/bin/python tests/unit/manual_tables.py``. ``test_manual.py`` fails while a page is outdated.
"""

import dataclasses
import pkgutil
import re
from collections.abc import Callable, Mapping
from pathlib import Path

import formats
from msgspec.inspect import type_info
from report.reports import troubled

from tulle.config.options import LaunchOptions
from tulle.report.metrics import metrics

DOCS = Path(__file__).parents[2] / "docs"
Rows = list[list[str]]
_DEFAULTS = {field.name: field.default for field in dataclasses.fields(LaunchOptions)}

LIMITS = {
    "hosts in a cluster": "{datapath.tables:SHORT_IDS}",
    "ephemeral hosts": "{membership.sponsor:MAX_HOSTS}",
    "connections per host": f"{_DEFAULTS['conn_limit']} (`--conn-limit`)",
    "new connections per host": "{mesh.links.accept_limit:PER_SECOND} per second",
    "direct paths": "{node.nat_traversal.rendezvous:MAX_DIRECT_PATHS}",
    "paths through": "{datapath.relay_tables:MAX_PATHS}; {datapath.relay_tables:MAX_CLIENTS}",
    "open join tokens": "{membership.open_invitations:MAX_NUMBER}",
    "revocations": "{membership.revocations:MAX_EACH} per host,"
    " {membership.revocations:MAX_TOGETHER} per cluster",
    "`port add` ports": "{resources.channel:MAX_SETTINGS}",
    "size of an isolated": "/{networks.network:MIN_PREFIX_LENGTH} to /{networks.network:MAX_PREFIX_LENGTH}",
    "networks": "{networks.channel:MAX_NETWORKS}",
    "container interfaces": "{features.limits.feature:MAX_ENDPOINTS} and"
    " {host.containers.veth:MAX_INTERFACES}",
    "former Docker containers": "{runtimes.docker.plugin.addresses.former_addresses:MAX_REMEMBERED}",
    "blocks of 256 addresses": "{networks.note_channel:MAX_NOTES}",
    "multicast groups": "{datapath.multicast.record:MAX_GROUPS}",
    "concurrent forwarded queries": "{host.dns.fair_queue:MAX_PENDING}",
    "queries per host that": "{host.dns.fair_queue:MAX_PENDING}",
    "DNS servers": "{host.dns.redirect_rules:MAX_FOREIGN}",
    "records": "{names.nameserver:MAX_ENTRIES}",
    "ports per host": "{features.published_ports.port_status:MAX_PORTS}",
    "ports in one label": "{resources.port_forms:MAX_IN_LABEL}",
    "ports in a range": "{resources.port_forms:MAX_SHIFTED}",
    "backends per port": "{resources.published_ports:MAX_BACKENDS}",
    "host addresses": "{host.firewall.source_routing:MAX_ADDRESSES}",
    "tracked connections": "{connections.h:MAX_CONNECTIONS}",
    "characters in a container's rules": "{resources.policy:MAX_RULES_LENGTH}",
    "ports in a container's rules": "{resources.policy:MAX_PORTS}",
    "pairs of a sender and a port": "{resources.policy:MAX_PERMITS}",
    "tracked UDP flows": "{rules.h:MAX_EXCHANGES}",
    "subnets": "{features.gateways.egress:MAX_GATEWAYS}",
    "gateways per subnet": "{resources.channel:MAX_HOSTS}",
    "clients": "{features.gateways.vpn:MAX_CLIENTS}",
    "size of a URL": "{api.unix_http:MAX_URL} and {api.server:MAX_BODY} bytes",
    "time for a connection's first request": "{api.http_listener:REQUEST_TIMEOUT} s",
    "open files": "{host.sockets.client_limit:WANTED_FILES}, if the hard limit permits",
    "similar log messages": "{daemon.log_limit:MAX_SIMILAR} per minute",
    "containers with their own metrics": "{report.schema:MAX_COUNTED}",
}
"""The column "Value" of the page, by the first words of the column "Limit". Braces enclose a constant."""


def _constant(placeholder: re.Match[str]) -> str:
    """The value of a constant in a module of tulle, or in an eBPF header."""
    source, name = placeholder.groups()
    if source.endswith(".h"):
        header = (DOCS.parent / "src/tulle/host/bpf" / source).read_text()
        (value,) = re.findall(rf"#define {name} (\d+)", header)
    else:
        value = pkgutil.resolve_name(f"tulle.{source}:{name}")
    return f"{float(value):,.12g}"


def _limits(present: Rows) -> Rows:
    """Only the values are generated. The other columns are edited in the page."""
    rows = []
    for area, limit, _, effect in present:
        templates = [template for words, template in LIMITS.items() if limit.startswith(words)]
        assert len(templates) == 1, f"LIMITS needs exactly one entry for {limit!r}"
        rows.append([area, limit, re.sub(r"\{(.+?):(.+?)\}", _constant, templates[0]), effect])
    return rows


def _metrics(_present: Rows) -> Rows:
    report = troubled()
    described_together = {f"tulle_{counter}" for counter in report.router.counters}
    rows = []
    for family in metrics(report):
        if family.name in described_together:
            continue
        suffix = {"counter": "_total", "info": "_info"}.get(family.type, "")
        # A family without samples has its labels only in a private attribute.
        labels = family.samples[0].labels if family.samples else family._labelnames
        shown_labels = ", ".join(f"`{label}`" for label in labels)
        rows.append([f"`{family.name}{suffix}`", shown_labels, family.documentation])
    return sorted(rows)


def _formats(find: Callable[[], Mapping[str, formats.Parts]]) -> Callable[[Rows], Rows]:
    """The names and fields are generated. The last column is edited in the page."""

    def rows(present: Rows) -> Rows:
        descriptions = {name: description for name, _, description in present}
        return [
            [f"`{name}`", _fields(parts), descriptions.get(f"`{name}`", "")]
            for name, parts in sorted(find().items())
        ]

    return rows


def _fields(parts: formats.Parts) -> str:
    outlines = {label: f"`{formats.outline(type_info(kind))}`" for label, kind in parts.items()}
    return "; ".join(f"{label}: {outline}" if label else outline for label, outline in outlines.items())


TABLES: dict[str, dict[str, Callable[[Rows], Rows]]] = {
    "reference/platforms.md": {"| Area | Limit | Value | At the limit |": _limits},
    "dev/limits.md": {"| Area | Limit | Value | At the limit |": _limits},
    "reference/metrics.md": {"| Metric | Labels | Meaning |": _metrics},
    "dev/formats.md": {
        "| Record | Fields | Content |": _formats(formats.records),
        "| Channel | Fields | Content |": _formats(formats.channels),
        "| Subject | Fields | Purpose |": _formats(formats.requests),
    },
}
"""For each page, the headers of its tables, and the functions that make new rows from the present rows."""


def updated(page: str) -> str:
    lines = (DOCS / page).read_text().split("\n")
    for header, generate in TABLES[page].items():
        first = lines.index(header) + 2
        end = lines.index("", first)
        present = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines[first:end]]
        lines[first:end] = [f"| {' | '.join(row)} |".replace("|  |", "| |") for row in generate(present)]
    return "\n".join(lines)


if __name__ == "__main__":
    for page in TABLES:
        (DOCS / page).write_text(updated(page))
