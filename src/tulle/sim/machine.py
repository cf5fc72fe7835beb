"""One simulated host: kernel, disk, containers and usually a daemon.

The kernel's tables, the disk and the containers survive a crash of the daemon. Of these, only the disk
survives a power failure.

A command to the daemon's IPAM, such as an allocation, is a ``UserRequest``. It stays in ``waiting``, under a
ticket number, until the daemon calls ``answered``. Its kind (``what``) decides what its ``ident`` means:

    allocate, claim   the id of a new container, which gets any address or a chosen one
    adopt             the id of a running container whose address a new daemon does not know
    rmpeer            the peer ID of the host to remove, as a decimal number
    reset             "force" or "", for a host that leaves the cluster
"""

import itertools
import math
from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from random import Random

from tulle.errors import UserError
from tulle.ipam.allocator_events import Done, Failed
from tulle.ipam.handover import HandoverResult
from tulle.membership.channel import MembersChannel
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName
from tulle.names.hostname import of_container
from tulle.names.nameserver import Nameserver
from tulle.networks.host_advertisements import has_shared_address, uses_network
from tulle.networks.network import Network as IsolatedNetwork
from tulle.networks.zones import zone_of
from tulle.resources.containers.record import ContainerRecord, EndpointRecord
from tulle.sim.container_networks import join
from tulle.sim.daemon import Daemon
from tulle.sim.disk import Disk
from tulle.sim.kernel import Kernel
from tulle.sim.network import Network
from tulle.sim.settings import DOMAIN, Settings, name_of
from tulle.sim.users import Container, UserRequest, Watcher


