"""Remembers the host keys of an unauthenticated cluster, so that it can be encrypted while hosts are off.

A host that was off during ``cluster encrypt`` cannot connect to the others when it returns. It then tries the
encrypted handshake with their stored keys. If one of them knows the returning host's key, the cluster was
encrypted with that host as a member. The host then *follows*: it restarts as a member, with the trusted
subnets that the others announce.

To follow, a host needs another member's key and address. So when another host asks for its key, it first
stores that host's key and address (``lock_participant``).
"""

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Set
from random import SystemRandom

import msgspec

from tulle.config import flag_values
from tulle.core.node.runner import NodeRunner, now
from tulle.errors import BadMessage, UserError
from tulle.events import Save
from tulle.features.membership.cluster_query import options_in
from tulle.host.state.store import Record
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.cluster_conversion import follow
from tulle.membership.handshake.session import HostKeySession
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.mesh.links.handshake import OPTIONS, QUERY
from tulle.mesh.mesh_events import Address
from tulle.mesh.peername import PeerName, format_name, parse_name
from tulle.mesh.wire_protocol import Features

KEYS = "open-host-key"
"""The record kind. Each value is a host's public key, followed by its address in MessagePack."""

PAUSE, RETRY = 0.5, 30.0
"""Seconds between two checks, and until a host that did not send its key is asked again."""

UNREACHABLE_DELAY = 5.0
"""Seconds for which a host must be unreachable before this host checks whether it has encrypted the cluster.
"""

_MAX_CONCURRENT = 4
"""Encrypted handshakes in one check."""
_HANDSHAKE_TIMEOUT = 5.0


