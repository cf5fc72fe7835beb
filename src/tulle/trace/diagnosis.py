"""Draws conclusions from the facts about a traced path.

``CHECKS`` are the questions that a network engineer would ask. Each is a function that yields a step for each
thing that it has to say. A path that works is never blamed: see ``diagnose``.
"""

from collections.abc import Callable, Iterator, Sequence

import msgspec

from tulle.trace.facts import Place, Sightings, Step, Trace
from tulle.trace.last_sighting import look_at_rules, where_lost
from tulle.trace.missing import correct, silent
from tulle.trace.way import End, Silence, Way

LITTLE_LOSS, MUCH_LOSS = 0.005, 0.15
"""Shares of lost packets: what counts as none, and what is certainly too much, as hosts measure it over the
last 20 packets."""

CLOCKS_DIFFER = 60.0
"""The tolerated clock difference, in seconds."""

NOT_PERMITTED = "Operation not permitted"
"""The error if a packet filter of the sender drops a packet."""

Check = Callable[[Way], Iterator[Step]]


def diagnose(way: Way) -> Trace:
    """All steps, in path order. If the destination is reached, whatever looks wrong is only a note."""
    steps = [step for check in CHECKS for step in check(way)]
    if way.is_reached:
        steps = [
            msgspec.structs.replace(step, status="note") if step.status == "problem" else step
            for step in steps
        ]
    elif way.answers is not None and not any(step.status == "problem" for step in steps):
        steps.append(where_lost(way))
    places = [
        (step.place, step.detail)
        for step in (way.start.step("ok", ""), way.step("ok", ""), way.end.step("ok", ""))
    ]
    steps.sort(key=lambda step: [*places, (step.place, step.detail)].index((step.place, step.detail)))
    return Trace(reached=way.is_reached, steps=steps, start=way.start.place, end=way.end.place)


# -- both ends --------------------------------------------------------------------------------------------


def daemons(way: Way) -> Iterator[Step]:
    """Only the daemon of a host can tell about its containers, and send packets from inside."""
    if (silence := _silence(way, way.start)) is not None:
        sent = f"the packets were sent from {way.end} instead" if way.returned else "nothing was sent"
        yield way.start.step(silence.status, f"{silence.text}, so {sent}", silence.advice)
    silence, unreachable = _silence(way, way.end), any(hop.problem for hop in way.hops)
    if silence not in (None, way.start.silence) and (silence.advice or not unreachable):
        yield way.end.step(silence.status, silence.text, silence.advice)


def _silence(way: Way, end: End) -> Silence | None:
    """A host is not off if its container replies."""
    silence = end.silence
    if silence is not None and silence.is_complete and way.answered:
        return Silence(f"the daemon of {end.place.host} has not answered, but its containers are reached")
    return silence


def exposed(way: Way) -> Iterator[Step]:
    """A host is on the container network only if it is exposed."""
    if not (way.start.place.is_host and way.end.place.is_host):
        for end, _ in way.ends:
            if end.place.is_silent:
                text = "it does not tell whether it is connected to the container network itself"
                advice = "if it is, name its address there instead" if not _is_cut_off(way) else ""
                yield end.step("unknown", text, advice)
            elif end.place.is_host and not end.place.address:
                text = "this host itself is not connected to the container network"
                yield end.step("problem", text, f"run `tulle daemon expose` on {end.place.host}")


def _is_cut_off(way: Way) -> bool:
    return any(hop.problem for hop in way.hops)


