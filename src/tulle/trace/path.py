"""The path that ``tulle trace`` examines, from one container or host to another, with all that was found out
about it.

Two facts describe the traced port. ``Replies.port`` is what a probe got, such as "open" (a reply), "closed"
(refused) or "silent" (nothing). ``TracedPath.port_use`` is what the destination's host sees: there, "open"
means that a process listens. ``facts`` lists all values.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from tulle.control_characters import shell_word
from tulle.mesh.config import DEFAULT_PORT
from tulle.names.readiness import Readiness
from tulle.names.short_names import qualified_name
from tulle.networks.container_reference import is_engine_id
from tulle.resources.policy import LABEL, NOBODY
from tulle.trace.facts import (
    DnsAnswer,
    Hop,
    Interface,
    Location,
    PolicyVerdict,
    PortUse,
    Replies,
    Sightings,
    Status,
    Step,
)


@dataclass(frozen=True)
class Silence:
    """Why a host's daemon did not respond to the trace's requests, such as that it runs Weave Net, and what
    to do.

    ``is_complete``: nothing at all came back from the host.
    """

    text: str
    advice: str = ""
    is_complete: bool = False

    @property
    def status(self) -> Status:
        return "problem" if self.advice else "unknown"


@dataclass(frozen=True)
class End:
    """The source or the destination of a traced path, with the facts that its host has reported. A fact is
    None if the host does not report it, or was not asked.
    """

    location: Location
    interface: Interface | None = None
    seen: Sightings | None = None  # where the packets were captured on its host
    silence: Silence | None = None
    verdict: PolicyVerdict | None = None  # of Kubernetes' network policies

    def __str__(self) -> str:
        return self.location.name

    @property
    def own_name(self) -> str:
        """The name for its engine's commands, which accept no service names or aliases."""
        return self.location.own_name or self.location.name

    @property
    def is_connected(self) -> bool:
        """Whether its interface can send and receive, as far as is known."""
        interface = self.interface
        return interface is None or (interface.up and self.location.address in interface.addresses)

    def step(self, status: Status, text: str, advice: str = "") -> Step:
        """A step at this end."""
        name, detail = heading(self.location)
        return Step(location=name, detail=detail, status=status, text=text, advice=advice)

    @property
    def refusal(self) -> Step | None:
        """The step that reports that this end's allow rules reject the other end; None if they allow it."""
        if self.interface is None or not self.interface.needs_rule:
            return None
        rules = self.interface.rules
        missing = self.interface.needs_rule  # the rule that would admit the other end, such as "web:5432"
        text = (
            "accepts nobody" if rules == NOBODY else f"accepts only {rules or 'what its lost rules allowed'}"
        )
        location, host = self.location, self.location.host
        name = qualified_name(location.name, location.network, location.names) or location.name
        advice = (
            f"add {missing} to its label {LABEL}, or run `tulle policy add {shell_word(name)} {missing}`"
            f" on {host},"
            " which lasts until the container is recreated"
        )
        return self.step("problem", text, advice)

    @property
    def engine(self) -> str:
        """The command of this container's engine: "podman", "docker", or "" for neither."""
        return self.location.engine or ("docker" if is_engine_id(self.location.container) else "")


