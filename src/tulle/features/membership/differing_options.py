"""Reports neighbours whose cluster-wide options differ from this host's."""

from collections import defaultdict

from tulle.config.options import LaunchOptions, as_texts, is_same
from tulle.config.shared_options import LEARNED
from tulle.errors import UserError
from tulle.features.membership.cluster_query import options_in
from tulle.mesh.mesh import Mesh
from tulle.problems import Code, Problem
from tulle.text import some_of

_COMPARED = [field for field in LEARNED if field != "ipalloc_range"]
"""The address range is not compared: hosts with different ranges refuse each other anyway, and a single host
may have none."""


def differing_options(mesh: Mesh, options: LaunchOptions) -> list[Problem]:
    ours, hosts = as_texts(options, LEARNED), defaultdict[str, set[str]](set)
    for link in mesh.links():
        try:
            theirs = options_in(link.cluster_options)
        except UserError:  # there is nothing to compare
            continue
        if theirs is None:  # Weave Net sends none
            continue
        for field in _COMPARED:
            if not is_same(field, ours.get(field), theirs.get(field)):
                hosts[field].add(link.nickname)
    return [_problem(field, getattr(options, field), names) for field, names in hosts.items()]


def _problem(field: str, value: object, hosts: set[str]) -> Problem:
    flag = f"--{field.replace('_', '-')}"
    return Problem(
        Code.OPTIONS_DIFFER,
        f"{flag} is {value} here, but not on {some_of(sorted(hosts))}",
        f"all hosts need the same value: to keep this one, run `tulle set {flag} {value}` there",
        topic=flag,
    )