def interfaces(way: Way) -> Iterator[Step]:
    """Interfaces must be as tulle created them."""
    for end, _ in way.ends:
        interface, address = end.interface, end.place.address
        if interface is None or end.place.is_host:
            continue
        if not interface.name:
            yield end.step("problem", "its interface was removed", _again(end))
        elif not interface.up:
            yield end.step("problem", f"its interface {interface.name} is down", _again(end))
        elif address not in interface.addresses:
            others = (
                f"has {', '.join(interface.addresses)}, and not" if interface.addresses else "does not have"
            )
            text = f"its interface {interface.name} {others} the address {address}"
            yield end.step("problem", f"{text}: somebody changed it in the container", _again(end))
        elif interface.mac_changed and not way.answered:
            text = (
                f"the MAC address of its interface {interface.name} was changed, so its packets are dropped"
            )
            yield end.step("problem", text, "detach the container and attach it again")
        elif interface.renamed_from:
            former = interface.renamed_from
            text = f"its interface {former} was renamed to {interface.name}, which removed routes"
            yield end.step("note", text, _again(end))


def _again(end: End) -> str:
    """How to connect a container again."""
    if end.engine:
        return f"run `{end.engine} restart {end}` on {end.place.host}"
    if end.place.container.startswith("netns:"):
        return f"run `tulle container attach {end.place.container}` on {end.place.host}, which repairs it"
    return f"restart {end}"


def addresses(way: Way) -> Iterator[Step]:
    """An address that was taken over can belong to two containers."""
    for end, _ in way.ends:
        if end.interface is not None and end.interface.taken_over:
            text = "its address was taken over with `host rm`, and another container can get it"
            yield end.step("problem", text, f"detach {end} and attach it again")


def routes(way: Way) -> Iterator[Step]:
    """Packets and replies must leave through tulle's interface."""
    for end, other in way.ends if way.on_one_network else ():
        interface, target = end.interface, other.place.address
        if interface is None or not interface.up or end.place.address not in interface.addresses:
            continue
        if not interface.route and interface.is_near:
            text = f"it has no route to {target}: somebody removed or blocked it in the container"
            yield end.step("problem", text, f"compare `ip route` in {end} with another container")
        elif not interface.route:
            advice = "attach both with an address of one subnet, see `tulle ps`"
            yield end.step("problem", f"it has no route to {target}, which is in another subnet", advice)
        elif interface.route != interface.name:
            text = (
                f"its packets to {target} leave through {interface.route}, and not through {interface.name}"
            )
            yield end.step("problem", text, f"remove that route in {end}")
        elif interface.gateway and interface.is_near:
            text = f"its packets to {target} go to the router {interface.gateway}, and not directly"
            yield end.step("problem", text, f"remove that route in {end}")


def neighbours(way: Way) -> Iterator[Step]:
    """Packets must be sent to the MAC address of the other end."""
    for end, other in () if way.answered else way.ends:
        if end.interface is None or other.interface is None or not end.interface.neighbour:
            continue
        used, right, address = end.interface.neighbour, other.interface.mac, other.place.address
        if right and used != right and not other.interface.mac_changed:
            text = f"it sends packets for {address} to the MAC address {used}, but {other} has {right}"
            advice = f"run `ip neighbour del {address} dev {end.interface.name}` in {end}"
            again = f"; if that does not help, another container has the address {address}, too"
            yield end.step("problem", text, advice + again)


# -- the start --------------------------------------------------------------------------------------------


def sending(way: Way) -> Iterator[Step]:
    """Whether packets leave the container."""
    start = way.start
    if way.answers is None or way.returned or start.interface is None:
        return
    if way.answers.error == NOT_PERMITTED:
        yield start.step(
            "problem", "a firewall in the container does not let packets out", look_at_rules(start)
        )
    elif way.answered or (start.seen is not None and start.seen.sent):
        yield start.step("ok", f"sends through its interface {start.interface.name}")


