"""Reads the includes and the networks of one Compose file, for ``compose_files``.

It works on PyYAML's nodes, because they keep Compose's tags ``!reset`` and ``!override``, and repeated keys.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

import yaml
from yaml import MappingNode, Node, ScalarNode, SequenceNode


class Include(NamedTuple):
    paths: list[str]
    project_directory: str


class NetworkDefinition(NamedTuple):
    """``replaces_labels``: Compose drops the labels that earlier files have given this network."""

    name: str
    options: dict[str, str]
    labels: dict[str, str]
    replaces_labels: bool


class _Loader(yaml.BaseLoader):
    def compose_node(self, parent: Node | None, index: Any) -> Node:
        """YAML lets a file redefine an anchor, but PyYAML does not (github.com/yaml/pyyaml/issues/829)."""
        if not self.check_event(yaml.AliasEvent):
            self.anchors.pop(self.peek_event().anchor, None)  # type: ignore[no-untyped-call]
        return super().compose_node(parent, index)


def parse(text: str) -> tuple[list[Include], list[NetworkDefinition]]:
    """The includes and the networks in a file's text. Variables are not expanded. Raises ValueError."""
    try:  # unlike Compose, PyYAML refuses tabs between tokens (``scan_to_next_token`` in its scanner.py)
        documents = [_mapping(node) for node in yaml.compose_all(text.replace("\t", " "), _Loader)]
        includes = [_include(item) for document in documents for item in _items(document.get("include"))]
        return includes, [network for document in documents for network in _networks(document)]
    except (yaml.YAMLError, RecursionError, OverflowError) as error:
        raise ValueError(f"invalid YAML: {error}") from error


def _include(item: Node) -> Include:
    entry = {"path": item} if isinstance(item, ScalarNode) else _mapping(item)
    return Include([_text(path) for path in _items(entry.get("path"))], _text(entry.get("project_directory")))


def _networks(document: dict[str, Node]) -> Iterator[NetworkDefinition]:
    section = document.get("networks")
    for name, network in _mapping(section).items():
        fields = _mapping(network)
        labels = fields.get("labels")
        # ``!reset`` or ``!override`` drops the earlier labels, on ``labels`` or on a level above it.
        is_tagged = any(node is not None and node.tag.startswith("!") for node in (section, network, labels))
        options = _settings(fields.get("driver_opts"))
        yield NetworkDefinition(name, options, _settings(labels), replaces_labels=is_tagged)


def _settings(node: Node | None) -> dict[str, str]:
    """Compose accepts a mapping, or a list of ``KEY=VALUE``. A setting that is reset reads as "false"."""
    if isinstance(node, SequenceNode):
        return {key: value for key, _, value in (_text(item).partition("=") for item in node.value)}
    return {key: "false" if value.tag == "!reset" else _text(value) for key, value in _mapping(node).items()}


def _mapping(node: Node | None) -> dict[str, Node]:
    """A mapping's entries, with its merge keys ``<<`` resolved; empty for any other kind of node."""
    pairs = [(_text(key), value) for key, value in node.value] if isinstance(node, MappingNode) else []
    merged: dict[str, Node] = {}
    for key, value in pairs:
        if key == "<<":
            for other in reversed(_items(value)):  # the first of several mappings takes precedence
                merged |= _mapping(other)
    return merged | {key: value for key, value in pairs if key != "<<"}


def _items(node: Node | None) -> list[Node]:
    if isinstance(node, SequenceNode):
        return list(node.value)
    return [node] if node is not None and node.value else []


def _text(node: Node | None) -> str:
    return str(node.value) if isinstance(node, ScalarNode) else ""
