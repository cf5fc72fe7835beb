"""This host's copy of the cluster's DNS records, with indexes.

An entry's key is its name, origin (the host that registered it), container and address. The entry is live, or
else the tombstone of a removed name. ``directory`` indexes the live entries for queries, and ``digest`` is
their hash, which neighbours compare.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address

from tulle.mesh.peername import PeerName
from tulle.names.digest import NamesDigest
from tulle.names.directory import Directory
from tulle.names.entry import Entry, Key
from tulle.names.hostname import UNHEALTHY


class RecordTable:
    """Indexes the entries by key and by origin. The live entries of ``peer``, this host, are also indexed by
    container.
    """

    def __init__(self, peer: PeerName, domain: str) -> None:
        self.peer = peer
        # ``last_resort`` holds the names of unreachable hosts, which resolve only if no live entry does.
        self.directory = Directory(domain, last_resort=Directory(domain))
        self.entries: dict[Key, Entry] = {}
        self.digest = NamesDigest()
        self.not_ready: dict[Key, None] = {}
        """This host's live keys whose names begin with ``_unhealthy``, which marks a container that is not
        ready for new clients. Like the groups below, it is a dict that serves as an ordered set."""
        self._of_origin: defaultdict[PeerName, dict[Key, None]] = defaultdict(dict)
        self._of_container: defaultdict[str, dict[Key, None]] = defaultdict(dict)

    def put(self, entry: Entry) -> None:
        """Add an entry, or replace the entry with the same key."""
        key = entry.key
        old = self.entries.get(key)
        for changed in (old, entry):  # the digest is an XOR: this removes the old entry, and adds the new
            if changed is not None and changed.live:
                self.digest.toggle(changed)
        self.entries[key] = entry
        self._of_origin[key.origin][key] = None
        if not entry.live:
            self._unlist(key)
        elif old is None or not old.live:
            self.directory.add(entry)
            if key.origin == self.peer:
                self._of_container[key.container][key] = None
                if key.hostname.startswith(f"{UNHEALTHY}."):
                    self.not_ready[key] = None

    def drop(self, key: Key) -> None:
        """Remove an entry without a tombstone."""
        self._unlist(key)
        old = self.entries.pop(key)
        if old.live:
            self.digest.toggle(old)
        _take_out(self._of_origin, key.origin, key)

    def origins(self) -> Collection[PeerName]:
        return self._of_origin.keys()

    def of_origin(self, origin: PeerName) -> list[Entry]:
        return [self.entries[key] for key in self._of_origin.get(origin, ())]

    def containers(self) -> list[str]:
        return list(self._of_container)

    def of_container(self, container: str) -> list[Key]:
        return list(self._of_container.get(container, ()))

    def matching(
        self, container: str | None, name: bytes | None, address: IPv4Address | None
    ) -> Iterable[Key]:
        """The live keys that match the first argument that is not None; this host's keys if all are None.

        The caller must still check the other arguments, and the origin. ``name`` is in wire form.
        """
        if container is not None:
            return self.of_container(container)
        if name is not None:
            return self.directory.named(name)
        if address is not None:
            return self.directory.at(int(address))
        return self.own_keys()

    def own_keys(self) -> list[Key]:
        """The live keys of this host."""
        return [key for keys in self._of_container.values() for key in keys]

    def _unlist(self, key: Key) -> None:
        """Remove a key from the indexes of live entries."""
        self.directory.discard(key)
        if key.origin == self.peer:
            _take_out(self._of_container, key.container, key)
            self.not_ready.pop(key, None)


def _take_out[Group: (PeerName, str)](groups: dict[Group, dict[Key, None]], group: Group, key: Key) -> None:
    """Remove a key from its group, and the group when it is empty."""
    members = groups.get(group)
    if members is not None:
        members.pop(key, None)
        if not members:
            del groups[group]
