"""The WireGuard device of a simulated kernel: peers, roaming endpoints and relays, without handshakes.

Kernel relays work as in ``host.wireguard.relay``. For a peer behind a relay, WireGuard sends to an *alias*, a
made-up endpoint. The packet then travels in two *legs*: to the relay, and from there to the peer. It carries
the *slots* of its sender and receiver, the numbers by which the relay knows them. The relay adds
``FORWARDED`` to the sender's slot, to mark the second leg.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import NamedTuple

from tulle.datapath.relay_tables import ALIAS_PORTS, FORWARDED, RelayTables
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.wireguard import WireguardPeer
from tulle.sim.connection_ends import own_address, without_site
from tulle.sim.internet import Datagram, Internet
from tulle.sim.packets import UDP_HEADERS, WIREGUARD_HEADERS, Packet
from tulle.sim.settings import PORT

Slots = tuple[int, int] | None
"""The numbers by which a relay knows the sender and the receiver; None without a relay."""


class Leg(NamedTuple):
    """A datagram's trip from the underlay address ``source`` to the next host."""

    source: str
    target: UdpAddress
    slots: Slots


class SimulatedWireguard:
    """One host's device. Peers are identified by their addresses inside WireGuard.

    ``deliver`` is called with each decrypted packet and its sender.
    """

    def __init__(
        self, addresses: tuple[str, ...], internet: Internet, deliver: Callable[[Packet, str], None]
    ) -> None:
        self.addresses, self._internet, self._deliver = addresses, internet, deliver
        self.address = ""
        """This host's address inside WireGuard. ``addresses`` are on the underlay."""
        self.relay_tables = RelayTables()
        self.endpoints: dict[str, UdpAddress | None] = {}
        """The kernel's peers, and where it sends to each."""
        self._configured: dict[str, WireguardPeer] = {}  # what the current daemon has set
        internet.wireguard_devices |= dict.fromkeys(addresses, self)

    def take_over(self, address: str) -> None:
        """A daemon starts. The peers of the previous daemon stay."""
        self.address, self._configured = address, {}

    def use(self, peers: Iterable[WireguardPeer]) -> None:
        """Configure the peers. If a peer's ``attempt`` has changed, the peer is recreated, and so forgets the
        endpoint to which it has roamed.
        """
        before, self._configured = self._configured, {peer.address: peer for peer in peers}
        for address, peer in self._configured.items():
            old = before.get(address)
            if old is not None and old.attempt != peer.attempt:
                self.endpoints[address] = peer.endpoint
            elif old != peer:  # new or changed; without a configured endpoint, the kernel keeps its own
                self.endpoints[address] = peer.endpoint or self.endpoints.get(address)

    def forget_others(self, in_use: Collection[str]) -> None:
        """Remove the peers that the current daemon has not configured, unless they are ``in_use``."""
        for address in self.endpoints.keys() - self._configured.keys() - set(in_use):
            del self.endpoints[address]

    def send(self, peer: str, packet: Packet) -> None:
        if (leg := self.first_leg(peer)) is not None:
            size = len(packet.frame.payload) + WIREGUARD_HEADERS - UDP_HEADERS
            datagram = Datagram(
                index=0,  # ``index``, ``number`` and ``message`` are not used by WireGuard
                number=0,
                message=b"",
                size=size,
                packet=packet,
                wireguard=(self.address, peer),
                slots=leg.slots,
            )
            self._send(leg, datagram)

    def first_leg(self, peer: str) -> Leg | None:
        """The first leg of a packet for this peer: to the peer or to its relay. None if it is dropped."""
        endpoint = self.endpoints.get(peer)
        source = None if endpoint is None else own_address(self.addresses, endpoint.ip)
        if endpoint is None or source is None:
            return None
        for path in self.relay_tables.paths:  # one for each relayed peer; ``ip`` and ``port`` are the relay's
            if path.alias == endpoint:
                return Leg(source, UdpAddress(path.ip, path.port), (path.own_slot, path.peer_slot))
        if endpoint.port in ALIAS_PORTS:  # an alias whose path has been removed
            return None
        return Leg(source, endpoint, slots=None)

    def second_leg(self, source: UdpAddress, slots: Slots) -> Leg | None:
        """How this host forwards a packet as a relay; None if it does not."""
        if slots is None:
            return None
        sender_slot, receiver_slot = slots
        clients = {client.slot: client for client in self.relay_tables.clients}  # the hosts that it relays
        sender, receiver = clients.get(sender_slot), clients.get(receiver_slot)
        if sender is None or receiver is None or (sender.ip, sender.port) != source:
            return None
        for address in self.addresses:  # send from the address at which the receiver knows this relay
            if without_site(address) == receiver.local_ip:  # the simulator writes IP@SITE behind NAT
                return Leg(
                    address, UdpAddress(receiver.ip, receiver.port), (sender.slot + FORWARDED, receiver.slot)
                )
        return None

    def seen_endpoint(self, source: UdpAddress, slots: Slots) -> UdpAddress | None:
        """The source of a packet as WireGuard sees it; None if the packet does not reach WireGuard."""
        if slots is None:
            return source
        for path in sorted(self.relay_tables.paths):
            if (path.ip, path.port) == source and (path.peer_slot + FORWARDED, path.own_slot) == slots:
                return path.alias
        return None

    def trace(self, leg: Leg) -> tuple[str, UdpAddress] | None:
        """A dry run: the host that this leg would reach now, and the source address that it would see."""
        return self._internet.trace(UdpAddress(leg.source, PORT), leg.target)

    def decrypts(self, sender: str, receiver: str) -> bool:
        """Whether a packet between these addresses inside WireGuard is for this device, and from a peer."""
        return receiver == self.address and sender in self.endpoints

    def take(self, datagram: Datagram, source: UdpAddress) -> None:
        """A datagram arrived: forward it as a relay, or deliver its packet and roam to its source."""
        if (leg := self.second_leg(source, datagram.slots)) is not None:
            self._send(leg, replace(datagram, slots=leg.slots))
            return
        endpoint = self.seen_endpoint(source, datagram.slots)
        if endpoint and datagram.wireguard and datagram.packet and self.decrypts(*datagram.wireguard):
            sender, _ = datagram.wireguard
            self.endpoints[sender] = endpoint
            self._deliver(datagram.packet, sender)

    def _send(self, leg: Leg, datagram: Datagram) -> None:
        assert datagram.packet is not None
        self._internet.overhead.add_tunnelled(leg.source, datagram.packet, WIREGUARD_HEADERS)
        self._internet.send(UdpAddress(leg.source, PORT), leg.target, datagram)
