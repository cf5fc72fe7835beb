"""The result of ``tulle trace`` if its destination is a DNS name outside the cluster."""

from collections.abc import Sequence

from tulle.trace.facts import DnsAnswer, Location, Step, Trace
from tulle.trace.path import End


def external_name(start: Location, name: str, found: DnsAnswer, path: Sequence[Step] = ()) -> Trace:
    """The result for a DNS name outside the cluster. Only the lookup is tested, so it is never ``reached``.

    ``found``: the answer that the source got. ``path``: the steps through an egress gateway, if there is one.
    """
    here = End(start)
    if found.addresses:
        untested = "is outside the cluster, so the path to it is not tested"
        steps = [
            here.step("ok", f"finds the name {name}: {', '.join(found.addresses)}"),
            *(path or [Step(location=name, detail="", status="unknown", text=untested, advice="")]),
        ]
    elif found.silent:
        text = f"does not find the name {name}: {silent_servers_text(found)}"
        steps = [here.step("problem", text, resolv_conf_advice(start))]
    else:
        outcome = "does not exist" if found.answered else "gets no answer from DNS"
        steps = [here.step("problem", f"the name {name} {outcome}", f"ask another DNS server about {name}")]
    if not found.addresses:  # the DNS query leaves the cluster too, so these steps may explain its failure
        steps += path
    return Trace(reached=False, steps=steps, start=start)


def silent_servers_text(found: DnsAnswer) -> str:
    """The text that says which of a host's upstream DNS servers do not answer."""
    return f"the DNS server {', '.join(found.silent)} does not answer"


def resolv_conf_advice(start: Location) -> str:
    """The advice if a host's DNS server does not answer.

    It includes a restart, because engines copy the host's servers into a container only when it starts.
    """
    return f"correct /etc/resolv.conf on {start.host}, and then restart the containers there"
