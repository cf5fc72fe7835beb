"""The reconcile pass over Docker's networks: lists them once, and then corrects the driver's records, the
default network and the isolated networks.

The *default network* is named by ``--plugin-name``, and exists in every engine.

The engine may remove a network without telling the driver. But a network that the engine does not list may
also be in its creation or removal. So the record of an unlisted network is dropped:

- immediately, if the network is in ``_maybe_removed``: its record is from before this daemon's start, or the
  engine had listed it before the connection to the engine was interrupted.
- otherwise, when the network has been unlisted for ``UNLISTED_TIMEOUT``.
"""

from collections.abc import Callable
from functools import partial
from ipaddress import IPv4Network

from tulle.host.concurrency.checks import REPORT_DELAY, RETRY_DELAY
from tulle.host.concurrency.grace_period import GracePeriod
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.driver_names import DRIVER, driver_names
from tulle.runtimes.docker.plugin.networks.engine_networks import (
    ListedNetwork,
    create_network,
    list_networks,
    remove_network,
)
from tulle.runtimes.docker.plugin.networks.isolated_network_sync import IsolatedNetworkSync
from tulle.runtimes.docker.plugin.networks.network_problems import duplicate_network, unusable_network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus

UNLISTED_TIMEOUT = 60.0
"""Seconds for which a network that the engine does not list may still be in its creation or removal."""


class NetworkReconciler:
    """Runs one such pass whenever the plugin asks, and returns when the next is due.

    ``driver`` is the ``--plugin-name``. ``as_record`` builds the driver's record from the engine's listing.
    ``isolated`` is None without IPAM.
    """

    def __init__(
        self,
        engine: DockerClient,
        records: NetworkRecords,
        driver: str,
        as_record: Callable[[ListedNetwork], NetworkRecord],
        isolated: IsolatedNetworkSync | None,
    ) -> None:
        self._engine, self._records, self._driver = engine, records, driver
        self._as_record, self._isolated = as_record, isolated
        self.status = isolated.status if isolated is not None else NetworkStatus()
        """Its ``attempt`` runs the work for one network, with backoff, and reports a failure as a problem."""
        self.listed: list[ListedNetwork] = []
        """The engine's tulle networks in the last pass."""
        self._maybe_removed = records.idents()
        """The networks whose records the next pass drops if the engine does not list them."""
        self._listed_ids: set[str] = set()
        """The IDs of all networks in the last pass, of any driver."""
        self._ever_listed: set[str] = set()
        """The same, plus the networks from earlier passes that still have a record."""
        self._unlisted = GracePeriod(UNLISTED_TIMEOUT)

    def engine_reconnected(self) -> None:
        """The engine may have removed networks meanwhile, so the next pass drops the unlisted records.

        A network that the engine has never listed is not affected: it may be in its creation.
        """
        self._maybe_removed |= self._ever_listed

    async def reconcile(self, default_subnet: IPv4Network | None) -> float | None:
        """One pass. Returns the seconds until the next; None if there is nothing to retry.

        ``default_subnet``: the default network's; None: that network is not created. Raises UserError if the
        engine fails as a whole.
        """
        # A network that is removed from now on may still be in the listing, and must not be recorded again.
        self._records.just_removed.clear()
        networks = await list_networks(self._engine)
        self.listed = [network for network in networks if network.driver in driver_names(self._driver)]
        if (listed_ids := {network.id for network in networks}) != self._listed_ids:
            self._listed_ids = listed_ids
            self.status.retry_now()  # a network has come or gone, which may have ended a conflict
        await self._update_records()
        if default_subnet is not None:
            await self._ensure_default_network(default_subnet)
        is_unfinished = self._isolated is not None and await self._isolated.synchronize(networks)
        next_retry = self.status.end_pass()
        return RETRY_DELAY if is_unfinished else next_retry

    async def _update_records(self) -> None:
        """Drop the records of networks that the engine no longer has, and record those that have none."""
        self._ever_listed = (self._ever_listed & self._records.idents()) | self._listed_ids
        unlisted = self._records.idents() - self._listed_ids
        for ident in (unlisted & self._maybe_removed) | self._unlisted.expired(unlisted):
            self._records.remove(ident)
        self._maybe_removed.clear()
        for network in self.listed:
            if self._records.find(network.id) is None and network.id not in self._records.just_removed:
                describe = partial(unusable_network, network.name, remedy="remove it, and create it again")
                await self.status.attempt(network.id, partial(self._adopt, network), describe)

    async def _adopt(self, network: ListedNetwork) -> None:
        """Record a network again after our state was lost.

        If there can be isolated networks, the record says that it is unknown which tulle network this is.
        """
        record = self._as_record(network)
        self._records.add(record if self._isolated is None else record.as_unknown())

    async def _ensure_default_network(self, subnet: IPv4Network) -> None:
        name = self._driver
        existing = [network for network in self.listed if network.name == name]
        if not existing:
            wanted = {
                "Name": name,
                "Driver": DRIVER,
                "IPAM": {"Driver": DRIVER, "Config": [{"Subnet": str(subnet)}]},
            }
            remedy = "remove a Docker network that conflicts with it, or let Docker connect to tulle's socket"
            describe = partial(unusable_network, name, remedy=remedy)
            await self.status.attempt(name, partial(create_network, self._engine, wanted), describe)
        # Docker before 25 accepts two of one name that are created at the same time, and lists them in any
        # order. Since 25, moby's ``Controller.NewNetwork`` locks the name.
        # Keep the first: preferably a network that has had containers.
        have_had_containers = self._records.joined
        existing.sort(key=lambda network: (network.id not in have_had_containers, network.id))
        for duplicate in existing[1:]:
            remove = partial(remove_network, self._engine, duplicate.id)
            describe_duplicate = partial(duplicate_network, duplicate)
            await self.status.attempt(duplicate.id, remove, describe_duplicate, report_delay=REPORT_DELAY)