@dataclass(frozen=True, kw_only=True)
class TracedPath:
    """The facts about the path from ``start`` to ``end``, and what follows from them."""

    start: End
    end: End
    port: int | None = None
    udp: bool = False
    version: Literal[4, 6] = 4
    """The IP version that is tested. Locations always have IPv4 addresses."""
    mesh_port: int = DEFAULT_PORT
    """The hosts' ``--port``."""
    via_service: bool = False
    """The port is tested at the Kubernetes API server's ClusterIP."""
    wanted_name: str = ""
    """The DNS name that the user gave for the destination."""
    replies: Replies | None = None
    """None if no packets were sent."""
    returned: bool = False
    """The packets were sent from the destination instead, because the source's host could not be asked."""
    names: DnsAnswer | None = None
    """The DNS answer that the source gets for ``wanted_name``."""
    same_named: Mapping[str, Replies] = field(default_factory=dict)
    """The replies of the other containers with that name, by address."""
    hops: Sequence[Hop] = ()
    drops: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """By host: the firewall chains that may drop packets, if the hosts do not reach each other directly."""
    join: str = ""
    """The next command to run so that both ends are on one network, if an engine has reported one.
    ``joining`` says which end it concerns.
    """

    @property
    def ends(self) -> tuple[tuple[End, End], tuple[End, End]]:
        """Each end, paired with the opposite end."""
        return (self.start, self.end), (self.end, self.start)

    @property
    def on_one_host(self) -> bool:
        return self.start.location.peer == self.end.location.peer

    @property
    def on_one_network(self) -> bool:
        return self.start.location.network == self.end.location.network

    @property
    def is_split(self) -> bool:
        """Whether no reply came, and the ends are on two different networks that have the same name."""
        start, end = self.start.location.network_id, self.end.location.network_id
        return self.on_one_network and bool(start and end) and start != end and not self.answered

    @property
    def joining(self) -> tuple[End, str]:
        """For ends on different networks: which end the user should connect, and to which network.

        That is never a host, because a host cannot be connected to a network. Between two containers, it is
        the source, unless the destination is on the shared network, whose name is "".
        """
        start, end = self.start, self.end
        if end.location.is_host or (end.location.network and not start.location.is_host):
            return start, end.location.network
        return end, start.location.network

    def step(self, status: Status, text: str, advice: str = "") -> Step:
        """A step between the hosts."""
        start, end = self.start.location.host, self.end.location.host
        where = start if self.on_one_host else f"{start} → {end}"
        return Step(location=where, detail="", status=status, text=text, advice=advice)

    @property
    def answered(self) -> bool:
        """Whether the other end has replied to any packet."""
        return self.replies is not None and self.replies.any

    @property
    def has_policies(self) -> bool:
        """Whether network policies isolate a pod at either end. Most of them do not allow ping."""
        return any(end.verdict is not None and bool(end.verdict.policies) for end, _ in self.ends)

    @property
    def is_denied(self) -> bool:
        """Whether the network policies of a pod at either end drop the connection."""
        return any(end.verdict is not None and not end.verdict.allowed for end, _ in self.ends)

    @property
    def is_clear(self) -> bool:
        """Whether the probes show a success or the cause of a failure, so that no capture is needed."""
        answer = self.replies.port if self.replies is not None and self.port is not None else ""
        is_dropped = answer == "silent" and not self.udp  # TCP always replies, unless a firewall drops it
        is_blocked = is_dropped or (answer == "closed" and self.port_use == "open")  # refused, but listening
        return (self.answered and not is_blocked) or self.end.refusal is not None or self.is_denied

    @property
    def has_low_mtu(self) -> bool:
        """Whether small packets pass, but none of full size."""
        replies = self.replies
        # ``full_size`` is the interface's MTU, if known. ``size`` is 0 if no large ping was answered.
        return replies is not None and replies.ping and bool(replies.full_size) and not replies.size

    @property
    def is_resolved(self) -> bool:
        """Whether DNS works as expected for the name that the user gave.

        It is also true if no name was looked up, or if DNS is turned off, so that no ``server`` was asked.

        The name must resolve to the destination. If the destination is not ready or is drained, it may
        resolve to other containers instead.
        """
        if not self.wanted_name or self.names is None or not self.names.server:
            return True
        resolved, end = self.names.addresses, self.end.location
        return end.address in resolved or (bool(resolved) and end.readiness is not Readiness.READY)

    @property
    def port_use(self) -> PortUse:
        """Whether a process at the destination listens on the port."""
        interface = self.end.interface or Interface()
        return interface.port if self.version == 4 else interface.port_over_ipv6

    @property
    def port_is_open(self) -> bool:
        """Whether the port has replied. A UDP port is open even without a reply, if a process listens."""
        if self.replies is None or self.returned:  # no packet was sent to the destination
            return False
        answer = self.replies.port
        return answer == "open" or (self.udp and answer == "silent" and self.port_use == "open")

    @property
    def is_reached(self) -> bool:
        """Whether a process at the source can reach the destination, or its port."""
        locations = [end.location for end, _ in self.ends]
        # Between two hosts, or if one runs Weave Net or no daemon (``is_silent``), only the hops can tell.
        cannot_send = all(each.is_host for each in locations) or any(each.is_silent for each in locations)
        if self.replies is None and cannot_send:
            return not any(hop.problem for hop in self.hops)
        is_paused = self.end.interface is not None and self.end.interface.paused
        has_obstacle = self.has_low_mtu or is_paused or self.is_denied or self.end.refusal is not None
        responds = self.answered and (self.port is None or self.port_is_open)
        return responds and self.is_resolved and not has_obstacle


def heading(location: Location) -> tuple[str, str]:
    """A location in two columns: its name, and its address and host."""
    return location.name, location.address if location.is_host else f"{location.address} on {location.host}"
