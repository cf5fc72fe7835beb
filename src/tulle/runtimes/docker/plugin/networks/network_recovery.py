"""Finds out what a Docker network is in the cluster, after tulle has lost its record.

A record's ``scope`` says whether the network is shared, or the copy of an isolated network. A lost record is
replaced by one with the scope UNKNOWN: the network is reported, and no container joins it. A guess could put
containers on the shared network, or make a second network with the name of a cluster network.

A *part* of the shared network is a Docker network whose containers are on the shared network.
``record.own_ipam`` says that a network has tulle's IPAM driver, not Docker's.

The evidence is Docker's description of the network, and the cluster networks with its name (candidates). The
first row that applies decides:

=== ====================================================================== ============================
1   A candidate fits: see ``_fits``                                        a copy of the best one
2   There is no candidate, and other hosts may still report one            unknown for now
3   It looks like a part of the shared network: see ``_may_be_shared``     shared
4   There are candidates, but all are less strict                          unknown
5   It has Docker's IPAM driver, so a user has created it here             published again
6   There are other hosts, from which its definition may have come         unknown
7   This host is alone                                                     published again
=== ====================================================================== ============================

To *publish* a network is to create the cluster's network from Docker's description.

Row 2 does not apply to the default network, which every host has. Row 1 also applies to networks that are
recorded as shared, because a copy with a subnet inside the shared range can have such a record.
"""

from collections.abc import Mapping
from functools import partial

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.errors import UserError
from tulle.host.concurrency.grace_period import GracePeriod
from tulle.networks.network import OWN_LABELS, SWARM_ENGINE, Network
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_links import NetworkLinks
from tulle.runtimes.docker.plugin.networks.network_problems import unusable_network
from tulle.runtimes.docker.plugin.networks.network_publisher import NetworkPublisher
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords, Scope
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus

LEARNING_TIME = 30.0
"""Seconds in which other hosts connect, and send their networks. After that, a network that no host has
reported is taken not to exist elsewhere."""

_REMEDY = (
    "connect this host to its cluster. If this lasts a minute longer, remove the network and create it again"
)


