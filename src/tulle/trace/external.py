"""Turns the facts of a ``tulle trace`` into its result, if it begins or ends outside the container networks:
at an external client, a VPN client, a host, or behind an egress gateway.

Each public function handles one such case, and returns the whole ``Trace`` or some of its steps. A step is
one line of the output. ``end.step`` makes a step about one end, and ``hosts`` the steps between the hosts.
``end.refusal`` is the step that says that the end's allow rules reject the other end; None if they admit it.

A port is judged by two kinds of facts:

- The ``answer`` to a probe: "open" for a reply, "closed" if it was refused, and "silent" for nothing.
- The socket that the container's host finds (``Interface.port``): "open"; "closed" if none listens;
  "elsewhere" if it listens only on other addresses; "full" if its accept queue is full; "" if unknown.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tulle.control_characters import shell_word
from tulle.trace.diagnosis import hosts
from tulle.trace.facts import (
    Dropped,
    EgressChoice,
    Hop,
    IngressState,
    Interface,
    Location,
    Replies,
    Status,
    Step,
    Trace,
)
from tulle.trace.path import End, TracedPath


def unpublished(end: Location, port: str, others: Sequence[str]) -> Trace:
    """The result for an external client if the port is not published.

    ``others``: the published ports that forward to the container.
    """
    advice = _how_to_publish(end, port)
    if others:
        advice = f"its published ports are {', '.join(others)}; name one, or {advice}"
    about_port = f", and {port} is none" if port else ""
    text = f"clients outside reach it only through a published port{about_port}"
    return Trace(reached=False, steps=[End(end).step("problem", text, advice)], end=end)


def _how_to_publish(end: Location, port: str) -> str:
    network = f" --network {shell_word(end.network)}" if end.network else ""
    return f"run `tulle port add {port or 'PORT'} {end.name}{network}`"


def to_underlay_address(start: Location, address: str, host: str, egress: Sequence[Step]) -> Trace:
    """The result if the destination is a host's underlay address.

    ``egress``: the steps from the source to its egress gateway, if it has one.
    """
    text = f"is the ordinary address of {host}, outside the container networks, so the path is not tested"
    step = Step(location=address, detail="", status="unknown", text=text)
    return Trace(reached=False, steps=[*egress, step], start=start)


def from_underlay_address(address: str, host: str, trace: Trace) -> Trace:
    """Add a note to the ``trace`` from an external client, whose ``address`` belongs to one of the hosts."""
    text = f"is the ordinary address of {host}, so it is traced as an external client"
    advice = f"to trace from the processes on {host}, specify its name instead"
    note = Step(location=address, detail="", status="note", text=text, advice=advice)
    return msgspec.structs.replace(trace, steps=[note, *trace.steps])


def in_firewall(host: str, dropped: Sequence[Dropped], has_failed: bool = False) -> list[Step]:
    """A step for each kind of traffic that a host's firewall drops.

    A drop that the administrator may intend is only a note, because it may concern other traffic. It is a
    problem if the trace's own packets got no reply (``has_failed``).
    """
    return [
        Step(
            location=host,
            detail="firewall",
            status="note" if each.may_be_intended and not has_failed else "problem",
            text=each.text,
            advice=each.advice,
        )
        for each in dropped
    ]


def through_port(
    client: str, port: str, by_host: Mapping[str, IngressState | str], ends: Sequence[tuple[End, int]]
) -> Trace:
    """The result from an external client through a published port, such as "443/tcp".

    ``by_host``: the port's state on each host, or a text that says why it is unknown. ``ends``: each backend,
    with the port on which it listens.
    """
    udp = "/udp" in port
    at_backends = [_port_step(end, own_port, udp, ipv6=":" in client) for end, own_port in ends]
    # Hosts test the port from their own addresses, which a policy may refuse while it allows the client.
    has_policy = any(_admits_by_rule(end) for end, _ in ends)
    at_hosts = [_ingress(host, client, port, ingress, has_policy) for host, ingress in by_host.items()]
    dropped = [
        step
        for host, found in by_host.items()
        if not isinstance(found, str)
        for step in in_firewall(host, found.dropped)
    ]
    blocked = {step.location for step in dropped if step.status == "problem"}
    # One host that forwards is enough.
    is_forwarded = any(step.status == "ok" and step.location not in blocked for step in at_hosts)
    reached = is_forwarded and all(step.status != "problem" for step in at_backends)
    text = "is outside, so packets were sent from the hosts; firewalls and forward rules are not tested"
    steps = [Step(location=client, detail="", status="note", text=text), *at_hosts, *dropped, *at_backends]
    first_backend = next((end.location for end, _ in ends), None)
    return Trace(reached=reached, steps=steps, end=first_backend)


def _admits_by_rule(end: End) -> bool:
    """Whether a backend has allow rules, and these admit the client."""
    return end.interface is not None and bool(end.interface.rules) and not end.refusal


def _ingress(host: str, client: str, port: str, found: IngressState | str, has_policy: bool) -> Step:
    """The step for the published port on one host. ``found.answer`` is what the host's own probe got."""

    def step(status: Status, text: str, advice: str = "") -> Step:
        return Step(location=host, detail=f"port {port}", status=status, text=text, advice=advice)

    if isinstance(found, str):
        return step("unknown", found)
    if found.problem:
        return step("problem", f"is not open: {found.problem}", f"see `tulle port ls` on {host}")
    if not found.has_route:
        return step("problem", f"has no route to {client}", f"see `ip route get {client}` on {host}")
    if found.conflict:
        text = f"cannot reply to {client}, which is in the container subnet {found.conflict}"
        return step("problem", text, "give the network of the containers another subnet")
    forwards = f"forwards to {found.containers} backend{'s' * (found.containers > 1)}"
    if found.answer == "open" or (found.answer == "silent" and "/udp" in port):  # a UDP server need not reply
        return step("ok", forwards)
    if found.answer == "closed" and has_policy:
        return step("ok", f"{forwards}, whose policy may refuse this host")
    if found.answer == "closed":
        return step("problem", f"{forwards}, but a connection was refused")
    return step("problem", f"{forwards}, but a connection got no answer", f"see `tulle status` on {host}")


