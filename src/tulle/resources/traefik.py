"""Makes the dynamic configuration of Traefik from the ``traefik.*`` labels of containers.

The dotted parts of a label are the nested keys in that configuration, and Traefik converts strings to numbers
and booleans itself. Only lists, and the servers of each service, have to be made here.

An *object* is a router, a service or a middleware, and its *kind* says which of the three. Two containers may
use one name for different objects. To detect that, each object has a *meaning*, such as a router's rule. Only
objects whose meanings agree keep a common name (``_Names``).

A variable ``kinds`` has the objects of one protocol, by kind and name. For example, the label
``traefik.http.routers.web.rule=R`` adds ``{"routers": {"web": {"rule": "R"}}}`` to the ``kinds`` of "http".

A *new option* is an option that tulle does not know, but a later Traefik may (``traefik_options``).
"""

import json
import re
from collections import ChainMap
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial, reduce
from typing import Any, NamedTuple

import msgspec

from tulle.errors import UserError
from tulle.resources.traefik_options import OFF, NewOption, Path, parse_label
from tulle.text import some_of

PREFIX = "traefik."
ENABLE = "traefik.enable"
DEFAULT_PORT = "80"
MAX_LABELS_LENGTH = 1 << 16
"""Maximum characters in one container's labels. The labels of all containers of a host must fit into one RPC
response."""

_OPTION = re.compile(r"traefik\.((http|tcp|udp)\.|tls\.stores\.[^.]*\.defaultgeneratedcert\.)", re.IGNORECASE)
_NOT_FOR_LABELS = re.compile(
    r"traefik\.((http|tcp)\.serverstransports|tls\.(options|certificates)|(http|tcp|udp)\.services\.[^.]*\."
    r"(weighted|mirroring|failover|highestrandomweight|loadbalancer\.server\.(fenced|address)))\b",
    re.IGNORECASE,
)
"""Options that Traefik takes only from files. Its Docker provider skips them, and applies the rest."""
_PROVIDER_SUFFIX = re.compile(r"@(docker|swarm|http)\Z")
_TRUE, _FALSE = ("true", "t", "1"), ("false", "f", "0")
_REFERENCES: dict[str, dict[tuple[str, ...], str]] = {
    "routers": {("middlewares",): "middlewares", ("service",): "services", ("parentrefs",): "routers"},
    "services": {("middlewares",): "middlewares"},
    "middlewares": {
        ("chain", "middlewares"): "middlewares",
        ("errors", "service"): "services",
        ("tap", "request", "service"): "services",
        ("tap", "response", "service"): "services",
    },
}
"""For each kind of object: the options that refer to other objects, each with the kind of its target."""

_SECRETS = {"basicauth", "digestauth", "forwardauth", "customrequestheaders", "plugin"}
"""The middlewares and options that have password hashes, keys or tokens."""