class PeerKeys:
    """Collects and stores the other hosts' keys. ``ask`` returns the key of a host, or raises UserError."""

    def __init__(
        self,
        runner: NodeRunner,
        me: ThisHost,
        ask: Callable[[PeerName], Awaitable[bytes]],
        records: Iterable[Record],
    ) -> None:
        saved = {parse_name(name): value for kind, name, value in records if kind == KEYS}
        self.keys = {peer: value[:PUBLIC_SIZE] for peer, value in saved.items()}
        self._addresses = {peer: _address(value[PUBLIC_SIZE:]) for peer, value in saved.items()}
        """Where hosts were when they sent their keys, or None if that was unknown. The mesh saves addresses
        too, but only some seconds later."""
        self._runner = runner
        self._me = me
        self._request_key = ask
        self._retry_at: dict[PeerName, float] = {}
        self._unreachable_since: dict[PeerName, float] = {}
        self._owners: Set[PeerName] = frozenset()
        """The hosts in the IPAM ring at the last check."""
        self._rng = SystemRandom()

    async def remember(self, keys: Mapping[PeerName, bytes]) -> None:
        """Save the keys of these hosts with their addresses. Raises StorageError."""
        for peer, key in keys.items():
            address = self._address_of(peer)
            if (self.keys.get(peer), self._addresses.get(peer)) != (key, address):
                self._runner.save_soon([Save(KEYS, format_name(peer), key + msgspec.msgpack.encode(address))])
                self.keys[peer], self._addresses[peer] = key, address
        await self._runner.saved()

    def _address_of(self, peer: PeerName) -> Address | None:
        return self._runner.node.mesh.address_of(peer) or self._addresses.get(peer)

    async def watch(self) -> tuple[list[Save], str]:
        """Learn keys, until the others have encrypted the cluster.

        Returns the state with which to follow, and the cluster's trusted subnets.
        """
        while True:
            await asyncio.sleep(PAUSE)
            reachable = set(self._runner.node.hosts.others())
            self._forget_removed(reachable)
            await self._request_missing_keys(reachable)
            # Trust only the hosts that have responded: `cluster encrypt --without` leaves some hosts out.
            if subnets_by_member := await self._encrypted_meanwhile(reachable):
                member_keys = {peer: self.keys[peer] for peer in subnets_by_member}
                changes = follow(self._me, member_keys, self._rng, now())
                subnets, *differing = set(subnets_by_member.values())
                return changes, ("" if differing else subnets)  # if the members disagree, encrypt everything

    def _forget_removed(self, reachable: Set[PeerName]) -> None:
        """Forget hosts that have left, and those whose IPAM ranges a user has given to other hosts."""
        ipam = self._runner.node.ipam
        owners = ipam.ring.owners if ipam is not None else frozenset()
        removed = self._owners - owners - reachable  # they have lost their ranges since the last check
        self._owners = owners
        for peer in (removed | self._runner.node.departed) & self.keys.keys():
            del self.keys[peer], self._addresses[peer]
            self._runner.save_soon([Save(KEYS, format_name(peer), None)])

    async def _request_missing_keys(self, reachable: Set[PeerName]) -> None:
        at = now().mono
        unknown = reachable - self.keys.keys() - {self._me.name}
        due = [peer for peer in unknown if self._retry_at.get(peer, 0.0) <= at]
        self._retry_at = {peer: when for peer, when in self._retry_at.items() if when > at}
        for peer, response in zip(due, await asyncio.gather(*map(self._key_of, due)), strict=True):
            if response is None:
                self._retry_at[peer] = at + RETRY
            else:
                await self.remember({peer: response})

    async def _key_of(self, peer: PeerName) -> bytes | None:
        try:
            key = await self._request_key(peer)
        except UserError:
            return None
        return key if len(key) == PUBLIC_SIZE else None

    async def _encrypted_meanwhile(self, reachable: Set[PeerName]) -> dict[PeerName, str]:
        """Some unreachable hosts that have admitted this host, each with its cluster's trusted subnets."""
        at = now().mono
        self._unreachable_since = {
            peer: self._unreachable_since.get(peer, at) for peer in self.keys if peer not in reachable
        }
        away = [peer for peer, since in self._unreachable_since.items() if at >= since + UNREACHABLE_DELAY]
        chosen = self._rng.sample(away, min(len(away), _MAX_CONCURRENT))
        results = await asyncio.gather(*map(self._ask_as_member, chosen))
        return {peer: found for peer, found in zip(chosen, results, strict=True) if found is not None}

    async def _ask_as_member(self, peer: PeerName) -> str | None:
        """Try the encrypted handshake, with a temporary member list that has only this peer.

        Returns the peer's trusted subnets; None unless it knows this host's key.
        """
        if (address := self._address_of(peer)) is None:
            return None
        members = MembersChannel(self._me, self._rng)
        members.gatekeeper.admit(peer, self.keys[peer])
        # With ``QUERY``, this host only reads the peer's handshake features, and is not admitted.
        features: Mapping[str, str] = {"Name": format_name(self._me.name), QUERY: "1"}
        session = HostKeySession(
            outbound=True, features=features, members=members.gatekeeper, private_key=secrets.token_bytes(32)
        )
        with contextlib.suppress(OSError, TimeoutError, BadMessage, UserError):
            async with asyncio.timeout(_HANDSHAKE_TIMEOUT):
                reader, writer = await asyncio.open_connection(*address)
                with contextlib.closing(writer):
                    writer.write(session.start())
                    while data := await reader.read(1 << 16):
                        for item in session.receive(data):
                            # ``is_known``: both ends have recognized each other's host key.
                            if isinstance(item, Features) and session.is_known:
                                return _trusted_subnets(item)
                        writer.write(session.data_to_send())
        return None


def _trusted_subnets(features: Features) -> str:
    """The trusted subnets that a host announces in its handshake. Raises UserError if they are invalid."""
    text = (options_in(features.values.get(OPTIONS, "")) or {}).get("trusted_subnets", "")
    flag_values.subnets(text)  # only validates them
    return text


def is_key_record(record: Record) -> bool:
    """Whether a record of the kind ``KEYS`` can be read. A damaged record may raise instead."""
    parse_name(record.key)
    _address(record.value[PUBLIC_SIZE:])
    return len(record.value) >= PUBLIC_SIZE


def _address(saved: bytes) -> Address | None:
    address: Address | None = msgspec.msgpack.decode(saved, type=Address | None) if saved else None
    return address