class NetworkRecovery:
    """Decides the scope of unknown networks. ``driver`` is the ``--plugin-name``, which the default network
    has too."""

    def __init__(
        self,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        links: NetworkLinks,
        publisher: NetworkPublisher,
        ipam: Ipam,
        driver: str,
    ) -> None:
        self._networks, self._records, self._links = networks, records, links
        self._publisher, self._ipam, self._driver = publisher, ipam, driver
        self._learning = GracePeriod(LEARNING_TIME)
        for record in filter(self._is_wrongly_shared, records.all()):
            records.add(record.as_unknown())

    def _is_wrongly_shared(self, record: NetworkRecord) -> bool:
        """Versions up to 0.12 took an unknown network for a part of the shared network.

        A real part has Docker's IPAM driver only if it is older than isolated networks. Such a part also
        lacks the setting ``eth_names`` (interfaces named ``ethN``), and its subnet is in the shared range.
        """
        may_be_old_part = not record.eth_names and self._ipam.covers(record.subnet)
        return record.scope is Scope.SHARED and not record.own_ipam and not may_be_old_part

    async def recover(self, engine_networks: Mapping[str, ListedNetwork], status: NetworkStatus) -> None:
        """One pass over the networks that the engine lists, by Docker ID."""
        unknown = self._records.unknown()
        # ``LEARNING_TIME`` starts again whenever this host reaches none of the other hosts that it knows.
        can_learn = bool(unknown) and not self._networks.is_cut_off()
        waited_enough = self._learning.expired(unknown if can_learn else ())
        for listed in engine_networks.values():
            record = self._records.find(listed.id)
            if record is None or record.scope not in (Scope.UNKNOWN, Scope.SHARED):
                continue
            if (network := self._best_candidate(listed, record)) is not None:  # row 1
                self._records.add(self._links.linked(record, network))
            elif record.scope is Scope.UNKNOWN:
                await status.attempt(  # reports a failure as a problem, and backs off
                    listed.id,
                    work=partial(self._decide_without_fit, listed, record, listed.id in waited_enough),
                    describe=partial(unusable_network, listed.name, remedy=_REMEDY),
                )

    async def _decide_without_fit(
        self, listed: ListedNetwork, record: NetworkRecord, has_waited: bool
    ) -> None:
        """Rows 2 to 7, for a network that no candidate fits. Raises UserError while it stays unknown."""
        has_candidate = self._networks.channel.find(listed.name) is not None
        if not (has_waited or has_candidate or listed.name == self._driver):  # row 2
            raise UserError("its record was lost, and no other host has reported it yet")
        if self._may_be_shared(listed, record):  # row 3
            self._records.add(msgspec.structs.replace(record, isolated=None))  # its scope becomes SHARED
        elif has_candidate:  # row 4
            raise UserError("its record was lost, and on other hosts it is not internal, or not default-deny")
        elif not record.own_ipam:  # row 5
            self._publisher.publish_listed(listed)
        elif self._networks.creation_lock.others():  # row 6; this includes unreachable permanent hosts
            raise UserError("its record was lost, and no other host has it")
        else:  # row 7
            self._publisher.publish_lost(listed)

    def _best_candidate(self, listed: ListedNetwork, record: NetworkRecord) -> Network | None:
        """The candidate that fits best. If it differs from the Docker network, that is replaced later.

        Which host has created it does not matter, because this host may have lost its peer ID too.
        """
        if record.scope is Scope.SHARED and not record.own_ipam:  # older than isolated networks
            return None
        # The copy of ``shop`` is called ``shop.tulle`` if the engine has another network ``shop``.
        names = listed.name, listed.name.removesuffix(f".{self._driver}")
        may_be_shared = self._may_be_shared(listed, record)
        candidates = [
            network
            for network in self._networks.all()
            if network.name in names and _fits(network, listed, record, may_be_shared)
        ]

        def likeness(network: Network) -> tuple[bool, ...]:
            # The definitions of a changed network differ in the digest that Compose puts into a label.
            has_labels = (listed.labels or {}).items() <= network.labels.items()
            is_used, is_current = self._networks.used(network.id), self._networks.channel.owns_name(network)
            return network.range == record.subnet, has_labels, is_used, is_current

        return max(candidates, key=likeness, default=None)

    def _may_be_shared(self, listed: ListedNetwork, record: NetworkRecord) -> bool:
        """Whether a Docker network looks like a part of the shared network. tulle's IPAM driver and a subnet
        in the shared range do not prove that, because a copy can have both."""
        if record.scope is Scope.SHARED or (record.own_ipam and listed.name == self._driver):
            return True
        is_copy = _has_copy_marks(listed.labels, listed.is_default_deny)
        return record.own_ipam and self._ipam.covers(record.subnet) and not is_copy


def _fits(candidate: Network, listed: ListedNetwork, record: NetworkRecord, may_be_shared: bool) -> bool:
    """Whether a Docker network can be a copy of this cluster network. It must not lose a restriction.

    If it may also be a part of the shared network, it must have the subnet and the marks of such a copy.
    """
    is_less_strict = (listed.is_default_deny and not candidate.closed) or (
        listed.internal and not candidate.internal
    )
    if is_less_strict or candidate.engine == SWARM_ENGINE:  # tulle makes no copies of a swarm's network
        return False
    is_marked = _has_copy_marks(listed.labels, listed.is_default_deny)
    lacks_marks = _has_copy_marks(candidate.labels, candidate.closed) and not is_marked
    return not may_be_shared or (candidate.range == record.subnet and not lacks_marks)


def _has_copy_marks(labels: Mapping[str, str] | None, is_default_deny: bool) -> bool:
    """Whether a network is default-deny, or has tulle's own labels. A copy inherits these marks from its
    isolated network, and no part of the shared network has them."""
    return is_default_deny or any(name.startswith(OWN_LABELS) for name in labels or ())
