"""The messages of the RPC ``traefik-offer``, in which a host lists its Traefik containers and backends."""

import msgspec

from tulle.resources.traefik import Labelled

Addresses = dict[str, str]
"""A container's address on each of its networks, by network ID."""


class Backend(msgspec.Struct, frozen=True):
    """A container with Traefik labels. A Traefik connects to the first of ``addresses`` on a
    common network."""

    labelled: Labelled
    addresses: Addresses


class Offer(msgspec.Struct, frozen=True):
    """One host's Traefiks (``proxies``) and backends. A stopped Traefik has "" as each network's address."""

    proxies: tuple[Addresses, ...] = ()
    backends: tuple[Backend, ...] = ()


class OfferRequest(msgspec.Struct, frozen=True):
    """The host with the peer ID ``host`` requests an offer, with the backends on these ``networks``.

    ``changed``: the requesting host's own offer has changed, so the receiver should fetch it in turn.
    """

    host: int
    networks: tuple[str, ...]
    changed: bool
