"""Links the driver's record of a Docker network to its cluster-wide network, from which it takes the gateway
and the style of interface names.
"""

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.networks.network import Network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords


class NetworkLinks:
    """Also tracks the *legacy* networks, from tulle 0.7 or earlier, whose containers keep the interface name
    ``tulle0`` instead of ``eth0`` on all hosts."""

    def __init__(self, networks: IsolatedNetworks, records: NetworkRecords) -> None:
        self._networks, self._records = networks, records
        self._legacy: set[str] = set()
        """The ids of the networks whose interfaces are named ``tulle0``."""

    def linked(self, record: NetworkRecord, network: Network) -> NetworkRecord:
        """The record with the ID and the gateway of its cluster-wide network. Docker's own gateway setting
        is ignored: Docker reports one even if the user chose none, and the host is the gateway.

        A new copy of a legacy network keeps the interface name ``tulle0``.
        """
        is_legacy = network.id in self._legacy or network.id in self._networks.channel.hosts.legacy_networks()
        return msgspec.structs.replace(
            record,
            isolated=network.id,
            gateway=network.gateway or None,
            eth_names=record.eth_names and not is_legacy,
        )

    def share_interface_names(self) -> None:
        """Exchange with the other hosts which networks have the old interface names, and update the records.

        Only the engines that have kept such a network know its age, so they tell the others.
        """
        records, channel = self._records.all(), self._networks.channel
        self._legacy |= {
            record.network_id for record in records if record.network_id and not record.eth_names
        }
        self._legacy = (self._legacy | channel.hosts.legacy_networks()) & channel.live.keys()
        for record in records:
            if record.eth_names and record.network_id in self._legacy:
                self._records.add(msgspec.structs.replace(record, eth_names=False))
        self._networks.advertise_legacy_names(self._legacy)