def _port_step(end: End, port: int, udp: bool, ipv6: bool = False) -> Step:
    """The step for a container's port, from what its host reports about the socket and the policy."""
    what, interface = f"{'UDP ' * udp}port {port}", end.interface or Interface()
    if end.refusal is not None:
        return end.refusal
    if ipv6 and interface.name and not interface.ipv6:
        return end.step(
            "problem", "has no IPv6 address, so IPv6 clients cannot reach it", "connect over IPv4"
        )
    use = interface.port_over_ipv6 if ipv6 else interface.port
    match use:
        case "":
            return end.step("unknown", f"its host does not tell whether {what} is open")
        case "closed":
            return end.step(
                "problem", f"{what} is closed: nothing listens", f"start the application in {end}"
            )
        case "elsewhere":
            text = f"{what} is closed: the application listens only on {', '.join(interface.listens_on)}"
            return end.step("problem", text, f"let it listen on {'::' if ipv6 else '0.0.0.0'}")
    if interface.paused or use == "full":
        advice = f"see whether the application in {end} hangs or is paused"
        return end.step("problem", f"{what} does not accept connections", advice)
    return end.step("ok", f"{what} is open")


def from_vpn_client(client: Location, gateways: Sequence[str], path: TracedPath) -> Trace:
    """The result from a VPN client. No packets are sent.

    ``client.host`` is the VPN endpoint that the client uses, where ``path`` begins; "" if the client is not
    connected. ``gateways``: the hosts that it can use as VPN endpoints.
    """
    here, end = End(client), path.end
    if not client.host:
        advice = f"turn its tunnel on; it must reach the UDP port of {' or '.join(gateways)}"
        text = "is a client that is not connected"
        steps = [
            Step(location=client.name, detail=client.address, status="problem", text=text, advice=advice)
        ]
    elif end.location.network != client.network:
        option = f" --network {shell_word(end.location.network)}" if end.location.network else ""
        advice = f"add another one: `tulle client add NAME{option}`"
        steps = [end.step("problem", f"is not on the network of the client {client.name}", advice)]
    else:
        last = end.refusal or end.step("ok", "accepts this client")
        steps = [here.step("note", "is a connected client; no packets were sent from it"), *hosts(path)]
        steps.append(
            last if path.port is None else _port_step(end, path.port, path.udp, ipv6=path.version == 6)
        )
    reached = all(step.status in ("ok", "note") for step in steps)
    return Trace(reached=reached, steps=steps, end=end.location)


def isolated(path: TracedPath) -> Trace:
    """The result from a process on a host to a container on an isolated network that it cannot reach."""
    text = f"is on the network {path.end.location.network}, so hosts reach it only through published ports"
    protocol = "udp" if path.udp else "tcp"
    publish = _how_to_publish(path.end.location, f"{path.port}/{protocol}" if path.port else "")
    step = path.end.step("problem", text, f"`tulle port ls` lists them; to add one, {publish}")
    return Trace(reached=False, steps=[step], start=path.start.location, end=path.end.location)


def from_host(path: TracedPath) -> Trace:
    """The result from a process on a host that has no address in the destination container's network."""
    start, end, replies = path.start, path.end, path.replies or Replies()
    scope = "its own containers" if end.location.network else "the shared network"
    steps = [start.step("ok", f"reaches {scope} without `tulle daemon expose`"), *hosts(path)]
    if end.refusal is not None:
        steps.append(end.refusal)
    elif not replies.any:  # neither to the ping nor from the port, not even a refused connection
        advice = (
            f"see `tulle status` on {start}; containers on Weave Net hosts, or on hosts without eBPF,"
            " answer only after `tulle daemon expose` there"
        )
        steps[0] = start.step("problem", f"gets no answer from {end}", advice)
    elif path.port is None:
        steps.append(end.step("ok", "answers"))
    else:
        steps.append(_port_step(end, path.port, path.udp, ipv6=path.version == 6))
        if steps[-1].status == "ok" and not path.port_is_open:
            steps[-1] = end.step("problem", f"port {path.port} does not answer, although a process listens")
    reached = replies.any and end.refusal is None and (path.port is None or path.port_is_open)
    if not reached:
        steps += in_firewall(start.location.host, replies.dropped, has_failed=True)
    return Trace(reached=reached, steps=steps, start=start.location, end=end.location)


def through_gateway(
    start: Location, address: str, found: EgressChoice, hops: Sequence[Hop]
) -> Iterator[Step]:
    """The steps from a container to an external address that has an egress gateway. No packets are sent."""
    here = End(start)
    if found.bypass:
        text = f"does not use the gateway for {address}: {found.bypass}"
        yield here.step("problem", text, "only containers whose default route is tulle's use gateways")
        return
    if not found.peer:
        text = f"its packets to {address} are dropped: no gateway for them is reachable"
        yield here.step("problem", text, "`tulle gateway ls` lists their hosts")
        return
    yield here.step("ok", f"sends packets for {address} through the gateway {found.host}")
    gateway = End(Location(peer=found.peer, host=found.host, name=found.host))
    yield from hosts(TracedPath(start=here, end=gateway, hops=hops))
    yield Step(location=address, detail="", status="unknown", text=f"is behind {found.host}, and not tested")