_NO_RESTRICTIONS = (
    *("addprefix", "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "retry"),
    *("redirectregex", "redirectscheme", "replacepath", "replacepathregex", "stripprefix"),
    "stripprefixregex",
)
"""The middlewares from which a new option can safely be dropped. In others, it may restrict access."""
_NOBODY = "255.255.255.255/32"
"""An address that no client has."""

Options = dict[str, Any]


class Labelled(msgspec.Struct, frozen=True):
    """A container with ``traefik.*`` labels.

    ``name``: the name that all its replicas share. ``project``: its Compose project. ``port``: its lowest
    exposed port, for services without a port label; 0 if it is not known. ``other_labels``: all further
    labels, for ``traefik_constraints``; None if they are not known.
    """

    name: str
    address: str
    labels: dict[str, str]
    project: str = ""
    port: int = 0
    other_labels: dict[str, str] | None = None


class _Key(NamedTuple):
    """Identifies an object, as in the label ``traefik.PROTOCOL.KIND.NAME``."""

    protocol: str
    kind: str
    name: str


class _Section(NamedTuple):
    """A container's routers, services and middlewares for one protocol."""

    container: Labelled
    traefik_name: str
    """The container's name, in the characters that Traefik allows."""
    identity: str
    """The name and the labels, which replicas share. The name alone can be equal on two hosts by chance."""
    protocol: str
    kinds: Options

    @property
    def project(self) -> str:
        """A container without a Compose project is a project of its own."""
        return self.container.project or self.identity

    def objects(self) -> list[tuple[str, str, Options]]:
        """Each object as (kind, name, options)."""
        return [
            (kind, name, options) for kind, named in self.kinds.items() for name, options in named.items()
        ]


def configuration(
    containers: Iterable[Labelled],
    serving: Callable[[Collection[str]], Container[str]] = set,
    conflicts: set[str] | None = None,
) -> Options:
    """The configuration for these containers. Different objects with one name are kept apart: see ``_Names``.

    If replicas define a router differently, its name is added to ``conflicts``. The first replica's router
    applies, but with the middlewares of all replicas, because any of these may require a login.

    A container with a wrong label is left out completely: without that label, a router might be open to all.

    ``serving`` takes the addresses of one service, and returns the addresses that get new connections. By
    default, all do.
    """
    config: Options = {}
    ordered = sorted(containers, key=lambda replica: (replica.name, replica.address))
    sections = [section for container in ordered for section in _sections(container)]
    names = _Names(sections)
    servers: dict[_Key, dict[str, Options]] = {}  # of each service, by container address
    # 1. Collect the objects under their final names. The first definition of a name applies.
    for section in sections:
        container, protocol = section.container, section.protocol
        for kind, name, options in names.renamed(section):
            objects = config.setdefault(protocol, {}).setdefault(kind, {})
            known = objects.setdefault(name, options)
            if kind == "routers" and known != options:
                _add_middlewares(known, options)
                if conflicts is not None:
                    conflicts.add(name)
            if "loadbalancer" in options:  # a service, whose labels describe only this container's ``server``
                server = _server(protocol, container, options["loadbalancer"].pop("server", {}))
                servers.setdefault(_Key(protocol, kind, name), {})[container.address] = server
    # 2. Give each service its servers.
    for (protocol, kind, name), by_address in servers.items():
        chosen = serving(by_address)
        balancer = config[protocol][kind][name].setdefault("loadbalancer", {})
        balancer.setdefault("servers", []).extend(
            server for address, server in by_address.items() if address in chosen
        )
    # 3. Let references like ``auth@docker`` find the objects of other containers.
    for kinds in config.values():
        _change_references(kinds, partial(_without_provider, kinds))
    return config


def _add_middlewares(router: Options, other: Options) -> None:
    """Add the middlewares of another replica's definition to a router, in place."""
    if middlewares := [*router.get("middlewares", ()), *other.get("middlewares", ())]:
        router["middlewares"] = list(dict.fromkeys(middlewares))


class _Names:
    """Gives Traefik's routers, services and middlewares unique names across all containers. Projects copy
    their labels, so names often clash.

    Objects with the same name and meaning keep that name, as with replicas or a blue-green deployment.
    Otherwise the first object keeps the name, and the others get ``--CONTAINER`` appended. If ``blog`` and
    ``shop`` both have a router ``web`` with different rules, Traefik gets ``web`` and ``web--shop``.

    If an option refers to a name, it gets the container's own object with that name, or else its project's.
    """

    def __init__(self, sections: Sequence[_Section]) -> None:
        self._meanings: dict[_Key, dict[str, set[str]]] = {}
        """For each name in the labels: the final names that were made from it, each with its meaning."""
        self._by_container: dict[str, dict[_Key, str]] = {}
        """The final names of each container's objects, by its identity."""
        self._by_project: dict[str, dict[_Key, str]] = {}
        """The final names of each project's objects. If several containers define one, the first decides."""
        # By protocol and project: the objects of each container, by its identity.
        by_project: dict[tuple[str, str], dict[str, Options]] = {}
        for section in sections:
            containers = by_project.setdefault((section.protocol, section.project), {})
            containers.setdefault(section.identity, section.kinds)
        for section in sections:
            in_project = by_project[section.protocol, section.project].values()
            for kind, name, _ in section.objects():
                meaning = _meaning_in_project(section.kinds, in_project, kind, name)
                key = _Key(section.protocol, kind, name)
                own = self._by_container.setdefault(section.identity, {})
                if key not in own:
                    own[key] = self._choose(key, section.traefik_name, meaning)
                self._by_project.setdefault(section.project, {}).setdefault(key, own[key])

    def renamed(self, section: _Section) -> list[tuple[str, str, Options]]:
        """The objects of a section under their final names. Changes the references in their options."""
        resolve = partial(self._resolve, section)
        _change_references(section.kinds, resolve)
        return [(kind, resolve(kind, name), options) for kind, name, options in section.objects()]

    def _resolve(self, section: _Section, kind: str, reference: str) -> str:
        """The final name of the object to which a section refers."""
        key = _Key(section.protocol, kind, _PROVIDER_SUFFIX.sub("", reference))
        own = self._by_container.get(section.identity, {}).get(key)
        chosen = own or self._by_project.get(section.project, {}).get(key, key.name)
        return reference if chosen == key.name else chosen  # an unchanged name keeps its @provider

    def _choose(self, key: _Key, container: str, meaning: set[str]) -> str:
        """The final name of an object: an earlier object's name if one meaning contains the other, and
        otherwise an unused name.

        Only a service's meaning can have several elements, one for each of its routers. So a container with
        an additional router still shares the service.
        """
        variants = self._meanings.setdefault(key, {})
        same = (name for name, known in variants.items() if known <= meaning or meaning <= known)
        candidates = key.name, f"{key.name}--{container}", f"{key.name}--{container}--{len(variants)}"
        unused = next(name for name in candidates if name not in variants)
        name = next(same, unused)
        variants.setdefault(name, set()).update(meaning)
        return name


def _meaning_in_project(own: Options, in_project: Collection[Options], kind: str, name: str) -> set[str]:
    """The meaning of one of a container's ``own`` objects, given the objects of its project's containers."""
    meaning = _meaning(own, kind, name)
    if kind == "services" and not meaning:  # its routers may be on other containers
        meaning.update(*(_meaning(kinds, kind, name) for kinds in in_project))
    if kind == "middlewares":
        return {_middleware_meaning(name, [own, *in_project])}
    return meaning


def _meaning(kinds: Options, kind: str, name: str) -> set[str]:
    """A router's meaning is its rule and entry points. A service has the meanings of its routers."""
    if kind == "routers":
        router = kinds[kind][name]
        return {repr((router.get("rule"), sorted(router.get("entrypoints", ()))))}
    if kind == "services":
        routers = (
            router
            for router, options in kinds.get("routers", {}).items()
            if _PROVIDER_SUFFIX.sub("", options.get("service", "")) == name
        )
        return {meaning for router in routers for meaning in _meaning(kinds, "routers", router)}
    return set()


def _middleware_meaning(middleware: str, containers: Sequence[Options]) -> str:
    """A middleware's meaning: its options and, for a chain, its members' options, such as passwords.
    The first of ``containers`` that defines a name decides."""
    defined = ChainMap(*(kinds.get("middlewares", {}) for kinds in containers))
    used: Options = {}
    pending = [middleware]
    while pending:
        name = pending.pop()
        if name in defined and name not in used:
            used[name] = defined[name]
            members = used[name].get("chain", {}).get("middlewares", ())
            pending += [_PROVIDER_SUFFIX.sub("", member) for member in members]
    return json.dumps(used, sort_keys=True)


def _change_references(kinds: Options, change: Callable[[str, str], str]) -> None:
    """Replace, in place, each name that an option refers to with ``change(kind, name)``."""
    for kind, references in _REFERENCES.items():
        for options in kinds.get(kind, {}).values():
            for (*parents, option), target in references.items():
                parent = reduce(lambda outer, key: outer.get(key, {}), parents, options)
                if isinstance(names := parent.get(option), list):
                    parent[option] = [change(target, name) for name in names]
                elif names is not None:
                    parent[option] = change(target, names)


def _without_provider(kinds: Options, kind: str, name: str) -> str:
    """Shorten a reference like ``auth@docker`` to ``auth``, if ``kinds`` defines that object.

    Traefik gets tulle's objects from its file or HTTP provider, so ``auth@docker`` would not find them. Other
    references stay unchanged, because Traefik may run its Docker provider as well.
    """
    plain, _, provider = name.rpartition("@")
    return plain if provider in ("docker", "swarm") and plain in kinds.get(kind, ()) else name


def has_secrets(options: object) -> bool:
    """Whether a configuration has a part that local users must not read."""
    return isinstance(options, dict) and any(
        str(key).lower() in _SECRETS or has_secrets(inner) for key, inner in options.items()
    )


def labels_for_constraints(labels: Mapping[str, str]) -> dict[str, str] | None:
    """All labels of a container, for constraints. None if no label is for Traefik, or they are too long."""
    fits = sum(len(key) + len(value) for key, value in labels.items()) <= MAX_LABELS_LENGTH
    return dict(labels) if fits and any(key.startswith(PREFIX) for key in labels) else None


def is_enabled(labels: Mapping[str, str]) -> bool:
    """Whether the labels opt in explicitly."""
    return labels.get(ENABLE, "").lower() in _TRUE


def parse_labels(labels: Mapping[str, str]) -> Options:
    """The part of the configuration that the labels of one container describe.

    Raises UserError with each label that Traefik would reject, and why.
    """
    return _parse(labels)[0]


def _parse(labels: Mapping[str, str]) -> tuple[Options, list[str]]:
    """Returns one container's configuration, and a message for the user about each new option.

    A single unknown option makes Traefik reject the configuration of all sites, so a new option is left out.
    If the option may restrict access, its middleware is replaced by one that refuses all clients. The
    container's other routers keep working.
    """
    if sum(len(key) + len(value) for key, value in labels.items()) > MAX_LABELS_LENGTH:
        raise UserError(f"they have more than {MAX_LABELS_LENGTH} characters")
    enable = labels.get(ENABLE, "true").lower()
    if enable in _FALSE:
        return {}, []
    options: dict[Path, object] = {}
    new: list[NewOption] = []
    rejected = [] if enable in _TRUE else ["the value of traefik.enable is not true or false"]
    for key in labels:
        if not _OPTION.match(key) or _NOT_FOR_LABELS.match(key):
            continue
        try:
            options.update([parse_label(key, labels[key])])
        except NewOption as option:
            new.append(option)
        except UserError as error:
            rejected.append(str(error))
    if rejected:
        raise UserError(some_of(rejected))
    config: Options = _nested(options)
    return config, [_without_option(config, option) for option in new]


def _without_option(config: Options, option: NewOption) -> str:
    """Make the configuration safe without a new option, in place. Returns the consequence for the user."""
    # For example, "http", "middlewares", "login", "basicauth". Other kinds have an option in the last place.
    protocol, kind, name, middleware_type = map(str, option.path[:4])
    if kind == "middlewares":
        middlewares = config.setdefault(protocol, {}).setdefault(kind, {})
        name = next((known for known in middlewares if known.lower() == name.lower()), name)
        # Without any known option, the middleware would be left undefined.
        can_drop_option = middleware_type in _NO_RESTRICTIONS and middleware_type in middlewares.get(name, ())
        if not can_drop_option:
            middlewares[name] = {"ipallowlist": {"sourcerange": [_NOBODY]}}
            return f"{option}, so the middleware {name} refuses all clients; define it in a Traefik file"
    return str(option)


def without_effect(labels: Mapping[str, str]) -> list[str]:
    """Why some labels do nothing, although Traefik accepts the others. Raises UserError."""
    protocols, reasons = _parse(labels)
    reasons += [f"{key[:200]} is read only from files" for key in labels if _NOT_FOR_LABELS.match(key)]
    for protocol in ("http", "tcp"):
        routers = protocols.get(protocol, {}).get("routers", {})
        reasons += [f"the router {name} has no rule" for name in routers if not routers[name].get("rule")]
    return reasons


def _nested(options: Mapping[Path, object]) -> Any:
    """Turn the paths of labels into nested dicts and lists.

    ``tls.domains[0].main`` becomes {"tls": {"domains": [{"main": ...}]}}, even if ``tls=true`` is set too.
    """
    if options.get(()) == OFF:  # the empty path has the value of this level itself
        return OFF  # as with ``tls=false``: Traefik ignores the options below it
    below: dict[str | int, dict[Path, object]] = {}
    spellings: dict[str, str | int] = {}  # Traefik ignores the case of names, and keeps the first spelling
    for path in sorted(filter(None, options), key=repr):  # by ``repr``, as paths mix strings and numbers
        name = spellings.setdefault(repr(path[0]).lower(), path[0])
        below.setdefault(name, {})[path[1:]] = options[path]
    if items := sorted(index for index in below if isinstance(index, int)):
        return [_nested(below[index]) for index in items]
    return {key: _nested(inner) for key, inner in below.items()} or options.get((), {})


def _sections(container: Labelled) -> Iterator[_Section]:
    """One section for each protocol, with the default service that Traefik's Docker provider would add."""
    try:
        protocols = parse_labels(container.labels)
    except UserError:  # the container's host reports the wrong label
        return
    traefik_name = re.sub(r"[^A-Za-z0-9]+", "-", container.name[:200]) or "-"
    identity = repr((traefik_name, sorted(container.labels.items())))

    def services_of(kinds: Options) -> Options:
        """Its services. If it has none, this adds the default service, named after the container."""
        services: Options = kinds.setdefault("services", {traefik_name: {"loadbalancer": {}}})
        return services

    if container.port and is_enabled(container.labels):  # other containers' routers may use this service
        # The labels ``traefik.tls.*`` are beside the protocols, but have no services.
        for protocol in [protocol for protocol in protocols if protocol != "tls"] or ["http"]:
            services_of(protocols.setdefault(protocol, {}))
    for protocol, kinds in protocols.items():
        for router in kinds.get("routers", {}).values():
            if not router.get("service") and len(kinds.get("services", ())) <= 1:
                (only_service,) = services_of(kinds)
                router["service"] = only_service
        _change_references(kinds, partial(_without_provider, kinds))
        yield _Section(container, traefik_name, identity, protocol, kinds)


def _server(protocol: str, container: Labelled, server: Options) -> Options:
    """A container's entry in a service's ``servers``, from its ``loadbalancer.server`` options."""
    place = f"{container.address}:{server.pop('port', '') or container.port or DEFAULT_PORT}"
    if protocol != "http":
        return server | {"address": place}
    scheme = server.pop("scheme", "") or "http"
    return server | {"url": server.get("url") or f"{scheme}://{place}"}
