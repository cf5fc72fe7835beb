"""Keeps the two eBPF maps that describe senders up to date, while containers here have allow rules.

The first map (``named``) has the *known* addresses: those whose DNS names have all arrived. The kernel resets
a denied TCP connection only if its source is known. Any other denied container gets no reply and retries,
because gossip may not have delivered the name that allows it yet. After each change of its names, an address
is unknown for ``DEBOUNCE`` seconds.

The second map has the MAC addresses of the hosts. A packet from a host's IP stack matches the sender
``outside``, whatever its source address is, so that no external client can pose as a container.
"""

import time
from itertools import islice

from tulle.features.policy.senders import Senders
from tulle.host.maps.policy import PolicyMaps
from tulle.mesh.peername import bridge_mac
from tulle.names.entry import Key
from tulle.networks.mac_address import mac_bytes
from tulle.node.node import Node

DEBOUNCE = 1.0
"""Seconds after an address's last new name until it counts as known: names arrive one by one."""
_BATCH_SIZE = 5000
"""Addresses that are written to the kernel in one step."""


class SenderMaps:
    """Writes both maps. It also tells the enforcer which senders' DNS records have changed.

    A changed DNS record passes three steps:

    1. The DNS directory adds it to ``_changes``, once ``follow`` has subscribed.
    2. ``changed_names`` removes its address from ``named``, and puts it into ``_debouncing``.
    3. After ``DEBOUNCE``, ``reconcile`` adds the address to ``named``, if it still has a name.

    ``node.names`` is None if DNS is off.
    """

    def __init__(self, node: Node, senders: Senders) -> None:
        self._node, self._senders = node, senders
        self._debouncing: dict[int, float] = {}
        """The addresses that wait to become known, each with the time of its last change; oldest first."""
        self._maps: PolicyMaps | None = None  # only kept to notice that ``follow`` gets other maps
        self._changes: set[Key] | None = None
        """The changed DNS records, which the directory adds here; None while names are not followed."""

    def follow(self, maps: PolicyMaps) -> None:
        """Subscribe to changes of DNS records. All existing addresses become known after ``DEBOUNCE``."""
        names = self._node.names
        has_new_maps = maps is not self._maps  # a data path that was created again can have empty maps
        if names is not None and (self._changes is None or has_new_maps):
            self._maps = maps
            if self._changes is None:
                self._changes = names.directory.subscribe()
            addresses = [*maps.named, *names.directory.named_addresses()]
            self._debouncing = dict.fromkeys(addresses, time.monotonic())

    def changed_names(self, maps: PolicyMaps) -> set[str]:
        """The senders whose DNS records have changed since the last call, in each spelling that a rule may
        have: the address, the name with its network (``web.shop``), and the name alone (``web``).

        Their addresses become unknown, and wait for ``DEBOUNCE`` again.
        """
        found, addresses, hostnames = set[str](), set[int](), set[str]()
        names = self._node.names
        while self._changes:
            key = self._changes.pop()
            self._debouncing.pop(key.address, None)  # moves it to the end
            self._debouncing[key.address] = time.monotonic()
            hostnames.add(key.hostname)
            addresses.add(key.address)
            found.add(str(key.ip))
            maps.set_named(key.address, False)
        # A changed name can assign its address to another project, which affects the address's other names.
        if names is not None:
            hostnames.update(key.hostname for address in addresses for key in names.directory.at(address))
        for with_network in map(self._senders.without_domain, hostnames):
            found.update((with_network, with_network.rpartition(".")[0]))
        return found

    def reconcile(self, maps: PolicyMaps) -> None:
        """Tell the kernel which senders are known by now, and which are hosts. Raises OSError."""
        maps.set_hosts({mac_bytes(bridge_mac(peer)) for peer in self._node.mesh.peers()})
        self.follow(maps)
        names, quiet_since = self._node.names, time.monotonic() - DEBOUNCE
        for address, changed_at in list(islice(self._debouncing.items(), _BATCH_SIZE)):
            # ``is_learning``: other hosts may have names that this daemon has not heard of since its start.
            if names is None or names.is_learning or changed_at > quiet_since:
                return
            del self._debouncing[address]
            maps.set_named(address, bool(names.directory.at(address)))

    def stop(self, maps: PolicyMaps) -> None:
        """Unsubscribe, and forget the known addresses, because no container here has rules any more."""
        if self._node.names is not None and self._changes is not None:
            self._node.names.directory.unsubscribe(self._changes)
            self._changes = None
        self._debouncing.clear()
        for address in list(maps.named):
            maps.set_named(address, False)
