"""Stores the quarantines: for each reused address, which hosts have confirmed that they forgot its former
holder.

Until a host has confirmed, the kernel drops the unicast frames between it and the new holder, which could
otherwise pass as the former holder there.

A *successor* is a container that may take the former holder's place, such as the same one after a restart.
``a.precedes(b)`` says that b is a successor of a. A holder's ``key`` is its network and address, so all
holders of one address have the same key.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping

import msgspec

from tulle.events import Save
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName
from tulle.runtimes.docker.plugin.addresses.former_addresses import Holder

KIND = "reused-address"

Confirmations = dict[PeerName, int]
"""The hosts that have confirmed, each with its last known short id. The eBPF map needs the short id even
while the host has no daemon, but the topology forgets it then.
"""


class Reuse(msgspec.Struct, eq=False):
    """An address that has passed from the container ``former`` to another container.

    Say the address passed from A to B (``former``), and now to C. The ``confirmed`` hosts have forgotten both
    A and B. The hosts in ``know_former`` have forgotten A, but may still take the address for B's. That is
    enough if C is a successor of B. ``know_former`` is None if this holds for all hosts.
    """

    former: Holder
    know_former: Confirmations | None = None
    confirmed: Confirmations = {}


class ReusedAddresses:
    """The stored ``Reuse`` record of each address that has passed from one container to another.

    A record outlives its container, whose successors need the same quarantine. ``keep`` queues a change for
    the state file.
    """

    def __init__(self, records: Iterable[Record], keep: Callable[[Save], None]) -> None:
        self._keep = keep
        self._reuses = {
            key: msgspec.json.decode(value, type=Reuse) for kind, key, value in records if kind == KIND
        }

    def __iter__(self) -> Iterator[Reuse]:
        return iter(list(self._reuses.values()))

    def __bool__(self) -> bool:
        return bool(self._reuses)

    def begin(self, former: Holder) -> None:
        """Start a quarantine: a container, not identified yet, has got the address of ``former``."""
        reuse = Reuse(former)
        if (earlier := self._reuses.get(former.key)) is not None:
            # The address is still in quarantine.
            if earlier.former == former:  # no other holder was identified in between
                reuse.know_former = earlier.know_former
            else:  # that quarantine is about A, in the terms of ``Reuse``, and ``former`` is B
                reuse.know_former = earlier.confirmed
        self._put(reuse)

    def identify(self, holder: Holder) -> None:
        """Note which container has an address, as its engine has reported.

        If it is a successor of the former holder, the hosts in ``know_former`` need not confirm.
        """
        reuse = self._reuses.get(holder.key)
        if reuse is None or not reuse.former.precedes(holder):
            return
        if reuse.know_former is None:
            self.end(reuse)
        else:
            self.confirm(reuse, reuse.know_former | reuse.confirmed)

    def confirm(self, reuse: Reuse, hosts: Mapping[PeerName, int]) -> None:
        """Add confirmations, unless the address was reused again since they were requested."""
        if self._reuses.get(reuse.former.key) is reuse and not hosts.items() <= reuse.confirmed.items():
            reuse.confirmed |= hosts
            self._put(reuse)

    def keep_only(self, hosts: Container[PeerName]) -> None:
        """Forget the confirmations of all other hosts: they have left the cluster."""
        for reuse in self:
            confirmed = {host: short_id for host, short_id in reuse.confirmed.items() if host in hosts}
            if confirmed != reuse.confirmed:
                reuse.confirmed = confirmed
                self._put(reuse)

    def end(self, reuse: Reuse) -> None:
        del self._reuses[reuse.former.key]
        self._keep(Save(KIND, reuse.former.key, None))

    def _put(self, reuse: Reuse) -> None:
        self._reuses[reuse.former.key] = reuse
        self._keep(Save(KIND, reuse.former.key, msgspec.json.encode(reuse)))
