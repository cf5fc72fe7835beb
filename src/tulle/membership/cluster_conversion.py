"""Converts an unauthenticated cluster into an encrypted cluster (``tulle cluster encrypt``).

Each function returns the records that a host saves, and with which it then restarts as a member:

- ``convert`` runs on the initiating host. It admits all other hosts, creates a password that only they can
  read, and makes the ``Conversion`` message.
- ``join`` runs on each host that receives this message.
- ``follow`` runs on a host that was offline meanwhile.

The order of the hosts in the message becomes their seniority, whatever they say about their own join times.
The senior host wins if two hosts revoke each other or use the same peer ID (``seniority``).

The functions compute the records by running a temporary ``MembersChannel``. That channel ignores the dialect
argument ("weave") of its gossip methods.
"""

from collections.abc import Mapping, Sequence
from random import Random

import msgspec

from tulle.errors import BadMessage
from tulle.events import Save
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel, ThisHost
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.password_manager import new_password
from tulle.membership.records import FOLLOWING
from tulle.membership.seniority import LATEST
from tulle.mesh.peername import PeerName


class Conversion(msgspec.Struct, frozen=True, array_like=True):
    """The message that converts the cluster. ``hosts``: the peer ID and key of each host; the first is the
    author.

    ``at``: the author's clock in milliseconds. ``statements``: its signed admissions and the encrypted
    password, as gossip payloads.
    """

    at: int
    hosts: list[tuple[int, bytes]]
    statements: list[bytes]


def convert(
    me: ThisHost, others: Mapping[PeerName, bytes], rng: Random, now: Instant
) -> tuple[Conversion, list[Save]]:
    """On the initiating host: the message for the other hosts, and the records that this host saves.

    ``others``: their keys by peer ID.
    """
    at, hosts = int(now.wall * 1000), {me.name: me.key.public, **others}
    channel = _begin(me, list(hosts.values()), at, rng, now)
    for name, key in others.items():
        channel.gatekeeper.admit(name, key)
    channel.commands.rotate(new_password(rng))  # publishes it, encrypted for the admitted hosts
    statements = channel.encode_all("weave", now)
    return Conversion(at, [(int(name), key) for name, key in hosts.items()], statements), _saves(channel, now)


def join(me: ThisHost, conversion: Conversion, rng: Random, now: Instant) -> list[Save]:
    """The state of this host after another host has encrypted the cluster. Raises BadMessage."""
    keys = [key for _, key in conversion.hosts]
    if me.key.public not in keys or any(len(key) != PUBLIC_SIZE for key in keys):
        raise BadMessage("this host is not in the list of members")
    channel = _begin(me, keys, conversion.at, rng, now)
    author, author_key = conversion.hosts[0]
    channel.gatekeeper.admit(PeerName(author), author_key)  # so that its statements are accepted
    for payload in conversion.statements:
        channel.merge("weave", payload, sender=PeerName(author), broadcast=False, now=now)
    if channel.gatekeeper.changed_password is None:
        raise BadMessage("this host cannot read the password")
    return _saves(channel, now)


def follow(me: ThisHost, known: Mapping[PeerName, bytes], rng: Random, now: Instant) -> list[Save]:
    """The state of this host if others encrypted the cluster while it was offline.

    ``known``: the hosts' keys by peer ID, as this host has stored them. It admits these hosts, and later
    receives the password from them. The record ``FOLLOWING`` notes that it may not have the password yet.
    """
    channel = MembersChannel(me, rng)
    channel.tick(now)
    for name, key in known.items():
        channel.gatekeeper.admit(name, key)
    return [*_saves(channel, now), FOLLOWING]


def _begin(me: ThisHost, order: Sequence[bytes], at: int, rng: Random, now: Instant) -> MembersChannel:
    """A new channel in which the hosts joined in this ``order``, beginning at the time ``at``."""
    channel = MembersChannel(me, rng)
    first_join = min(max(at, 0), LATEST - len(order))  # no host's join time may exceed ``LATEST``
    channel.commands.set_founders(order, first_join)
    channel.tick(now)
    return channel


def _saves(channel: MembersChannel, now: Instant) -> list[Save]:
    return [event for event in channel.collect(now) if isinstance(event, Save)]