def names(way: Way) -> Iterator[Step]:
    """The name must resolve to the destination, in the container."""
    resolved, wanted, start = way.names, way.wanted_name, way.start
    if resolved is None or not resolved.server or not (resolved.answered or start.is_connected):
        return
    if not resolved.answered:
        advice = (
            f"let the firewalls of {start.place.host} and of the container accept UDP port 53, and check the"
            " container's resolv.conf"
        )
        text = f"gets no answer from the DNS server {resolved.server}"
        yield start.step("problem" if wanted else "note", text, advice)
    elif wanted and way.is_resolved:
        several = (
            f", which resolves to {len(resolved.addresses)} addresses" if len(resolved.addresses) > 1 else ""
        )
        yield start.step("ok", f"finds the name {wanted}{several}")
        yield from _namesakes(way)
    elif wanted:
        others = (
            f"resolves to {', '.join(resolved.addresses)}" if resolved.addresses else "does not exist for it"
        )
        advice = (
            "`tulle dns ls` lists all names; containers find only those on their own networks, and in the"
            " --dns-domain of their host"
        )
        yield start.step("problem", f"the name {wanted} {others}", advice)


def _namesakes(way: Way) -> Iterator[Step]:
    """Applications use any of the containers with the name."""
    port = "" if way.port is None else f" on {_port(way)}"
    for address, answers in way.namesakes.items():
        if not answers.any or (way.port is not None and not way.udp and answers.port != "open"):
            text = f"the name {way.wanted_name} also resolves to {address}, which does not answer{port}"
            option = "" if way.port is None else f" --port {way.port}"
            command = f"tulle trace {way.start} {address}{option}{' --udp' if way.udp else ''}"
            advice = f"some requests to {way.wanted_name} fail: see `{command}`"
            yield way.start.step("note", text, advice)


def other_names(way: Way) -> Iterator[Step]:
    """The host's DNS servers answer for all names outside tulle's domain."""
    if way.names is not None and way.names.silent:
        place = way.start.place
        text = f"{silent(way.names)}, so containers find no names outside the cluster"
        yield Step(place=place.host, detail="DNS", status="note", text=text, advice=correct(place))


# -- between --------------------------------------------------------------------------------------------


def networks(way: Way) -> Iterator[Step]:
    """Containers on different networks never reach each other."""
    start, end = way.start, way.end
    if way.on_one_network or not (start.place.address and end.place.address):
        return
    where = " and ".join(f"{side} is on {_network(side.place)}" for side in (start, end))
    joins, network = way.joining
    command = way.join or (
        f"{joins.engine} network connect {network} {joins}"
        if joins.engine
        else f"tulle attach --network {network} {joins.place.container}"
    )
    advice = f"to connect them, run `{command}` on {joins.place.host}"
    yield way.step("problem", f"{where}; networks are isolated", advice)


def _network(place: Place) -> str:
    return f"the network {place.network}" if place.network else "the shared network"


def hosts(way: Way) -> Iterator[Step]:
    """How frames get from one host to the other, by their tables."""
    daemon_hangs = any(end.silence is not None and end.silence.advice for end, _ in way.ends)
    broken = next((hop for hop in way.hops if hop.problem), None)
    if broken is not None and broken.is_silent and way.answered:
        text = f"packets of containers pass, but {broken.to} answers no others: a firewall drops them"
        yield way.step("problem", text, f"let ping and TCP port 6783 pass between the hosts{_rules(way)}")
    elif broken is not None and not daemon_hangs:
        yield way.step("problem", broken.problem, broken.advice + _rules(way))
    elif broken is None and way.on_one_host:
        yield way.step("ok", "both are on this host")
    elif broken is None and way.hops:
        yield _working_path(way)


def firewalls(way: Way) -> Iterator[Step]:
    """A firewall may drop only those packets between containers that pass the bridge."""
    chains_by_host = {
        end.place.host: end.interface.blocked_by for end, _ in way.ends if end.interface is not None
    }
    for host, chains in chains_by_host.items():
        if chains:
            text = f"a rule in {' and '.join(chains)} drops packets between containers"
            advice = f"on {host}, remove it, or accept traffic from and to the bridge before it"
            yield Step(place=host, detail="firewall", status="problem", text=text, advice=advice)