class Machine:
    """A host that outlives its daemons. It records what they acknowledged, for ``invariants`` to check.

    ``network`` is the simulated underlay. ``watcher`` gets the events of all machines, on which
    ``invariants`` runs its checks.
    """

    def __init__(
        self, number: int, settings: Settings, network: Network, rng: Random, watcher: Watcher[Machine]
    ) -> None:
        self.number = number
        self.addresses = settings.addresses(number)
        self.name: PeerName = name_of(number)
        self.disk = Disk()
        self.containers: dict[str, Container] = {}
        self.promised: dict[str, set[IPv4Interface]] = {}
        """Addresses that a daemon has acknowledged, by container: they must survive every crash."""
        self.named: set[tuple[str, str, IPv4Address]] = set()
        """The acknowledged DNS names, as (container id, name without the domain, address)."""
        self.memberships: dict[str, tuple[IsolatedNetwork, IPv4Address]] = {}
        """The isolated network of each container, and its address there. Unrelated to cluster membership."""
        self.targets: list[str] = []  # the hosts that its daemons are configured to dial
        self.waiting: dict[int, UserRequest] = {}
        self.daemon: Daemon | None = None
        self.clock_offset = 0.0  # the error of the wall clock, in seconds
        self.cpu_delay = 0.0
        """Mean seconds for which a daemon waits for a CPU whenever it wakes up."""
        self.password = settings.password
        """The password with which the next daemon is launched."""
        self.invitation: Invitation | None = None
        self.fence = -math.inf
        """On an ephemeral host: when its lease ends, and the kernel cuts its containers off."""
        self.reset_unconfirmed = False
        """Whether ``reset`` has handed over the addresses without a confirmation, and must be repeated."""
        self._settings, self._network, self._rng, self.watcher = settings, network, rng, watcher
        self._cancelled: dict[int, str] = {}  # the containers of cancelled requests, by ticket
        self._tickets = itertools.count(1)
        self._runs = 0  # daemons started so far
        self.kernel = Kernel(self.addresses, network)

    # -- the life of daemons

    def start(self, reaches: Callable[[str, str], bool]) -> None:
        """Start a daemon with the records on the disk, like ``tulle daemon run``.

        ``reaches`` returns whether packets pass between two underlay addresses.
        """
        if self.daemon is not None:
            return
        self.kernel.alive = True
        rng = Random(self._rng.getrandbits(64))
        previous_tables = self.kernel.tables if self._runs else None  # forwarding tables outlive a daemon
        self.daemon = Daemon(
            self.number, self.name, self._settings, self._network, self, rng, reaches, previous_tables
        )
        self._runs += 1
        self._network.add(self.daemon)
        self.watcher.started(self)
        daemon = self.daemon
        self.call(lambda: daemon.node.connect(self.targets, replace=True, now=daemon.now))
        self.call(lambda: self._describe_networks(daemon))
        self.reconcile()

    def crash(self, power: bool = False) -> None:
        """Kill the daemon; with ``power`` the whole machine goes off, and its containers stop."""
        if self.daemon is not None:
            self._network.remove(self.addresses[0], silently=power)
            self.daemon.stop()
            self.daemon = None
            self.disk.lose_pending_write()
        self.waiting.clear()
        self._cancelled.clear()
        if power:
            self.kernel.alive = False
            self.fence = -math.inf
            self.kernel.clear()
            for ident in list(self.containers):
                self._remove_container(ident)

    def readdress(self, settings: Settings) -> None:
        """Take the addresses that these settings have for this host."""
        self._settings, self.addresses = settings, settings.addresses(self.number)
        self.kernel.addresses = self.kernel.wireguard.addresses = self.addresses
        if self.daemon is not None:
            self.daemon.readdress(settings.interfaces(self.number))

    def lose_disk(self, keep_name: bool = False) -> None:
        """Delete the state file. The daemon must not be running.

        The host gets a new peer ID, unless ``keep_name`` is set.
        """
        self.watcher.disk_lost(self)
        self.disk.wipe()
        self.promised.clear()
        self.named.clear()
        if not keep_name:
            self.name = name_of(self.number, self._runs)

    def wipe(self) -> None:
        """Remove daemon, containers and state, like ``tulle cluster leave`` at its end."""
        self.crash()
        self.reset_unconfirmed = False
        self.kernel.clear()
        for ident in list(self.containers):
            self._remove_container(ident)
        self.lose_disk()

    def roll_back(self) -> None:
        """Restore the backup of the disk. The daemon must not be running."""
        self.disk.roll_back()
        self.promised = {}
        names = Nameserver(self.name, DOMAIN, self.disk.load())
        # Only the names in the backup are still promised.
        self.named = {(ident, name, ip) for ident, name, ip in self.named if ip in names.lookup(name)}

    @property
    def now(self) -> float:
        """Virtual seconds since the beginning of the run."""
        return self._network.clock.mono

    def call(self, work: Callable[[], None]) -> None:
        """Run ``work`` in the daemon, and execute the events that it causes. A suspended daemon does that
        later. Without a daemon nothing happens.
        """
        if self.daemon is not None:
            self.daemon.do(work)

    # -- containers

    @property
    def powered(self) -> bool:
        return self.kernel.alive

    def launch(
        self,
        ident: str,
        hostname: str,
        address: IPv4Interface | None = None,
        subnet: IPv4Network | None = None,
    ) -> None:
        """Start a container with the DNS name ``hostname``. Without a daemon nothing happens.

        It gets ``address``, or else any address of ``subnet``, or else any address of the whole range.
        """
        daemon = self.daemon
        if daemon is None:
            return
        subnet = subnet or self._settings.universe
        if address is None:
            ticket = self._new_request("allocate", ident, hostname)
            self.call(lambda: daemon.ipam.allocate(ticket, ident, subnet, daemon.now))
        else:
            ticket = self._new_request("claim", ident, hostname)
            ip, length = address.ip, address.network.prefixlen
            self.call(lambda: daemon.ipam.claim(ticket, ident, ip, length, daemon.now))

    def last_free(self) -> IPv4Interface | None:
        """The highest free address of this host's ranges."""
        if self.daemon is None:
            return None
        held = {int(address.ip) for addresses in self.daemon.ipam.held().values() for address in addresses}
        universe = self._settings.universe
        unusable = held | {int(universe.network_address), int(universe.broadcast_address)}
        for piece in reversed(self.daemon.ipam.ring.owned_ranges(self.name)):
            for address in range(piece.end - 1, piece.start - 1, -1):
                if address not in unusable:
                    return IPv4Interface((address, universe.prefixlen))
        return None

    def end(self, ident: str) -> None:
        """Stop a container. A daemon notices it immediately, or when it starts."""
        if ident in self.containers:
            self._remove_container(ident)
            self.call(lambda: self._release(ident))

    def cancel_request(self, ident: str) -> None:
        """Cancel the waiting requests of this container."""
        daemon = self.daemon
        for ticket, request in list(self.waiting.items()):
            if request.ident == ident and daemon is not None:
                self._cancelled[ticket] = self.waiting.pop(ticket).ident
                daemon.do(partial(daemon.ipam.cancel, ticket))

    def reconcile(self) -> None:
        """Claim the addresses of running containers, and release all others, like a daemon at its start."""
        daemon = self.daemon
        if daemon is None:
            return
        for ident, container in self.containers.items():
            held = daemon.ipam.lookup(ident)
            for interface in sorted(container.addresses - set(held)):
                self._adopt(daemon, ident, interface, container.hostname)
        recorded = (record.id for record in daemon.node.containers.of_host(self.name))
        known_to_daemon = {*daemon.ipam.held(), *daemon.names.containers(), *recorded}
        for ident in sorted(known_to_daemon - set(self.containers)):
            self.call(partial(self._release, ident))

    def _adopt(self, daemon: Daemon, ident: str, interface: IPv4Interface, hostname: str) -> None:
        ticket = self._new_request("adopt", ident, hostname)
        ip, length = interface.ip, interface.network.prefixlen
        self.call(lambda: daemon.ipam.claim(ticket, ident, ip, length, daemon.now, in_use=True))

    # -- operators

    def rmpeer(self, peer: PeerName, force: bool) -> None:
        """``tulle host rm`` on this host."""
        daemon = self.daemon
        if daemon is not None:
            ticket = self._new_request("rmpeer", str(int(peer)), "")
            self.call(lambda: daemon.ipam.takeovers.start(ticket, peer, force, daemon.now))

    def reset(self, force: bool) -> None:
        """``tulle cluster leave`` on this host: leave the cluster, and remove everything."""
        daemon = self.daemon
        if daemon is None:
            return
        is_cut_off = self._has_peers(daemon) and not daemon.node.mesh.routes.unicast_all
        if is_cut_off and not force:
            return
        for ident in list(self.containers):
            self.end(ident)
        ticket = self._new_request("reset", "force" if force else "", "")  # the ident records ``force``
        self.call(lambda: daemon.ipam.leave(ticket, daemon.now))

    def connect(self, targets: Iterable[str], replace: bool) -> None:
        """``tulle host connect`` on this host."""
        new = [target for target in targets if replace or target not in self.targets]
        self.targets = new if replace else [*self.targets, *new]
        daemon = self.daemon
        if daemon is not None:
            self.call(lambda: daemon.node.connect(new, replace, daemon.now))

    def forget(self, targets: Iterable[str]) -> None:
        """``tulle host forget`` on this host."""
        daemon, gone = self.daemon, list(targets)
        self.targets = [target for target in self.targets if target not in gone]
        if daemon is not None:
            self.call(lambda: daemon.node.forget(gone, daemon.now))

    def rotate(self, password: bytes) -> bool:
        """``tulle cluster rotate --force`` here; whether it was done."""
        return self._change_members(lambda members: members.commands.rotate(password))

    def revoke(self, victim: Machine, password: bytes) -> bool:
        """``tulle host revoke --force`` here; whether it was done. Hosts that the victim admitted stay."""
        key = HostKey.from_seed(victim.host_key()).public
        # Only the victim's actions after ``since`` are suspect. With infinity, none is.
        return self._change_members(lambda members: members.commands.revoke(key, password, since=math.inf))

    def rejoin_with_new_key(self) -> None:
        """Delete the state of a revoked host, but keep the last password that it knew."""
        members = self.daemon.node.members if self.daemon is not None else None
        self.password = members.gatekeeper.password if members is not None else self.password
        self.wipe()

    def _change_members(self, change: Callable[[MembersChannel], None]) -> bool:
        daemon = self.daemon
        if daemon is None or daemon.node.members is None:
            return False
        try:
            change(daemon.node.members)
        except UserError as error:
            self.watcher.logged(self, "info", f"refused: {error}")
            return False
        self.call(lambda: None)  # executes the events of the change
        return True

    # -- told by the daemon

    def answered(self, answer: Done | Failed) -> None:
        """Complete a request. If it was refused or cancelled, release any address that it has left behind."""
        ticket = answer.ticket
        request = self.waiting.pop(ticket, None)
        if request is None:
            if ticket in self._cancelled:
                self._release_unused(self._cancelled.pop(ticket))
            return
        if isinstance(answer, Done):
            self._done(request, answer.result)
        elif request.what in ("allocate", "claim"):
            self._release_unused(request.ident)
        self.watcher.answered(self, request, answer)

    def host_key(self) -> bytes:
        """The seed of the host's key. It is on the disk like everything else."""
        return self.disk.host_key(self._rng)

    # -- inside

    def _new_request(self, what: str, ident: str, hostname: str) -> int:
        ticket = next(self._tickets)
        messages_sent = self.daemon.ipam.messages if self.daemon is not None else 0
        self.waiting[ticket] = UserRequest(what, ident, hostname, self.now, messages_sent)
        return ticket

    def _done(self, request: UserRequest, result: object) -> None:
        daemon = self.daemon
        assert daemon is not None
        if request.what in ("allocate", "claim", "adopt"):
            assert isinstance(result, IPv4Interface)
            self._attach(request, result)
        elif request.what == "rmpeer":
            daemon.node.remove_host(PeerName(int(request.ident)))
        elif request.what == "reset":
            assert isinstance(result, HandoverResult)
            may_wipe = result.confirmed or request.ident == "force"
            # Not immediately: the daemon that ``_leave`` stops is still executing its events.
            self._network.clock.call_after(0, self._leave, daemon, may_wipe)

    def _attach(self, request: UserRequest, interface: IPv4Interface) -> None:
        """Connect a container that has got its address, advertise it, and register its DNS names."""
        daemon, ident = self.daemon, request.ident
        assert daemon is not None
        container = self.containers.get(ident)
        if container is None and request.what == "adopt":  # it has exited while the request was waiting
            daemon.ipam.release(ident, interface.ip, daemon.now)
            return
        if container is None:
            container = self.containers[ident] = Container(ident, request.hostname)
        self.promised.setdefault(ident, set()).add(interface)
        if interface not in container.addresses:
            container.addresses.add(interface)
            self.watcher.assigned(self, ident, interface)
        if ident not in self.memberships:
            joined = join(daemon.networks, ident, interface, daemon.now)  # None: the subnet is too small
            if joined:
                self.memberships[ident] = joined
        self._describe_networks(daemon)
        if request.hostname:
            daemon.names.add(ident, of_container(request.hostname, DOMAIN), interface.ip, daemon.now)
            self._name_on_network(daemon, ident, request.hostname)
            self._network.clock.call_after(0, self._confirm, daemon, ident, request.hostname, interface.ip)

    def _confirm(self, daemon: Daemon, ident: str, hostname: str, address: IPv4Address) -> None:
        """Acknowledge a name once it is on disk. If the write has failed, stop the container."""
        if self.daemon is not daemon or ident not in self.containers:
            return
        if daemon.node.current_write is not None:  # the write is still in progress
            self._network.clock.call_after(0.05, self._confirm, daemon, ident, hostname, address)
        elif daemon.node.storage_error is None:
            self.named.add((ident, hostname, address))
        else:
            self.end(ident)

    def _release_unused(self, ident: str) -> None:
        """After a refused or cancelled request, release the addresses that the container does not use."""
        daemon = self.daemon
        if daemon is None:
            return
        in_use = self.containers[ident].addresses if ident in self.containers else set()
        for interface in daemon.ipam.lookup(ident):
            if interface not in in_use:
                daemon.ipam.release(ident, interface.ip, daemon.now)

    def _remove_container(self, ident: str) -> None:
        container = self.containers.pop(ident)
        self.memberships.pop(ident, None)
        for interface in container.addresses:
            self.watcher.released(self, ident, interface)

    def _describe_networks(self, daemon: Daemon) -> None:
        """Tell the other hosts about the containers, and which networks and addresses they use."""
        for ident, container in self.containers.items():
            endpoint = EndpointRecord(addresses=tuple(str(each.ip) for each in sorted(container.addresses)))
            daemon.node.containers.put(
                ContainerRecord(id=ident, name=container.hostname, endpoints=(endpoint,))
            )
            network = self.memberships[ident][0] if ident in self.memberships else None
            advertisements = [has_shared_address(address) for address in container.addresses]
            if network:
                advertisements.append(uses_network(network))
            daemon.networks.advertise(ident, network, advertisements)

    def _name_on_network(self, daemon: Daemon, ident: str, hostname: str) -> None:
        if ident in self.memberships:
            network, address = self.memberships[ident]
            daemon.names.add(ident, f"{hostname}.{zone_of(network.name)}.{DOMAIN}", address, daemon.now)

    def _remove_networks(self, daemon: Daemon) -> None:
        """Remove networks that no container uses, like the last ``docker compose down`` of a project."""
        for network in list(daemon.networks.live.values()):
            if not daemon.networks.needs.preventing(network):
                daemon.networks.remove(network, daemon.now)

    def _release(self, ident: str) -> None:
        """Remove a stopped container's advertisements, addresses, DNS names and record from the daemon."""
        daemon = self.daemon
        assert daemon is not None
        daemon.networks.advertise(ident, None, ())
        self._remove_networks(daemon)
        daemon.ipam.release(ident, None, daemon.now)
        daemon.names.container_gone(ident, daemon.now)
        daemon.node.containers.remove(ident)
        self.promised.pop(ident, None)
        self.named = {entry for entry in self.named if entry[0] != ident}

    def _leave(self, daemon: Daemon, may_wipe: bool) -> None:
        """Finish a ``reset``: wipe the host if ``may_wipe`` is set, or if no other host owns ranges."""
        if self.daemon is not daemon:
            return
        if may_wipe or not self._has_peers(daemon):
            self.wipe()
        else:
            self.reset_unconfirmed = True

    def _has_peers(self, daemon: Daemon) -> bool:
        """Whether another host owns a part of the address range."""
        return any(owner != self.name for owner in daemon.ipam.ring.owners)
