"""The commands ``policy ls``, ``add``, ``rm`` and ``reset``, which manage containers' allow rules.

``features/policy/schema.py`` explains the fields of the responses. A container name with a slash is a
Kubernetes pod, NAMESPACE/POD.
"""

from collections.abc import Iterable, Sequence
from typing import Any

import click

from tulle.cli.completion import complete_containers
from tulle.cli.session import (
    Session,
    checked,
    json_option,
    note,
    pass_session,
    say,
    say_json,
    say_result,
    say_table,
)
from tulle.resources.policy import NOBODY, parse_rules

_RULE_HELP = (
    "A RULE is WHO or WHO:PORT. WHO is the DNS name of containers on the same network, an address, a subnet,"
    " or `outside`. PORT is 5432, 53/udp or 8000-8010. The rule `nobody` removes all others."
)
_CONTAINER = click.argument("container", shell_complete=complete_containers)
_RULES = click.argument("rules", nargs=-1, required=True, metavar="RULE...")


@click.command()
@click.option(
    "-n", "--namespace", metavar="NAME", help="Only connections from or to this Kubernetes namespace."
)
@click.argument("container", required=False, shell_complete=complete_containers)
@json_option()
@pass_session
def list_rules(session: Session, namespace: str | None, container: str | None, as_json: bool) -> None:
    """List the allow rules of all containers or of one CONTAINER, and what they refused recently.

    On a Kubernetes node, list the connections that network policies denied in the last 10 minutes, on all
    nodes. CONTAINER is then NAMESPACE/POD.
    """
    filters = {"namespace": namespace} if namespace else {}
    response = session.client.get_json("rules", container=container or "", **filters)
    if as_json:
        say_json(response)
    else:
        _show_response(response)


@click.command(epilog=_RULE_HELP)
@_CONTAINER
@_RULES
@json_option()
@pass_session
def add(session: Session, container: str, rules: tuple[str, ...], as_json: bool) -> None:
    """Allow connections to a CONTAINER on this host. Once it has allow rules, all others are denied.

    The rules last until the container is removed. The label tulle.allow sets them permanently.
    """
    _check_rules(container, rules)
    _change_rules(session, {"container": container, "add": list(rules)}, as_json)


@click.command(epilog=_RULE_HELP)
@_CONTAINER
@_RULES
@json_option()
@pass_session
def remove(session: Session, container: str, rules: tuple[str, ...], as_json: bool) -> None:
    """Remove allow rules from a CONTAINER on this host. Established TCP connections stay open."""
    _check_rules(container, rules)
    _change_rules(session, {"container": container, "remove": list(rules)}, as_json)


@click.command()
@_CONTAINER
@json_option()
@pass_session
def reset(session: Session, container: str, as_json: bool) -> None:
    """Restore the allow rules of a CONTAINER's label. Without the label, it has no rules afterwards."""
    _change_rules(session, {"container": container, "reset": True}, as_json)


def _check_rules(container: str, rules: Sequence[str]) -> None:
    if "/" not in container:  # for a pod, the daemon has the better error: it refers to NetworkPolicy
        checked(parse_rules, ", ".join(rules))


def _change_rules(session: Session, body: dict[str, Any], as_json: bool) -> None:
    """Send the change, and print the resulting rules with notes about what may be unintended."""
    before = _policies(session.client.get_json("rules")["containers"]) if as_json else {}
    response = session.client.post("rules", body=body)
    # The response lists the replicas on all hosts; ``changed`` marks those that the request applied to.
    changed = [listed for listed in response["containers"] if listed["changed"]]
    if as_json:
        say_result(any(before.get(key) != policy for key, policy in _policies(changed).items()), response)
        return
    _show_response(response)
    if absent := sorted({name for listed in changed for name in listed["absent"]}):
        note(f"no running container on its network is called {' or '.join(absent)}")
    networks = {listed["network"] for listed in changed}
    replicas = (listed for listed in response["containers"] if listed["network"] in networks)
    if others := sorted({listed["host"] for listed in replicas if not listed["changed"]}):
        note(f"{body['container']} also runs on {', '.join(others)}, where nothing was changed")


def _show_response(response: Any) -> None:
    if "denied" in response:  # only in a cluster with Kubernetes nodes
        _show_cluster_with_pods(response)
    else:
        _show_containers(response["containers"])
    for listed in response["containers"]:
        if listed["fault"]:  # why its rules are not in force, as the end of a sentence
            note(f"the rules of {listed['name']} on {listed['host']} {listed['fault']}")


def _policies(containers: Iterable[Any]) -> dict[object, object]:
    """Each container's allow rules and their origin, for comparing; None for a container that accepts all."""
    return {
        (listed["host"], listed["network"], listed["address"]): (
            None if listed["allow"] is None else (listed["allow"], listed["origin"])
        )
        for listed in containers
    }


def _show_containers(containers: Sequence[Any]) -> None:
    rows = [
        (
            container["name"],
            container["host"],
            container["network"] or "-",
            _accepted(container),
            container["origin"] or "-",
        )
        for container in containers
    ]
    say_table([("CONTAINER", "HOST", "NETWORK", "ACCEPTS", "SET BY"), *rows])
    refused = [
        (
            container["name"],
            container["host"],
            _sender(refusal),
            refusal["port"],
            str(refusal["packets"]),
            _ago(refusal["seconds"]),
        )
        for container in containers
        for refusal in container["refused"]
    ]
    if refused:
        say("\n")
        say_table([("REFUSED BY", "HOST", "FROM", "PORT", "PACKETS", "LAST"), *refused])


def _show_cluster_with_pods(response: Any) -> None:
    """Print the connections that network policies have denied.

    Pods have no allow rules. But hosts outside Kubernetes may have containers with rules, which are listed
    first.
    """
    if containers := [listed for listed in response["containers"] if "/" not in listed["name"]]:
        _show_containers(containers)
        say("\n")
    rows = [
        (
            *(str(denied[key]) for key in ("source", "destination", "port", "direction", "packets")),
            _ago(denied["seconds"]),
            ", ".join(denied["policies"]) or "-",
        )
        for denied in response["denied"]
    ]
    say_table([("SOURCE", "DESTINATION", "PORT", "DENIED", "PACKETS", "LAST", "ISOLATED BY"), *rows])
    if missing := response["missing_hosts"]:
        note(f"the list lacks the denied connections of {', '.join(missing)}; see `tulle status` there")


def _accepted(container: Any) -> str:
    if container["allow"] is None:
        return "unknown" if container["fault"] else "everybody"
    return ", ".join(container["allow"]) or NOBODY


def _sender(refusal: Any) -> str:
    sender, address = refusal["sender"], refusal["address"]
    return str(sender) if sender == address else f"{sender} ({address})"


def _ago(seconds: int) -> str:
    return f"{seconds} s ago" if seconds < 120 else f"{seconds // 60} min ago"