def _rules(way: Way) -> str:
    """Where the firewalls of the hosts may drop the packets between them."""
    places = [f"{', '.join(chains)} on {host}" for host, chains in way.drops.items()]
    return f"; look for rules that drop packets in {' and '.join(places)}" if places else ""


def _working_path(way: Way) -> Step:
    first, relays = way.hops[0], [hop.via for hop in way.hops if hop.via]
    texts = list(dict.fromkeys(hop.transport for hop in way.hops if hop.transport))
    delays = [hop.rtt for hop in way.hops if hop.rtt is not None]
    texts += [f"{sum(delays):.1f} ms"] if delays else []
    loss = max(hop.loss or 0.0 for hop in way.hops)
    text = ", ".join([*texts, "no loss" if loss < LITTLE_LOSS else f"{loss:.1%} loss"])
    if relays:
        text += f"; relayed by {', '.join(relays)}, because {first.at} cannot reach {first.to} directly"
    advice = first.advice + _rules(way)
    all_pass_now = way.answers is not None and way.answers.sent and not way.answers.lost
    if loss >= MUCH_LOSS and not all_pass_now:
        advice = _check_network(way)
    return way.step("note" if relays or advice else "ok", text, advice)


def _check_network(way: Way) -> str:
    if way.on_one_host:
        return ""
    return f"check the underlay between {way.start.place.host} and {way.end.place.host}: it loses packets"


def full_size(way: Way) -> Iterator[Step]:
    """Packets of full size must pass, or a router must say that they are too large."""
    if way.is_narrow and way.answers is not None:
        text = f"small packets pass, but none of {way.answers.full_size} bytes"
        yield way.step("problem", text, "the underlay has a small MTU: use a smaller --mtu on all")


def losses(way: Way) -> Iterator[Step]:
    """Some packets may get lost anywhere on the path."""
    if way.answers is not None and way.answers.lost:
        text = f"{way.answers.lost} of {way.answers.sent} pings got no answer"
        yield way.step("note", text, _check_network(way))


def clocks(way: Way) -> Iterator[Step]:
    """Applications refuse certificates and logins if the clocks of the hosts differ."""
    times = [end.interface.clock for end, _ in way.ends if end.interface is not None and end.interface.clock]
    if len(times) == 2 and abs(times[0] - times[1]) >= CLOCKS_DIFFER:
        minutes = round(abs(times[0] - times[1]) / 60)
        text = f"the clocks of the hosts differ by {minutes} minutes, so certificates can be invalid"
        yield way.step("note", text, "set the clock of the host that is wrong, see `timedatectl`")


# -- the end ----------------------------------------------------------------------------------------------


def health(way: Way) -> Iterator[Step]:
    """DNS returns a container that is not ready only if there is no other with its name."""
    end = way.end
    if end.place.is_unhealthy:
        text = "its health check has not passed, so its name resolves to others if there are any"
        yield end.step("note", text, f"see `docker inspect {end}` on {end.place.host}")


def paused(way: Way) -> Iterator[Step]:
    """The kernel still replies for paused processes."""
    for end, _ in way.ends:
        if end.interface is not None and end.interface.paused:
            command = f"run `{end.engine} unpause {end}`"
            advice = command if end.engine else f"continue the processes in {end}"
            yield end.step("problem", "is paused: its processes are frozen", f"{advice} on {end.place.host}")


def access_rules(way: Way) -> Iterator[Step]:
    """The destination's network policy may reject the source."""
    end = way.end
    if way.on_one_network and end.refusal is not None:
        yield end.refusal
    elif way.on_one_network and end.interface is not None and end.interface.rules:
        yield end.step("ok", f"accepts {end.interface.rules}")


