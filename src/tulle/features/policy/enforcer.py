"""Enforces who may connect to the containers of this host. No rule reaches another host.

``_apply`` compares the rules of one endpoint with the kernel. It runs when the endpoint, its rules, or the
addresses of a name in them have changed. A new endpoint that may get rules accepts nothing until then
(``hold``), and one whose rules are not known stays as it is in the kernel.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import ExitStack, contextmanager
from functools import partial

from msgspec import structs

from tulle.core.node.runner import NodeRunner
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.features.policy.senders import Senders
from tulle.features.policy.store import NOTHING, PolicyStore, StoredPolicy
from tulle.host.checks import Check
from tulle.host.maps.anti_spoofing import RuleState
from tulle.host.userspace.path import DataPath
from tulle.host.vxlan.device import KernelPath
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import Change, Container, Endpoint, Endpoints, id_in
from tulle.resources.policy import LABEL, MAX_PERMITS, Permit, Rules, format_rules, parse_rules, permits

CHECK = 0.5
"""Seconds between two looks at what has no event, while containers have rules."""
RETRY = 30.0
"""Seconds until rules are written again that the kernel has refused."""
MAX_KEPT = 1000
"""Rules of containers that do not run, and whose removal no engine tells."""


class PolicyEnforcer:
    """See the module. ``path`` returns the current data path."""

    def __init__(
        self, runner: NodeRunner, endpoints: Endpoints, path: Callable[[], DataPath], stored: PolicyStore
    ) -> None:
        self._runner = runner
        self._endpoints = endpoints
        self._path = path
        self.stored = stored
        self.senders = Senders(runner.node)
        self.unread: set[str] = set()
        """Containers of Docker whose label is being read."""
        self.without_effect: dict[str, str] = {}
        """Why the label of a container of Docker has no effect, and what to do, by its id."""
        self.holds_for_docker = True
        """Whether Docker names the container of each new endpoint."""
        self._owners: dict[str, str] = {}
        """The containers that Docker has named since the start, by port."""
        self._starting: list[str] = []
        """The containers whose request has brought rules, and that may have no endpoint yet."""
        self._seen: set[str] = set()
        """Ports whose rules were known since the start."""
        self._ruled: dict[str, Rules] = {}
        self._by_name = defaultdict[str, set[str]](set)
        """The ports whose rules have each name."""
        self._again: dict[str, float] = {}
        """When to look again at ports that are not as they should be."""
        self.check = Check("the list of rules", self._look, debounce=CHECK)
        self.faults: dict[str, str] = {}
        """What is wrong with the rules at each port, and what to do."""

    # -- what is known ---------------------------------------------------------------------------------------

    def owner(self, endpoint: Endpoint) -> str:
        """The id under which the rules of an endpoint are stored; "" until Docker has named its container."""
        if endpoint.engine.moves_interface:
            return self._owners.get(endpoint.port) or self.stored.owners.get(endpoint.port, "")
        return _ident(endpoint.container.id, id_in(endpoint.engine_network))

    def rules_at(self, endpoint: Endpoint) -> Rules | None:
        """The rules of an endpoint; None: it accepts everybody on its network."""
        return self._ruled.get(endpoint.port)

    def ruled(self) -> list[Endpoint]:
        """The endpoints with rules."""
        return list(filter(None, map(self._endpoints.at, self._ruled)))

    def permits_at(self, endpoint: Endpoint) -> Set[Permit] | None:
        """Who may connect according to the kernel; None: it checks nothing."""
        path = self._path()
        if not isinstance(path, KernelPath) or not path.guard.rules_at(endpoint.index):
            return None
        return path.rules.permits(endpoint.index)

    def refused(self, endpoint: Endpoint) -> int:
        """The number of packets that the rules of an endpoint have refused."""
        path = self._path()
        return path.rules.refused(endpoint.index) if isinstance(path, KernelPath) else 0

    def awaits_docker(self) -> bool:
        """Whether a new endpoint of Docker may belong to a container with rules."""
        return self.holds_for_docker and bool(self.unread or self.stored.in_docker)

    # -- changes of rules ------------------------------------------------------------------------------------

    @contextmanager
    def requested(self, request: AttachRequest) -> Iterator[None]:
        """Give a container the rules of a request, and after an error those from before. Raises UserError."""
        with ExitStack() as given:
            if request.allow is not None:
                self._check_enforced()
                text = format_rules(parse_rules(request.allow))
                idents = {_ident(request.container.id, id_in(request.attachment))}
                if not request.engine.routed:  # what a user attached first has its rules under another id
                    idents.update(map(self.owner, self._endpoints.of(request.container.id)))
                for ident in sorted(idents):
                    given.enter_context(self._set_or_restore(ident, text, request))
            yield

    @contextmanager
    def _set_or_restore(self, ident: str, text: str, request: AttachRequest) -> Iterator[None]:
        field, before = "label" if request.engine.routed else "command", self.stored.get(ident)
        beside = self._endpoints.beside(Container("", request.namespace, ""))
        of_docker = [endpoint.port for endpoint in beside if endpoint.engine.moves_interface]
        self._owners.update(dict.fromkeys(of_docker, ident))

        def put(value: str | None) -> None:
            now, in_docker = self.stored.get(ident), request.engine.keeps_addresses
            ports = tuple(dict.fromkeys([*now.ports, *of_docker]))
            given = structs.replace(now, in_docker=in_docker, ports=ports, **{field: value})
            there = filter(None, map(self._endpoints.at, of_docker))
            self._set(ident, given, [*self._endpoints.of(request.container.id), *there])

        self._starting.append(ident)
        try:
            put(text)
            yield
        except BaseException:
            if getattr(self.stored.get(ident), field) == text:  # otherwise a command has replaced them
                put(getattr(before, field))
            raise
        finally:
            self._starting.remove(ident)

    def command(self, endpoint: Endpoint, in_docker: str, rules: Rules | None) -> None:
        """Replace the rules of a container; None: by those of its label. ``in_docker`` is its id there.

        They are saved soon. Raises UserError and StorageError.
        """
        self._check_enforced()
        self._runner.node.raise_unsaved()
        there = self._endpoints.beside(endpoint.container) or [endpoint]
        ident = in_docker or self.owner(endpoint)
        if not ident:
            raise UserError("Docker has not told yet which container that is; try it again", 503)
        ports = tuple(endpoint.port for endpoint in there if endpoint.engine.moves_interface)
        self._owners.update(dict.fromkeys(ports, ident))
        self._seen.update(endpoint.port for endpoint in there)
        text = None if rules is None else format_rules(rules)
        given = structs.replace(self.stored.get(ident), command=text, in_docker=bool(in_docker), ports=ports)
        self._set(ident, given, there)

    def named_by_docker(self, ident: str, ports: Sequence[str], label: str | None, of_image: bool) -> None:
        """Docker has described a container: the ports of its endpoints, and its label."""
        self.unread.discard(ident)
        there = list(filter(None, map(self._endpoints.at, ports)))
        ours = tuple(endpoint.port for endpoint in there)
        self._owners.update(dict.fromkeys(ours, ident))
        command = self.stored.get(ident).command
        given = StoredPolicy(label=label, command=command, of_image=of_image, in_docker=True, ports=ours)
        self._set(ident, given, [*there, *self._endpoints.of(ident)])

    def forget(self, ident: str) -> None:
        """A container was removed."""
        self.unread.discard(ident)
        self.without_effect.pop(ident, None)
        self._set(ident, NOTHING, ())

    def _set(self, ident: str, given: StoredPolicy, endpoints: Iterable[Endpoint]) -> None:
        before = self.stored.get(ident)
        self.stored.put(ident, given)
        for endpoint in endpoints:
            self._apply(endpoint)
        if self.stored.get(ident) != before:
            self._runner.pump()

    def _check_enforced(self) -> None:
        if not (path := self._path()).in_kernel:
            raise UserError(f"this host cannot enforce rules: {path.reason}", 503)

    # -- changes of containers and names ---------------------------------------------------------------------

    def hold(self, endpoint: Endpoint) -> None:
        """Close a new port that may get rules, before it is up. Runs in a thread. Raises OSError."""
        path, owner = self._path(), self.owner(endpoint)
        has_rules = owner in self.unread or self.stored.get(owner).text is not None
        may_have = has_rules if owner else self.awaits_docker()
        if isinstance(path, KernelPath) and (may_have or endpoint.network.closed):
            path.guard.set_rules(endpoint.index, RuleState.AWAITED)

    def is_held(self) -> bool:
        """Whether an endpoint waits for its rules."""
        path = self._path()
        return isinstance(path, KernelPath) and bool(path.guard.awaiting)

    def changed(self, change: Change) -> None:
        """A container was connected, disconnected or changed."""
        before, after, path = change.before, change.after, self._path()
        if before is not None and isinstance(path, KernelPath) and (not after or after.index != before.index):
            path.guard.awaiting.discard(before.index)
            path.rules.forget([before.index])
        if after is not None:
            self._apply(after)
        elif before is not None:
            self._disconnected(before)

    def _disconnected(self, endpoint: Endpoint) -> None:
        ident = self.owner(endpoint)
        self._note(endpoint.port, None)
        self._owners.pop(endpoint.port, None)
        self._seen.discard(endpoint.port)
        self._again.pop(endpoint.port, None)
        self.faults.pop(endpoint.port, None)
        if self.stored.get(ident) != NOTHING and not self._endpoints.of(endpoint.container.id):
            self._ended(ident)

    def _ended(self, ident: str) -> None:
        """Engines start a container again with its id. Podman tells its label again, but not its removal."""
        given = self.stored.get(ident)
        if given.in_docker:
            return
        running = {*self._starting, *map(self.owner, self._endpoints)}
        if ident in running:  # it was started again before its former interface was gone
            return
        if given.command is None or not is_engine_id(ident):
            self.forget(ident)
            return
        kept = [
            container_id
            for container_id, its in self.stored.all().items()
            if not its.in_docker and container_id not in running
        ]
        for oldest in kept[:-MAX_KEPT]:
            self.forget(oldest)

    def forget_ended(self, expected: Set[str]) -> None:
        """Remove the rules of containers that have ended while no daemon ran, and are not ``expected``."""
        for ident in self.stored.all().keys() - {*expected, *map(self.owner, self._endpoints)}:
            self._ended(ident)

    def names_changed(self) -> None:
        """Names may have changed, on any host."""
        path = self._path()
        if self._ruled and isinstance(path, KernelPath):
            names = self.senders.changed_names(path.rules) & self._by_name.keys()
            self._apply_at({port for name in names for port in self._by_name[name]})

    def networks_changed(self) -> None:
        """Names may belong to another network now."""
        self._apply_at(self._ruled)

    def _look(self) -> float | None:
        """Do what no event causes."""
        if isinstance(path := self._path(), KernelPath):
            if not self._ruled:
                self.senders.stop(path.rules)
            else:
                self.names_changed()
                self._apply_at(port for port, due in self._again.items() if due <= time.monotonic())
                self.senders.reconcile(path.rules)
        return CHECK if self._ruled else None

    # -- the kernel ------------------------------------------------------------------------------------------

    def _apply_at(self, ports: Iterable[str]) -> None:
        for endpoint in filter(None, map(self._endpoints.at, list(ports))):
            self._apply(endpoint)

    def _apply(self, endpoint: Endpoint) -> None:
        """Make the kernel enforce the rules of an endpoint, as far as they are known."""
        owner, port, path = self.owner(endpoint), endpoint.port, self._path()
        if not owner or owner in self.unread or not endpoint.index or endpoint.lacks_network:
            return
        text = self.stored.get(owner).text
        if text is None and port not in self._seen and self._has_lost_rules(endpoint):
            self.faults[port] = "were lost with the state of this host, and follow no names; set them again"
            return
        is_new = port not in self._seen
        self._seen.add(port)
        self._again.pop(port, None)
        self.faults.pop(port, None)
        rules = self._parsed(port, text) if text is not None else () if endpoint.network.closed else None
        is_same = is_new or rules == self._ruled.get(port)
        self._note(port, rules)
        if isinstance(path, KernelPath):
            try:
                self._enforce(path, endpoint, rules, only_add=is_same and self.senders.are_incomplete)
            except OSError as error:
                full = f"the kernel says {error.strerror}; let the containers of this host name fewer ports"
                self.faults[port] = f"are incomplete: {full}"
                self._again[port] = time.monotonic() + RETRY
        elif rules is not None:
            self.faults[port] = f"have no effect: {path.reason}"

    def _has_lost_rules(self, endpoint: Endpoint) -> bool:
        """Whether an earlier daemon has set rules that are not stored. Without them, a container is open."""
        path = self._path()
        if not isinstance(path, KernelPath) or path.guard.rules_at(endpoint.index) is not RuleState.SET:
            return False
        return bool(path.rules.permits(endpoint.index)) or not endpoint.network.closed

    def _parsed(self, port: str, text: str) -> Rules:
        try:
            return parse_rules(text)
        except UserError as error:
            self.faults[port] = f"allow nobody, because its label {LABEL} is wrong: {error}"
            return ()

    def _note(self, port: str, rules: Rules | None) -> None:
        if self._ruled.get(port) == rules:
            return
        for name in self._names_in(self._ruled.pop(port, ())):
            self._by_name[name].discard(port)
            if not self._by_name[name]:
                del self._by_name[name]
        if rules is not None:
            self._ruled[port] = rules
            self.check.request()
        for name in self._names_in(rules or ()):
            self._by_name[name].add(port)

    def _names_in(self, rules: Rules) -> set[str]:
        return {self.senders.short(rule.name) for rule in rules if rule.name}

    def _enforce(self, path: KernelPath, endpoint: Endpoint, rules: Rules | None, only_add: bool) -> None:
        """``only_add``: a new daemon lets in who was let in, until it has heard the names of other hosts."""
        index = endpoint.index
        if rules is None:
            path.set_rule_state(index, RuleState.NONE)
            path.rules.forget([index])
            return
        self.senders.follow(path.rules)
        wanted, left_out = permits(rules, endpoint, partial(self.senders.addresses, endpoint.network))
        if left_out:
            too_many = f"more than {MAX_PERMITS} pairs of a sender and a port; name fewer ports, or none"
            self.faults[endpoint.port] = f"lack {format_rules(left_out[:3])}, which would make {too_many}"
        elif self._runner.node.names is None and self._names_in(rules):
            self.faults[endpoint.port] = "have names, but this host runs with --no-dns; name addresses"
        if only_add:
            wanted |= path.rules.permits(index)
            self._again[endpoint.port] = 0.0
        state = RuleState.AWAITED  # if some are missing, their senders get no reset
        try:
            path.rules.allow(index, wanted)
            state = RuleState.SET
        finally:
            path.set_rule_state(index, state)


def _ident(container_id: str, in_engine: str) -> str:
    """Podman's id of a container stays when it starts again. Other runtimes give names again."""
    return in_engine if is_engine_id(in_engine) else container_id