def network_policies(way: Way) -> Iterator[Step]:
    """The NetworkPolicy objects of Kubernetes that decide about the connection."""
    what = _port(way) if way.port else "ping"
    for end, field, text in (
        (way.start, "egress", f"{what} to {way.end}"),
        (way.end, "ingress", f"{what} from {way.start}"),
    ):
        if end.verdict is None:
            continue
        policies = ", ".join(end.verdict.policies)
        if not end.verdict.allowed and not policies:
            yield end.step("problem", "is isolated, because the API server does not know it", f"delete {end}")
        elif not end.verdict.allowed:
            advice = f"add an `{field}` rule for it" if way.port else "trace a port that the policy allows"
            yield end.step("problem", f"the NetworkPolicy {policies} blocks {text}", advice)
        elif policies:
            yield end.step("ok", f"the NetworkPolicy {policies} allows {text}")


def ping(way: Way) -> Iterator[Step]:
    """Whether the destination replies at all, or the source if the packets were sent from the destination."""
    answering = way.start if way.returned else way.end
    if way.answered and way.answers is not None and way.answers.ping:
        yield answering.step("ok", "answers ping")
    elif way.answered and way.end.refusal is None and not way.has_policies:
        yield answering.step("note", "does not answer ping, but TCP: a firewall or setting in it drops pings")


def ip_versions(way: Way) -> Iterator[Step]:
    """Whether only one of IPv4 and IPv6 works. Applications can use either."""
    if way.answers is None or way.answers.ipv6 in (None, way.answered) or way.end.refusal is not None:
        return
    works, fails = ("IPv6", "IPv4") if way.answers.ipv6 else ("IPv4", "IPv6")
    text = f"{way.end} answers over {works}, but not over {fails}"
    rules = (
        ""
        if fails == "IPv4"
        else f"compare `ip -6 route` and `nft list ruleset` in {way.start} and {way.end}"
    )
    yield way.step("note", text, rules)


def port(way: Way) -> Iterator[Step]:
    """Whether the destination's port is open."""
    end, what, interface = way.end, _port(way), way.end.interface
    listens, listens_on = ("", "") if interface is None else (interface.port, ", ".join(interface.listens_on))
    if (
        way.port is None
        or way.answers is None
        or not way.answered
        or end.refusal is not None
        or way.is_denied
    ):
        return
    if way.returned:
        yield end.step("unknown", f"{what} can only be tested from {way.start}")
    elif way.port_is_open:
        yield end.step("ok", f"{what} is open")
    elif listens == "closed" or (way.answers.port == "closed" and not listens):
        yield end.step("problem", f"{what} is closed: nothing listens", f"start the application in {end}")
    elif listens == "elsewhere":
        text = f"{what} is closed: the application listens only on {listens_on}"
        yield end.step("problem", text, "let it listen on 0.0.0.0")
    elif listens == "full" and way.answers.port == "silent":
        text = f"{what} does not answer: the application does not accept the connections that wait"
        yield end.step("problem", text, f"see whether the application in {end} hangs or is paused")
    elif way.udp and way.answers.port == "silent":
        yield end.step("unknown", f"{what} does not answer, which is normal for UDP")
    else:
        yield end.step("problem", f"a firewall closes {what}", _closing_rules(way))


def _closing_rules(way: Way) -> str:
    """Where the rules are that drop the packets to a port: most likely in the destination itself."""
    for end in (way.end, way.start):
        seen = end.seen or Sightings()
        for chains, where in ((seen.rules, f"in {end}"), (seen.host_rules, f"on {end.place.host}")):
            if chains:
                return f"look for the rule in {', '.join(chains)} {where}"
    return look_at_rules(way.end)


def _port(way: Way) -> str:
    return f"{'UDP ' if way.udp else ''}port {way.port}"


CHECKS: Sequence[Check] = (
    daemons,
    exposed,
    interfaces,
    addresses,
    routes,
    neighbours,
    sending,
    names,
    other_names,
    networks,
    hosts,
    firewalls,
    full_size,
    losses,
    clocks,
    health,
    paused,
    access_rules,
    network_policies,
    ping,
    ip_versions,
    port,
)
"""In the order in which steps at the same place are shown."""
